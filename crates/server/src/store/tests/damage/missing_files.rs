//! Tests of startup with files that were deleted or never created.

use std::fs;
use std::path::{Path, PathBuf};

use super::{OpenOutcome, check_outcome, first_snapshot_path, template};
use crate::store::error::RECOVERY_ADVICE;
use crate::store::tests::fixture::*;
use crate::store::{DataDir, Store, StoreError};
use crate::table::FeatureLevel;

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn deleted_file_is_named_in_error() {
    let (template, _) = template().await;
    let snapshot = first_snapshot_path(template.path());
    let snapshot = snapshot.strip_prefix(template.path()).unwrap();
    let snapshot = snapshot.to_str().unwrap();
    for (deleted, text) in [
        (
            "identity",
            "FILE is missing, but the directory contains node data; ADVICE",
        ),
        (
            "superblock",
            "FILE is missing, so this node's vote and acknowledged entries cannot be verified; ADVICE",
        ),
        (
            "sled",
            "FILE is missing, so this node's Raft log is lost; ADVICE",
        ),
        (
            "sled/db",
            "FILE is missing, so this node's Raft log is lost; ADVICE",
        ),
        (
            "sled/conf",
            "FILE is missing, so this node's Raft log is lost; ADVICE",
        ),
        (snapshot, "snapshot FILE is missing; ADVICE"),
    ] {
        let copy = copy_of(template.path());
        let file = copy.path().join(deleted);
        if file.is_dir() {
            fs::remove_dir_all(&file).unwrap();
        } else {
            fs::remove_file(&file).unwrap();
        }
        let before = listing(copy.path());

        let error = open(copy.path()).unwrap_err();

        let expected = text
            .replace("FILE", &file.display().to_string())
            .replace("ADVICE", RECOVERY_ADVICE);
        assert_eq!(error.to_string(), expected);
        assert_eq!(
            listing(copy.path()),
            before,
            "a failed open must not change the directory"
        );
    }
}

fn listing(path: &Path) -> Vec<PathBuf> {
    let mut found: Vec<_> = fs::read_dir(path)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    found.sort();
    found
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn deleted_store_is_not_recreated() {
    let (template, _) = template().await;
    fs::remove_dir_all(template.path().join("sled")).unwrap();
    fs::remove_file(template.path().join("superblock")).unwrap();

    let error = open(template.path()).unwrap_err();

    assert!(
        matches!(error, StoreError::SuperblockMissing { .. }),
        "{error:?}"
    );
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn unfinished_store_is_recreated() {
    // Simulate a crash before the superblock was created. Nothing was acknowledged, so the partial
    // database can be discarded.
    for torn in ["sled/db", "sled/conf"] {
        let (guard, dir) = new_directory();
        drop(dir);
        let (made, _store) = new_store();
        copy_into(&made.path().join("sled"), &guard.path().join("sled"));
        fs::write(guard.path().join(torn), "torn").unwrap();

        let mut store = open(guard.path()).unwrap();

        assert!(entries(&mut store).await.is_empty());
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn database_with_log_is_not_treated_as_unfinished() {
    let (template, _) = template().await;
    let (guard, dir) = new_directory();
    drop(dir);
    copy_into(&template.path().join("sled"), &guard.path().join("sled"));

    let error = open(guard.path()).unwrap_err();

    assert!(
        matches!(error, StoreError::DatabaseOrphaned { .. }),
        "{error:?}"
    );
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn store_opens_only_after_joining_cluster() {
    let guard = tempfile::tempdir().unwrap();
    let dir = DataDir::open(guard.path()).unwrap();

    let error = Store::open(&dir, FeatureLevel::LATEST).unwrap_err();

    assert_eq!(
        error.to_string(),
        format!(
            "{} does not belong to a cluster yet; form or join a cluster first",
            guard.path().display()
        )
    );
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn file_or_dangling_symlink_is_rejected_as_data_directory() {
    // An operator's mistake must produce an error, not a panic (spacejam/sled#823).
    let guard = tempfile::tempdir().unwrap();
    let file = guard.path().join("file");
    fs::write(&file, "").unwrap();
    let link = guard.path().join("link");
    let target = guard.path().join("not-mounted");
    std::os::unix::fs::symlink(&target, &link).unwrap();

    for (path, at) in [
        (file.clone(), &file),
        (file.join("below"), &file),
        (link.clone(), &link),
        (link.join("below"), &link),
    ] {
        let error = DataDir::open(&path).unwrap_err().to_string();

        let at = at.display();
        let expected = if path.starts_with(&file) {
            format!("{at} is not a directory; check the path and the mount")
        } else {
            let target = target.display();
            format!(
                "{at} is a symlink to {target}, which does not exist; mount its disk, and create \
                 the target only for a new node"
            )
        };
        assert_eq!(error, expected);
    }
    assert!(!target.exists());
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn startup_tolerates_missing_blob_directory_and_removes_stale_snapshot() {
    let (template, acknowledged) = template().await;
    let stale = template
        .path()
        .join("snapshots/00000000000000000001-0.snapshot");
    fs::remove_dir(template.path().join("sled/blobs")).unwrap();
    fs::write(&stale, "an older snapshot left by a crash").unwrap();

    let fate = check_outcome(open(template.path()), &acknowledged, "no blobs").await;

    assert!(matches!(fate, OpenOutcome::Intact), "{fate:?}");
    assert!(!stale.exists());
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn missing_sled_snapshot_causes_no_silent_loss() {
    // sled writes its own snapshot at every open and recovers from it at the next.
    let (killed, acknowledged) = template().await;
    close(open(killed.path()).unwrap()).await;
    for entry in fs::read_dir(killed.path().join("sled")).unwrap() {
        let entry = entry.unwrap();
        if entry.file_name().to_str().unwrap().starts_with("snap.") {
            fs::remove_file(entry.path()).unwrap();
        }
    }

    let fate = check_outcome(open(killed.path()), &acknowledged, "no snap").await;

    match fate {
        OpenOutcome::Intact
        | OpenOutcome::Rejected(StoreError::PurgedBehind { .. } | StoreError::LogBehind { .. }) => {
        }
        OpenOutcome::Rejected(other) => panic!("{other:?}"),
    }
}
