//! Durability, disk faults, backups and stored formats.

mod backup;
mod corruption;
mod directory_lost;
mod file_modes;
mod fsync;
pub(crate) mod inspect;
mod known_marks;
mod restore;
mod restore_advance;
mod restore_floors;
mod restore_merge;
mod sync_errors;
mod time_based;
