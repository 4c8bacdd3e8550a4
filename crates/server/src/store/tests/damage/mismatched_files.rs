//! Tests of startup with files from another node, another version or another point in time.

use std::fs;
use std::path::Path;

use openraft::storage::RaftLogStorage;

use super::records::with_tree;
use super::{first_snapshot_path, template};
use crate::store::error::RECOVERY_ADVICE;
use crate::store::tests::fixture::*;
use crate::store::{Store, StoreError};
use crate::table::FeatureLevel;

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn store_of_another_node_is_rejected() {
    let (template, _) = template().await;
    let (other, dir) = new_directory();
    drop(Store::open(&dir, FeatureLevel::LATEST).unwrap());
    let cluster = dir.identity().formation.as_ref().unwrap().cluster;
    drop(dir);
    let copy = copy_of(template.path());
    fs::copy(other.path().join("identity"), copy.path().join("identity")).unwrap();

    let error = open(copy.path()).unwrap_err().to_string();

    let path = copy.path().join("superblock");
    let expected = format!("{} belongs to cluster ", path.display());
    assert!(error.starts_with(&expected), "{error}");
    let expected = format!("but the identity file has cluster {cluster}; {RECOVERY_ADVICE}");
    assert!(error.ends_with(&expected), "{error}");
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn database_older_than_superblock_is_rejected() {
    // Combine files from two points in time, so that the log ends before the last acknowledged
    // entry.
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..10).await;
    let older = checkpointed_copy(guard.path()).await;
    append_grants(&mut store, 1, 10..12).await;
    let newer = checkpointed_copy(guard.path()).await;
    fs::copy(
        newer.path().join("superblock"),
        older.path().join("superblock"),
    )
    .unwrap();

    let error = open(older.path()).unwrap_err();

    assert_eq!(
        error.to_string(),
        format!(
            "acknowledged log entries are missing (last entry: {}, acknowledged: {}); \
             {RECOVERY_ADVICE}",
            log_id(1, 9),
            log_id(1, 11)
        )
    );
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn lost_purge_marker_is_detected() {
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..10).await;
    apply(&mut store, (0..10).map(|index| grant(1, index))).await;
    build(&mut store).await;
    let older = copy_of(guard.path());
    store.log.purge(log_id(1, 5)).await.unwrap();
    wait_for_writer(&mut store).await;
    fs::copy(
        guard.path().join("superblock"),
        older.path().join("superblock"),
    )
    .unwrap();

    let error = open(older.path()).unwrap_err();

    assert_eq!(
        error.to_string(),
        format!(
            "the log's purge marker moved backward (found: none, expected: {}); {RECOVERY_ADVICE}",
            log_id(1, 5)
        )
    );
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn purged_log_without_snapshot_is_rejected() {
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..10).await;
    store.log.purge(log_id(1, 5)).await.unwrap();
    close(store).await;

    let error = open(guard.path()).unwrap_err();

    assert_eq!(
        error.to_string(),
        format!(
            "the snapshot does not cover the purged log (purged to: {}, snapshot: none); \
             {RECOVERY_ADVICE}",
            log_id(1, 5)
        )
    );
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn lost_vote_is_recovered_from_superblock() {
    let (guard, mut store) = new_store();
    store.log.save_vote(&vote(1)).await.unwrap();
    let older = copy_of(guard.path());
    store.log.save_vote(&vote(200)).await.unwrap();
    let newer = checkpointed_copy(guard.path()).await;
    fs::copy(
        newer.path().join("superblock"),
        older.path().join("superblock"),
    )
    .unwrap();

    let mut reopened = open(older.path()).unwrap();

    assert_eq!(stored_vote(&mut reopened).await, Some(vote(200)));
}

/// Returns an intact copy of `frame` with its format version incremented.
pub(crate) fn with_next_version(frame: &[u8], magic_length: usize) -> Vec<u8> {
    use crate::store::disk::frame;
    let (magic, rest) = frame.split_at(magic_length);
    let mut magic = magic.to_vec();
    *magic.last_mut().unwrap() += 1;
    frame::seal(&magic, &rest[4..])
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn newer_version_files_are_rejected_unmodified() {
    let (template, _) = template().await;
    let slots = fs::read(template.path().join("superblock")).unwrap();
    let superblock = [with_next_version(&slots[..4096], 8), slots[4096..].to_vec()].concat();
    let identity = with_next_version(&fs::read(template.path().join("identity")).unwrap(), 8);
    for (file, bytes) in [("superblock", superblock), ("identity", identity)] {
        let copy = copy_of(template.path());
        let path = copy.path().join(file);
        fs::write(&path, &bytes).unwrap();

        let error = open(copy.path()).unwrap_err().to_string();

        assert_eq!(error, newer_version_message(&path));
        assert_eq!(fs::read(path).unwrap(), bytes);
    }
}

fn newer_version_message(path: &Path) -> String {
    format!(
        "{} was written by a newer version of highwater; run that version, or {RECOVERY_ADVICE}",
        path.display()
    )
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn newer_version_record_or_metadata_is_not_corruption() {
    let (template, _) = template().await;
    let template = checkpointed_copy(template.path()).await;
    for tree in ["log", "meta"] {
        let copy = copy_of(template.path());
        with_tree(copy.path(), tree, |tree| {
            let (key, value) = tree.last().unwrap().unwrap();
            tree.insert(key, with_next_version(&value, 1)).unwrap();
        });

        let error = open(copy.path()).unwrap_err().to_string();

        assert_eq!(error, newer_version_message(&copy.path().join("sled")));
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn newer_version_snapshot_is_not_corruption() {
    let (template, _) = template().await;
    let template = checkpointed_copy(template.path()).await;
    let snapshot = first_snapshot_path(template.path());
    let mut bytes = fs::read(&snapshot).unwrap();
    bytes[7] = u8::MAX;
    let now = blake3::hash(&fs::read(&snapshot).unwrap());
    let then = blake3::hash(&bytes);
    fs::write(&snapshot, &bytes).unwrap();

    // While the superblock still has the original checksum, the change counts as corruption.
    let error = open(template.path()).unwrap_err();
    assert!(
        matches!(error, StoreError::SnapshotCorrupt { .. }),
        "{error:?}"
    );

    let superblock = template.path().join("superblock");
    let slots = fs::read(&superblock).unwrap();
    let (slots, journal) = slots.split_at(2 * 4096);
    let slots: Vec<u8> = slots
        .chunks(4096)
        .flat_map(|slot| {
            let at = slot.windows(32).position(|bytes| bytes == now.as_bytes());
            let at = at.expect("every slot must reference the snapshot");
            let mut body = slot[12..].to_vec();
            body[at - 12..at + 20].copy_from_slice(then.as_bytes());
            crate::store::disk::frame::seal(&slot[..8], &body)
        })
        .collect();
    fs::write(&superblock, [&slots, journal].concat()).unwrap();
    assert_eq!(
        open(template.path()).unwrap_err().to_string(),
        newer_version_message(&snapshot)
    );
}
