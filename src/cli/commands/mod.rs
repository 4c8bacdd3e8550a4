//! The subcommands, with one module each.

pub(super) mod agent;
pub(super) mod backup;
pub(super) mod bench;
pub(super) mod cert;
pub(super) mod chaos;
pub(super) mod cluster;
pub(super) mod completions;
pub(super) mod demo;
pub(super) mod errors;
pub(super) mod init;
pub(super) mod inspect;
pub(super) mod lease;
pub(super) mod man;
pub(super) mod member;
pub(super) mod next;
pub(super) mod openapi;
pub(super) mod postgres;
pub(super) mod prepare;
pub(super) mod reset;
pub(super) mod restore;
pub(super) mod sequence;
pub(super) mod serve;
pub(super) mod token;
pub(super) mod top;
pub(super) mod verify;
pub(super) mod wait;
