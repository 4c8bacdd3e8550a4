//! The codes of column and parameter types. MySQL's names for them start with `MYSQL_TYPE_`.

pub(super) const DECIMAL: u8 = 0x00;
pub(super) const TINY: u8 = 0x01;
pub(super) const SHORT: u8 = 0x02;
pub(super) const LONG: u8 = 0x03;
pub(super) const FLOAT: u8 = 0x04;
pub(super) const DOUBLE: u8 = 0x05;
pub(super) const NULL: u8 = 0x06;
pub(super) const TIMESTAMP: u8 = 0x07;
pub(super) const LONGLONG: u8 = 0x08;
pub(super) const INT24: u8 = 0x09;
pub(super) const DATE: u8 = 0x0a;
pub(super) const DATETIME: u8 = 0x0c;
pub(super) const VARCHAR: u8 = 0x0f;
pub(super) const JSON: u8 = 0xf5;
pub(super) const NEWDECIMAL: u8 = 0xf6;
pub(super) const ENUM: u8 = 0xf7;
pub(super) const SET: u8 = 0xf8;
pub(super) const TINY_BLOB: u8 = 0xf9;
pub(super) const MEDIUM_BLOB: u8 = 0xfa;
pub(super) const LONG_BLOB: u8 = 0xfb;
pub(super) const BLOB: u8 = 0xfc;
pub(super) const VAR_STRING: u8 = 0xfd;
pub(super) const STRING: u8 = 0xfe;
