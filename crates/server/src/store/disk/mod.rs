//! The data directory and the disk below it: locking, identity, durable files, permissions and free
//! space. `names` lists the directory's files.

pub(super) mod bootstrap_state;
pub(super) mod conflict;
pub(super) mod data_dir;
pub(super) mod digest;
pub(super) mod directory;
pub(super) mod durable_file;
pub(super) mod frame;
pub(super) mod identity;
pub(crate) mod inodes;
pub(super) mod names;
pub(super) mod permissions;
pub(super) mod removal;
pub(super) mod reset;
pub(super) mod space;
