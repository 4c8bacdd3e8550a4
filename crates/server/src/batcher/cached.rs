//! Routes leases of cached sequences from the service to the leader's windows.
//!
//! If this node is the leader, [`CachedHandle`] calls `WindowCache::lease_cached` directly. Otherwise
//! the [`Relay`] task combines concurrent leases into one `Call::LeaseCached` to the leader, and
//! passes the replies through `WindowCache::confirm_cached_replies`, which may have to complete the
//! leadership check. Either way, `consensus::cached` takes the values.
//!
//! These leases bypass the batcher and its sessions, because they write no log entry that could be
//! applied twice. A lease without a response is retried, and any values taken for the lost attempt
//! become a gap.

use std::pin::pin;

use futures::future::{Either, select};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::{Committed, SubmitError};
use crate::consensus::{
    CachedLease, CachedReply, Call, CallError, Consensus, Leader, Pipeline, Reply, Step, ValueUse,
    left_ms,
};
use crate::table::{EntryId, Grant, GrantPart, Outcome, TokenId};
use crate::tasks::yield_for_batch;

/// Maximum requests queued at a follower. A further lease is retried, and gets 503 at its deadline.
/// Test: `full_relay_queue_returns_not_taken`.
const QUEUE_MAX: usize = 4_096;
/// Number of leases at which a peer call is full. A request with several leases is not split, so it
/// can exceed the limit.
/// Test: `relay_limits_calls_in_flight_and_leases_per_call`.
const CALL_LEASES_MAX: usize = 512;
/// Maximum peer calls in flight on a fast link. Leases that arrive meanwhile form the next call.
/// Test: `relay_limits_calls_in_flight_and_leases_per_call`.
const CALLS_IN_FLIGHT_MAX: usize = 2;

/// A handle for leasing from cached sequences. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct CachedHandle {
    consensus: Consensus,
    relay: mpsc::Sender<RelayRequest>,
}

/// The leases of one request, queued for the leader.
#[derive(Debug)]
struct RelayRequest {
    leases: Vec<CachedLease>,
    deadline: Instant,
    reply: oneshot::Sender<Vec<CachedReply>>,
}

impl CachedHandle {
    /// Leases from a cached sequence, retrying until the deadline. Returns `None` if the sequence
    /// is not cached.
    ///
    /// An error states whether values may have been taken. Such values are never granted.
    pub(crate) async fn lease(
        &self,
        part: GrantPart,
        token: Option<TokenId>,
        deadline: Instant,
    ) -> Result<Option<Committed>, SubmitError> {
        let lease = CachedLease {
            part,
            value_use: ValueUse::Response,
            token,
        };
        let leases = [lease];
        let mut changes = None;
        let mut failure = SubmitError::NoLeader;
        while Instant::now() < deadline {
            match self.try_lease(&leases, deadline).await.pop() {
                Some(CachedReply::Granted(grant, entry)) => return Ok(Some(granted(grant, entry))),
                Some(CachedReply::NotCached) => return Ok(None),
                Some(CachedReply::Refused(refusal)) => {
                    let entry = EntryId { term: 0, index: 0 };
                    let outcome = Outcome::Refused(refusal);
                    return Ok(Some(Committed { outcome, entry }));
                }
                // `DiskFull` means "not applied", which holds only if no attempt took values.
                Some(CachedReply::DiskFull) if failure == SubmitError::NoLeader => {
                    return Err(SubmitError::DiskFull);
                }
                Some(CachedReply::Unconfirmed) => failure = SubmitError::TimedOut,
                Some(CachedReply::NotTaken | CachedReply::DiskFull) | None => {}
            }
            // Like `DiskFull`, this error means that no values were taken.
            if failure == SubmitError::NoLeader && self.consensus.is_blocked_by_disk() {
                return Err(SubmitError::DiskStuck);
            }
            let changes = changes.get_or_insert_with(|| self.consensus.changes());
            self.consensus.wait_for_change(changes).await;
        }
        if failure == SubmitError::NoLeader {
            return Err(super::no_leader_error(&self.consensus));
        }
        Err(failure)
    }

    /// Takes values from the leader's windows for a later command, retrying until the deadline.
    /// Returns one reply per part.
    pub(crate) async fn take(&self, parts: Vec<GrantPart>, deadline: Instant) -> Vec<CachedReply> {
        let is_open =
            |reply: &CachedReply| matches!(reply, CachedReply::NotTaken | CachedReply::Unconfirmed);
        let mut replies = vec![CachedReply::NotTaken; parts.len()];
        let mut changes = self.consensus.changes();
        while Instant::now() < deadline {
            let open = parts
                .iter()
                .zip(&replies)
                .filter(|(_, reply)| is_open(reply));
            let leases = open.map(|(part, _)| CachedLease {
                part: part.clone(),
                value_use: ValueUse::Command,
                // The state machine checks the command's token.
                token: None,
            });
            let leases: Vec<CachedLease> = leases.collect();
            let new_replies = self.try_lease(&leases, deadline).await;
            for (reply, answer) in replies
                .iter_mut()
                .filter(|reply| is_open(reply))
                .zip(new_replies)
            {
                *reply = answer;
            }
            if !replies.iter().any(is_open) {
                break;
            }
            self.consensus.wait_for_change(&mut changes).await;
        }
        replies
    }

    /// Makes one attempt, locally or through the relay. Returns one reply per lease by the
    /// deadline.
    async fn try_lease(&self, leases: &[CachedLease], deadline: Instant) -> Vec<CachedReply> {
        if self.consensus.leadership().is_some() {
            return self.consensus.cached.lease_cached(leases, deadline).await;
        }
        let (reply, replies) = oneshot::channel();
        let request = RelayRequest {
            leases: leases.to_vec(),
            deadline,
            reply,
        };
        if self.relay.try_send(request).is_err() {
            return vec![CachedReply::NotTaken; leases.len()];
        }
        match timeout_at(deadline, replies).await {
            Ok(Ok(replies)) => replies,
            Ok(Err(_)) | Err(_) => vec![CachedReply::Unconfirmed; leases.len()],
        }
    }
}

fn granted(grant: Grant, entry: EntryId) -> Committed {
    Committed {
        outcome: Outcome::Granted(grant),
        entry,
    }
}

/// The task that forwards a follower's cached leases to the leader.
#[derive(Debug)]
pub(crate) struct Relay {
    consensus: Consensus,
    queue: mpsc::Receiver<RelayRequest>,
}

impl Relay {
    /// Creates a relay and the handle that feeds it.
    pub(crate) fn new(consensus: Consensus) -> (Self, CachedHandle) {
        let (relay, queue) = mpsc::channel(QUEUE_MAX);
        let handle = CachedHandle {
            consensus: consensus.clone(),
            relay,
        };
        (Self { consensus, queue }, handle)
    }

    /// Relays leases until all handles are dropped.
    pub(crate) async fn run(self) {
        let consensus = self.consensus.clone();
        self.serve(|batch| relay(&consensus, batch)).await;
    }

    async fn serve<C: Future<Output = ()>>(mut self, call: impl Fn(Vec<RelayRequest>) -> C) {
        let mut calls = Pipeline::new(CALLS_IN_FLIGHT_MAX);
        let mut last_batch_size = 0;
        loop {
            let round_trip = self.consensus.round_trip();
            match calls.next(round_trip, self.queue.recv()).await {
                Step::Start(Some(first)) => {
                    yield_for_batch(last_batch_size).await;
                    let batch = self.fill(first);
                    last_batch_size = batch.len();
                    calls.start(call(batch));
                }
                Step::Start(None) => return,
                Step::Finished(()) => {}
            }
        }
    }

    /// Collects queued requests, starting with `first`, until the call is full or the queue is
    /// empty.
    fn fill(&mut self, first: RelayRequest) -> Vec<RelayRequest> {
        let mut leases = first.leases.len();
        let mut batch = vec![first];
        while leases < CALL_LEASES_MAX
            && let Ok(request) = self.queue.try_recv()
        {
            leases += request.leases.len();
            batch.push(request);
        }
        batch
    }
}

/// Sends a batch of requests to the leader in one call and distributes the replies.
async fn relay(consensus: &Consensus, batch: Vec<RelayRequest>) {
    let Some(deadline) = batch.iter().map(|request| request.deadline).max() else {
        return;
    };
    let mut all = Vec::new();
    let mut waiting = Vec::new();
    for RelayRequest { leases, reply, .. } in batch {
        waiting.push((leases.len(), reply));
        all.extend(leases);
    }
    let mut replies = call(consensus, all, deadline).await.into_iter();
    for (count, reply) in waiting {
        let own = replies.by_ref().take(count).collect();
        // A waiter that is gone has already treated the outcome as unknown.
        drop(reply.send(own));
    }
}

async fn call(
    consensus: &Consensus,
    leases: Vec<CachedLease>,
    deadline: Instant,
) -> Vec<CachedReply> {
    let count = leases.len();
    let leader = consensus.leader();
    let Leader::Remote(id, member) = &leader else {
        return vec![CachedReply::NotTaken; count];
    };
    // Without recent contact the leader may be dead. A call would then end with an unknown outcome,
    // whereas not sending it is known to take nothing.
    if !consensus.has_leader_contact() {
        return vec![CachedReply::NotTaken; count];
    }
    let call = Call::LeaseCached {
        leases,
        left_ms: left_ms(deadline),
    };
    let reply = pin!(consensus.call(*id, member, call, deadline));
    // A deposed leader may never respond, so stop waiting once another leader is known.
    match select(reply, pin!(consensus.wait_for_other_leader(&leader))).await {
        Either::Left((Ok(Reply::LeaseCached(replies)), _)) if replies.per_lease.len() == count => {
            consensus.cached.confirm_cached_replies(replies).await
        }
        Either::Left((Err(CallError::NotSent { .. }), _)) => vec![CachedReply::NotTaken; count],
        Either::Left(_) => {
            tracing::debug!(
                peer = %id,
                leases = count,
                "no valid response to relayed cached leases"
            );
            vec![CachedReply::Unconfirmed; count]
        }
        Either::Right(_) => {
            tracing::debug!(
                peer = %id,
                leases = count,
                "leader was replaced before it responded to cached leases"
            );
            vec![CachedReply::Unconfirmed; count]
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::BTreeMap;
    use std::future::pending;
    use std::sync::Arc;
    use std::time::Duration;

    use futures::poll;
    use highwater_common::sequence::{IdForm, Range, RangeCount, Settings};

    use super::*;
    use crate::batcher::Batcher;
    use crate::batcher::tests::consensus;
    use crate::consensus::{CachedReplies, Proposer};
    use crate::table::Command;
    use crate::tasks::{Tasks, poll_until_blocked};
    use crate::telemetry::metrics::Loss;
    use crate::types::{Leadership, Member};

    fn lease() -> CachedLease {
        let part = GrantPart {
            sequence: "p".parse().unwrap(),
            count: RangeCount::ONE,
        };
        CachedLease {
            part,
            value_use: ValueUse::Response,
            token: None,
        }
    }

    fn request(leases: usize) -> RelayRequest {
        RelayRequest {
            leases: vec![lease(); leases],
            deadline: Instant::now(),
            reply: oneshot::channel().0,
        }
    }

    #[tokio::test]
    async fn relay_limits_calls_in_flight_and_leases_per_call() {
        let (consensus, _directory) = consensus().await;
        let (relay, handle) = Relay::new(consensus);
        let calls = RefCell::new(Vec::new());
        let mut serving = pin!(relay.serve(|batch| {
            let leases = batch
                .iter()
                .map(|request| request.leases.len())
                .sum::<usize>();
            calls.borrow_mut().push(leases);
            pending()
        }));
        for _ in 0..CALLS_IN_FLIGHT_MAX - 1 {
            handle.relay.try_send(request(1)).unwrap();
            poll_until_blocked(serving.as_mut()).await;
        }
        for _ in 0..CALL_LEASES_MAX + 10 {
            handle.relay.try_send(request(1)).unwrap();
        }

        poll_until_blocked(serving.as_mut()).await;

        assert_eq!(*calls.borrow(), [1, CALL_LEASES_MAX]);
        assert_eq!(handle.relay.capacity(), QUEUE_MAX - 10);
    }

    #[tokio::test]
    async fn full_relay_queue_returns_not_taken() {
        let (consensus, _directory) = consensus().await;
        let (_relay, handle) = Relay::new(consensus);
        let deadline = Instant::now() + Duration::from_secs(60);
        let leases = [lease()];
        let mut waiting = Vec::new();
        for _ in 0..QUEUE_MAX {
            let mut request = Box::pin(handle.try_lease(&leases, deadline));
            assert!(poll!(&mut request).is_pending());
            waiting.push(request);
        }

        let surplus = handle.try_lease(&leases, deadline).await;

        assert_eq!(surplus, [CachedReply::NotTaken]);
    }

    /// Retries until a lease takes values but fails the leadership check, whose task is not
    /// running.
    async fn wait_until_taken(consensus: &Consensus) {
        let end = Instant::now() + Duration::from_secs(20);
        loop {
            let deadline = Instant::now() + Duration::from_millis(100);
            match &consensus.cached.lease_cached(&[lease()], deadline).await[..] {
                [CachedReply::Unconfirmed] => return,
                other => assert!(Instant::now() < end, "{other:?}"),
            }
        }
    }

    #[tokio::test]
    async fn values_taken_without_leader_check_are_never_reissued() {
        let (consensus, _directory) = consensus().await;
        let tasks = Tasks::default();
        let (proposals, queue) = Proposer::queue();
        tasks.spawn(Proposer::new(consensus.clone(), queue).run());
        tasks.spawn(Arc::clone(&consensus.cached).reserve_windows(proposals.clone()));
        let (batcher, handle) = Batcher::new(consensus.clone(), proposals);
        tasks.spawn(batcher.run());
        consensus.raft().run();
        let members = BTreeMap::from([(consensus.node(), Member::default())]);
        consensus.raft().initialize(members).await.unwrap();
        let deadline = Instant::now() + Duration::from_secs(20);
        let create = Command::Create {
            sequence: lease().part.sequence,
            settings: Settings::default().with_cache(10),
        };
        handle.submit(create, deadline).await.unwrap();
        wait_until_taken(&consensus).await;

        tasks.spawn(Arc::clone(&consensus.reads).run_leader_checks());

        let replies = consensus.cached.lease_cached(&[lease()], deadline).await;
        let [CachedReply::Granted(grant, _)] = replies[..] else {
            panic!("{replies:?}");
        };
        assert!(
            grant.range.first() > 1,
            "I2: a discarded value was reissued: {grant:?}"
        );
        let lost = consensus
            .metrics()
            .windows
            .count_lost(&[Loss::LeaderCheckFailed]);
        assert_eq!(lost, grant.range.first() - 1);
        tasks.stop().await;
    }

    #[tokio::test]
    async fn grant_from_deposed_leader_is_discarded() {
        let (consensus, _directory) = consensus().await;
        consensus.raft().run();
        let members = BTreeMap::from([(consensus.node(), Member::default())]);
        consensus.raft().initialize(members).await.unwrap();
        let mut changes = consensus.changes();
        let elected = async {
            loop {
                match consensus.leadership() {
                    Some(current) => break current,
                    None => consensus.wait_for_change(&mut changes).await,
                }
            }
        };
        let elected = tokio::time::timeout(Duration::from_secs(20), elected);
        let current = elected.await.expect("the node elects itself");
        let range = Range::from_bounds(4, 6, 1.try_into().unwrap()).unwrap();
        let id_form = IdForm::Number;
        let given = CachedReply::Granted(Grant { range, id_form }, EntryId { term: 1, index: 2 });
        let settled = |leadership: Leadership| {
            let replies = CachedReplies {
                per_lease: vec![given.clone(), CachedReply::NotCached],
                leadership_to_confirm: Some(leadership.into()),
            };
            consensus.cached.confirm_cached_replies(replies)
        };

        let from_current_leader = settled(current).await;
        let from_earlier_leader = settled(Leadership {
            term: current.term - 1,
            ..current
        })
        .await;

        assert_eq!(from_current_leader, [given.clone(), CachedReply::NotCached]);
        let lost = [CachedReply::Unconfirmed, CachedReply::NotCached];
        assert_eq!(from_earlier_leader, lost);
        let lost = consensus
            .metrics()
            .windows
            .count_lost(&[Loss::LeaderCheckFailed]);
        assert_eq!(lost, 3);
    }

    #[tokio::test]
    async fn lease_without_leader_fails_as_not_applied() {
        let (consensus, _directory) = consensus().await;
        let (relay, handle) = Relay::new(consensus);
        let tasks = Tasks::default();
        tasks.spawn(relay.run());
        // Pause the clock so that the deadline passes without a real wait.
        tokio::time::pause();
        let deadline = Instant::now() + Duration::from_secs(5);

        let refused = handle.lease(lease().part, None, deadline).await;

        assert_eq!(refused, Err(SubmitError::NoLeader));
        tasks.stop().await;
    }
}
