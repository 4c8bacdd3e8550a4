//! The data directory and the disk below it: locking, identity, durable files, free space and
//! health.

pub(super) mod bootstrap_state;
pub(super) mod conflict;
pub(super) mod digest;
pub(super) mod directory;
pub(super) mod directory_watch;
pub(super) mod durable_file;
pub(super) mod frame;
pub(super) mod health;
pub(super) mod identity;
pub(crate) mod init;
pub(super) mod io_hook;
pub(super) mod removal;
pub(super) mod space;
