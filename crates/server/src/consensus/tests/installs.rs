//! Tests of the order in which a follower installs snapshots and applies entries.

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

/// Appends the entries to an empty log as leader 2 would, and waits until they are applied up to
/// `committed`.
async fn append(node: &StoredNode, entries: Vec<Entry>, committed: u64) {
    let request = AppendEntriesRequest {
        vote: leader_vote(1),
        prev_log_id: None,
        entries,
        leader_commit: Some(log_id(1, 2, committed)),
    };
    let appended = node.consensus.raft().append_entries(request).await;
    appended.unwrap();
    wait_until(|| node.applied() == Some(log_id(1, 2, committed))).await;
}

/// Starts a follower whose log holds entries 0 to 100 of term 1, committed up to 20.
async fn follower(cluster: &Cluster) -> StoredNode {
    let node = cluster.slots[0].start(Retention::default()).await;
    let membership = EntryPayload::Membership(membership(&cluster.members));
    let first = RaftEntry::new(log_id(1, 2, 0), membership);
    let proposal = Proposal {
        elapsed_ms: 0,
        batches: Vec::new(),
    };
    let entry = |index| RaftEntry::new(log_id(1, 2, index), EntryPayload::Normal(proposal.clone()));
    let entries = std::iter::once(first).chain((1..=100).map(entry));
    append(&node, entries.collect(), 20).await;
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
    let cluster = cluster(3).await;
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
    let cluster = cluster(3).await;
    let node = follower(&cluster).await;

    with_timeout(install(&cluster, &node, 1, 80)).await;

    wait_until(|| node.applied() == Some(log_id(1, 2, 80))).await;
    let raft = node.consensus.raft();
    let snapshot = raft.with_raft_state(|state| state.snapshot_meta.last_log_id);
    assert_eq!(snapshot.await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_ignores_the_commit_index_of_a_later_leadership() {
    let cluster = cluster(3).await;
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
        raft.append_entries(received.unwrap()).await.unwrap();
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
