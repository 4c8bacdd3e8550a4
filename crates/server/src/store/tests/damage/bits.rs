//! Tests of startup with flipped bits and truncated files.

use std::fs;
use std::path::{Path, PathBuf};

use openraft::storage::RaftLogStorage;

use super::{OpenOutcome, check_outcome, first_snapshot_path, template};
use crate::store::StoreError;
use crate::store::tests::fixture::*;

pub(crate) fn flip(file: &Path, bit: u64) {
    let mut bytes = fs::read(file).unwrap();
    let byte = &mut bytes[usize::try_from(bit / 8).unwrap()];
    *byte ^= 1 << (bit % 8);
    fs::write(file, bytes).unwrap();
}

/// Returns `count` bit positions spread over a file, mostly in non-zero bytes.
pub(crate) fn sample_bits(file: &Path, count: usize) -> Vec<u64> {
    let bytes = fs::read(file).unwrap();
    let used: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
    (0..count)
        .map(|number| {
            let at = match number % 8 {
                0 => bytes.len() * number / count,
                _ => used[used.len() * number / count],
            };
            at as u64 * 8 + (number % 8) as u64
        })
        .collect()
}

/// Flips each chosen bit in a separate copy of the directory, opens it, and returns the startup
/// errors.
async fn flip_all(file: impl Fn(&Path) -> PathBuf, count: usize) -> Vec<StoreError> {
    let (template, acknowledged) = template().await;
    let mut refused = Vec::new();
    for bit in sample_bits(&file(template.path()), count) {
        let copy = copy_of(template.path());
        flip(&file(copy.path()), bit);
        let damage = format!("bit {bit}");
        if let OpenOutcome::Rejected(error) =
            check_outcome(open(copy.path()), &acknowledged, &damage).await
        {
            refused.push(error);
        }
    }
    refused
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn database_bit_flip_causes_no_silent_loss() {
    let refused = flip_all(|path| path.join("sled/db"), 200).await;

    for error in &refused {
        assert!(
            matches!(
                error,
                StoreError::DatabaseCorrupt { .. }
                    | StoreError::DatabaseTimeout { .. }
                    | StoreError::ValueCorrupt { .. }
                    | StoreError::RecordCorrupt { .. }
                    | StoreError::ChainBroken { .. }
                    | StoreError::LogBehind { .. }
                    | StoreError::PurgedBehind { .. }
            ),
            "{error:?}"
        );
    }
    assert!(
        !refused.is_empty(),
        "sled alone misses most of this corruption"
    );
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn superblock_tolerates_bit_flip() {
    let refused = flip_all(|path| path.join("superblock"), 60).await;

    assert!(refused.is_empty(), "{refused:?}");
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn either_slot_suffices_after_truncation_or_new_snapshot() {
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..10).await;
    for index in 0..2 {
        apply(&mut store, [grant(1, index)]).await;
        build(&mut store).await;
    }
    let replaced = copy_of(guard.path());
    store.log.truncate_after(Some(log_id(1, 6))).await.unwrap();
    let truncated = copy_of(guard.path());

    for (path, last) in [(replaced.path(), 9), (truncated.path(), 6)] {
        for slot in [0, 1] {
            let copy = copy_of(path);
            flip(&copy.path().join("superblock"), slot * 4096 * 8);
            let store = open(copy.path()).unwrap();
            assert_eq!(store.last_log_id, Some(log_id(1, last)), "slot {slot}");
            assert_eq!(store.tables.applied(), Some(log_id(1, 1)));
        }
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn snapshot_bit_flip_is_rejected() {
    let refused = flip_all(first_snapshot_path, 60).await;

    assert_eq!(refused.len(), 60);
    for error in refused {
        assert!(
            matches!(error, StoreError::SnapshotCorrupt { .. }),
            "{error:?}"
        );
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn identity_bit_flip_is_rejected() {
    let refused = flip_all(|path| path.join("identity"), 40).await;

    assert_eq!(refused.len(), 40);
    for error in refused {
        assert!(
            matches!(error, StoreError::IdentityCorrupt { .. }),
            "{error:?}"
        );
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn sled_config_bit_flip_causes_no_silent_loss() {
    flip_all(|path| path.join("sled/conf"), 40).await;
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn truncated_database_causes_no_silent_loss() {
    let (template, acknowledged) = template().await;
    let length = fs::metadata(template.path().join("sled/db")).unwrap().len();
    let used = sample_bits(&template.path().join("sled/db"), 20);
    let mut refused = 0;

    for cut in used.into_iter().map(|bit| bit / 8).chain([0, length / 2]) {
        let copy = copy_of(template.path());
        let file = fs::File::options()
            .write(true)
            .open(copy.path().join("sled/db"))
            .unwrap();
        file.set_len(cut).unwrap();
        let damage = format!("cut to {cut}");
        if let OpenOutcome::Rejected(_) =
            check_outcome(open(copy.path()), &acknowledged, &damage).await
        {
            refused += 1;
        }
    }

    assert!(refused > 10, "{refused}");
}

// sled opens the truncated file from its own snapshot, and detects the corruption only when the
// journal is replayed.
#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn truncation_found_during_journal_replay_is_corruption() {
    let (guard, mut store) = new_store();
    // Write more than one sled segment.
    for index in 0..160 {
        append(&mut store, [large(1, index, 60_000)]).await;
    }
    close(store).await;
    let mut store = open(guard.path()).unwrap();
    append(&mut store, [grant(1, 160)]).await;
    let killed = copy_of(guard.path());
    let length = fs::metadata(killed.path().join("sled/db")).unwrap().len();

    for tenths in 5..8 {
        let copy = copy_of(killed.path());
        let file = fs::File::options()
            .write(true)
            .open(copy.path().join("sled/db"))
            .unwrap();
        file.set_len(length / 10 * tenths).unwrap();

        let Err(error) = open(copy.path()) else {
            panic!("truncation to {tenths}/10 of {length} bytes must be detected");
        };
        assert!(
            matches!(error, StoreError::DatabaseCorrupt { .. }),
            "truncated to {tenths}/10 of {length} bytes: {error}"
        );
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn truncated_superblock_is_rejected() {
    let (template, _) = template().await;
    for length in [0, 100, 4096, 8191, 8192, 8193, 1024 * 1024] {
        let copy = copy_of(template.path());
        let file = fs::File::options()
            .write(true)
            .open(copy.path().join("superblock"))
            .unwrap();
        file.set_len(length).unwrap();

        let error = open(copy.path()).unwrap_err();

        assert!(
            matches!(error, StoreError::SuperblockCorrupt { .. }),
            "{error:?}"
        );
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn zeroed_file_is_rejected() {
    let (template, _) = template().await;
    let snapshot = first_snapshot_path(template.path());
    let snapshot = snapshot.strip_prefix(template.path()).unwrap();
    for (file, text) in [
        ("identity", "FILE is corrupt: "),
        (
            "superblock",
            "FILE is corrupt, so this node's vote and acknowledged entries cannot be verified; ",
        ),
        ("sled/conf", "sled is corrupt"),
        ("sled/db", ""),
        (snapshot.to_str().unwrap(), "snapshot FILE is corrupt: "),
    ] {
        let copy = copy_of(template.path());
        let file = copy.path().join(file);
        let length = fs::metadata(&file).unwrap().len();
        fs::write(&file, vec![0; usize::try_from(length).unwrap()]).unwrap();

        let error = open(copy.path()).unwrap_err().to_string();

        let expected = text.replace("FILE", &file.display().to_string());
        assert!(error.contains(&expected), "{error}");
    }
}
