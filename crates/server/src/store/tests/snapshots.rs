//! Tests of building, receiving, installing and recovering snapshots.

use std::fs;

use highwater_common::sequence::Settings;
use openraft::RaftSnapshotBuilder;
use openraft::storage::{RaftLogStorage, RaftStateMachine};

use super::fixture::*;
use crate::store::Store;
use crate::store::snapshot::format::SNAPSHOT_BYTES_MAX;
use crate::table::{Command, Origin, Table};
use crate::types::{Membership, StoredMembership};

/// Returns entries that create `count` sequences, 200 per entry.
fn many_sequences(count: u64) -> Vec<crate::types::Entry> {
    let numbers: Vec<_> = (0..count).collect();
    let create = |number: &u64| Command::Create {
        sequence: name(&format!("sequence-{number}")),
        settings: Settings::default(),
    };
    let entry =
        |(index, part): (u64, &[u64])| entry_of(1, index, part.iter().map(create).collect());
    (0..).zip(numbers.chunks(200)).map(entry).collect()
}

fn granted(table: &Table) -> Option<u64> {
    table.get(&name("s")).and_then(|sequence| sequence.high)
}

#[tokio::test]
async fn installed_snapshot_survives_restart() {
    let (_source_guard, mut source) = new_store();
    apply(&mut source, many_sequences(3000)).await;
    let sent = build(&mut source).await;
    let (guard, mut store) = new_store();

    let received = receive(&store, &sent).await;
    let meta = received.meta().clone();
    store
        .machine
        .install_snapshot(&meta, received)
        .await
        .unwrap();

    assert_eq!(store.tables.table(), source.tables.table());
    assert_eq!(store.tables.table().len(), 3000);
    let killed = copy_of(guard.path());
    close(store).await;
    for path in [killed.path(), guard.path()] {
        let mut reopened = open(path).unwrap();
        assert_eq!(reopened.tables.table(), source.tables.table());
        assert_eq!(
            reopened.machine.applied_state().await.unwrap(),
            source.machine.applied_state().await.unwrap()
        );
        let current = reopened
            .machine
            .get_current_snapshot()
            .await
            .unwrap()
            .unwrap();
        assert_eq!(current.meta, *sent.meta());
        assert_eq!(current.snapshot.checksum(), sent.checksum());
    }
}

#[tokio::test]
async fn entries_are_applied_once_across_restarts() {
    // Entries that the snapshot includes must not be applied again.
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..20).await;
    apply(&mut store, (0..10).map(|index| grant(1, index))).await;
    build(&mut store).await;

    for round in 0..20 {
        let applied = store.tables.applied().unwrap().index();
        let logged = entries(&mut store).await;
        let next = logged
            .into_iter()
            .skip(usize::try_from(applied).unwrap() + 1);
        apply(&mut store, next.take(1)).await;
        if round % 3 == 0 {
            build(&mut store).await;
        }
        close(store).await;
        store = open(guard.path()).unwrap();
    }
    let applied = store.tables.applied().unwrap().index();

    assert_eq!(granted(&store.tables.table()), Some(applied * 3));
}

#[tokio::test]
async fn slow_build_does_not_replace_newer_installed_snapshot() {
    // Start a build, then install a newer snapshot before the build finishes.
    let (_source_guard, mut source) = new_store();
    apply(&mut source, (0..50).map(|index| grant(1, index))).await;
    let sent = build(&mut source).await;
    let (guard, mut store) = new_store();
    apply(&mut store, (0..20).map(|index| grant(1, index))).await;
    let mut builder = store.machine.get_snapshot_builder().await;

    let received = receive(&store, &sent).await;
    let meta = received.meta().clone();
    store
        .machine
        .install_snapshot(&meta, received)
        .await
        .unwrap();
    let built = builder.build_snapshot().await.unwrap();

    assert_eq!(built.meta, meta);
    drop((builder, built));
    close(store).await;
    let store = open(guard.path()).unwrap();
    assert_eq!(store.tables.table(), source.tables.table());
}

#[tokio::test]
async fn concurrent_build_and_install_keep_newest_state() {
    // Race a build against an installation repeatedly, so that either may finish first.
    let (_source_guard, mut source) = new_store();
    let (guard, mut store) = new_store();
    for round in 0..40_u64 {
        let from = round * 10;
        let to = round * 10 + 10;
        let next = |from, to| (from..to).map(|index| grant(1, index)).collect::<Vec<_>>();
        apply(&mut source, next(from, to)).await;
        apply(&mut store, next(from, to - 5)).await;
        let sent = build(&mut source).await;
        let received = receive(&store, &sent).await;
        let meta = received.meta().clone();
        let mut builder = store.machine.get_snapshot_builder().await;

        let (built, installed) = tokio::join!(
            builder.build_snapshot(),
            store.machine.install_snapshot(&meta, received)
        );
        drop((built.unwrap(), builder));
        installed.unwrap();

        assert_eq!(store.tables.table(), source.tables.table());
        if round % 10 == 9 {
            close(store).await;
            store = open(guard.path()).unwrap();
            assert_eq!(store.tables.table(), source.tables.table());
        }
    }
    assert_eq!(snapshot_paths(guard.path()).len(), 1);
}

#[tokio::test]
async fn replaced_snapshot_is_deleted_after_last_handle_drops() {
    let (guard, mut store) = new_store();
    apply(&mut store, [grant(1, 0)]).await;
    let first = build(&mut store).await;
    apply(&mut store, [grant(1, 1)]).await;

    let second = build(&mut store).await;

    assert_eq!(snapshot_paths(guard.path()).len(), 2);
    first.open().await.unwrap();
    drop(first);
    assert_eq!(snapshot_paths(guard.path()).len(), 1);
    second.open().await.unwrap();
}

// The receiver of a snapshot needs the entries that follow it next (databendlabs/openraft#1706).
#[tokio::test]
async fn transfer_postpones_builds_until_log_limit() {
    let (_guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..10).await;
    apply(&mut store, (0..10).map(|index| grant(1, index))).await;
    let sent = build(&mut store).await;
    let above = |store: &Store| store.log_size.above(Some(log_id(1, 9))).bytes;
    append_grants(&mut store, 1, 10..20).await;
    let log_size = store.log_size.clone();
    let bytes_max = above(&store) + 1;
    store.machine.hold_log_for_transfers(log_size, bytes_max);
    let builds = async |store: &mut Store, force| {
        let builder = store.machine.try_create_snapshot_builder(force).await;
        builder.is_some()
    };

    let first = sent.transfer();
    let second = sent.transfer();
    assert!(!builds(&mut store, false).await);
    assert!(
        builds(&mut store, true).await,
        "Raft requires this snapshot"
    );
    drop(first);
    assert!(!builds(&mut store, false).await);
    drop(second);
    assert!(builds(&mut store, false).await);

    let _transfer = sent.transfer();
    append_grants(&mut store, 1, 20..21).await;
    assert!(bytes_max <= above(&store));
    assert!(builds(&mut store, false).await, "I9");
}

#[tokio::test]
async fn startup_removes_leftover_snapshot_files() {
    let (guard, mut store) = new_store();
    apply(&mut store, [grant(1, 0)]).await;
    build(&mut store).await;
    let copy = copy_of(guard.path());
    let referenced = snapshot_paths(copy.path());
    let directory = copy.path().join("snapshots");
    fs::write(directory.join("0123456789abcdef.new"), "half").unwrap();
    fs::write(
        directory.join("00000000000000000009-0123456789abcdef.snapshot"),
        "whole",
    )
    .unwrap();
    fs::write(directory.join("note.txt"), "an unrelated file").unwrap();

    open(copy.path()).unwrap();

    assert_eq!(
        snapshot_paths(copy.path()),
        [referenced, vec![directory.join("note.txt")]].concat()
    );
}

#[tokio::test]
async fn invalid_incoming_snapshot_is_rejected_and_removed() {
    let (_source_guard, mut source) = new_store();
    apply(&mut source, many_sequences(300)).await;
    let sent = build(&mut source).await;
    let (guard, store) = new_store();
    let bytes = fs::read(&snapshot_paths(_source_guard.path())[0]).unwrap();

    let receive_error = async |store: &Store, bytes: &[u8], checksum| {
        let mut incoming = store.snapshots.begin().await.unwrap();
        let bytes = bytes::Bytes::copy_from_slice(bytes);
        incoming.write(bytes).await.unwrap();
        incoming
            .finish(sent.length(), checksum)
            .await
            .unwrap_err()
            .to_string()
    };
    let mut flipped = bytes.clone();
    flipped[500] ^= 1;
    let not_sent = format!(
        "the received snapshot ({0} bytes) does not match the one sent ({0} bytes)",
        bytes.len()
    );
    assert_eq!(
        receive_error(&store, &flipped, sent.checksum()).await,
        not_sent
    );
    receive_error(&store, &bytes[1..], sent.checksum()).await;
    // An intact file in an unsupported format version.
    let mut later = bytes.clone();
    later[7] = u8::MAX;
    let checksum = blake3::hash(&later).into();
    assert_eq!(
        receive_error(&store, &later, checksum).await,
        "unknown format"
    );
    // A transfer that is abandoned midway.
    let mut incoming = store.snapshots.begin().await.unwrap();
    incoming.write(bytes[..100].to_vec().into()).await.unwrap();
    drop(incoming);

    assert!(snapshot_paths(guard.path()).is_empty());
}

#[tokio::test]
async fn concurrent_incoming_snapshots_are_limited_to_two() {
    let (_guard, store) = new_store();
    let first = store.snapshots.begin().await.unwrap();
    let _second = store.snapshots.begin().await.unwrap();

    let error = store.snapshots.begin().await.unwrap_err();

    assert_eq!(error.to_string(), "already receiving 2 snapshots");
    drop(first);
    store.snapshots.begin().await.unwrap();
}

#[tokio::test]
async fn snapshot_preserves_membership() {
    let (guard, mut store) = new_store();
    let membership = Membership::new_with_defaults(vec![[node()].into()], []);
    let entry = openraft::entry::RaftEntry::new(
        log_id(1, 0),
        openraft::EntryPayload::Membership(membership.clone()),
    );
    apply(&mut store, [entry, grant(1, 1)]).await;
    build(&mut store).await;
    close(store).await;

    let mut store = open(guard.path()).unwrap();

    let expected = StoredMembership::new(Some(log_id(1, 0)), membership);
    assert_eq!(
        store.machine.applied_state().await.unwrap(),
        (Some(log_id(1, 1)), expected)
    );
    drop(store.log.get_log_reader().await);
}

#[tokio::test]
async fn membership_change_drops_sessions_of_non_members() {
    let (_guard, mut store) = new_store();
    let open = |index, node| {
        let origin = Origin { node, nonce: 1 };
        entry_of(1, index, vec![Command::OpenSession { origin }])
    };
    let members = |index| {
        let membership = Membership::new_with_defaults(vec![[node()].into()], []);
        openraft::entry::RaftEntry::new(
            log_id(1, index),
            openraft::EntryPayload::Membership(membership),
        )
    };
    let left = node().get() + 1;

    apply(
        &mut store,
        [open(0, node().get()), open(1, left), members(2)],
    )
    .await;

    let table = store.tables.table();
    let nodes = table.sessions().iter().map(|(_, of)| of.origin.node);
    assert_eq!(nodes.collect::<Vec<_>>(), [node().get()]);
}

#[tokio::test]
async fn installing_older_snapshot_is_rejected() {
    let (_source_guard, mut source) = new_store();
    apply(&mut source, [grant(1, 0)]).await;
    let sent = build(&mut source).await;
    let (_guard, mut store) = new_store();
    apply(&mut store, (0..5).map(|index| grant(1, index))).await;

    let received = receive(&store, &sent).await;
    let meta = received.meta().clone();
    let error = store
        .machine
        .install_snapshot(&meta, received)
        .await
        .unwrap_err();

    assert!(
        error
            .to_string()
            .starts_with("I1: the state would regress from"),
        "{error}"
    );
    assert_eq!(store.tables.applied(), Some(log_id(1, 4)));
}

#[tokio::test]
async fn undecodable_batch_fails_apply() {
    let (_guard, mut store) = new_store();

    let entry = large(1, 0, 10);
    let error = store
        .machine
        .apply(futures::stream::iter([Ok((entry, None))]))
        .await
        .unwrap_err();

    let expected = format!("entry {} contains an invalid batch", log_id(1, 0));
    assert!(error.to_string().starts_with(&expected), "{error}");
    assert_eq!(store.tables.applied(), None);
}

#[tokio::test]
async fn oversized_incoming_snapshot_is_rejected_and_removed() {
    let (guard, store) = new_store();
    let mut incoming = store.snapshots.begin().await.unwrap();
    incoming.length = SNAPSHOT_BYTES_MAX;

    let error = incoming.write(vec![1].into()).await.unwrap_err();

    assert_eq!(
        error.to_string(),
        "a snapshot of 17179869185 bytes exceeds the limit of 17179869184"
    );
    drop(incoming);
    assert!(snapshot_paths(guard.path()).is_empty());
}
