//! The state of a shard as plain values, which need no connection.

pub mod buffer;
pub(crate) mod currval;
pub(crate) mod database;
pub(crate) mod installation;
pub(crate) mod keys;
pub(crate) mod names;
pub(crate) mod record;
pub(crate) mod survey;
