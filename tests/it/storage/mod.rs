//! Durability, disk faults, backups and stored formats.

pub(crate) mod backup;
mod compat;
mod corruption;
mod directory_lost;
mod disk_full;
mod fsync;
pub(crate) mod inspect;
pub(crate) mod restore;
mod restore_advance;
mod restore_floors;
mod restore_merge;
mod sync_errors;
mod time_based;
