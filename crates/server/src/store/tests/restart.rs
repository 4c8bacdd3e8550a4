//! Tests of what survives a clean shutdown or a kill (I3, durability; I7, vote, log and snapshot
//! never regress).

use openraft::storage::{LogState, RaftLogStorage, RaftStateMachine};

use super::fixture::*;
use crate::store::DataDir;
use crate::store::log::cache::TAIL_BYTES_MAX;

#[tokio::test]
async fn acknowledged_writes_survive_kill() {
    let (guard, mut store) = new_store();
    store.log.save_vote(&vote(3)).await.unwrap();
    append_grants(&mut store, 3, 0..100).await;
    let written = entries(&mut store).await;

    let copy = copy_of(guard.path());
    let mut reopened = open(copy.path()).unwrap();

    assert_eq!(written.len(), 100);
    assert_eq!(entries(&mut reopened).await, written);
    assert_eq!(stored_vote(&mut reopened).await, Some(vote(3)));
    assert_eq!(reopened.last_log_id, Some(log_id(3, 99)));
}

#[tokio::test]
async fn store_resumes_after_clean_close() {
    let (guard, mut store) = new_store();
    for start in [0, 10, 20] {
        store.log.save_vote(&vote(start + 1)).await.unwrap();
        append_grants(&mut store, 1, start..start + 10).await;
        close(store).await;
        store = open(guard.path()).unwrap();
    }

    let found = entries(&mut store).await;

    let expected: Vec<_> = (0..30).map(|index| grant(1, index)).collect();
    assert_eq!(found, expected);
    assert_eq!(stored_vote(&mut store).await, Some(vote(21)));
}

#[tokio::test]
async fn truncation_survives_kill() {
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..50).await;
    store.log.truncate_after(Some(log_id(1, 19))).await.unwrap();

    let cut = copy_of(guard.path());
    append_grants(&mut store, 2, 20..25).await;
    let appended = copy_of(guard.path());

    let mut reopened = open(cut.path()).unwrap();
    let expected: Vec<_> = (0..20).map(|index| grant(1, index)).collect();
    assert_eq!(entries(&mut reopened).await, expected);
    let mut reopened = open(appended.path()).unwrap();
    let expected: Vec<_> = expected
        .into_iter()
        .chain((20..25).map(|index| grant(2, index)))
        .collect();
    assert_eq!(entries(&mut reopened).await, expected);
}

#[tokio::test]
async fn purge_marker_survives_later_truncation() {
    // A log store that loses its purge marker cannot restart.
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..50).await;
    apply(&mut store, (0..40).map(|index| grant(1, index))).await;
    build(&mut store).await;
    store.log.purge(log_id(1, 30)).await.unwrap();
    store.log.truncate_after(Some(log_id(1, 44))).await.unwrap();

    let state = LogState {
        last_purged_log_id: Some(log_id(1, 30)),
        last_log_id: Some(log_id(1, 44)),
    };
    assert_eq!(store.log.get_log_state().await.unwrap(), state);
    wait_for_writer(&mut store).await;
    let killed = copy_of(guard.path());
    close(store).await;

    for path in [killed.path(), guard.path()] {
        let mut reopened = open(path).unwrap();
        let expected: Vec<_> = (31..45).map(|index| grant(1, index)).collect();
        assert_eq!(entries(&mut reopened).await, expected);
        assert_eq!(reopened.log.get_log_state().await.unwrap(), state);
        assert_eq!(reopened.tables.applied(), Some(log_id(1, 39)));
    }
}

#[tokio::test]
async fn log_truncated_to_purge_marker_reopens() {
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..20).await;
    apply(&mut store, (0..10).map(|index| grant(1, index))).await;
    build(&mut store).await;
    store.log.purge(log_id(1, 9)).await.unwrap();
    store.log.truncate_after(Some(log_id(1, 9))).await.unwrap();
    append_grants(&mut store, 2, 10..12).await;
    wait_for_writer(&mut store).await;

    let copy = copy_of(guard.path());
    let mut reopened = open(copy.path()).unwrap();

    let expected: Vec<_> = (10..12).map(|index| grant(2, index)).collect();
    assert_eq!(entries(&mut reopened).await, expected);
}

#[tokio::test]
async fn append_after_purge_beyond_log_end_survives_kill() {
    // This happens when a snapshot is installed over a log that ends well before it.
    let (source_guard, mut source) = new_store();
    apply(&mut source, (0..500).map(|index| grant(1, index))).await;
    let sent = build(&mut source).await;
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..450).await;

    let received = receive(&store, &sent).await;
    let meta = received.meta().clone();
    store
        .machine
        .install_snapshot(&meta, received)
        .await
        .unwrap();
    store.log.purge(log_id(1, 499)).await.unwrap();
    append_grants(&mut store, 2, 500..503).await;
    let copy = copy_of(guard.path());
    let mut reopened = open(copy.path()).unwrap();

    let expected: Vec<_> = (500..503).map(|index| grant(2, index)).collect();
    assert_eq!(entries(&mut store).await, expected);
    assert_eq!(entries(&mut reopened).await, expected);
    assert_eq!(reopened.tables.table(), source.tables.table());
    drop(source_guard);
}

#[tokio::test]
async fn committed_index_is_clamped_to_log_end() {
    let (guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..10).await;
    store.log.save_committed(Some(log_id(1, 8))).await.unwrap();
    close(store).await;

    let mut store = open(guard.path()).unwrap();
    assert_eq!(
        store.log.read_committed().await.unwrap(),
        Some(log_id(1, 8))
    );

    // openraft may commit entries that are not yet durable on this node.
    store.log.save_committed(Some(log_id(1, 12))).await.unwrap();
    assert_eq!(
        store.log.read_committed().await.unwrap(),
        Some(log_id(1, 9))
    );
    close(store).await;
    let mut store = open(guard.path()).unwrap();
    assert_eq!(
        store.log.read_committed().await.unwrap(),
        Some(log_id(1, 9))
    );
}

#[tokio::test]
async fn log_larger_than_cache_is_read_from_disk() {
    let (guard, mut store) = new_store();
    let all: Vec<_> = (0..900).map(|index| large(1, index, 60_000)).collect();
    for part in all.chunks(20) {
        append(&mut store, part.to_vec()).await;
    }

    assert_eq!(entries(&mut store).await, all);
    assert!(store.log.shared().cache().tail_bytes() <= TAIL_BYTES_MAX);
    close(store).await;

    let mut store = open(guard.path()).unwrap();
    assert_eq!(entries(&mut store).await, all);
    assert!(store.log.shared().cache().tail_bytes() <= TAIL_BYTES_MAX);
}

#[tokio::test]
async fn page_of_existing_entries_is_non_empty_and_within_limits() {
    let (_guard, mut store) = new_store();
    let small = (0..100).map(|index| grant(1, index));
    let large = (100..140).map(|index| large(1, index, 60_000));
    append(&mut store, small.chain(large).collect::<Vec<_>>()).await;
    let mut reader = store.log.get_log_reader().await;

    use openraft::RaftLogReader;
    assert_eq!(
        reader.limited_get_log_entries(0, 140).await.unwrap().len(),
        64
    );
    assert_eq!(
        reader.limited_get_log_entries(90, 92).await.unwrap().len(),
        2
    );
    assert_eq!(
        reader
            .limited_get_log_entries(100, 140)
            .await
            .unwrap()
            .len(),
        1
    );
    assert_eq!(
        reader.limited_get_log_entries(98, 140).await.unwrap().len(),
        3
    );
    assert!(
        reader
            .limited_get_log_entries(5, 5)
            .await
            .unwrap()
            .is_empty()
    );
    // The log can be truncated after replication has computed its range. That is neither corruption
    // nor fatal.
    assert!(
        reader
            .limited_get_log_entries(140, 141)
            .await
            .unwrap()
            .is_empty()
    );
}

#[tokio::test]
async fn data_directory_lock_is_exclusive() {
    let guard = tempfile::tempdir().unwrap();
    let path = guard.path().join("new/data");
    let first = DataDir::open(&path).unwrap();

    let error = DataDir::open(&path).unwrap_err();
    assert_eq!(
        error.to_string(),
        format!(
            "{} is in use by another process; check the path, or stop that process first",
            path.display()
        )
    );
    let incarnation = first.identity().incarnation;
    drop(first);
    assert_eq!(
        DataDir::open(&path).unwrap().identity().incarnation,
        incarnation
    );
}

#[tokio::test]
async fn formation_record_is_permanent() {
    let guard = tempfile::tempdir().unwrap();
    let mut dir = DataDir::open(guard.path()).unwrap();
    let record = formation_of(&dir);
    let mut other_incarnation = record.clone();
    other_incarnation
        .members
        .get_mut(&node())
        .unwrap()
        .incarnation = Default::default();

    let error = dir.adopt(other_incarnation).unwrap_err().to_string();
    assert!(
        error.starts_with("the cluster was formed with a different data directory for node 1"),
        "{error}"
    );
    dir.adopt(record.clone()).unwrap();
    dir.adopt(record.clone()).unwrap();
    let error = dir.adopt(formation_of(&dir)).unwrap_err();
    assert_eq!(
        error.to_string(),
        format!(
            "this data directory already belongs to node 1 of cluster {}; use a separate data \
             directory for each cluster",
            record.cluster
        )
    );
    drop(dir);
    let dir = DataDir::open(guard.path()).unwrap();
    assert_eq!(dir.identity().formation, Some(record));
}
