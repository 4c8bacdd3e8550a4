//! Tests of the order in which a follower installs snapshots and applies entries.

use std::ops::RangeInclusive;

use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use tokio::task::JoinSet;

use super::stored::{BlockingReader, Cluster, StoredNode, cluster};
use super::*;
use crate::consensus::Retention;
use crate::consensus::peer::append::Append;
use crate::types::{Entry, Membership, Proposal, SnapshotMeta, StoredMembership};

/// Returns the committed vote of node 2 as the leader of `term`.
fn leader_vote(term: u64) -> Vote {
    Vote::from_leader_id(Leadership::new(term, id(2)), true)
}

fn membership(members: &BTreeMap<NodeId, Member>) -> Membership {
    let voters = members.keys().copied().collect();
    Membership::new(vec![voters], members.clone()).unwrap()
}

/// Returns empty entries of `term`.
fn entries(term: u64, indexes: RangeInclusive<u64>) -> Vec<Entry> {
    let payload = EntryPayload::Normal(Proposal {
        elapsed_ms: 0,
        batches: Vec::new(),
    });
    let entry = |index| RaftEntry::new(log_id(term, 2, index), payload.clone());
    indexes.map(entry).collect()
}

/// Appends the entries as the leader of `term` would, and waits until they are applied up to
/// `committed`.
async fn append(
    node: &StoredNode,
    term: u64,
    prev_log_id: Option<LogId>,
    entries: Vec<Entry>,
    committed: LogId,
) {
    let request = AppendEntriesRequest {
        vote: leader_vote(term),
        prev_log_id,
        entries,
        leader_commit: Some(committed),
    };
    let appended = node.consensus.raft().append_entries(request).await;
    assert!(appended.unwrap().is_ok());
    wait_until(|| node.applied() == Some(committed)).await;
}

/// Starts a follower whose log holds entries 0 to 100 of term 1, committed up to 20.
async fn follower(cluster: &Cluster) -> StoredNode {
    let node = cluster.slots[0].start(Retention::default()).await;
    let membership = EntryPayload::Membership(membership(&cluster.members));
    let first = RaftEntry::new(log_id(1, 2, 0), membership);
    let entries = std::iter::once(first).chain(entries(1, 1..=100));
    append(&node, 1, None, entries.collect(), log_id(1, 2, 20)).await;
    node
}

/// Installs a snapshot that ends at `last`, as the leader of `term` would.
fn install(
    cluster: &Cluster,
    node: &StoredNode,
    term: u64,
    last: u64,
) -> impl Future<Output = ()> + use<> {
    let membership = membership(&cluster.members);
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(1, 2, last)),
        last_membership: StoredMembership::new(Some(log_id(1, 2, 0)), membership),
    };
    let snapshot = testing::snapshot(&cluster.slots[0].path.join("snapshots"), &meta, 1000);
    let inbound = node.inbound.clone();
    async move {
        let installed = inbound.install(leader_vote(term), Snapshot { meta, snapshot });
        installed.await.unwrap();
    }
}

// databendlabs/openraft#2116: the purge after each snapshot waits for its installation.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_snapshots_are_installed_in_order() {
    let cluster = cluster(3);
    let node = follower(&cluster).await;
    let mut installed = JoinSet::new();

    let reader = BlockingReader::of(&node.consensus);
    installed.spawn(install(&cluster, &node, 2, 120));
    wait_until_async(async || {
        let raft = node.consensus.raft();
        let accepted = raft.with_raft_state(|state| state.snapshot_meta.last_log_id);
        accepted.await.unwrap() == Some(log_id(1, 2, 120))
    })
    .await;
    installed.spawn(install(&cluster, &node, 2, 150));
    let early = tokio::time::timeout(Duration::from_millis(300), installed.join_next()).await;
    reader.end();

    assert!(early.is_err(), "{early:?}");
    while let Some(ended) = with_timeout(installed.join_next()).await {
        ended.unwrap();
    }
    assert_eq!(node.applied(), Some(log_id(1, 2, 150)));
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_that_ends_inside_the_log_is_applied_from_the_log() {
    let cluster = cluster(3);
    let node = follower(&cluster).await;

    with_timeout(install(&cluster, &node, 1, 80)).await;

    wait_until(|| node.applied() == Some(log_id(1, 2, 80))).await;
    let raft = node.consensus.raft();
    let snapshot = raft.with_raft_state(|state| state.snapshot_meta.last_log_id);
    assert_eq!(snapshot.await.unwrap(), None);
}

/// Starts a follower whose log continues from 101 to `last` with entries that no other node has.
/// They are of term 2, and of term 3 from 106.
async fn follower_with_stale_tail(cluster: &Cluster, last: u64) -> StoredNode {
    let node = follower(cluster).await;
    let tail = [entries(2, 101..=last.min(105)), entries(3, 106..=last)].concat();
    append(&node, 3, Some(log_id(1, 2, 100)), tail, log_id(1, 2, 20)).await;
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_replaces_a_stale_tail_of_a_later_term() {
    // The tail ends before, at and after the snapshot's last index.
    for last in [101, 110, 120, 130] {
        let cluster = cluster(3);
        let node = follower_with_stale_tail(&cluster, last).await;

        with_timeout(install(&cluster, &node, 4, 120)).await;

        let snapshot = log_id(1, 2, 120);
        let next = log_id(1, 2, 121);
        append(&node, 4, Some(snapshot), entries(1, 121..=121), next).await;
        node.stop().await;
        let node = cluster.slots[0].start(Retention::default()).await;
        assert_eq!(last_log_id(&node).await, Some(next));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tail_survives_a_snapshot_that_is_rejected_or_ends_before_it() {
    let cluster = cluster(3);
    let node = follower_with_stale_tail(&cluster, 110).await;

    // The first sender is deposed. The second snapshot ends before the tail.
    for (term, last) in [(2, 120), (4, 100)] {
        with_timeout(install(&cluster, &node, term, last)).await;

        assert_eq!(last_log_id(&node).await, Some(log_id(3, 2, 110)));
    }
}

async fn last_log_id(node: &StoredNode) -> Option<LogId> {
    let raft = node.consensus.raft();
    let last = raft.with_raft_state(|state| state.log_ids.last().copied());
    last.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_ignores_the_commit_index_of_a_later_leadership() {
    let cluster = cluster(3);
    let node = follower(&cluster).await;
    let request = |leader_commit| AppendEntriesRequest {
        vote: leader_vote(1),
        prev_log_id: Some(log_id(1, 2, 100)),
        entries: Vec::new(),
        leader_commit: Some(leader_commit),
    };
    let raft = node.consensus.raft();
    let committed_after = async |leader_commit| {
        let received = Append::new(1, &request(leader_commit)).into_request();
        let appended = raft.append_entries(received.unwrap()).await;
        assert!(appended.unwrap().is_ok());
        let committed = raft.with_raft_state(|state| state.local_committed().copied());
        committed.await.unwrap()
    };

    // Term 3 may have replaced every entry after 20.
    assert_eq!(
        committed_after(log_id(3, 2, 60)).await,
        Some(log_id(1, 2, 20))
    );
    assert_eq!(
        committed_after(log_id(1, 2, 30)).await,
        Some(log_id(1, 2, 30))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_of_one_leader_do_not_count_as_changes() {
    let cluster = cluster(3);
    let node = follower(&cluster).await;
    let mut changes = node.consensus.changes();
    let committed = changes.wait_for(|now| now.committed_membership_config.log_id().is_some());
    drop(with_timeout(committed).await.unwrap());

    for index in 101..=110 {
        let previous = log_id(1, 2, index - 1);
        let last = log_id(1, 2, index);
        append(&node, 1, Some(previous), entries(1, index..=index), last).await;
    }

    assert!(!changes.has_changed().unwrap());
}
