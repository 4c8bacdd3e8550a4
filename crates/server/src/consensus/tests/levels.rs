//! Tests that the feature level check succeeds only if every node reports support for the level.

use super::stored::{Cluster, StoredNode, cluster, propose, stored_leader};
use super::*;
use crate::consensus::peer::messages::LevelRefusal;
use crate::consensus::{LevelError, Retention};
use crate::table::{Command, NodeInfo};

fn level(number: u32) -> FeatureLevel {
    FeatureLevel::from_number(number).unwrap()
}

/// Returns a cluster whose nodes support level 2, except those in `held_back`, which support level
/// 1.
async fn level_2_cluster_except(nodes: u64, held_back: &[u64]) -> Cluster {
    let mut cluster = cluster(nodes);
    for slot in &mut cluster.slots {
        let held_back = held_back.contains(&slot.node.get());
        slot.level_max = level(if held_back { 1 } else { 2 });
    }
    cluster
}

/// Runs the check for level 2 from this node.
async fn check_level_2(node: &StoredNode) -> Result<(), LevelError> {
    node.consensus
        .levels
        .check_level_supported(level(2), deadline())
        .await
}

fn refused(
    lacking: impl IntoIterator<Item = (u64, Option<FeatureLevel>)>,
) -> Result<(), LevelError> {
    let lacking = lacking.into_iter().map(|(node, known)| (id(node), known));
    Err(LevelError::Refused(LevelRefusal {
        level: level(2),
        lacking: lacking.collect(),
    }))
}

fn node_info(peer: SocketAddr) -> NodeInfo {
    NodeInfo {
        incarnation: 9,
        api: "127.0.0.1:1".to_owned(),
        peer: peer.to_string(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn level_check_passes_once_every_node_supports_the_level() {
    let mut cluster = level_2_cluster_except(3, &[2]).await;
    let mut nodes = cluster.start(Retention::default()).await;
    stored_leader(&nodes).await;

    for node in &nodes {
        assert_eq!(check_level_2(node).await, refused([(2, Some(level(1)))]));
    }
    nodes.remove(1).stop().await;
    for node in &nodes {
        let silent = check_level_2(node).await;
        assert_eq!(silent, refused([(2, None)]));
        assert_eq!(
            silent.unwrap_err().to_string(),
            "feature level 2 is required, but node 2 is unreachable"
        );
    }
    cluster.slots[1].level_max = level(2);
    let again = cluster.slots[1].start(Retention::default()).await;
    nodes.push(again);
    for node in &nodes {
        wait_until_async(async || check_level_2(node).await == Ok(())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn level_check_includes_learners_and_admitted_nodes() {
    let cluster = level_2_cluster_except(2, &[2]).await;
    let nodes = cluster.start_with_learners().await;
    let leader = stored_leader(&nodes).await;

    assert_eq!(check_level_2(leader).await, refused([(2, Some(level(1)))]));

    let (silent, at) = free_socket().await;
    let node = node_info(at);
    assert!(leader.propose(vec![Command::Admit { node }]).await);
    let result = check_level_2(leader).await;
    assert_eq!(result, refused([(2, Some(level(1))), (3, None)]));
    assert_eq!(
        result.unwrap_err().to_string(),
        "feature level 2 is required, but node 2 supports only up to level 1, node 3 is \
         unreachable"
    );
    drop(silent);
}

#[tokio::test(flavor = "multi_thread")]
async fn level_check_is_retried_at_the_next_leader() {
    let cluster = level_2_cluster_except(3, &[]).await;
    let mut nodes = cluster.start(Retention::default()).await;
    let (silent, at) = free_socket().await;
    let node = node_info(at);
    propose(&nodes, &[Command::Admit { node }]).await;
    let leader = nodes.iter().position(StoredNode::is_leader).unwrap();
    let leader = nodes.remove(leader);
    let mut check = Box::pin(check_level_2(&nodes[0]));

    // The leader queries the new node, which never replies.
    tokio::select! {
        result = &mut check => panic!("{result:?}"),
        dialed = silent.accept() => drop(dialed.unwrap()),
    }
    leader.stop().await;

    // The stopped leader is also reported as an unreachable member.
    let lost = cluster.slots.iter().map(|slot| slot.node);
    let lost = lost
        .filter(|lost| nodes.iter().all(|node| node.consensus.node() != *lost))
        .map(|lost| (lost.get(), None));
    assert_eq!(check.await, refused(lost.chain([(4, None)])));
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_with_an_unreachable_member_starts_at_the_first_level() {
    let cluster = cluster(3);
    let mut nodes = cluster.start(Retention::default()).await;
    nodes.remove(2).stop().await;
    let leader = &stored_leader(&nodes).await.consensus;

    leader.levels.settle_initial_level().await;

    assert_eq!(leader.tables().level(), FeatureLevel::FIRST);
}
