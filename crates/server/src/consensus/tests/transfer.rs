//! Tests of leadership transfer: the choice of successor, and the leader's behavior during the
//! transfer.

use openraft::async_runtime::watch::WatchReceiver;

use super::stored::{Cluster, StoredNode, cluster, sequence, stored_leader};
use super::*;
use crate::consensus::leadership::transfer::TransferError;
use crate::consensus::peer::messages::{Call, Reply, TransferLeaderReply};
use crate::consensus::{Leader, Retention};
use crate::table::Command;

/// A three-node cluster with a leader, a healthy follower and a follower whose disk is full.
struct Roles {
    cluster: Cluster,
    nodes: Vec<StoredNode>,
    leader: usize,
    follower: usize,
    full: usize,
    grant: Command,
}

impl Roles {
    async fn new() -> Self {
        let mut cluster = cluster(3);
        let mut nodes = cluster.start(Retention::default()).await;
        let grant = sequence(&nodes, "s").await;
        stored_leader(&nodes).await;
        let leader = nodes.iter().position(StoredNode::is_leader).unwrap();
        let follower = (leader + 1) % 3;
        let full = (leader + 2) % 3;
        nodes.remove(full).stop().await;
        cluster.slots[full].free_bytes_min = u64::MAX;
        let again = cluster.slots[full].start(Retention::default()).await;
        nodes.insert(full, again);
        let roles = Self {
            cluster,
            nodes,
            leader,
            follower,
            full,
            grant,
        };
        roles.wait_until_all_have_the_log().await;
        assert!(
            roles.leader().is_leader(),
            "the leader changed during setup"
        );
        roles
    }

    fn leader(&self) -> &StoredNode {
        &self.nodes[self.leader]
    }

    fn id(&self, at: usize) -> NodeId {
        self.cluster.slots[at].node
    }

    async fn wait_until_all_have_the_log(&self) {
        let applied = |node: &StoredNode| node.applied();
        let leader_applied = || applied(self.leader());
        wait_until(|| {
            self.nodes
                .iter()
                .all(|node| applied(node) == leader_applied())
        })
        .await;
    }

    async fn grants(&self) -> bool {
        self.leader().propose(vec![self.grant.clone()]).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_skips_a_voter_with_a_full_disk() {
    let roles = Roles::new().await;
    let leader = &roles.leader().consensus;
    let follower = roles.id(roles.follower);
    let full = roles.id(roles.full);

    let refused = with_timeout(leader.transfer.transfer_leader(Some(full))).await;
    let result = with_timeout(leader.transfer.transfer_leader(None)).await;

    assert_eq!(
        refused.unwrap_err().to_string(),
        format!("no other voter can take over leadership: node {full} has a full disk")
    );
    assert_eq!(result, Ok(follower));
    let next = &roles.nodes[roles.follower];
    wait_until(|| next.is_leader()).await;
    assert!(next.propose(vec![roles.grant.clone()]).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_chooses_a_voter_that_gave_way_only_by_name_or_as_the_last_resort() {
    let roles = Roles::new().await;
    let gave_way = &roles.nodes[roles.follower].consensus;
    gave_way.last_stall().touch();

    let last_resort = with_timeout(roles.leader().consensus.transfer.transfer_leader(None)).await;

    assert_eq!(last_resort, Ok(gave_way.node()));

    let cluster = cluster(3);
    let nodes = cluster.start(Retention::default()).await;
    let gave_way = &stored_leader(&nodes).await.consensus;
    gave_way.last_stall().touch();
    let mut leader = gave_way.node();
    let mut transfer = async |to| {
        let node = nodes.iter().find(|node| node.consensus.node() == leader);
        let node = node.unwrap();
        wait_until(|| node.is_leader()).await;
        let transfer = node.consensus.transfer.transfer_leader(to);
        leader = with_timeout(transfer).await.unwrap();
        leader
    };

    // Either voter could be prepared first, so one transfer would prove little.
    for _ in 0..8 {
        assert_ne!(transfer(None).await, gave_way.node());
    }
    assert_eq!(transfer(Some(gave_way.node())).await, gave_way.node());
}

#[tokio::test(flavor = "multi_thread")]
async fn proposal_lock_blocks_both_proposals_and_transfers() {
    let roles = Roles::new().await;
    let leader = &roles.leader().consensus;

    let lock = leader.transfer.proposal_lock();
    let permit = lock.acquire(deadline()).await.unwrap();
    assert!(
        !roles.grants().await,
        "a proposal was applied during a transfer"
    );
    drop(permit);
    let permit = lock.try_share().unwrap();
    let result = with_timeout(leader.transfer.transfer_leader(None)).await;

    let within = leader.timing().election_max();
    assert_eq!(result, Err(TransferError::InFlight { within }));
    drop(permit);
    assert!(roles.grants().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_resumes_proposing_after_a_failed_transfer() {
    let roles = Roles::new().await;
    let leader = &roles.leader().consensus;
    let slot = &roles.cluster.slots[roles.follower];

    // The only follower with free space will lack the last entry.
    slot.disk.hang();
    assert!(roles.grants().await);
    let result = with_timeout(leader.transfer.transfer_leader(None)).await;
    let granted = roles.grants().await;
    slot.disk.resume();

    let within = leader.timing().election_max();
    assert_eq!(result, Err(TransferError::Behind { within }));
    assert!(
        granted,
        "the failed transfer did not release the proposal lock"
    );
}

// The successor may have received the request, so the transfer must not be reported as rejected.
#[tokio::test(flavor = "multi_thread")]
async fn transfer_whose_reply_is_lost_has_an_unknown_outcome() {
    let nodes = cluster(1).start(Retention::default()).await;
    let leader = &stored_leader(&nodes).await.consensus;
    let Leader::Local(leadership) = leader.leader() else {
        panic!("expected node 1 to be the leader");
    };
    let (socket, address) = free_socket().await;
    let to = id(2);
    let member = member(2, address);

    let transfer = leader.transfer.transfer_to(leadership, to, &member, None);
    let (result, _connection) =
        tokio::join!(with_timeout(transfer), silent_peer(&socket, Purpose::Calls));

    let within = leader.timing().election_max() * 2;
    assert_eq!(result, Err(TransferError::NoNewLeader { to, within }));
}

// A follower that obeyed these requests would depose a healthy leader.
#[tokio::test(flavor = "multi_thread")]
async fn transfer_request_without_the_current_vote_is_rejected() {
    let roles = Roles::new().await;
    let leader = roles.leader();
    let follower = roles.id(roles.follower);
    let other = roles.id(roles.full);
    let before = leader.consensus.leader();
    let (vote, to) = {
        let metrics = leader.consensus.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let to = metrics.membership_config.get_node(&follower).cloned();
        (metrics.vote, to.unwrap())
    };
    let term = vote.leader_id.term;
    let past = Leadership::new(term - 1, leader.consensus.node());
    let follows = Leadership::new(term, other);

    for asks in [past, follows] {
        let asks = Vote::from_leader_id(asks, true);
        let request = TransferLeaderRequest::new(asks, follower, leader.applied());
        let call = Call::TransferLeader(request.into());
        let called = leader.consensus.call(follower, &to, call, deadline());
        let reply = with_timeout(called).await.unwrap();

        // The rejection reason depends on how the votes compare.
        let refused = matches!(
            reply,
            Reply::TransferLeader(
                TransferLeaderReply::VoteChanged { .. } | TransferLeaderReply::LogNotFlushed { .. }
            )
        );
        assert!(
            refused,
            "a request with vote {asks} was accepted: {reply:?}"
        );
    }
    assert!(roles.grants().await);
    assert_eq!(leader.consensus.leader(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_that_is_no_longer_needed_keeps_the_leader() {
    let cluster = cluster(3);
    let nodes = cluster.start(Retention::default()).await;
    let grant = sequence(&nodes, "p").await;
    let node = stored_leader(&nodes).await;
    let leader = &node.consensus;
    let before = leader.leadership();

    let result = leader.transfer.transfer_leader_if(None, || false).await;

    assert_eq!(result, Err(TransferError::NotNeeded));
    assert_eq!(leader.leadership(), before);
    assert!(
        node.propose(vec![grant]).await,
        "the transfer did not release the proposal lock"
    );
}
