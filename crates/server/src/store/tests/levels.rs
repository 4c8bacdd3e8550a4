//! Tests that a node never adopts state at a feature level that it does not support.

use std::fs;

use openraft::RaftSnapshotBuilder as _;
use openraft::storage::RaftStateMachine as _;

use super::fixture::*;
use crate::store::io_hook::IoHook;
use crate::store::{DataDir, Store, StoreError, StoreFailure};
use crate::table::{Command, FeatureLevel, UnsupportedLevel};
use crate::types::Entry;

fn level(number: u32) -> FeatureLevel {
    FeatureLevel::from_number(number).unwrap()
}

const LATER: &str = "the cluster is at feature level 2, but this node supports only levels up to \
    1: run the same version as the other nodes, without --feature-level-max";

fn raise(index: u64, to: u32) -> Entry {
    let to = level(to);
    entry_of(1, index, vec![Command::RaiseLevel { to }])
}

/// Opens a store that supports feature levels up to `level_max`.
fn open_at_level(dir: &DataDir, level_max: u32) -> Result<Store, StoreError> {
    Store::open_with(dir, level(level_max), IoHook::default())
}

/// Waits for the store to report an unsupported feature level.
async fn level_failure(store: &mut Store) -> UnsupportedLevel {
    let failed = std::mem::replace(&mut store.failed, new_store().1.failed);
    match with_timeout(failed.wait()).await {
        StoreFailure::Level(later) => later,
        StoreFailure::Disk(error) => panic!("{error}"),
    }
}

/// Returns a store with a snapshot at feature level 2.
async fn at_level_2() -> (tempfile::TempDir, Store) {
    let (guard, dir) = new_directory();
    let mut store = open_at_level(&dir, 2).unwrap();
    apply(&mut store, [grant(1, 0), grant(1, 1), raise(2, 2)]).await;
    let mut builder = store.machine.get_snapshot_builder().await;
    builder.build_snapshot().await.unwrap();
    (guard, store)
}

#[tokio::test]
async fn raise_to_unsupported_level_is_fatal_and_not_applied() {
    let (_guard, dir) = new_directory();
    let mut store = open_at_level(&dir, 1).unwrap();
    apply(&mut store, [grant(1, 0), raise(1, 1)]).await;
    assert_eq!(store.tables.level(), level(1));

    let entries = [grant(1, 2), raise(3, 2), grant(1, 4)];
    let error = try_apply(&mut store, entries).await.unwrap_err();

    assert_eq!(error.to_string(), LATER);
    assert_eq!(
        store.tables.level(),
        level(1),
        "the entry must not be visible"
    );
    let later = level_failure(&mut store).await;
    assert_eq!((later.found, later.known), (level(2), level(1)));
}

#[tokio::test]
async fn store_at_unsupported_level_does_not_open() {
    let (guard, store) = at_level_2().await;
    let before = store.tables.table();
    close(store).await;
    let dir = || DataDir::open(guard.path()).unwrap();

    let error = open_at_level(&dir(), 1).unwrap_err();

    assert!(matches!(error, StoreError::Level(_)), "{error:?}");
    assert_eq!(error.to_string(), LATER);
    let again = open_at_level(&dir(), 2).unwrap();
    assert_eq!(again.tables.table(), before);
}

#[tokio::test]
async fn incoming_snapshot_at_unsupported_level_is_fatal() {
    let (guard, store) = at_level_2().await;
    let snapshot = fs::read_dir(guard.path().join("snapshots")).unwrap();
    let bytes = fs::read(snapshot.map(Result::unwrap).next().unwrap().path()).unwrap();
    // An unknown format version stores its feature level at the same offset.
    let mut unknown = bytes.clone();
    unknown[7] = u8::MAX;
    unknown.truncate(40);
    drop(store);

    for bytes in [bytes, unknown] {
        let (_guard, dir) = new_directory();
        let mut level_1_store = open_at_level(&dir, 1).unwrap();
        let mut incoming = level_1_store.snapshots.begin().await.unwrap();
        incoming.write(bytes.clone().into()).await.unwrap();
        let checksum = *blake3::hash(&bytes).as_bytes();
        let length = u64::try_from(bytes.len()).unwrap();

        let error = incoming.finish(length, checksum).await.unwrap_err();

        assert_eq!(error.to_string(), LATER);
        assert_eq!(level_failure(&mut level_1_store).await.found, level(2));
    }
}
