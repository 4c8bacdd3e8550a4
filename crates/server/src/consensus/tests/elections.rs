//! Tests of the node that leads after a restart, or after a vote for another node.

use super::stored::{cluster, sequence, stored_leader};
use super::*;
use crate::consensus::Retention;

#[tokio::test(flavor = "multi_thread")]
async fn restarted_former_leader_has_no_leadership() {
    let cluster = cluster(2);
    let nodes = cluster.start(Retention::default()).await;
    sequence(&nodes, "p").await;
    let leader = stored_leader(&nodes).await.consensus.node();
    for node in nodes {
        node.stop().await;
    }

    let slot = cluster.slots.iter().find(|slot| slot.node == leader);
    let restarted = slot.unwrap().start(Retention::default()).await;
    wait_until(|| restarted.consensus.raft().voter_ids().count() == 2).await;

    assert_eq!(restarted.consensus.leadership(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn sole_voter_that_followed_another_node_does_not_need_the_timer_of_openraft() {
    let cluster = cluster(2);
    let nodes = cluster.start_with_learners().await;
    let voter = &nodes[0].consensus;
    let term = voter.leadership().unwrap().term + 1;
    voter.raft().runtime_config().elect(false);

    let heartbeat = AppendEntriesRequest {
        vote: Vote::new_committed(term, id(2)),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    let accepted = voter.raft().append_entries(heartbeat).await.unwrap();
    assert!(accepted.is_ok(), "{accepted:?}");

    wait_until(|| voter.leadership().is_some_and(|now| term < now.term)).await;
}
