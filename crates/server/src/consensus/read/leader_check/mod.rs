//! Confirms that this node is still the leader, for reads and cached leases (ReadIndex, Raft
//! dissertation §6.4).
//!
//! A leadership is a term and its leader. A round asks the other voters for the latest leadership
//! that each has seen. Every reply is matched to its own request, so only replies to this round
//! count. If a quorum has seen no later leadership, no other node can have committed anything
//! before the round began (ordering, I2; linearizable reads, I6; no grant without a quorum, I11).
//!
//! On a slow link rounds overlap (see `pipeline`). Each serves only the requests that it collected
//! before it began.
//!
//! openraft's own check is not used. It relies on the replies to heartbeats, which
//! `peer::append::heartbeats` may credit to a later request, so a deposed leader could pass it.

mod quorum;

use std::collections::BTreeSet;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use openraft::ServerState;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until, timeout_at};

use self::quorum::QuorumPoll;
use super::Reads;
use crate::consensus::handle::is_quorum;
use crate::consensus::peer::messages::{Call, Reply};
use crate::consensus::pipeline::{Pipeline, Step};
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::tasks::yield_for_batch;
use crate::types::{Leadership, LogId, Member, NodeId, StoredMembership};

/// The result of a successful round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Confirmation {
    /// The leadership that this node holds.
    pub(crate) leadership: Leadership,
    /// An entry at or after every entry that was committed before the round began.
    pub(super) read_index: LogId,
}

type Waiter = oneshot::Sender<Option<Confirmation>>;

/// The requests that wait for the next round.
#[derive(Debug, Default)]
pub(crate) struct LeaderCheck {
    waiters: Mutex<Vec<Waiter>>,
    requested: Notify,
    last_success: Mutex<Option<Instant>>,
}

impl LeaderCheck {
    /// Waits for a round that begins after this call. Returns `None` if the round fails or the
    /// deadline passes.
    pub(crate) async fn confirm(&self, deadline: Instant) -> Option<Confirmation> {
        let (waiter, result) = oneshot::channel();
        self.waiters().push(waiter);
        self.requested.notify_one();
        timeout_at(deadline, result).await.ok()?.ok()?
    }

    /// Returns whether a round succeeded less than `limit` ago.
    pub(crate) fn succeeded_within(&self, limit: Duration) -> bool {
        self.last_success().is_some_and(|at| at.elapsed() < limit)
    }

    /// Runs the rounds. Requests that arrive while no round may start share the next one.
    async fn serve<R: Future<Output = Option<Confirmation>>>(
        &self,
        round_trip: impl Fn() -> Duration,
        round: impl Fn() -> R,
    ) {
        let mut rounds = Pipeline::new(1);
        let mut last_batch_size = 0;
        loop {
            let step = rounds.next(round_trip(), self.requested.notified());
            if let Step::Finished(()) = step.await {
                continue;
            }
            yield_for_batch(last_batch_size).await;
            // A round confirms leadership only as of its start, so collect its waiters first. For a
            // request that arrives later, a new leader may already have granted higher ids, which
            // would break ordering (I2).
            let waiters = mem::take(&mut *self.waiters());
            if waiters.is_empty() {
                continue;
            }
            last_batch_size = waiters.len();
            rounds.start(self.answer(waiters, round()));
        }
    }

    async fn answer(
        &self,
        waiters: Vec<Waiter>,
        round: impl Future<Output = Option<Confirmation>>,
    ) {
        debug_assert!(
            !waiters.is_empty(),
            "a round must collect its requests before it begins"
        );
        let result = round.await;
        if result.is_some() {
            *self.last_success() = Some(Instant::now());
        }
        #[cfg(test)]
        let waiters = waiters
            .into_iter()
            .chain(match Bug::LeaderCheckTooEarly.is_injected() {
                true => mem::take(&mut *self.waiters()),
                false => Vec::new(),
            });
        for waiter in waiters {
            // The request may have timed out.
            waiter.send(result).ok();
        }
    }

    fn last_success(&self) -> MutexGuard<'_, Option<Instant>> {
        self.last_success.lock().ignore_poison()
    }

    fn waiters(&self) -> MutexGuard<'_, Vec<Waiter>> {
        self.waiters.lock().ignore_poison()
    }
}

impl Reads {
    /// Runs the rounds that reads and cached leases wait for.
    pub(crate) async fn run_leader_checks(self: Arc<Self>) {
        let poll = QuorumPoll::default();
        self.leader_check
            .serve(|| self.handle.round_trip(), || self.run_round(&poll))
            .await;
    }

    /// Returns whether this node holds `leadership` and forms a quorum together with `other`.
    pub(crate) async fn leads_in_quorum_with(&self, other: NodeId, leadership: Leadership) -> bool {
        let both = BTreeSet::from([self.handle.node(), other]);
        let Some((own, members)) = self.local_leadership().await else {
            return false;
        };
        // Another node may have led between two leaderships of this node.
        if own.leadership != leadership {
            return false;
        }
        is_quorum(&both, members.membership().get_joint_config())
    }

    /// Returns whether this node has neither seen nor voted for a later leadership.
    pub(crate) async fn has_seen_no_later_leadership(&self, leadership: Leadership) -> bool {
        self.latest_leadership()
            .await
            .is_some_and(|latest| latest <= leadership)
    }

    /// Returns the latest leadership that this node has seen or voted for, or `None` if Raft has
    /// stopped.
    pub(crate) async fn latest_leadership(&self) -> Option<Leadership> {
        let latest = self
            .handle
            .raft()
            .with_raft_state(|state| *state.vote_ref().leader_id());
        latest.await.ok()
    }

    async fn run_round(&self, poll: &QuorumPoll) -> Option<Confirmation> {
        let deadline = Instant::now() + self.handle.timing().election_max();
        let (own, members) = self.local_leadership().await?;
        let members = members.membership();
        let query = |node| async move {
            self.query_latest_leadership(node, members.get_node(&node)?, deadline)
                .await
        };
        let confirmed = poll.confirms(own.leadership, members.get_joint_config(), query);
        confirmed.await.then_some(own)
    }

    /// Returns the unconfirmed leadership of this node and its membership, or `None` if it is not
    /// the leader. The state comes from the Raft core because its metrics may lag.
    async fn local_leadership(&self) -> Option<(Confirmation, Arc<StoredMembership>)> {
        let state = self.handle.raft().with_raft_state(|state| {
            if state.server_state != ServerState::Leader {
                return None;
            }
            let leadership = *state.vote_ref().leader_id();
            // A new leader does not know the commit index until it commits an entry of its own.
            // Until then the end of its log is the read index.
            let read_index = match state.local_committed() {
                Some(committed) if *committed.committed_leader_id() == leadership => *committed,
                Some(_) | None => *state.log_ids.last()?,
            };
            let own = Confirmation {
                leadership,
                read_index,
            };
            Some((own, Arc::clone(state.membership_state.effective())))
        });
        state.await.ok()?
    }

    /// Asks a peer for the latest leadership it has seen. Retries until the deadline, because a
    /// failed round discards the ids that were taken for its cached leases.
    async fn query_latest_leadership(
        &self,
        node: NodeId,
        member: &Member,
        deadline: Instant,
    ) -> Option<Leadership> {
        while Instant::now() < deadline {
            if let Ok(Reply::LatestLeadership(latest)) = self
                .handle
                .call(node, member, Call::LatestLeadership, deadline)
                .await
            {
                return Some(latest.into());
            }
            sleep_until(deadline.min(Instant::now() + self.handle.timing().heartbeat())).await;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;
    use openraft::vote::RaftLeaderId as _;
    use tokio::sync::mpsc;

    use super::*;
    use crate::tasks::poll_until_blocked;

    #[tokio::test(start_paused = true)]
    async fn requests_that_arrive_during_a_round_share_the_next_one() {
        let check = LeaderCheck::default();
        let (start, mut started) = mpsc::unbounded_channel();
        let mut serving = pin!(check.serve(Duration::default, || {
            let (finish, finished) = oneshot::channel();
            start.send(finish).unwrap();
            async { finished.await.unwrap() }
        }));
        let deadline = Instant::now() + Duration::from_secs(60);
        let mut requests = [(); 3].map(|()| Box::pin(check.confirm(deadline)));
        let [first, second, third] = &mut requests;
        assert!(poll!(&mut *first).is_pending());
        poll_until_blocked(serving.as_mut()).await;
        let round = started.try_recv().unwrap();
        for late in [&mut *second, &mut *third] {
            assert!(poll!(late).is_pending());
        }

        let leadership = Leadership::new(1, 2.into());
        let confirmed = Confirmation {
            leadership,
            read_index: LogId::new(leadership, 7),
        };
        round.send(Some(confirmed)).unwrap();
        poll_until_blocked(serving.as_mut()).await;

        assert_eq!(first.await, Some(confirmed));
        for late in [&mut *second, &mut *third] {
            assert!(
                poll!(late).is_pending(),
                "a read must not use a round that started before it"
            );
        }
        started.try_recv().unwrap().send(None).unwrap();
        poll_until_blocked(serving.as_mut()).await;
        assert_eq!((second.await, third.await), (None, None));
        assert!(
            started.try_recv().is_err(),
            "both reads must share one round"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn overlapping_round_answers_only_the_requests_that_it_collected() {
        let check = LeaderCheck::default();
        let (start, mut started) = mpsc::unbounded_channel();
        let slow_link = || Duration::from_millis(20);
        let mut serving = pin!(check.serve(slow_link, || {
            let (finish, finished) = oneshot::channel();
            start.send(finish).unwrap();
            async { finished.await.unwrap() }
        }));
        let deadline = Instant::now() + Duration::from_secs(60);
        let mut requests = [(); 3].map(|()| Box::pin(check.confirm(deadline)));
        for request in &mut requests {
            assert!(poll!(request).is_pending());
            poll_until_blocked(serving.as_mut()).await;
        }
        let [first_round, second_round, _third_round] =
            [(); 3].map(|()| started.try_recv().unwrap());
        let [first, second, mut third] = requests;

        let leadership = Leadership::new(1, 2.into());
        let confirmed = Confirmation {
            leadership,
            read_index: LogId::new(leadership, 7),
        };
        second_round.send(None).unwrap();
        first_round.send(Some(confirmed)).unwrap();
        poll_until_blocked(serving.as_mut()).await;

        assert_eq!((first.await, second.await), (Some(confirmed), None));
        assert!(poll!(&mut third).is_pending());
    }
}
