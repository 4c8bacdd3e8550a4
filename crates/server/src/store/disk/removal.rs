//! Moves the data of a node that was removed from its cluster into a subdirectory, so that the node
//! can join again. The data directory itself may be a mount point and hold other files.
//!
//! The node that learns of its removal creates `removed.new`. The next start moves the node's files
//! into it, and renames it to `removed`. Every step can be repeated after a crash.

use std::fs;
use std::io;
use std::path::Path;

use super::data_dir::DataDir;
use super::names::{
    BALLAST_NAME, BOOTSTRAP_NAME, DATABASE_NAME, IDENTITY_NAME, READY_NAME, REMOVED_NAME,
    REMOVED_PENDING_NAME, SNAPSHOTS_NAME, SUPERBLOCK_NAME,
};
use super::{directory, durable_file};
use crate::store::error::StoreError;

/// The identity comes last: until it has moved, the directory cannot be taken for an empty one.
const MOVED: [&str; 6] = [
    READY_NAME,
    BOOTSTRAP_NAME,
    SUPERBLOCK_NAME,
    DATABASE_NAME,
    SNAPSHOTS_NAME,
    IDENTITY_NAME,
];

impl DataDir {
    /// Durably records that this directory's node was removed from its cluster.
    pub(crate) fn mark_removed(&self) -> Result<(), StoreError> {
        let pending = self.path().join(REMOVED_PENDING_NAME);
        durable_file::create_directory(&pending).map_err(StoreError::io("write", &pending))
    }

    /// Returns whether the directory holds the data of a removed node.
    pub(crate) fn has_removed_copy(&self) -> bool {
        self.path().join(REMOVED_NAME).exists()
    }

    /// Creates the directory if needed, and moves its data aside if it is marked as removed. Fails
    /// if the directory is in use or not writable.
    pub(crate) fn set_aside_if_removed(path: &Path) -> Result<(), StoreError> {
        let _lock = directory::create_and_lock(path)?;
        let pending = path.join(REMOVED_PENDING_NAME);
        let copy = path.join(REMOVED_NAME);
        if pending.is_dir() {
            move_aside(path, &pending, &copy).map_err(StoreError::io("write", &pending))?;
            tracing::info!(path = %copy.display(), "moved the data of the removed node aside");
        }
        Ok(())
    }
}

fn move_aside(path: &Path, pending: &Path, copy: &Path) -> io::Result<()> {
    ignore_missing(fs::remove_dir_all(copy))?;
    // Once the identity has moved, any file with one of these names belongs to a later node.
    if !pending.join(IDENTITY_NAME).try_exists()? {
        move_files(path, pending, &[])?;
    }
    durable_file::publish(pending, copy)
}

/// Durably moves the node's files, and then those named in `more`. Skips missing files.
pub(super) fn move_files(from: &Path, to: &Path, more: &[&str]) -> io::Result<()> {
    ignore_missing(fs::remove_file(from.join(BALLAST_NAME)))?;
    for name in MOVED.iter().chain(more) {
        ignore_missing(durable_file::publish(&from.join(name), &to.join(name)))?;
        durable_file::sync_directory(from)?;
    }
    Ok(())
}

pub(super) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_move_is_finished_and_replaces_the_earlier_copy() {
        for moved in 0..=MOVED.len() {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path();
            DataDir::open(path).unwrap().mark_removed().unwrap();
            fs::create_dir_all(path.join("removed/earlier")).unwrap();
            fs::create_dir(path.join("lost+found")).unwrap();
            for name in MOVED {
                match name {
                    DATABASE_NAME | SNAPSHOTS_NAME => fs::create_dir(path.join(name)).unwrap(),
                    _ => fs::write(path.join(name), name).unwrap(),
                }
            }
            for name in &MOVED[..moved] {
                fs::rename(path.join(name), path.join(REMOVED_PENDING_NAME).join(name)).unwrap();
            }

            DataDir::set_aside_if_removed(path).unwrap();

            let copy = path.join(REMOVED_NAME);
            for name in MOVED {
                assert!(copy.join(name).exists(), "{name}");
            }
            assert_eq!(fs::read_dir(copy).unwrap().count(), MOVED.len());
            assert_eq!(fs::read_dir(path).unwrap().count(), 2);
            assert!(DataDir::is_vacant(path));
        }
    }
}
