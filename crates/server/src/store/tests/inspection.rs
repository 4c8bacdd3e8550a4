//! Tests that `inspect` agrees with a real startup and does not modify the directory.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat};

use super::damage::{
    first_snapshot_path, flip, sample_bits, template, with_next_version, with_tree,
};
use super::fixture::*;
use crate::store::error::error_chain;
use crate::store::{DataDir, InspectError, Inspection, Store, StoreError, Verdict, inspect};
use crate::table::FeatureLevel;

/// Returns every path under a directory, with the contents of each file.
fn tree(path: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut found = BTreeMap::new();
    let mut open = vec![path.to_path_buf()];
    while let Some(at) = open.pop() {
        if at.is_dir() {
            open.extend(
                fs::read_dir(&at)
                    .unwrap()
                    .map(|entry| entry.unwrap().path()),
            );
            found.insert(at, None);
        } else {
            let bytes = fs::read(&at).unwrap();
            found.insert(at, Some(bytes));
        }
    }
    found
}

/// Inspects a directory, and asserts that it is unchanged and that a real startup agrees with the
/// verdict.
async fn inspect_and_verify(path: &Path, damage: &str) -> Inspection {
    let before = tree(path);
    let inspection = inspect(path).unwrap();
    assert!(
        tree(path) == before,
        "inspecting changed the directory: {damage}"
    );

    let started = DataDir::open(path).and_then(|dir| Store::open(&dir, FeatureLevel::LATEST));
    match started {
        Ok(store) => {
            close(store).await;
            assert_eq!(inspection.verdict, Verdict::Starts, "{damage}");
            assert_eq!(inspection.reason, None, "{damage}");
        }
        Err(refused) => {
            assert_eq!(inspection.verdict, Verdict::Refused, "{damage}");
            assert_eq!(inspection.reason, Some(error_chain(&refused)), "{damage}");
        }
    }
    inspection
}

fn json(inspection: &Inspection) -> serde_json::Value {
    serde_json::to_value(inspection).unwrap()
}

#[tokio::test]
async fn reports_every_part_of_intact_directory() {
    let (template, _) = template().await;
    let file = first_snapshot_path(template.path());

    let inspection = inspect_and_verify(template.path(), "none").await;

    let at = |term: u64, index: u64| serde_json::json!({"index": index, "term": term, "node": 1});
    let report = json(&inspection);
    assert_eq!(report["verdict"], "starts");
    assert_eq!(report["identity"]["node"], 1);
    assert_eq!(
        report["identity"]["cluster"],
        report["superblock"]["cluster"]
    );
    assert_eq!(
        report["vote"],
        serde_json::json!({"term": 21, "node": 1, "committed": true})
    );
    assert_eq!(report["log"]["first"], at(8, 70));
    assert_eq!(report["log"]["last"], at(21, 195));
    assert_eq!(report["log"]["purged"], at(7, 69));
    assert_eq!(report["log"]["records"], 126);
    let name = file.file_name().unwrap().to_str().unwrap();
    assert_eq!(
        report["snapshot"],
        serde_json::json!({"file": name, "index": 99, "term": 10, "node": 1})
    );
    assert_eq!(report["superblock"]["snapshot"], name);
    assert_eq!(report["superblock"]["last"], at(21, 195));
    assert_eq!(report["superblock"]["purged"], at(7, 69));
    assert_eq!(
        report["table"],
        serde_json::json!({"sequences": 1, "purged_ranges": 0, "epoch": 1, "state_time_ms": 100})
    );
    assert_eq!(report["unreadable"], serde_json::json!([]));
    let [mark] = &inspection.sequences[..] else {
        panic!("one sequence: {:?}", inspection.sequences)
    };
    // The sequence is created at index 0, and each entry up to index 99 grants 3 values.
    assert_eq!((mark.name.as_str(), mark.high), ("s", Some(297)));
    assert_eq!((mark.next, mark.retired), (Some(298), false));
}

/// Returns the names of the unreadable parts.
fn unreadable(inspection: &Inspection) -> Vec<&'static str> {
    inspection
        .unreadable
        .iter()
        .map(|unreadable| unreadable.part)
        .collect()
}

#[tokio::test]
async fn reports_intact_parts_of_corrupt_directory() {
    let (template, _) = template().await;
    let snapshot = first_snapshot_path(template.path());
    let snapshot = snapshot.strip_prefix(template.path()).unwrap();

    for (file, parts) in [
        (Path::new("identity"), &["identity"][..]),
        (Path::new("superblock"), &["superblock"]),
        (snapshot, &["snapshot"]),
        (Path::new("sled/conf"), &["log"]),
    ] {
        let copy = copy_of(template.path());
        fs::write(copy.path().join(file), [7; 8192]).unwrap();

        let found = inspect_and_verify(copy.path(), &format!("{file:?} overwritten")).await;

        assert_eq!(found.verdict, Verdict::Refused);
        assert_eq!(unreadable(&found), parts, "{file:?}");
        assert_eq!(found.identity.is_some(), !parts.contains(&"identity"));
        assert_eq!(found.superblock.is_some(), !parts.contains(&"superblock"));
        assert_eq!(found.sequences.is_empty(), parts.contains(&"snapshot"));
        assert_eq!(found.log.is_some(), !parts.contains(&"log"));
        // The vote is in both the database and the superblock.
        assert!(found.vote.is_some());
        let name = snapshot.file_name().unwrap().to_str().unwrap();
        assert_eq!(found.snapshot.unwrap().file, name, "{file:?}");
    }
}

#[tokio::test]
async fn corrupt_record_or_vote_does_not_hide_other_parts() {
    let (template, _) = template().await;
    let template = checkpointed_copy(template.path()).await;
    for (tree, key, part) in [
        ("log", &100_u64.to_be_bytes()[..], "log"),
        ("meta", b"vote", "vote"),
    ] {
        let copy = copy_of(template.path());
        with_tree(copy.path(), tree, |tree| {
            tree.insert(key, "damaged").unwrap();
        });

        let found = inspect_and_verify(copy.path(), part).await;

        assert_eq!(unreadable(&found), [part]);
        assert_eq!(Some(&found.unreadable[0].reason), found.reason.as_ref());
        let log = found.log.unwrap();
        assert_eq!(log.records, if part == "log" { 125 } else { 126 });
        assert_eq!(log.last.unwrap().index, 195);
        assert_eq!(found.vote.unwrap().term, 21);
    }
}

#[tokio::test]
async fn verdict_matches_startup_for_missing_or_newer_files() {
    let (template, _) = template().await;
    let snapshot = first_snapshot_path(template.path());
    let snapshot = snapshot.strip_prefix(template.path()).unwrap();
    let files = ["identity", "superblock", "sled/db", "sled/conf", "sled"];
    for file in files.map(Path::new).into_iter().chain([snapshot]) {
        let copy = copy_of(template.path());
        let path = copy.path().join(file);
        if path.is_dir() {
            fs::remove_dir_all(path).unwrap();
        } else {
            fs::remove_file(path).unwrap();
        }

        let found = inspect_and_verify(copy.path(), &format!("{file:?} removed")).await;

        assert_eq!(found.verdict, Verdict::Refused);
    }
    for file in ["identity", "superblock"] {
        let copy = copy_of(template.path());
        let path = copy.path().join(file);
        let bytes = fs::read(&path).unwrap();
        let (frame, rest) = bytes.split_at(bytes.len().min(4096));
        fs::write(&path, [&with_next_version(frame, 8), rest].concat()).unwrap();

        let found = inspect_and_verify(copy.path(), &format!("{file} later")).await;

        assert!(found.reason.unwrap().contains("written by a newer version"));
    }
}

#[tokio::test]
async fn verdict_matches_startup_for_foreign_superblock() {
    let (template, _) = template().await;
    let (other, store) = new_store();
    close(store).await;
    let copy = copy_of(template.path());
    let superblock = copy.path().join("superblock");
    fs::copy(other.path().join("superblock"), &superblock).unwrap();

    let found = inspect_and_verify(copy.path(), "another directory's superblock").await;

    let text = format!("{} belongs to cluster ", superblock.display());
    let reason = found.reason.unwrap();
    assert!(reason.starts_with(&text), "{reason}");
}

#[tokio::test]
async fn store_of_another_incarnation_is_rejected_before_formation() {
    let (template, _) = template().await;
    let unformed = tempfile::tempdir().unwrap();
    drop(DataDir::open(unformed.path()).unwrap());
    let identity = fs::read(unformed.path().join("identity")).unwrap();
    copy_into(template.path(), unformed.path());
    fs::write(unformed.path().join("identity"), identity).unwrap();
    let before = tree(unformed.path());

    let found = inspect(unformed.path()).unwrap();
    let dir = DataDir::open(unformed.path()).unwrap();
    let refused = Store::check_no_orphan(&dir).unwrap_err();

    assert!(matches!(
        refused,
        StoreError::OwnerMismatch {
            what: "incarnation",
            ..
        }
    ));
    assert_eq!(found.reason, Some(error_chain(&refused)));
    assert!(
        tree(unformed.path()) == before,
        "a failed open changed the directory"
    );
}

#[tokio::test]
async fn verdict_matches_startup_for_bit_flips() {
    let (template, _) = template().await;
    let mut refused = 0;
    for (file, count) in [("sled/db", 24), ("sled/conf", 6), ("superblock", 4)] {
        for bit in sample_bits(&template.path().join(file), count) {
            let copy = copy_of(template.path());
            flip(&copy.path().join(file), bit);

            let found = inspect_and_verify(copy.path(), &format!("bit {bit} of {file}")).await;

            refused += u32::from(found.verdict == Verdict::Refused);
        }
    }
    assert!(refused > 10, "{refused}");
}

#[tokio::test]
async fn directory_without_store_would_start() {
    let empty = tempfile::tempdir().unwrap();
    assert_eq!(inspect(empty.path()).unwrap().identity, None);
    assert_eq!(tree(empty.path()).len(), 1);

    let unformed = tempfile::tempdir().unwrap();
    let formed = new_directory();
    drop(DataDir::open(unformed.path()).unwrap());
    let (formed, dir) = formed;
    drop(dir);
    // Simulate a crash before the superblock was created.
    let (torn, dir) = new_directory();
    drop(dir);
    let (made, _store) = new_store();
    copy_into(&made.path().join("sled"), &torn.path().join("sled"));
    fs::write(torn.path().join("sled/conf"), "torn").unwrap();

    for (path, is_formed) in [
        (unformed.path(), false),
        (formed.path(), true),
        (torn.path(), true),
    ] {
        let before = tree(path);
        let found = inspect(path).unwrap();
        assert!(tree(path) == before, "inspecting changed the directory");
        assert_eq!(found.verdict, Verdict::Starts, "{:?}", found.reason);
        assert_eq!(found.identity.unwrap().cluster.is_some(), is_formed);
    }
    open(torn.path()).unwrap();
}

#[tokio::test]
async fn orphaned_database_is_rejected_before_and_after_formation() {
    let (template, _) = template().await;
    let template = checkpointed_copy(template.path()).await;
    let (formed, dir) = new_directory();
    drop(dir);
    let unformed = tempfile::tempdir().unwrap();
    drop(DataDir::open(unformed.path()).unwrap());
    for path in [formed.path(), unformed.path()] {
        copy_into(&template.path().join("sled"), &path.join("sled"));
        let before = tree(path);

        let found = inspect(path).unwrap();

        assert!(tree(path) == before, "inspecting changed the directory");
        assert_eq!(
            found.reason.unwrap(),
            format!(
                "{} contains a vote or log entries, but the superblock is missing; {}",
                path.join("sled").display(),
                crate::store::error::RECOVERY_ADVICE
            )
        );
        assert_eq!(found.log.unwrap().records, 126);
        let dir = DataDir::open(path).unwrap();
        let started = Store::check_no_orphan(&dir)
            .and_then(|()| Store::open(&dir, FeatureLevel::LATEST).map(drop));
        assert!(started.is_err());
    }
}

#[tokio::test]
async fn rejects_non_data_directory_and_directory_in_use() {
    let guard = tempfile::tempdir().unwrap();
    let file = guard.path().join("file");
    let missing = guard.path().join("missing");
    fs::write(&file, "").unwrap();
    for (path, what) in [
        (file.as_path(), "it is a file"),
        (&missing, "it does not exist"),
        (guard.path(), "it contains only unrelated files"),
    ] {
        let refused = inspect(path).unwrap_err();
        assert!(matches!(refused, InspectError::NotDataDirectory { .. }));
        assert_eq!(
            refused.to_string(),
            format!("{} is not a data directory: {what}", path.display())
        );
    }

    let (used, dir) = new_directory();
    let refused = inspect(used.path()).unwrap_err().to_string();
    drop(dir);

    assert_eq!(
        refused,
        format!(
            "{} is in use by another process; check the path, or stop that process first",
            used.path().display()
        )
    );
    assert!(inspect(used.path()).is_ok());
}

#[tokio::test]
async fn fails_if_node_starts_during_inspection() {
    let (guard, dir) = new_directory();
    drop(dir);
    let file = guard.path().join("identity");
    let identity = fs::read(&file).unwrap();
    let original = guard.path().join("whole");
    fs::rename(&file, &original).unwrap();
    // Replace the identity file with a FIFO. Opening it blocks until the other end is opened, which
    // synchronizes the two threads.
    let mode = Mode::RUSR | Mode::WUSR;
    mknodat(CWD, &file, FileType::Fifo, mode, 0).unwrap();
    let path = guard.path().to_path_buf();
    let inspecting = std::thread::spawn(move || inspect(&path));

    // Without a reader, this call fails instead of blocking.
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let open = || rustix::fs::open(&file, flags, Mode::empty());
    let pipe = OnceCell::new();
    let is_open = || open().is_ok_and(|opened| pipe.set(opened).is_ok());
    wait_until("the inspection opens the file", is_open).await;
    let mut pipe = fs::File::from(pipe.into_inner().unwrap());
    let started = fs::File::open(guard.path()).unwrap();
    started.try_lock().unwrap();
    fs::rename(&original, &file).unwrap();
    pipe.write_all(&identity).unwrap();
    drop(pipe);

    let refused = inspecting.join().unwrap().unwrap_err().to_string();
    assert_eq!(
        refused,
        format!(
            "{} is in use by another process; check the path, or stop that process first",
            guard.path().display()
        )
    );
}
