//! Tests of the writer: when it fsyncs, in which order, and how it handles a failed fsync.

use std::pin::pin;

use futures::StreamExt;
use openraft::RaftLogReader;
use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogStorage, RaftStateMachine};

use super::fixture::*;
use crate::store::StoreFailure;
use crate::store::db::{CHANGES_BYTES_MAX, CHANGES_OPERATIONS_MAX};
use crate::store::io_hook::IoStep;

/// Returns `(operations, bytes)` for each database fsync in `steps`.
fn syncs(steps: &[IoStep]) -> Vec<(usize, usize)> {
    let database = |step: &IoStep| match *step {
        IoStep::Database { operations, cost } => Some((operations, cost)),
        IoStep::Superblock | IoStep::Group { .. } => None,
    };
    steps.iter().filter_map(database).collect()
}

/// Returns the number of keys in each journal group in `steps`.
fn groups(steps: &[IoStep]) -> Vec<usize> {
    let group = |step: &IoStep| match *step {
        IoStep::Group { operations } => Some(operations),
        IoStep::Superblock | IoStep::Database { .. } => None,
    };
    steps.iter().filter_map(group).collect()
}

#[tokio::test]
async fn appends_queued_during_fsync_form_one_group() {
    let disk = Disk::default();
    let (_guard, mut store) = new_store_with(disk.io_hook());
    disk.steps();
    disk.hold();
    let mut pending = vec![start_append(&mut store, [grant(1, 0)]).await];
    wait_until("the first group reaches its fsync", || disk.is_blocked()).await;

    for index in 1..=10 {
        pending.push(start_append(&mut store, [grant(1, index)]).await);
    }
    disk.release();
    for flushed in pending {
        flushed.await.unwrap().unwrap();
    }

    let steps = disk.steps();
    assert_eq!(groups(&steps), [1, 10]);
    assert_eq!(steps.len(), 2, "each group is one write");
}

#[tokio::test]
async fn append_is_acknowledged_only_when_durable() {
    let disk = Disk::default();
    let (guard, mut store) = new_store_with(disk.io_hook());
    disk.steps();
    disk.hold();
    let mut flushed = start_append(&mut store, [grant(1, 0)]).await;
    wait_until("the group is about to be written", || disk.is_blocked()).await;

    // The entry is readable immediately, but not yet acknowledged.
    assert_eq!(entries(&mut store).await, [grant(1, 0)]);
    assert!(futures::poll!(&mut flushed).is_pending());

    disk.release();
    flushed.await.unwrap().unwrap();
    assert_eq!(disk.steps(), [IoStep::Group { operations: 1 }]);
    drop(guard);
}

#[tokio::test]
async fn vote_is_acknowledged_only_when_durable() {
    let disk = Disk::default();
    let (_guard, mut store) = new_store_with(disk.io_hook());
    let vote = vote(1);
    disk.hold();
    let mut saved = pin!(store.log.save_vote(&vote));

    let queued = futures::poll!(&mut saved);
    wait_until("the vote is about to be written", || disk.is_blocked()).await;
    let is_pending = queued.is_pending() && futures::poll!(&mut saved).is_pending();
    disk.release();

    assert!(is_pending, "I7: the vote is not durable yet");
    saved.await.unwrap();
}

#[tokio::test]
async fn oversized_append_is_split_into_groups() {
    let disk = Disk::default();
    let (_guard, mut store) = new_store_with(disk.io_hook());
    disk.steps();

    append(
        &mut store,
        (0..10)
            .map(|index| large(1, index, 60_000))
            .collect::<Vec<_>>(),
    )
    .await;
    let of_large = disk.steps();
    append(
        &mut store,
        (10..1010).map(|index| grant(1, index)).collect::<Vec<_>>(),
    )
    .await;
    let of_many = disk.steps();

    assert_eq!(groups(&of_large), [4, 4, 2]);
    assert_eq!(groups(&of_many).iter().sum::<usize>(), 1000);
    assert_eq!(groups(&of_many).len(), 3);
    assert!(!syncs(&of_many).is_empty());
    for (operations, bytes) in [syncs(&of_large), syncs(&of_many)].concat() {
        assert!(operations <= CHANGES_OPERATIONS_MAX && bytes <= CHANGES_BYTES_MAX);
    }
}

#[tokio::test]
async fn checkpoint_writes_database_before_slot() {
    let disk = Disk::default();
    let (_guard, mut store) = new_store_with(disk.io_hook());
    // These records nearly reach the limit of one database fsync.
    for index in 0..13 {
        append(&mut store, [large(1, index, 20_000)]).await;
    }
    disk.steps();

    append(&mut store, [large(1, 13, 20_000)]).await;

    assert!(matches!(
        disk.steps()[..],
        [
            IoStep::Database { operations: 13, .. },
            IoStep::Superblock,
            IoStep::Group { .. }
        ]
    ));
}

#[tokio::test]
async fn full_journal_forces_checkpoint() {
    let disk = Disk::default();
    let (_guard, mut store) = new_store_with(disk.io_hook());
    disk.steps();
    for term in 1..=256 {
        store.log.save_vote(&vote(term)).await.unwrap();
    }
    assert_eq!(disk.steps(), [IoStep::Group { operations: 1 }; 256]);

    store.log.save_vote(&vote(257)).await.unwrap();

    assert!(matches!(
        disk.steps()[..],
        [
            IoStep::Database { .. },
            IoStep::Superblock,
            IoStep::Group { .. }
        ]
    ));
}

#[tokio::test]
async fn append_does_not_wait_for_its_scheduled_checkpoint() {
    // Node 1 has its first checkpoint after entry 155.
    let disk = Disk::default();
    let (_guard, mut store) = new_store_with(disk.io_hook());
    append_grants(&mut store, 1, 0..155).await;
    disk.steps();
    disk.hold_after(1);

    append(&mut store, [grant(1, 155)]).await;
    wait_until("the checkpoint reaches its fsync", || disk.is_blocked()).await;
    disk.release();
    append(&mut store, [grant(1, 156)]).await;

    assert!(matches!(
        disk.steps()[..],
        [
            IoStep::Group { .. },
            IoStep::Database {
                operations: 156,
                ..
            },
            IoStep::Superblock,
            IoStep::Group { .. }
        ]
    ));
}

#[tokio::test]
async fn truncation_writes_slots_before_removing_records() {
    let disk = Disk::default();
    let (_guard, mut store) = new_store_with(disk.io_hook());
    append_grants(&mut store, 1, 0..1000).await;
    wait_for_writer(&mut store).await;
    disk.steps();

    store.log.truncate_after(Some(log_id(1, 99))).await.unwrap();

    let steps = disk.steps();
    let checkpoint_steps = [IoStep::Superblock; 3];
    assert_eq!(syncs(&steps[..1]).len(), 1, "the journal is empty");
    assert_eq!(
        steps[1..4],
        checkpoint_steps,
        "the slots must be written first"
    );
    let syncs = syncs(&steps[4..]);
    assert_eq!(syncs.len(), steps.len() - 4);
    assert_eq!(
        syncs
            .iter()
            .map(|(operations, _)| operations)
            .sum::<usize>(),
        900
    );
    for (operations, bytes) in syncs {
        assert!(operations <= CHANGES_OPERATIONS_MAX && bytes <= CHANGES_BYTES_MAX);
    }
}

#[tokio::test]
async fn purge_does_not_wait_for_disk() {
    let disk = Disk::default();
    let (guard, mut store) = new_store_with(disk.io_hook());
    append_grants(&mut store, 1, 0..1000).await;
    apply(&mut store, (0..1000).map(|index| grant(1, index))).await;
    build(&mut store).await;
    disk.steps();
    disk.hold();
    let flushed = start_append(&mut store, [grant(1, 1000)]).await;
    wait_until("an append reaches its fsync", || disk.is_blocked()).await;

    // The purge returns although the writer is blocked.
    store.log.purge(log_id(1, 899)).await.unwrap();
    let found = entries(&mut store).await;
    let next = start_append(&mut store, [grant(1, 1001)]).await;
    disk.release();
    flushed.await.unwrap().unwrap();
    next.await.unwrap().unwrap();
    wait_for_writer(&mut store).await;

    assert_eq!(found.first(), Some(&grant(1, 900)));
    let steps = disk.steps();
    assert_eq!(
        groups(&steps)[..2],
        [1, 1],
        "the append and the purge marker"
    );
    let removed: usize = syncs(&steps)[1..]
        .iter()
        .map(|(operations, _)| operations)
        .sum();
    assert_eq!(removed, 900, "all removals follow the purge marker");
    let copy = copy_of(guard.path());
    let mut reopened = open(copy.path()).unwrap();
    assert_eq!(entries(&mut reopened).await.len(), 102);
}

#[tokio::test]
async fn appends_interleave_with_purge_removals() {
    let disk = Disk::default();
    let (_guard, mut store) = new_store_with(disk.io_hook());
    append_grants(&mut store, 1, 0..3000).await;
    wait_for_writer(&mut store).await;
    disk.steps();

    // Allow the purge marker's group, database and slot writes. Block the first batch of removals.
    disk.hold_after(3);
    store.log.purge(log_id(1, 2999)).await.unwrap();
    wait_until("the first removals reach their fsync", || disk.is_blocked()).await;
    let flushed = start_append(&mut store, [grant(1, 3000)]).await;
    disk.release();
    flushed.await.unwrap().unwrap();
    wait_for_writer(&mut store).await;

    let steps = disk.steps();
    let removals = |steps: &[IoStep]| syncs(steps)[0].0;
    assert_eq!(
        steps[0],
        IoStep::Group { operations: 1 },
        "the purge marker"
    );
    assert!(removals(&steps[3..]) > 300, "a part of the removal");
    assert_eq!(steps[4], IoStep::Group { operations: 1 }, "the append");
    assert!(removals(&steps[5..]) > 300, "the next part");
}

#[tokio::test]
async fn purge_does_not_block_on_full_queue() {
    let disk = Disk::default();
    let (_guard, mut store) = new_store_with(disk.io_hook());
    append_grants(&mut store, 1, 0..10).await;
    disk.hold();
    let first = start_append(&mut store, [grant(1, 10)]).await;
    wait_until("an append reaches its fsync", || disk.is_blocked()).await;
    let mut pending = vec![first];
    for index in 11..11 + 1024 {
        pending.push(start_append(&mut store, [grant(1, index)]).await);
    }
    assert_eq!(store.log.queue_capacity(), 0, "the queue is full");

    store.log.purge(log_id(1, 5)).await.unwrap();
    store.log.save_committed(Some(log_id(1, 7))).await.unwrap();
    disk.release();
    for flushed in pending {
        flushed.await.unwrap().unwrap();
    }
    append(&mut store, [grant(1, 1035)]).await;
    wait_for_writer(&mut store).await;

    assert_eq!(entries(&mut store).await.len(), 1030);
}

#[tokio::test]
async fn failed_fsync_fails_all_later_writes_without_retry() {
    // After an EIO the kernel may have dropped the dirty pages, so a successful retry would prove
    // nothing.
    let disk = Disk::default();
    let (guard, mut store) = new_store_with(disk.io_hook());
    append_grants(&mut store, 1, 0..3).await;
    store.log.save_vote(&vote(1)).await.unwrap();
    disk.hold();
    let first = start_append(&mut store, [grant(1, 3)]).await;
    wait_until("an append reaches its fsync", || disk.is_blocked()).await;
    let second = start_append(&mut store, [grant(1, 4)]).await;
    disk.fail_next(1, is_group);
    disk.steps();
    disk.release();

    let error = first.await.unwrap().unwrap_err();
    assert_eq!(
        error.to_string(),
        "writes are disabled after a disk failure: Input/output error (os error 5)"
    );
    second.await.unwrap().unwrap_err();
    start_append(&mut store, [grant(1, 5)])
        .await
        .await
        .unwrap()
        .unwrap_err();
    store.log.save_vote(&vote(2)).await.unwrap_err();
    store
        .log
        .truncate_after(Some(log_id(1, 2)))
        .await
        .unwrap_err();
    let mut builder = store.machine.get_snapshot_builder().await;
    openraft::RaftSnapshotBuilder::build_snapshot(&mut builder)
        .await
        .unwrap_err();

    assert!(
        disk.steps().len() <= 1,
        "no disk operation follows the failure"
    );
    let failed = std::mem::replace(&mut store.failed, new_store().1.failed);
    let StoreFailure::Disk(error) = with_timeout(failed.wait()).await else {
        panic!("the disk fails");
    };
    assert_eq!(error.raw_os_error(), Some(5));
    // Everything acknowledged before the failure survives.
    let copy = copy_of(guard.path());
    let mut reopened = open(copy.path()).unwrap();
    assert_eq!(
        entries(&mut reopened).await[..3],
        [grant(1, 0), grant(1, 1), grant(1, 2)]
    );
    assert_eq!(stored_vote(&mut reopened).await, Some(vote(1)));
}

#[tokio::test]
async fn acknowledged_writes_survive_failed_checkpoint() {
    for filter in [is_database, is_superblock] {
        let disk = Disk::default();
        let (guard, mut store) = new_store_with(disk.io_hook());
        store.log.save_vote(&vote(1)).await.unwrap();
        let four = |from: u64| (from..from + 4).map(|index| large(1, index, 60_000));
        append(&mut store, four(0)).await;
        disk.fail_next(1, filter);
        disk.steps();

        let flushed = start_append(&mut store, four(4)).await;

        flushed.await.unwrap().unwrap_err();
        assert!(
            groups(&disk.steps()).is_empty(),
            "the entry must not be in the journal either"
        );
        let copy = copy_of(guard.path());
        let mut reopened = open(copy.path()).unwrap();
        assert_eq!(entries(&mut reopened).await, four(0).collect::<Vec<_>>());
        assert_eq!(stored_vote(&mut reopened).await, Some(vote(1)));
    }
}

#[tokio::test]
async fn split_append_reports_failure_midway() {
    let disk = Disk::default();
    let (_guard, mut store) = new_store_with(disk.io_hook());
    disk.fail_next(1, is_superblock);

    let all: Vec<_> = (0..10).map(|index| large(1, index, 60_000)).collect();
    let flushed = start_append(&mut store, all).await;

    flushed.await.unwrap().unwrap_err();
}

#[tokio::test]
async fn non_consecutive_entry_is_rejected() {
    let (_guard, mut store) = new_store();
    append_grants(&mut store, 1, 0..3).await;

    for wrong in [grant(1, 4), grant(1, 2), grant(0, 3)] {
        let id = wrong.log_id();
        let callback = openraft::storage::IOFlushed::noop();
        let error = store.log.append([wrong], callback).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("entry {id} does not follow {}", log_id(1, 2))
        );
    }
}

#[test]
fn fifty_members_with_longest_addresses_fit_one_record() {
    use crate::store::db::record;
    use crate::types::{ADDRESS_BYTES_MAX, Address, Entry, Member, Membership, NodeId, Payload};
    let longest: Address = format!("{}:1", "a".repeat(ADDRESS_BYTES_MAX - 2))
        .parse()
        .unwrap();
    let member = Member {
        api: longest.clone(),
        peer: longest,
        ..Member::default()
    };
    let nodes: std::collections::BTreeMap<_, _> = (1..=50)
        .map(|id| (NodeId::from(id), member.clone()))
        .collect();
    let voters = vec![nodes.keys().copied().collect()];
    let membership = Membership::new(voters, nodes).unwrap();

    let entry = Entry::new(log_id(1, 5), Payload::Membership(membership));

    assert!(record::encode(&entry, Some(log_id(1, 4))).is_ok());
}

#[tokio::test]
async fn lower_vote_is_rejected() {
    let (_guard, mut store) = new_store();
    store.log.save_vote(&vote(5)).await.unwrap();

    store.log.save_vote(&vote(4)).await.unwrap_err();

    assert_eq!(
        store.log.get_log_reader().await.read_vote().await.unwrap(),
        Some(vote(5))
    );
}

#[tokio::test]
async fn oversized_entry_is_rejected() {
    let (_guard, mut store) = new_store();

    let callback = openraft::storage::IOFlushed::noop();
    let error = store
        .log
        .append([large(1, 0, 65_536)], callback)
        .await
        .unwrap_err();

    assert_eq!(
        error.to_string(),
        "an entry of 65590 bytes exceeds the record limit of 65536"
    );
}

#[tokio::test]
async fn append_blocks_at_queue_byte_limit() {
    let disk = Disk::default();
    let (_guard, mut store) = new_store_with(disk.io_hook());
    disk.hold();
    let part = |number: u64| {
        let indices = number * 100..(number + 1) * 100;
        indices
            .map(|index| large(1, index, 60_000))
            .collect::<Vec<_>>()
    };
    // Eleven parts total 66 MB and fit into the queue's 64 MiB. The twelfth must wait.
    let mut pending = Vec::new();
    for number in 0..11 {
        pending.push(start_append(&mut store, part(number)).await);
    }

    let mut further = Box::pin(start_append(&mut store, part(11)));
    wait_until("the writer waits for the disk", || disk.is_blocked()).await;
    assert!(futures::poll!(&mut further).is_pending());

    // Fail the disk to release all waiters without writing that much data.
    disk.fail_next(1, is_group);
    disk.release();
    let flushed = further.await;
    flushed.await.unwrap().unwrap_err();
    for flushed in pending {
        flushed.await.unwrap().unwrap_err();
    }
}

#[tokio::test]
async fn applied_entry_is_visible_before_next_is_read() {
    let (_guard, mut store) = new_store();
    let tables = store.tables.clone();
    let mut applied_before = Vec::new();
    let entries = futures::stream::iter(0..3).map(|index| {
        applied_before.push(tables.applied().map(|last| last.index()));
        Ok((grant(1, index), None))
    });

    store.machine.apply(entries).await.unwrap();

    assert_eq!(applied_before, [None, Some(0), Some(1)]);
}

// Applying an entry copies table data only while a reader holds a clone of the table.
#[tokio::test]
async fn apply_updates_sequence_in_place() {
    let (_guard, mut store) = new_store();
    let tables = store.tables.clone();
    let one = |index| futures::stream::iter([Ok((grant(1, index), None))]);
    let address_and_mark = || {
        tables.with_table(|table| {
            let found = table.get(&name("s")).unwrap();
            (table.address_of_marks(), found.high)
        })
    };
    store.machine.apply(one(0)).await.unwrap();
    drop(tables.table());
    let (created, _) = address_and_mark();

    store.machine.apply(one(1)).await.unwrap();

    assert_eq!(address_and_mark(), (created, Some(3)));
}

#[tokio::test]
async fn only_recent_state_hashes_are_kept() {
    let (_guard, mut store) = new_store();
    let entries = |indexes: std::ops::RangeInclusive<u64>| {
        futures::stream::iter(indexes).map(|index| Ok((grant(1, index), None)))
    };
    let tables = store.tables.clone();
    store.machine.apply(entries(0..=64 * 40)).await.unwrap();
    let (table, _) = tables.table_at();

    store
        .machine
        .apply(entries(64 * 40 + 1..=64 * 40 + 10))
        .await
        .unwrap();

    let recorded = tables.state_hashes();
    let indexes: Vec<u64> = recorded.iter().map(|(index, _)| *index).collect();
    assert_eq!(
        indexes,
        (9..=40).map(|number| number * 64).collect::<Vec<_>>()
    );
    assert_eq!(recorded.last(), Some(&(64 * 40, table.state_hash())));
}
