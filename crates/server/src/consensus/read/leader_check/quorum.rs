//! Collects confirmations of a leadership from a quorum of voters, for any cluster size.
//!
//! A round first asks only the peers that completed the previous quorum, which is one message in
//! a cluster of three. Time decides only which peers are asked, never whether a reply counts.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use highwater_common::sync::IgnorePoison as _;
use tokio::time::{Instant, timeout};

use crate::consensus::handle::is_quorum;
use crate::types::{Leadership, NodeId};

/// After this time a round asks all voters again, because others may have become faster.
const PREFERENCE_LIFETIME: Duration = Duration::from_millis(100);
/// The preferred peers get twice their measured response time plus this margin.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(2);

/// The fastest quorum, remembered between rounds. Overlapping rounds share it.
#[derive(Debug, Default)]
pub(super) struct QuorumPoll(Mutex<Option<Arc<PreferredQuorum>>>);

#[derive(Debug)]
struct PreferredQuorum {
    nodes: BTreeSet<NodeId>,
    timeout: Duration,
    expires: Instant,
}

impl QuorumPoll {
    /// Returns whether a quorum of `voters` has seen no leadership after `own`. The caller has
    /// checked the leader itself. `query` returns the latest leadership that a peer has seen.
    pub(super) async fn confirms<A: Future<Output = Option<Leadership>>>(
        &self,
        own: Leadership,
        voters: &[BTreeSet<NodeId>],
        query: impl Fn(NodeId) -> A,
    ) -> bool {
        let preferred = self.0.lock().ignore_poison().clone();
        if let Some(preferred) = &preferred
            && Instant::now() < preferred.expires
            && let quorum = collect(own, voters, &preferred.nodes, &query)
            && let Ok(Some(_)) = timeout(preferred.timeout, quorum).await
        {
            return true;
        }
        let start = Instant::now();
        let all = voters.iter().flatten().copied().collect();
        let quorum = collect(own, voters, &all, &query).await;
        let is_confirmed = quorum.is_some();
        let preferred = quorum.map(|nodes| PreferredQuorum {
            nodes,
            timeout: 2 * start.elapsed() + TIMEOUT_MARGIN,
            expires: Instant::now() + PREFERENCE_LIFETIME,
        });
        *self.0.lock().ignore_poison() = preferred.map(Arc::new);
        is_confirmed
    }
}

/// Asks `nodes` concurrently and returns the first quorum that confirms, including the leader.
/// Gives up as soon as one reports a later leadership, because this leader is about to step down.
async fn collect<A: Future<Output = Option<Leadership>>>(
    own: Leadership,
    voters: &[BTreeSet<NodeId>],
    nodes: &BTreeSet<NodeId>,
    query: &impl Fn(NodeId) -> A,
) -> Option<BTreeSet<NodeId>> {
    let mut replies = FuturesUnordered::new();
    for node in nodes.iter().copied().filter(|node| *node != own.node_id) {
        let seen = query(node);
        replies.push(async move { (node, seen.await) });
    }
    let mut confirmed = BTreeSet::from([own.node_id]);
    while !is_quorum(&confirmed, voters) {
        let (peer, seen) = replies.next().await?;
        // The other peers may still form a quorum.
        let Some(seen) = seen else {
            continue;
        };
        if own < seen {
            tracing::debug!(%peer, %own, %seen, "leadership check found a later leadership");
            return None;
        }
        let is_first_reply = confirmed.insert(peer);
        debug_assert!(is_first_reply, "a round must ask node {peer} only once");
    }
    Some(confirmed)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use openraft::vote::RaftLeaderId as _;
    use tokio::time::{advance, sleep};

    use super::*;

    const OWN: Option<(u64, u64)> = Some((5, 1));
    const LATER: Option<(u64, u64)> = Some((6, 3));

    /// A peer's id, its response time in milliseconds, and the term and leader that it reports.
    type Peer = (u64, u64, Option<(u64, u64)>);

    fn set(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId::from).collect()
    }

    /// Runs a round for node 1 in term 5 on a paused clock. Returns the result and the peers asked.
    async fn wait_for_round(poll: &QuorumPoll, peers: &[Peer]) -> (bool, Vec<u64>) {
        let queried = RefCell::new(Vec::new());
        let query = |node: NodeId| {
            queried.borrow_mut().push(node.get());
            let peer = peers.iter().find(|(id, _, _)| *id == node.get());
            // A former voter confirms immediately.
            let (_, delay, seen) = peer.copied().unwrap_or((0, 0, OWN));
            async move {
                sleep(Duration::from_millis(delay)).await;
                seen.map(|(term, leader)| Leadership::new(term, leader.into()))
            }
        };
        let voters = peers.iter().map(|(id, _, _)| *id).chain([1]);
        let voters = [voters.map(NodeId::from).collect()];
        let confirmed = poll.confirms(Leadership::new(5, 1.into()), &voters, query);
        (confirmed.await, queried.take())
    }

    async fn preferring_node_3() -> QuorumPoll {
        let poll = QuorumPoll::default();
        let first = wait_for_round(&poll, &[(2, 9, OWN), (3, 4, OWN)]).await;
        assert_eq!(first, (true, vec![2, 3]));
        poll
    }

    #[test]
    fn quorum_is_a_majority_of_every_voter_set() {
        let has_quorum = |voters: &[&[u64]]| {
            let voters: Vec<_> = voters.iter().map(|ids| set(ids)).collect();
            is_quorum(&set(&[1, 2]), &voters)
        };

        assert!(has_quorum(&[&[1]]));
        assert!(has_quorum(&[&[1, 2]]));
        assert!(has_quorum(&[&[1, 2, 3]]));
        assert!(!has_quorum(&[&[1, 2, 3, 4]]));
        assert!(!has_quorum(&[&[1, 3, 4]]));
        assert!(has_quorum(&[&[1, 2, 3], &[1, 2]]));
        assert!(!has_quorum(&[&[1, 2, 3], &[1, 3, 4]]));
    }

    #[tokio::test(start_paused = true)]
    async fn sole_voter_confirms_without_a_message() {
        let poll = QuorumPoll::default();

        assert_eq!(wait_for_round(&poll, &[]).await, (true, vec![]));
    }

    #[tokio::test(start_paused = true)]
    async fn five_voters_need_two_peers() {
        let poll = QuorumPoll::default();
        let two = [(2, 9, OWN), (3, 1, OWN), (4, 0, None), (5, 2, OWN)];
        let one = [(2, 1, None), (3, 1, OWN), (4, 0, None), (5, 1, None)];

        assert_eq!(wait_for_round(&poll, &two).await, (true, vec![2, 3, 4, 5]));
        assert_eq!(wait_for_round(&poll, &two).await, (true, vec![3, 5]));
        let (confirmed, _) = wait_for_round(&poll, &one).await;
        assert!(!confirmed);
    }

    #[tokio::test(start_paused = true)]
    async fn fastest_peer_is_asked_alone_until_the_preference_expires() {
        let poll = preferring_node_3().await;
        let peers = [(2, 1, OWN), (3, 6, OWN)];

        assert_eq!(wait_for_round(&poll, &peers).await, (true, vec![3]));
        advance(PREFERENCE_LIFETIME).await;
        assert_eq!(wait_for_round(&poll, &peers).await, (true, vec![2, 3]));
        assert_eq!(wait_for_round(&poll, &peers).await, (true, vec![2]));
    }

    #[tokio::test(start_paused = true)]
    async fn preferred_peer_that_does_not_reply_is_replaced_in_the_same_round() {
        for third in [(3, 60_000, OWN), (3, 0, None)] {
            let poll = preferring_node_3().await;
            let peers = [(2, 9, OWN), third];

            assert_eq!(wait_for_round(&poll, &peers).await, (true, vec![3, 2, 3]));
            assert_eq!(wait_for_round(&poll, &peers).await, (true, vec![2]));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn later_leadership_in_any_term_does_not_confirm() {
        for seen in [Some((6, 1)), Some((5, 2)), None] {
            let poll = preferring_node_3().await;

            let (confirmed, _) = wait_for_round(&poll, &[(2, 1, seen), (3, 1, seen)]).await;

            assert!(!confirmed, "{seen:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn preferred_peer_that_is_no_longer_a_voter_does_not_count() {
        let poll = preferring_node_3().await;

        let (confirmed, _) = wait_for_round(&poll, &[(2, 1, LATER), (4, 1, LATER)]).await;

        assert!(!confirmed);
    }
}
