//! `highwater reset`: moves a node's data to `reset/N` in its data directory, so that the machine can
//! start as a new node. The `reset` subdirectory stays, and marks the data directory permanently.
//!
//! Invariant: no node starts from data that was set aside, because it could revive an old cluster
//! (uniqueness, I1). The first step renames the identity file, and every release refuses to start from
//! a store without one. Every step can be repeated after a crash.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::bootstrap_state::BootstrapState;
use super::data_dir::DataDir;
use super::names::{
    CONFLICT_NAME, IDENTITY_NAME, READY_NAME, REMOVED_NAME, REMOVED_PENDING_NAME,
    RESET_IDENTITY_NAME, RESET_NAME, RESET_PENDING_NAME,
};
use super::removal::{ignore_missing, move_files};
use super::{directory, durable_file, identity, permissions};
use crate::store::error::StoreError;

/// Sets aside the data in a directory, which is created if needed. Returns the latest copy that
/// holds a store, which may come from an earlier reset.
///
/// Fails if a node is running on the directory or it is not writable.
pub fn reset(path: &Path) -> Result<Option<PathBuf>, StoreError> {
    let _lock = directory::create_and_lock(path)?;
    permissions::restrict_data_directory(path);
    set_aside(path).map_err(StoreError::io("reset", path))?;
    let mut copies = latest_first(path)?.into_iter();
    Ok(copies.find(|copy| identity::may_have_store(copy)))
}

/// Returns whether the directory was ever reset.
#[must_use]
pub fn was_reset(path: &Path) -> bool {
    path.join(RESET_NAME).is_dir()
}

fn set_aside(path: &Path) -> io::Result<()> {
    let copies = path.join(RESET_NAME);
    let pending = path.join(RESET_PENDING_NAME);
    if !DataDir::is_vacant(path) {
        let identity = path.join(IDENTITY_NAME);
        ignore_missing(durable_file::publish(
            &identity,
            &path.join(RESET_IDENTITY_NAME),
        ))?;
        durable_file::create_directory(&pending)?;
        let more = [
            CONFLICT_NAME,
            REMOVED_NAME,
            REMOVED_PENDING_NAME,
            RESET_IDENTITY_NAME,
        ];
        move_files(path, &pending, &more)?;
        let last = copy_numbers(&copies)?.pop().unwrap_or(0);
        durable_file::publish(&pending, &copies.join(last.saturating_add(1).to_string()))?;
    }
    durable_file::create_directory(&copies)
}

/// Returns whether a node may have granted ids from this copy.
pub(crate) fn may_have_served(copy: &Path) -> bool {
    let state = BootstrapState::read(copy).ok().flatten();
    directory::may_exist(&copy.join(READY_NAME))
        && !state.is_some_and(BootstrapState::is_unused_restore)
}

/// Returns the complete copies in a data directory that was reset, the latest first.
pub(crate) fn latest_first(path: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let parent = path.join(RESET_NAME);
    let numbers = copy_numbers(&parent).map_err(StoreError::io("read", &parent))?;
    let mut copies = Vec::new();
    for number in numbers.into_iter().rev() {
        let copy = parent.join(number.to_string());
        copies.push(copy.clone());
        // A reset of the copy itself moves its data one level down.
        if was_reset(&copy) {
            copies.extend(latest_first(&copy)?);
        }
    }
    Ok(copies)
}

/// Returns the numbers of the complete copies, in ascending order.
fn copy_numbers(copies: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(copies)? {
        numbers.extend(entry?.file_name().to_string_lossy().parse::<u64>());
    }
    numbers.sort_unstable();
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::disk::names::SUPERBLOCK_NAME;

    const FILES: [&str; 3] = [SUPERBLOCK_NAME, CONFLICT_NAME, RESET_IDENTITY_NAME];

    fn fill(path: &Path, text: &str) {
        drop(DataDir::open(path).unwrap());
        for name in [SUPERBLOCK_NAME, CONFLICT_NAME] {
            fs::write(path.join(name), text).unwrap();
        }
    }

    fn assert_set_aside(path: &Path) {
        let error = DataDir::open(path).unwrap_err();
        assert!(matches!(error, StoreError::SetAside { .. }), "{error}");
    }

    #[test]
    fn each_reset_keeps_its_own_copy_that_no_node_can_open() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        assert_eq!(reset(path).unwrap(), None);
        assert!(was_reset(path));

        let copies = ["first", "second"].map(|text| {
            fill(path, text);
            (reset(path).unwrap().unwrap(), text)
        });

        assert_eq!(reset(path).unwrap().unwrap(), copies[1].0);
        for (copy, text) in copies {
            assert_eq!(
                fs::read_to_string(copy.join(SUPERBLOCK_NAME)).unwrap(),
                text
            );
            assert!(!copy.join(IDENTITY_NAME).exists());
            assert_set_aside(&copy);
        }
    }

    #[test]
    fn interrupted_reset_blocks_the_directory_until_it_is_repeated() {
        for moved in 0..=FILES.len() {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path();
            fill(path, "");
            fs::rename(path.join(IDENTITY_NAME), path.join(RESET_IDENTITY_NAME)).unwrap();
            for name in &FILES[..moved] {
                fs::create_dir_all(path.join(RESET_PENDING_NAME)).unwrap();
                fs::rename(path.join(name), path.join(RESET_PENDING_NAME).join(name)).unwrap();
            }
            assert_set_aside(path);

            let copy = reset(path).unwrap().unwrap();

            assert!(FILES.iter().all(|name| copy.join(name).exists()));
            assert!(DataDir::is_vacant(path));
        }
    }
}
