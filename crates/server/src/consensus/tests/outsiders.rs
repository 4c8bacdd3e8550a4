//! Which processes can stop a node through a comparison of histories.

use futures::FutureExt as _;
use openraft::ChangeMembers;

use super::stored::{StoredNode, cluster, sequence, stored_leader};
use super::*;
use crate::consensus::peer::handshake::HandshakeError;
use crate::consensus::peer::messages::{
    CommitPoint, Comparison, HistoryConflict, NodeHistory, PeerRefusal, Verdict,
};
use crate::consensus::peer::{comparison, dial};
use crate::consensus::{RejectedByPeer, Retention};

/// Dials `node` as node `from`, with a conflicting history and a later membership.
async fn dial_with_another_history(
    node: &StoredNode,
    from: u64,
) -> Result<Comparison, HandshakeError> {
    let handle = &node.consensus.handle;
    let to = node.consensus.node();
    let peers = handle.peers();
    let membership = handle.membership();
    let member = membership.get_node(&to).unwrap();
    let mut hello = peers.hello(to, member, Purpose::Calls);
    hello.from.node = id(from);
    if let Some(known) = membership.get_node(&id(from)) {
        hello.from.incarnation = known.incarnation;
    }
    let history = CommitPoint {
        last: Some(log_id(0, 1, 1_000).into()),
        digest: None,
        membership_index: Some(1_000),
    };
    let socket = dial::connect(peers.peer_auth(), &member.peer, hello, peers.limits()).await?;
    comparison::request(
        socket,
        peers.peer_auth(),
        &member.peer,
        hello,
        history,
        TEST_TIMEOUT,
    )
    .await
}

fn rejection(node: &StoredNode) -> Option<RejectedByPeer> {
    let rejections = node.consensus.handle.peers().rejections();
    rejections.wait_for_rejection().now_or_never()
}

async fn remove_learner(leader: &StoredNode, learner: u64) {
    let change = ChangeMembers::RemoveNodes([id(learner)].into());
    let handle = &leader.consensus.handle;
    handle
        .raft()
        .change_membership(change, false)
        .await
        .unwrap();
    wait_until(|| {
        handle.has_left(id(learner)) && handle.membership().get_node(&id(learner)).is_none()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_node_with_another_history_does_not_stop_one_of_several_voters() {
    let cluster = cluster(3);
    let nodes = cluster.start(Retention::default()).await;
    sequence(&nodes, "photos").await;
    let leader = stored_leader(&nodes).await;

    let reply = dial_with_another_history(leader, 9).await.unwrap();

    assert!(matches!(reply.verdict, Verdict::Conflict(_)), "{reply:?}");
    assert_eq!(leader.consensus.history.halt_reason(), None);
    assert_eq!(rejection(leader), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn sole_voter_exits_for_a_later_member_but_not_for_a_copy_or_a_removed_node() {
    let cluster = cluster(3);
    let nodes = cluster.start_with_learners().await;
    let voter = &nodes[0];
    remove_learner(voter, 3).await;

    dial_with_another_history(voter, 2).await.unwrap();
    let removed = dial_with_another_history(voter, 3).await.unwrap_err();
    assert!(matches!(
        removed,
        HandshakeError::Refused(PeerRefusal::Removed { .. })
    ));
    assert_eq!(rejection(voter), None);

    dial_with_another_history(voter, 4).await.unwrap();
    let error = rejection(voter).unwrap().to_string();
    assert!(error.contains("node 4 at 127.0.0.1:"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn halt_spreads_unless_a_removed_node_caused_it() {
    let cluster = cluster(4);
    let nodes = cluster.start_with_learners().await;
    remove_learner(&nodes[0], 4).await;
    wait_until(|| nodes[1].consensus.handle.has_left(id(4))).await;
    let history = &nodes[0].consensus.history;
    let between = |ids: [u64; 2]| {
        HistoryConflict::Members(ids.map(id).map(|node| NodeHistory { node, last: None }))
    };

    nodes[2].consensus.history.halt(&between([3, 4]));
    history.compare_again(id(3)).await;
    assert_eq!(history.halt_reason(), None);

    nodes[1].consensus.history.halt(&between([2, 3]));
    history.compare_again(id(2)).await;
    assert_eq!(history.halt_reason(), Some(between([2, 3])));
}
