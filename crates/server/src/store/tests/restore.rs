//! Tests of restore and salvage. A restore produces a valid store or one that fails to open. A
//! salvaged backup includes the whole log.

use std::fs;
use std::path::Path;

use openraft::storage::{RaftLogStorage, RaftStateMachine};

use super::fixture::*;
use crate::store::backup::Backup;
use crate::store::error::error_chain;
use crate::store::state_machine::usage_rate::MarkGrowth;
use crate::store::{
    DataDir, InspectError, RaisePolicy, RestoreError, RestoreSummary, Store, UnreadData, restore,
    salvage,
};
use crate::table::{Command, FeatureLevel, Origin};
use crate::types::{Address, ClusterId, NodeId};

/// Returns a backup with one sequence at mark 27, whose last entry is in term 2.
async fn backup() -> Backup {
    let (_guard, mut store) = new_store();
    let origin = Origin { node: 1, nonce: 2 };
    let open = entry_of(2, 10, vec![Command::OpenSession { origin }]);
    apply(
        &mut store,
        (0..10).map(|index| grant(1, index)).chain([open]),
    )
    .await;
    let (table, last) = store.tables.table_at();
    assert_eq!(table.sessions().len(), 1);
    Backup {
        cluster: ClusterId::generate(),
        taken_ms: 1,
        growth: MarkGrowth::default(),
        last,
        table,
    }
}

fn addresses() -> (Address, Address) {
    let address = |text: &str| text.parse().unwrap();
    (address("127.0.0.1:7101"), address("127.0.0.1:7201"))
}

fn restore_with_advance(
    path: &Path,
    backup: &Backup,
    by: u64,
) -> Result<RestoreSummary, RestoreError> {
    let raise = RaisePolicy {
        by: Some(by),
        ..RaisePolicy::default()
    };
    // `restore` blocks until the database is closed, so it must run outside the async context.
    tokio::task::block_in_place(|| restore(path, backup, &raise, addresses()))
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_creates_single_node_cluster_with_raised_marks() {
    let guard = tempfile::tempdir().unwrap();
    let path = guard.path().join("made/for/it");
    let backup = backup().await;

    let made = restore_with_advance(&path, &backup, 100).unwrap();

    let dir = DataDir::open(&path).unwrap();
    let record = dir.identity().formation.clone().unwrap();
    assert_eq!(record.cluster, made.cluster);
    assert_ne!(record.cluster, backup.cluster);
    let (ids, members): (Vec<NodeId>, Vec<_>) = record.members.into_iter().unzip();
    assert_eq!(ids, [node()]);
    assert_eq!(members[0].incarnation, dir.identity().incarnation);
    let mut store = Store::open(&dir, FeatureLevel::LATEST).unwrap();
    let (table, last) = store.tables.table_at();
    assert_eq!(table, made.table);
    assert_eq!(table.get(&name("s")).unwrap().high, Some(127));
    assert_eq!((table.sessions().len(), table.keys().len()), (0, 0));
    let epoch = table.header().epoch;
    assert!(
        epoch > 1_700_000_000,
        "the epoch must be the Unix time in seconds: {epoch}"
    );
    // The state looks as if node 1 had won one more term and committed its membership.
    assert_eq!(last, Some(log_id(3, 11)));
    assert_eq!(stored_vote(&mut store).await, Some(vote(3)));
    let state = store.log.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (last, last));
    assert_eq!(store.log.read_committed().await.unwrap(), last);
    let (applied, membership) = store.machine.applied_state().await.unwrap();
    assert_eq!((applied, *membership.log_id()), (last, last));
    assert!(membership.voter_ids().eq([node()]));
    close(store).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn epoch_increases_even_if_clock_is_behind() {
    let guard = tempfile::tempdir().unwrap();
    let mut backup = backup().await;
    backup.table = backup.table.restored(u64::MAX - 1);

    let made = restore_with_advance(guard.path(), &backup, 0).unwrap();

    assert_eq!(made.table.header().epoch, u64::MAX);
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_restore_is_rejected_by_startup_and_restore() {
    let guard = tempfile::tempdir().unwrap();
    let backup = backup().await;
    restore_with_advance(guard.path(), &backup, 0).unwrap();

    // The parts in creation order. Each is durable before the next is started.
    let parts = ["snapshots", "sled", "superblock"];
    for made in 1..=parts.len() {
        let left = tempfile::tempdir().unwrap();
        for part in &parts[..made] {
            let from = guard.path().join(part);
            let to = left.path().join(part);
            if from.is_dir() {
                copy_into(&from, &to);
            } else {
                fs::copy(from, to).unwrap();
            }
        }
        let refused = DataDir::open(left.path()).unwrap_err();
        assert!(
            error_chain(&refused)
                .contains("identity is missing, but the directory contains node data"),
            "{refused}"
        );
        let again = restore_with_advance(left.path(), &backup, 0).unwrap_err();
        assert!(matches!(again, RestoreError::NotEmpty { .. }), "{again}");
    }
    let complete = restore_with_advance(guard.path(), &backup, 0).unwrap_err();
    assert!(
        matches!(complete, RestoreError::NotEmpty { .. }),
        "{complete}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_requires_empty_directory_except_lost_and_found() {
    let guard = tempfile::tempdir().unwrap();
    let backup = backup().await;
    fs::create_dir(guard.path().join("lost+found")).unwrap();
    let other = guard.path().join("notes");
    fs::write(&other, "").unwrap();

    let refused = restore_with_advance(guard.path(), &backup, 0).unwrap_err();
    fs::remove_file(other).unwrap();

    assert_eq!(
        refused.to_string(),
        format!(
            "{} is not empty; restore into an empty directory, or first set this one's data aside \
             with highwater reset",
            guard.path().display()
        )
    );
    restore_with_advance(guard.path(), &backup, 0).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_raise_creates_no_directory() {
    let guard = tempfile::tempdir().unwrap();
    let path = guard.path().join("data");
    let backup = backup().await;

    let refused = restore(&path, &backup, &RaisePolicy::default(), addresses());

    assert!(
        matches!(refused, Err(RestoreError::Raise(_))),
        "{refused:?}"
    );
    assert!(!path.exists());
}

// The entries after the snapshot are in the local log but are not known to be committed.
#[tokio::test]
async fn salvage_applies_uncommitted_entries() {
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..10).await;
    apply(&mut store, (0..5).map(|index| grant(1, index))).await;
    build(&mut store).await;
    store.log.purge(log_id(1, 3)).await.unwrap();
    wait_for_writer(&mut store).await;
    append_grants(&mut store, 2, 10..12).await;
    close(store).await;
    let dir = DataDir::open(guard.path()).unwrap();
    let cluster = dir.identity().formation.as_ref().unwrap().cluster;
    drop(dir);
    let before = copy_of(guard.path());

    let backup = salvage(guard.path()).unwrap();

    assert_eq!(backup.cluster, cluster);
    assert_eq!(backup.last, Some(log_id(2, 11)));
    assert_eq!(backup.table.get(&name("s")).unwrap().high, Some(33));
    assert_eq!(backup.growth, MarkGrowth::default());
    let written = fs::metadata(guard.path().join("superblock")).unwrap();
    let written = written.modified().unwrap().elapsed().unwrap();
    assert!(backup.taken_ms > 0 && written.as_secs() < 60);
    for file in ["superblock", "sled/db", "identity"] {
        let read = |path: &Path| fs::read(path.join(file)).unwrap();
        assert_eq!(read(guard.path()), read(before.path()), "{file}");
    }
}

#[tokio::test]
async fn log_at_a_higher_feature_level_is_not_lost_data() {
    let (guard, mut store) = new_store();
    let to = FeatureLevel::from_number(FeatureLevel::LATEST.get() + 1).unwrap();
    let raise = entry_of(1, 0, vec![Command::RaiseLevel { to }]);
    append(&mut store, vec![raise]).await;
    close(store).await;

    let error = salvage(guard.path()).unwrap_err();

    assert!(error.to_string().contains("feature level"), "{error}");
    assert!(matches!(error.into(), UnreadData::MayBeIntact(_)));
}

#[tokio::test]
async fn salvage_rejects_empty_or_corrupt_directory() {
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..3).await;
    close(store).await;
    let empty = tempfile::tempdir().unwrap();

    let in_none = salvage(empty.path()).unwrap_err();
    fs::remove_file(guard.path().join("superblock")).unwrap();
    let refused = salvage(guard.path()).unwrap_err();

    let nothing = "is not a data directory: it has never stored any data";
    assert!(in_none.to_string().contains(nothing), "{in_none}");
    assert!(matches!(refused, InspectError::Store(_)), "{refused}");
    assert!(
        refused.to_string().contains("superblock is missing"),
        "{refused}"
    );
}
