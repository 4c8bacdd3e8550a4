//! Tests of torn writes and short files, which cut the latest write at every byte offset.

use std::fs;
use std::ops::Range;
use std::path::Path;

use openraft::storage::RaftLogStorage;
use tempfile::TempDir;

use super::fixture::*;
use crate::store::StoreError;
use crate::store::log::superblock;
use crate::types::Entry;

/// The number of entries acknowledged before the last record.
const BEFORE: u64 = 10;

/// Returns the byte range in which two copies of the database differ.
fn changed_range(before: &Path, after: &Path) -> Range<usize> {
    let read = |path: &Path| fs::read(path.join("sled/db")).unwrap();
    let before = read(before);
    let after = read(after);
    let changed = |at: &usize| before.get(*at) != after.get(*at);
    let first = (0..after.len()).find(changed).unwrap();
    let last = (0..after.len()).rfind(changed).unwrap();
    first..last + 1
}

/// The way to discard the bytes from an offset on: truncate the file, or zero them.
#[derive(Debug, Clone, Copy)]
enum Cut {
    Short(usize),
    Zeroed(usize),
}

/// Copies a directory and cuts its database.
fn cut(path: &Path, cut: Cut) -> TempDir {
    let database = fs::read(path.join("sled/db")).unwrap();
    let length = database.len();
    let copy = copy_directory();
    for name in ["identity", "superblock", "sled/conf"] {
        let to = copy.path().join(name);
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::copy(path.join(name), to).unwrap();
    }
    for entry in fs::read_dir(path.join("sled")).unwrap() {
        let name = entry.unwrap().file_name();
        if name.to_string_lossy().starts_with("snap.") {
            fs::copy(
                path.join("sled").join(&name),
                copy.path().join("sled").join(&name),
            )
            .unwrap();
        }
    }
    fs::create_dir_all(copy.path().join("sled/blobs")).unwrap();
    let mut database = database;
    match cut {
        Cut::Short(at) => database.truncate(at),
        Cut::Zeroed(at) => {
            database.truncate(at);
            database.resize(length, 0);
        }
    }
    fs::write(copy.path().join("sled/db"), database).unwrap();
    copy
}

fn cuts(places: Range<usize>) -> impl Iterator<Item = Cut> {
    let zeroed = places.clone().step_by(5).map(Cut::Zeroed);
    places.map(Cut::Short).chain(zeroed)
}

async fn read_entries(path: &Path) -> Result<Vec<Entry>, StoreError> {
    let mut store = open(path)?;
    let found = entries(&mut store).await;
    close(store).await;
    Ok(found)
}

fn grants(count: u64) -> Vec<Entry> {
    (0..count).map(|index| grant(1, index)).collect()
}

// Startup must fail if acknowledged data is missing.
#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn loss_of_last_acknowledged_record_is_detected() {
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..BEFORE).await;
    let before = checkpointed_copy(guard.path()).await;
    let after = copy_of(before.path());
    let mut store = open(after.path()).unwrap();
    append_grants(&mut store, 1, BEFORE..BEFORE + 1).await;
    close(store).await;
    let places = changed_range(before.path(), after.path());
    assert!(places.len() > 50, "{places:?}");

    let mut refused = 0;
    for place in cuts(places.clone()) {
        let copy = cut(after.path(), place);
        match read_entries(copy.path()).await {
            // The cut removed only bytes that were not needed.
            Ok(found) => assert_eq!(found, grants(BEFORE + 1), "{place:?} of {places:?}"),
            Err(StoreError::LogBehind { found, promised }) => {
                assert_eq!(promised, log_id(1, BEFORE), "{place:?}");
                assert_eq!(found, log_id(1, BEFORE - 1).to_string(), "{place:?}");
                refused += 1;
            }
            Err(error) => panic!("{place:?} of {places:?}: {error}"),
        }
    }

    assert!(refused > 50, "{refused} of {places:?}");
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn torn_checkpoint_is_recovered_from_journal() {
    let disk = Disk::default();
    let (guard, mut store) = new_store_with(disk.io_hook());
    append_grants(&mut store, 1, 0..BEFORE).await;
    let before = copy_of(guard.path());
    // Pause in the middle of a checkpoint, after the database is written and before the slot is.
    disk.hold_after(1);
    let truncating = store.log.truncate_after(Some(log_id(1, 0)));
    let mut truncating = std::pin::pin!(truncating);
    assert!(futures::poll!(&mut truncating).is_pending());
    wait_until("the superblock is about to be written", || {
        disk.is_blocked()
    })
    .await;
    let after = copy_of(guard.path());
    disk.release();
    truncating.await.unwrap();
    let places = changed_range(before.path(), after.path());
    assert!(places.len() > 50, "{places:?}");

    for place in cuts(places.start..places.end + 1).step_by(7) {
        let copy = cut(after.path(), place);
        let found = read_entries(copy.path()).await.unwrap();
        assert_eq!(found, grants(BEFORE), "{place:?} of {places:?}");
    }
}

// Startup must succeed if only an unacknowledged tail is cut.
#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn torn_unacknowledged_group_is_tolerated() {
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..BEFORE).await;
    let read = || fs::read(guard.path().join("superblock")).unwrap();
    let before = read();
    append_grants(&mut store, 1, BEFORE..BEFORE + 1).await;
    let after = read();
    let template = copy_of(guard.path());
    let changed: Vec<usize> = (0..after.len())
        .filter(|at| before[*at] != after[*at])
        .collect();

    let mut kept = 0;
    for count in 0..=changed.len() {
        let mut bytes = before.clone();
        for at in &changed[..count] {
            bytes[*at] = after[*at];
        }
        fs::write(template.path().join("superblock"), bytes).unwrap();
        let found = superblock::read(&template.path().join("superblock")).unwrap();
        let last = found.hard_state.last.unwrap().index();

        assert!([BEFORE - 1, BEFORE].contains(&last), "{count}: {last}");
        kept += usize::from(last == BEFORE);
    }

    assert_eq!(kept, changed.len() / 2 + 1, "one intact copy is enough");
}
