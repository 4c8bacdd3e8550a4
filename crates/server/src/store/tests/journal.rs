//! Tests of journal recovery: acknowledged groups are replayed, obsolete groups are ignored, and a
//! gap is an error.

use std::fs;
use std::path::Path;

use openraft::storage::RaftLogStorage;

use super::damage::flip;
use super::fixture::*;
use crate::store::StoreError;

const SLOT_BYTES: usize = 4096;
const HALF_BYTES: usize = 1024 * 1024;
/// Returns the file offsets of the two copies of a one-page group.
fn copies(group: usize) -> [usize; 2] {
    let first = 2 * SLOT_BYTES + group * 4096;
    [first, first + HALF_BYTES]
}

fn corrupt_at(directory: &Path, at: usize) {
    flip(&directory.join("superblock"), at as u64 * 8 + 100);
}

/// Returns a killed process's directory with entries 0 to 4, each in its own group.
async fn five_groups() -> tempfile::TempDir {
    let (guard, mut store) = new_store();
    for index in 0..5 {
        append(&mut store, [grant(1, index)]).await;
    }
    copy_of(guard.path())
}

async fn entries_in(directory: &Path) -> usize {
    entries(&mut open(directory).unwrap()).await.len()
}

#[tokio::test]
async fn corrupt_group_is_read_from_mirror() {
    let template = five_groups().await;
    for group in 0..5 {
        for copy_at in copies(group) {
            let copy = copy_of(template.path());
            corrupt_at(copy.path(), copy_at);
            assert_eq!(entries_in(copy.path()).await, 5, "group {group}");
        }
    }
}

#[tokio::test]
async fn gap_is_rejected_and_lost_last_group_is_treated_as_torn() {
    let template = five_groups().await;
    for group in 0..5 {
        let copy = copy_of(template.path());
        for copy_at in copies(group) {
            corrupt_at(copy.path(), copy_at);
        }

        let opened = open(copy.path());

        if group == 4 {
            // This is indistinguishable from an unacknowledged write torn by a power cut.
            assert_eq!(entries(&mut opened.unwrap()).await.len(), 4);
            continue;
        }
        let error = opened.unwrap_err();
        let is_corrupt = matches!(error, StoreError::SuperblockCorrupt { .. });
        assert!(is_corrupt, "group {group}: {error:?}");
    }
}

#[tokio::test]
async fn groups_after_corrupt_slot_are_recovered() {
    for groups_after_slot in [0, 3] {
        let (guard, mut store) = new_store();
        append(&mut store, [grant(1, 0)]).await;
        close(store).await;
        let mut store = open(guard.path()).unwrap();
        for index in 1..=groups_after_slot {
            append(&mut store, [grant(1, index)]).await;
        }

        for slot in 0..2 {
            let copy = copy_of(guard.path());
            corrupt_at(copy.path(), slot * SLOT_BYTES);
            let other = |path: &Path| {
                let bytes = fs::read(path.join("superblock")).unwrap();
                let at = (1 - slot) * SLOT_BYTES;
                bytes[at..at + SLOT_BYTES].to_vec()
            };
            let intact = other(copy.path());
            // Startup must overwrite the corrupt slot, so that the intact one survives a kill at
            // this point.
            let started = open(copy.path()).unwrap();
            assert!(other(copy.path()) == intact, "slot {slot}");
            close(started).await;
            let found = entries_in(copy.path()).await as u64;
            assert_eq!(found, 1 + groups_after_slot, "slot {slot}");
            // Later writes must follow the new slot and not mix with the old groups.
            let mut reopened = open(copy.path()).unwrap();
            append(&mut reopened, [grant(1, found)]).await;
            let killed = copy_of(copy.path());
            assert_eq!(entries_in(killed.path()).await as u64, found + 1);
        }
    }
}

#[tokio::test]
async fn truncated_entries_are_not_replayed() {
    let (guard, mut store) = new_store();
    for index in 0..5 {
        append(&mut store, [grant(1, index)]).await;
    }
    store.log.truncate_after(Some(log_id(1, 1))).await.unwrap();
    let truncated = copy_of(guard.path());
    append(&mut store, [grant(2, 2)]).await;
    let appended = copy_of(guard.path());

    assert_eq!(entries_in(truncated.path()).await, 2);
    let mut store = open(appended.path()).unwrap();
    assert_eq!(
        entries(&mut store).await,
        [grant(1, 0), grant(1, 1), grant(2, 2)]
    );
}

#[tokio::test]
async fn largest_group_is_recovered() {
    let (guard, mut store) = new_store();
    append(&mut store, (0..4).map(|index| large(1, index, 65_400))).await;

    let killed = copy_of(guard.path());

    assert_eq!(entries_in(killed.path()).await, 4);
}
