//! Tests of membership changes that the leader rejects, or starts but does not finish.

use highwater_common::health::Failure;

use super::stored::{cluster, sequence, stored_leader};
use super::*;
use crate::consensus::forward::call_leader;
use crate::consensus::peer::messages::LeaderReply;
use crate::consensus::{
    MemberChange, MemberChangeOutcome, MemberError, MemberList, MemberRefusal, Retention,
};

#[tokio::test(flavor = "multi_thread")]
async fn leader_rejects_only_automatic_promotions_while_a_voter_is_down() {
    let cluster = cluster(5);
    let mut nodes = cluster.start_with_learners().await;
    let first = nodes[0].consensus.clone();
    let apply = async |change: MemberChange| {
        wait_until_async(async || {
            first
                .membership
                .change_member(change.clone(), deadline())
                .await
                .is_ok()
        })
        .await;
    };
    let automatic = |node| MemberChange::AutoPromote { node: id(node) };
    tokio::join!(apply(automatic(2)), apply(automatic(3)));
    nodes.remove(2).stop().await;

    let assert_rejected = async |node| {
        wait_until_async(async || {
            let outcome = first
                .membership
                .change_member(automatic(node), deadline())
                .await;
            let voter = id(3);
            outcome.unwrap_err() == MemberError::Refused(MemberRefusal::VoterUnavailable { voter })
        })
        .await;
    };
    tokio::join!(assert_rejected(4), assert_rejected(5));

    apply(MemberChange::Promote { node: id(4) }).await;
    // A retry finds its target state.
    apply(automatic(4)).await;
}

// The voter cannot store the leader's vote, so it responds to queries but accepts no entry.
#[tokio::test(flavor = "multi_thread")]
async fn voter_without_an_acknowledgment_is_unavailable() {
    let cluster = cluster(3);
    let mut nodes = Vec::new();
    for slot in &cluster.slots {
        nodes.push(slot.start(Retention::default()).await);
    }
    cluster.slots[2].disk.hang();
    let members = cluster.members.clone();
    nodes[0].consensus.raft().initialize(members).await.unwrap();
    sequence(&nodes, "p").await;
    let monitor = &stored_leader(&nodes).await.consensus.monitor;
    let voters = async || MemberList::of(&monitor.collect_status(deadline()).await).voters();

    wait_until_async(async || voters().await.reachable() == 3).await;
    let failed: Vec<_> = voters().await.failed().collect();
    cluster.slots[2].disk.resume();

    assert_eq!(failed, [(3, Failure::CatchingUp)]);
    wait_until_async(async || voters().await.spare() == Some(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn uncommitted_change_is_not_reported_as_done() {
    let cluster = cluster(2);
    let nodes = cluster.start_with_learners().await;
    let leader = &nodes[0].consensus;
    let remove = || MemberChange::Remove { node: id(2) };
    let soon = || Instant::now() + Duration::from_secs(2);
    cluster.slots[0].disk.hang();

    let first = leader.membership.change_member(remove(), soon()).await;
    let second = leader.membership.change_member(remove(), soon()).await;

    assert!(
        matches!(first, Err(MemberError::Unknown { .. })),
        "{first:?}"
    );
    // The removal is only in this node's log, so another leader could undo it.
    assert_eq!(second, Err(MemberError::Refused(MemberRefusal::Busy)));
    cluster.slots[0].disk.resume();
    let third = leader.membership.change_member(remove(), deadline()).await;
    assert_eq!(third, Ok(MemberChangeOutcome::Unchanged));
}

// A rejected request changes nothing (I5). Here the new node is already a voter when the transfer
// to it fails.
#[tokio::test(flavor = "multi_thread")]
async fn partial_leader_replacement_is_reported_as_unknown() {
    let mut cluster = cluster(2);
    cluster.slots[1].free_bytes_min = u64::MAX;
    let nodes = cluster.start_with_learners().await;
    let leader = &nodes[0].consensus;
    let old = id(1);
    let new = id(2);

    let outcome = leader
        .membership
        .change_member(MemberChange::Replace { old, new }, deadline())
        .await
        .unwrap_err();

    assert!(leader.raft().voter_ids().eq([old, new]));
    assert!(
        matches!(outcome, MemberError::Unknown { .. }),
        "{outcome:?}"
    );
    let why = "the new node is now a voter, but node 1 is the leader and could not transfer \
         leadership: no other voter can take over leadership: node 2 has a full disk";
    assert_eq!(outcome.to_string(), why);
}

// The successor accepts the transfer but cannot persist its vote, so it may take over later.
#[tokio::test(flavor = "multi_thread")]
async fn leader_removal_with_an_unfinished_transfer_is_reported_as_unknown() {
    let cluster = cluster(2);
    let nodes = cluster.start(Retention::default()).await;
    sequence(&nodes, "s").await;
    let leader = stored_leader(&nodes).await;
    wait_until(|| nodes.iter().all(|node| node.applied() == leader.applied())).await;
    let node = leader.consensus.node();
    let successor = cluster.slots.iter().find(|slot| slot.node != node).unwrap();

    successor.disk.hang();
    let remove = MemberChange::Remove { node };
    let outcome = leader
        .consensus
        .membership
        .change_member(remove, deadline())
        .await;
    successor.disk.resume();

    let error = outcome.unwrap_err();
    assert!(matches!(error, MemberError::Unknown { .. }), "{error:?}");
    assert!(
        error.to_string().contains("may still take effect"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn started_change_is_unknown_unless_the_next_leader_finishes_it() {
    let nodes = cluster(1).start_with_learners().await;
    let leader = &nodes[0].consensus;
    let outcome = async |next: LeaderReply<MemberChangeOutcome, MemberRefusal>| {
        let mut replies = vec![next, LeaderReply::Started];
        let replies = Mutex::new(std::iter::from_fn(move || match &replies[..] {
            [last] => Some(last.clone()),
            _ => replies.pop(),
        }));
        let serve_locally = |_| std::future::ready(replies.lock().unwrap().next().unwrap());
        let soon = Instant::now() + Duration::from_secs(1);
        call_leader(
            &leader.handle,
            soon,
            serve_locally,
            |_| Call::Status,
            |_| None,
        )
        .await
    };

    let done = outcome(LeaderReply::Done(MemberChangeOutcome::Changed)).await;
    let refused = outcome(LeaderReply::Refused(MemberRefusal::Busy)).await;
    let no_leader = outcome(LeaderReply::NotLeader).await;

    let unknown = |why: &str| {
        let reason = format!("the operation started but did not complete: {why}");
        Err(MemberError::Unknown { reason })
    };
    assert_eq!(done, Ok(MemberChangeOutcome::Changed));
    assert_eq!(refused, unknown("another membership change is in progress"));
    assert_eq!(
        no_leader,
        unknown("no leader was found before the deadline")
    );
}
