//! Proofs that this node leads, of which any number of requests share one.

use std::collections::BTreeSet;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::witness::Witness;
#[cfg(test)]
use crate::planted::Bug;
use crate::server::consensus::{Call, Consensus, ReadIndexReply, Reply};
use crate::server::tasks::gather;
use crate::server::types::{Leadership, LogId, NodeId};

/// Who takes what a proof comes to: by which leadership this node leads, if by any.
type Asker = oneshot::Sender<Option<Leadership>>;

/// Those who wait for the next proof. Clones are the same.
#[derive(Debug, Clone, Default)]
pub(super) struct Proofs(Arc<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    askers: Mutex<Vec<Asker>>,
    asked: Notify,
    /// When the last round proved something.
    last: Mutex<Option<Instant>>,
}

impl Proofs {
    /// By which leadership this node leads, proved by a round that begins after this call.
    pub(super) async fn next(&self) -> Option<Leadership> {
        let (asker, proved) = oneshot::channel();
        self.lock().push(asker);
        self.0.asked.notify_one();
        // Without an answer nothing is proved.
        proved.await.ok().flatten()
    }

    /// One round after the other: who asks while one is under way shares the next.
    async fn serve(self, mut prove: impl AsyncFnMut() -> Option<Leadership>) {
        let mut crowd = 0;
        loop {
            self.0.asked.notified().await;
            gather(crowd).await;
            // They are taken before the round begins. One that had begun when its askers took their values would prove that
            // this node led before that, and another may have granted higher values since.
            let askers = self.take();
            crowd = askers.len();
            let proved = prove().await;
            if proved.is_some() {
                *self.last() = Some(Instant::now());
            }
            #[cfg(test)]
            let askers = askers
                .into_iter()
                .chain(match Bug::ProofTooEarly.is_planted() {
                    true => self.take(),
                    false => Vec::new(),
                });
            for asker in askers {
                // Who does not wait any more has lost its values.
                asker.send(proved).ok();
            }
        }
    }

    fn take(&self) -> Vec<Asker> {
        mem::take(&mut self.lock())
    }

    /// Whether something was proved less than this long ago.
    pub(super) fn within(&self, limit: Duration) -> bool {
        self.last().is_some_and(|last| last.elapsed() < limit)
    }

    fn last(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Asker>> {
        let askers = self.0.askers.lock();
        askers.unwrap_or_else(PoisonError::into_inner)
    }
}

impl Consensus {
    /// Proves leadership for all who ask.
    pub(crate) async fn prove_leases(self) {
        let proofs = self.cached.proofs.clone();
        let mut witness = Witness::default();
        proofs
            .serve(async move || self.prove_lead(&mut witness).await)
            .await;
    }

    /// Whether this node leads by this leadership, and is a majority together with that one.
    pub(super) async fn leads_with(&self, other: NodeId, leadership: Leadership) -> bool {
        let both = [self.node(), other];
        // Raft itself is asked: what it tells of itself may be older.
        let leads = self.raft.with_raft_state(move |state| {
            let members = state.membership_state.effective().membership();
            *state.vote_ref().leader_id() == leadership
                && are_majority(both, members.get_joint_config())
        });
        leads.await.unwrap_or(false)
    }

    /// Whether this node has heard of no later leadership, nor voted for one.
    pub(super) async fn knows_none_after(&self, leadership: Leadership) -> bool {
        self.heard().await.is_some_and(|heard| heard <= leadership)
    }

    /// The latest leadership that this node has heard of, or voted for; `None` once Raft has ended.
    pub(in crate::server::consensus) async fn heard(&self) -> Option<Leadership> {
        let heard = self
            .raft
            .with_raft_state(|state| *state.vote_ref().leader_id());
        heard.await.ok()
    }

    /// By a witness where there is one, else by a round of heartbeats.
    async fn prove_lead(&self, witness: &mut Witness) -> Option<Leadership> {
        let deadline = Instant::now() + self.timing().election_max();
        let known = self.raft.with_raft_state(|state| {
            (
                *state.vote_ref(),
                Arc::clone(state.membership_state.effective()),
            )
        });
        let (vote, members) = known.await.ok()?;
        let (own, members) = (*vote.leader_id(), members.membership());
        if !vote.is_committed() || own.node_id != self.node() {
            return None;
        }
        let ask = |node| async move {
            match self
                .call(node, members.get_node(&node)?, Call::Heard, deadline)
                .await
            {
                Ok(Reply::Heard(heard)) => Some(heard.into()),
                Ok(_) | Err(_) => None,
            }
        };
        let partners = partners(self.node(), members.get_joint_config());
        if witness.confirms(own, &partners, ask).await {
            return Some(own);
        }
        match self.read_index(deadline).await {
            ReadIndexReply::Leads { read } => Some(*LogId::from(read).committed_leader_id()),
            ReadIndexReply::NotLeader { .. } | ReadIndexReply::Unproved => None,
        }
    }
}

/// The other voters of which each is a majority together with this node.
fn partners(node: NodeId, voters: &[BTreeSet<NodeId>]) -> Vec<NodeId> {
    let all: BTreeSet<NodeId> = voters.iter().flatten().copied().collect();
    let decides = |other: &NodeId| *other != node && are_majority([node, *other], voters);
    all.into_iter().filter(decides).collect()
}

/// Whether these two alone decide: in both sets of voters, where they are about to change.
fn are_majority(both: [NodeId; 2], voters: &[BTreeSet<NodeId>]) -> bool {
    let is_majority = |voters: &BTreeSet<NodeId>| {
        voters.len() < 2 * both.iter().filter(|node| voters.contains(node)).count()
    };
    voters.iter().all(is_majority)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;
    use openraft::vote::RaftLeaderId as _;
    use tokio::sync::mpsc;

    use super::*;
    use crate::server::tasks::run_until_it_waits;

    fn sets(voters: &[&[u64]]) -> Vec<BTreeSet<NodeId>> {
        let set = |ids: &&[u64]| ids.iter().copied().map(NodeId::from).collect();
        voters.iter().map(set).collect()
    }

    #[test]
    fn a_node_is_not_its_own_witness_and_of_five_nobody_is_enough() {
        let of = |voters: &[&[u64]]| partners(1.into(), &sets(voters));

        assert_eq!(of(&[&[1, 2, 3]]), [2, 3].map(NodeId::from));
        assert_eq!(of(&[&[1, 2, 3], &[1, 3, 4]]), [NodeId::from(3)]);
        for voters in [&[1][..], &[2, 3, 4], &[1, 2, 3, 4, 5]] {
            assert!(of(&[voters]).is_empty(), "{voters:?}");
        }
    }

    #[test]
    fn two_nodes_are_a_majority_of_three_and_not_of_four_nor_of_others() {
        let with = |voters: &[&[u64]]| are_majority([1, 2].map(NodeId::from), &sets(voters));

        assert!(with(&[&[1]]));
        assert!(with(&[&[1, 2]]));
        assert!(with(&[&[1, 2, 3]]));
        assert!(!with(&[&[1, 2, 3, 4]]));
        assert!(!with(&[&[1, 3, 4]]));
        assert!(with(&[&[1, 2, 3], &[1, 2]]));
        assert!(!with(&[&[1, 2, 3], &[1, 3, 4]]));
    }

    #[tokio::test]
    async fn who_asks_while_a_proof_is_under_way_shares_the_next_one() {
        let proofs = Proofs::default();
        let (begin, mut begun) = mpsc::unbounded_channel();
        let mut serving = pin!(proofs.clone().serve(|| {
            let (end, ended) = oneshot::channel();
            begin.send(end).unwrap();
            async { ended.await.unwrap() }
        }));
        let mut asks = [(); 3].map(|()| Box::pin(proofs.next()));
        let [first, second, third] = &mut asks;
        assert!(poll!(&mut *first).is_pending());
        run_until_it_waits(serving.as_mut()).await;
        let round = begun.try_recv().unwrap();
        for late in [&mut *second, &mut *third] {
            assert!(poll!(late).is_pending());
        }

        let led = Leadership::new(1, 2.into());
        round.send(Some(led)).unwrap();
        run_until_it_waits(serving.as_mut()).await;

        assert_eq!(first.await, Some(led));
        for late in [&mut *second, &mut *third] {
            assert!(poll!(late).is_pending(), "its round had begun before");
        }
        begun.try_recv().unwrap().send(None).unwrap();
        run_until_it_waits(serving.as_mut()).await;
        assert_eq!((second.await, third.await), (None, None));
        assert!(begun.try_recv().is_err(), "they have shared it");
    }
}
