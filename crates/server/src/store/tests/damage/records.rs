//! Tests of startup with records that the database has lost, resurrected or misplaced.

use std::path::Path;

use openraft::storage::RaftLogStorage;

use super::{AcknowledgedState, template};
use crate::store::StoreError;
use crate::store::error::RECOVERY_ADVICE;
use crate::store::tests::fixture::*;

/// Modifies the log directly in sled, bypassing the store.
fn with_log(path: &Path, change: impl FnOnce(&sled::Tree)) {
    with_tree(path, "log", change);
}

pub(crate) fn with_tree(path: &Path, tree: &str, change: impl FnOnce(&sled::Tree)) {
    let database = sled::Config::new()
        .path(path.join("sled"))
        .segment_size(8 * 1024 * 1024)
        .flush_every_ms(None)
        .open()
        .unwrap();
    change(&database.open_tree(tree).unwrap());
    database.flush().unwrap();
}

fn key(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn lost_records_are_detected_at_any_position() {
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..10).await;
    let template = checkpointed_copy(guard.path()).await;
    let first = "log records are missing before index 3 (previous entry: none)".to_owned();
    let between = format!(
        "log records are missing before index 6 (previous entry: {})",
        log_id(1, 3)
    );
    let last = format!(
        "acknowledged log entries are missing (last entry: {}, acknowledged: {})",
        log_id(1, 7),
        log_id(1, 9)
    );
    let all = format!(
        "acknowledged log entries are missing (last entry: none, acknowledged: {})",
        log_id(1, 9)
    );
    for (lost, text) in [(0..3, first), (4..6, between), (8..10, last), (0..10, all)] {
        let copy = copy_of(template.path());
        with_log(copy.path(), |log| {
            for index in lost {
                log.remove(key(index)).unwrap().unwrap();
            }
        });

        let error = open(copy.path()).unwrap_err();

        assert_eq!(error.to_string(), format!("{text}; {RECOVERY_ADVICE}"));
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn resurrected_record_breaks_chain() {
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..10).await;
    let before = checkpointed_copy(guard.path()).await;
    store.log.truncate_after(Some(log_id(1, 4))).await.unwrap();
    append_grants(&mut store, 1, 5..6).await;
    store.log.truncate_after(Some(log_id(1, 4))).await.unwrap();
    append_grants(&mut store, 2, 5..7).await;
    let after = checkpointed_copy(guard.path()).await;

    let mut old = None;
    with_log(before.path(), |log| old = log.get(key(7)).unwrap());
    // Use a greater term, so that the order of log ids alone does not reveal the stray record.
    let forged = crate::store::db::record::encode(&grant(3, 7), Some(log_id(1, 6))).unwrap();
    for resurrected in [old.unwrap().to_vec(), forged] {
        let copy = copy_of(after.path());
        with_log(copy.path(), |log| {
            log.insert(key(7), resurrected).unwrap();
        });

        let error = open(copy.path()).unwrap_err();

        assert!(
            matches!(error, StoreError::ChainBroken { index: 7, .. }),
            "{error:?}"
        );
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn record_under_wrong_index_is_rejected() {
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..10).await;
    let copy = checkpointed_copy(guard.path()).await;
    with_log(copy.path(), |log| {
        let other = log.get(key(4)).unwrap().unwrap();
        log.insert(key(5), other).unwrap();
    });

    let error = open(copy.path()).unwrap_err();

    assert!(
        matches!(error, StoreError::RecordCorrupt { index: 5, .. }),
        "{error:?}"
    );
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn corrupt_metadata_is_named_in_error() {
    let (template, _) = template().await;
    let template = checkpointed_copy(template.path()).await;
    for what in ["vote", "purged", "committed"] {
        let copy = copy_of(template.path());
        with_tree(copy.path(), "meta", |meta| {
            let mut value = meta
                .get(what)
                .unwrap()
                .map_or(vec![1; 9], |value| value.to_vec());
            *value.last_mut().unwrap() ^= 1;
            meta.insert(what, value).unwrap();
        });

        let error = open(copy.path()).unwrap_err();

        assert!(
            matches!(error, StoreError::ValueCorrupt { .. }),
            "{error:?}"
        );
        assert_eq!(
            error.to_string(),
            format!("the stored {what} value is corrupt: checksum mismatch; {RECOVERY_ADVICE}")
        );
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn corrupt_record_below_purge_marker_is_purged() {
    let (template, acknowledged) = template().await;
    let purged = acknowledged.state.last_purged_log_id.unwrap().index();
    with_log(template.path(), |log| {
        log.insert(key(purged), "no record").unwrap();
    });

    let mut store = open(template.path()).unwrap();
    wait_for_writer(&mut store).await;

    assert_eq!(AcknowledgedState::read(&mut store).await, acknowledged);
    assert!(!store.log.shared().database.has_records(..=purged));
}
