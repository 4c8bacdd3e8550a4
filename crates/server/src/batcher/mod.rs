//! The batcher: combines this node's commands into batches and delivers them to the leader.
//!
//! The service calls [`Handle::submit`], which queues a command. The [`Batcher`] task takes the
//! queued commands, numbers the batch and passes it to the `Forwarder`. That sends it to the
//! leader's proposer, which appends it to the Raft log. The outcomes return the same way once the
//! entry is committed and applied. Leases from cached sequences take a separate path, in `cached`.
//!
//! Up to `BATCHES_IN_FLIGHT_MAX` batches are in flight, and more on a slow link (see [`Pipeline`]).
//! Commands that arrive meanwhile form the next batch, so no request waits for a batch to fill.
//!
//! Invariants:
//! - A batch is applied at most once. It has a number in this node's session, the table's record of
//!   applied batches (`table::state::sessions`), so a batch with an unknown outcome can safely be
//!   sent again, also to a new leader.
//! - A request fails as not applied only if it was never sent, or if every send was rejected before
//!   an append (I5). A request that was sent and has no response by its deadline fails with an
//!   unknown outcome.
//! - The queue is limited in length and in bytes (bounded resources, I9).

mod cached;
mod forwarder;
mod queue;
mod request;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;

use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

pub(crate) use self::cached::{CachedHandle, Relay};

use self::forwarder::{BatchHeader, Delivery, Forwarder, OpenSessionResult};
use self::queue::Queue;
use self::request::{AbandonOnDrop, PendingRequest, SendState};
use crate::codec::encoded_len;
use crate::consensus::{Consensus, ForwardedBatch, Pipeline, Step};
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::table::{Command, EntryId, Origin, Outcome, RESULTS_MAX, SessionId};
use crate::tasks::yield_for_batch;
use crate::telemetry::trace::Span;

/// Maximum requests queued for a batch. At 1,024 per batch, this is tens of milliseconds of work.
/// It is below the connection limit, so an overloaded node returns errors before it starts closing
/// connections. A further request gets 503.
/// Tests: `full_queue_rejects_a_request_immediately`,
/// `queue_overflow_is_rejected_unapplied_in_bounded_memory`.
const QUEUE_MAX: usize = 4_096;
/// Maximum bytes of queued and in-flight commands. A further request gets 503.
/// Test: `byte_budget_rejects_excess_and_is_released`.
const QUEUE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum batches in flight on a fast link. With only one, the first request after a response
/// would be sent alone while all others waited for it. The leader merges concurrent batches into
/// one entry anyway.
/// Test: `requests_stay_queued_at_the_in_flight_limit`.
const BATCHES_IN_FLIGHT_MAX: usize = 4;

/// A command's outcome and the log entry that produced it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Committed {
    /// The state machine's result.
    pub(crate) outcome: Outcome,
    /// The entry that applied the request.
    pub(crate) entry: EntryId,
}

/// The reason why a request has no outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SubmitError {
    /// Not applied: the node's queue is full.
    #[error(
        "this node's request queue is full (limit: {QUEUE_MAX} requests or {QUEUE_BYTES_MAX} \
         bytes)"
    )]
    Overloaded,
    /// Not applied: no leader took the request before its deadline.
    #[error("no leader accepted the request before its deadline")]
    NoLeader,
    /// Not applied: this node hears from the leader, but cannot forward the request to it.
    #[error("this node cannot connect to the leader")]
    LeaderUnreachable,
    /// Not applied: this node does not hear from the leader, which cannot connect to it.
    #[error("the leader cannot connect to this node")]
    UnreachableFromLeader,
    /// Not applied: the request was still queued at its deadline.
    #[error("the request timed out in this node's queue")]
    ExpiredInQueue,
    /// Not applied: the leader's disk is full.
    #[error("the leader's disk is full, and no node with free space can take over")]
    DiskFull,
    /// Not applied: this node's disk is stuck, so the node does not hear from its leader.
    #[error("this node's disk is not responding")]
    DiskStuck,
    /// Not applied: the node is shutting down.
    #[error("this node is shutting down")]
    Stopping,
    /// Unknown outcome: the request was sent, and the deadline passed without a response.
    #[error("the request was sent to the leader but timed out without a response")]
    TimedOut,
    /// Unknown outcome: the request was sent, and the leader was lost before it responded.
    #[error("the request was sent, but the leader was lost before it responded")]
    LeaderLost,
}

/// A handle for submitting commands to the batcher. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Handle {
    consensus: Consensus,
    queue: mpsc::Sender<PendingRequest>,
    byte_budget: Arc<Semaphore>,
    has_session: watch::Receiver<bool>,
}

impl Handle {
    /// Returns true if the batcher has a session. Requests stay queued until it has one.
    pub(crate) fn has_session(&self) -> bool {
        *self.has_session.borrow()
    }

    /// Returns the number of queued requests.
    pub(crate) fn waiting(&self) -> u64 {
        let waiting = self.queue.max_capacity() - self.queue.capacity();
        u64::try_from(waiting).unwrap_or(u64::MAX)
    }

    /// Queues a command and waits until it is applied or the deadline passes. An error states
    /// whether the command may have been applied.
    pub(crate) async fn submit(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<Committed, SubmitError> {
        self.submit_unless_abandoned(command, None, deadline, None)
            .await
    }

    /// Submits a command like [`Handle::submit`], but starts no send once `abandoned` is cancelled.
    /// The client may have sent the command to another node and made further changes since, which
    /// a late duplicate would undo.
    ///
    /// The same entry applies `follow_up` directly after the command, whatever the command's outcome.
    pub(crate) async fn submit_unless_abandoned(
        &self,
        command: Command,
        follow_up: Option<Box<Command>>,
        deadline: Instant,
        abandoned: Option<&CancellationToken>,
    ) -> Result<Committed, SubmitError> {
        let send_state = Arc::new(SendState::default());
        let (reply, response) = oneshot::channel();
        let bytes =
            encoded_len(&command).saturating_add(follow_up.as_deref().map_or(0, encoded_len));
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.byte_budget).try_acquire_many_owned(bytes);
        let pending = PendingRequest {
            command,
            follow_up,
            permit: permit.map_err(|_full| SubmitError::Overloaded)?,
            deadline,
            send_state: Arc::clone(&send_state),
            traced: Span::current(),
            reply,
        };
        self.queue.try_send(pending).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => SubmitError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => SubmitError::Stopping,
        })?;
        // This future is dropped if its connection fails. Abandon the request in that case too.
        let _abandon_guard = AbandonOnDrop(&send_state);
        let mut response = pin!(timeout_at(deadline, response));
        let received = match unless_abandoned(abandoned, &mut response).await {
            Some(received) => received,
            None => {
                let is_unsent = send_state.abandon();
                if is_unsent {
                    return Err(self.unsent_error());
                }
                // A send cannot be recalled, and the audit log and the grant log need its outcome.
                response.await
            }
        };
        match received {
            Ok(Ok(result)) => result,
            // The batcher dropped the request without a response.
            Ok(Err(_gone)) => {
                let is_unsent = send_state.abandon();
                if is_unsent {
                    Err(SubmitError::Stopping)
                } else {
                    Err(SubmitError::LeaderLost)
                }
            }
            Err(_elapsed) => {
                let is_unsent = send_state.abandon();
                if is_unsent {
                    Err(self.unsent_error())
                } else {
                    Err(SubmitError::TimedOut)
                }
            }
        }
    }

    /// Returns the error for a request that expired or was abandoned before it was sent.
    pub(crate) fn unsent_error(&self) -> SubmitError {
        if self.consensus.monitor.has_working_leader() {
            SubmitError::ExpiredInQueue
        } else {
            self.no_leader_error()
        }
    }

    /// Returns the error for a request that no leader took before its deadline.
    pub(crate) fn no_leader_error(&self) -> SubmitError {
        no_leader_error(&self.consensus)
    }
}

fn no_leader_error(consensus: &Consensus) -> SubmitError {
    if consensus.is_leader_unreachable() {
        return SubmitError::LeaderUnreachable;
    }
    if consensus.monitor.is_unreachable_from_leader() {
        return SubmitError::UnreachableFromLeader;
    }
    SubmitError::NoLeader
}

/// Runs `work`, or returns `None` as soon as `abandoned` is cancelled.
pub(crate) async fn unless_abandoned<T>(
    abandoned: Option<&CancellationToken>,
    work: impl Future<Output = T>,
) -> Option<T> {
    match abandoned {
        Some(token) => token.run_until_cancelled(work).await,
        None => Some(work.await),
    }
}

/// The task that forms batches and drives their delivery.
#[derive(Debug)]
pub(crate) struct Batcher {
    queue: Queue,
    forwarder: Forwarder,
    origin: Origin,
    has_session: watch::Sender<bool>,
}

impl Batcher {
    /// Creates a batcher and its handle. While this node is the leader, batches go directly to
    /// `proposals`.
    pub(crate) fn new(
        consensus: Consensus,
        proposals: mpsc::Sender<ForwardedBatch>,
    ) -> (Self, Handle) {
        let capacity = QUEUE_MAX;
        #[cfg(test)]
        let capacity = capacity
            * if Bug::QueueUnbounded.is_injected() {
                2
            } else {
                1
            };
        let (sender, queue) = mpsc::channel(capacity);
        let has_session = watch::Sender::new(false);
        let handle = Handle {
            consensus: consensus.clone(),
            queue: sender,
            byte_budget: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)),
            has_session: has_session.subscribe(),
        };
        let batcher = Self {
            queue: Queue::new(queue),
            origin: Origin {
                node: consensus.node().get(),
                nonce: rand::random(),
            },
            forwarder: Forwarder {
                consensus,
                proposals,
            },
            has_session,
        };
        (batcher, handle)
    }

    /// Delivers batches until all handles are dropped. Opens a new session if the current one ends,
    /// which is rare.
    pub(crate) async fn run(mut self) {
        loop {
            let session = self.open_session().await;
            tracing::debug!(?session, "batch session opened");
            self.has_session.send_replace(true);
            if self.serve(session).await == ServeExit::QueueClosed {
                return;
            }
            self.has_session.send_replace(false);
            // Use a new nonce. The same origin would get the same session again, in which every
            // batch is stale.
            self.origin.nonce = rand::random();
            tracing::warn!("batch session expired; opening a new session");
        }
    }

    /// Opens a session, retrying indefinitely. Fails the queued requests whenever a full or stuck
    /// disk prevents it.
    async fn open_session(&mut self) -> SessionId {
        let mut changes = self.forwarder.consensus.changes();
        loop {
            match self.forwarder.open_session(self.origin).await {
                OpenSessionResult::Opened(session) => return session,
                OpenSessionResult::Disk(error) => {
                    while let Some(pending) = self.queue.try_next() {
                        pending.respond(Err(error));
                    }
                }
                OpenSessionResult::NotYet => {}
            }
            self.forwarder.consensus.wait_for_change(&mut changes).await;
        }
    }

    async fn serve(&mut self, session: SessionId) -> ServeExit {
        let mut numbers = BatchNumbers::new(session);
        let mut batches = Pipeline::new(BATCHES_IN_FLIGHT_MAX);
        let mut is_session_over = false;
        let forwarder = &self.forwarder;
        loop {
            let step = if is_session_over || !numbers.has_room() {
                batches.finish().await.map(Step::Finished)
            } else {
                let round_trip = forwarder.consensus.round_trip();
                Some(batches.next(round_trip, self.queue.next()).await)
            };
            match step {
                Some(Step::Start(Some(first))) => {
                    // Yield so that concurrent requests can join this batch instead of waiting
                    // behind it. Once is enough, because the leader also merges batches.
                    yield_for_batch(1).await;
                    let waiting = self.queue.fill(first);
                    let header = numbers.next();
                    batches.start(async move {
                        (header.number, forwarder.deliver(waiting, header).await)
                    });
                }
                Some(Step::Finished((number, delivery))) => {
                    numbers.complete(number);
                    if let Delivery::SessionOver { not_applied } = delivery {
                        self.queue.put_back(not_applied);
                        is_session_over = true;
                    }
                }
                Some(Step::Start(None)) => return ServeExit::QueueClosed,
                None => {
                    debug_assert!(
                        is_session_over,
                        "an idle session must have room for a batch"
                    );
                    debug_assert!(
                        numbers.in_flight.is_empty(),
                        "every batch must finish before the next session opens"
                    );
                    return ServeExit::SessionOver;
                }
            }
        }
    }
}

/// The reason why `Batcher::serve` returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ServeExit {
    /// All handles were dropped.
    QueueClosed,
    /// The session ended, and a new one is needed.
    SessionOver,
}

/// The allocator of batch numbers within one session.
#[derive(Debug)]
struct BatchNumbers {
    session: SessionId,
    /// The number of the last batch formed.
    last: u64,
    /// The numbers of the batches still in flight.
    in_flight: BTreeSet<u64>,
}

impl BatchNumbers {
    fn new(session: SessionId) -> Self {
        Self {
            session,
            last: 0,
            in_flight: BTreeSet::new(),
        }
    }

    /// Returns whether the session can store another result. It keeps the results of all batches
    /// from the oldest one in flight, and a batch beyond its limit would end the session.
    fn has_room(&self) -> bool {
        self.in_flight.first().is_none_or(|oldest| {
            usize::try_from(self.last - oldest + 1).is_ok_and(|kept| kept < RESULTS_MAX)
        })
    }

    /// Allocates the next batch number. The header acknowledges all batches before the oldest one
    /// in flight.
    fn next(&mut self) -> BatchHeader {
        debug_assert!(self.has_room(), "the session cannot store another result");
        self.last += 1;
        self.in_flight.insert(self.last);
        let oldest = self.in_flight.first().copied().unwrap_or(self.last);
        BatchHeader {
            session: self.session,
            number: self.last,
            ack: oldest - 1,
        }
    }

    fn complete(&mut self, number: u64) {
        let was_in_flight = self.in_flight.remove(&number);
        debug_assert!(was_in_flight, "batch {number} must finish only once");
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use futures::FutureExt;
    use futures::future::join_all;
    use highwater_common::sequence::RangeCount;
    use tokio::task::yield_now;

    use super::*;
    use crate::config::{Exposure, Timing};
    use crate::consensus::{BootInfo, LocalNode, Peers, Proposer, Retention};
    use crate::security::PeerAuth;
    use crate::store::{DataDir, Disk, FormationRecord, Store};
    use crate::table::FeatureLevel;
    use crate::tasks::Tasks;
    use crate::telemetry::metrics::Metrics;
    use crate::types::{ClusterId, Member, NodeId};

    /// Builds a single-node Raft that is not running yet.
    pub(super) async fn consensus() -> (Consensus, tempfile::TempDir) {
        let directory = tempfile::tempdir().unwrap();
        let mut dir = DataDir::open(directory.path()).unwrap();
        let node = NodeId::from(1);
        let local = LocalNode {
            cluster: ClusterId::generate(),
            node,
            incarnation: dir.identity().incarnation,
            boot_info: BootInfo::default(),
            exposure: Exposure::Secure,
        };
        let member = Member {
            incarnation: local.incarnation,
            ..Member::default()
        };
        dir.adopt(FormationRecord {
            cluster: local.cluster,
            node,
            members: BTreeMap::from([(node, member)]),
        })
        .unwrap();
        let store = Store::open(&dir, FeatureLevel::LATEST).unwrap();
        let disk = Disk::default();
        let parts = crate::consensus::StoreParts {
            log: store.log,
            machine: store.machine,
            tables: store.tables,
            log_size: store.log_size,
            disk,
        };
        let peers = Peers::new(
            local,
            Timing::default(),
            Tasks::default(),
            PeerAuth::default(),
        );
        let timing = Timing::default();
        let retention = Retention::default();
        let metrics = Metrics::default();
        let gate = crate::consensus::Gate::Open;
        let built = Consensus::build(parts, peers, timing, retention, metrics, gate);
        (built.await.unwrap(), directory)
    }

    /// Builds a batcher whose task is not running, over a Raft that is not running.
    async fn idle_batcher() -> (Batcher, Handle, tempfile::TempDir) {
        let (consensus, directory) = consensus().await;
        let (proposals, _) = Proposer::queue();
        let (batcher, handle) = Batcher::new(consensus, proposals);
        (batcher, handle, directory)
    }

    fn grant_command() -> Command {
        Command::Grant {
            sequence: "s".parse().unwrap(),
            count: RangeCount::ONE,
        }
    }

    #[test]
    fn batches_do_not_overtake_a_delayed_one_by_more_than_the_session_stores() {
        let mut numbers = BatchNumbers::new(SessionId::NONE);
        let delayed = numbers.next();
        for _ in 1..RESULTS_MAX {
            assert!(numbers.has_room());
            let header = numbers.next();
            numbers.complete(header.number);
        }

        assert!(!numbers.has_room());
        numbers.complete(delayed.number);
        assert!(numbers.has_room());
    }

    #[tokio::test]
    async fn wait_for_change_does_not_spin_after_raft_stops() {
        let (consensus, _directory) = consensus().await;
        let mut changes = consensus.changes();
        consensus.shutdown().await;

        tokio::time::pause();
        let started = Instant::now();
        for _ in 0..20 {
            consensus.wait_for_change(&mut changes).await;
        }

        assert!(consensus.timing().heartbeat() * 10 <= started.elapsed());
    }

    #[tokio::test]
    async fn requests_stay_queued_at_the_in_flight_limit() {
        let (mut batcher, handle, _directory) = idle_batcher().await;
        let tasks = Tasks::default();
        tasks.spawn(async move {
            batcher.serve(SessionId::NONE).await;
        });
        let deadline = Instant::now() + Duration::from_secs(60);
        let mut waiting = Vec::new();
        for _ in 0..BATCHES_IN_FLIGHT_MAX {
            let mut request = Box::pin(handle.submit(grant_command(), deadline));
            assert!(futures::poll!(&mut request).is_pending());
            waiting.push(request);
            // Let the batcher turn the request into a batch of its own, which no leader accepts.
            wait_until_taken(&handle).await;
            for _ in 0..3 {
                yield_now().await;
            }
        }

        for number in 1..=10 {
            let mut request = Box::pin(handle.submit(grant_command(), deadline));
            assert!(futures::poll!(&mut request).is_pending());
            waiting.push(request);
            yield_now().await;
            assert_eq!(handle.queue.capacity(), QUEUE_MAX - number);
        }

        tasks.stop().await;
        for response in join_all(waiting).await {
            assert!(response.is_err());
        }
    }

    /// Waits until the batcher has emptied the queue.
    async fn wait_until_taken(handle: &Handle) {
        let deadline = Instant::now() + Duration::from_secs(20);
        while handle.queue.capacity() < QUEUE_MAX {
            assert!(Instant::now() < deadline, "timed out waiting for a batch");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    #[tokio::test]
    async fn abandoned_request_frees_its_batch_slot() {
        let (mut batcher, handle, _directory) = idle_batcher().await;
        let tasks = Tasks::default();
        tasks.spawn(async move {
            batcher.serve(SessionId::NONE).await;
        });
        let deadline = Instant::now() + Duration::from_secs(60);
        // Submit and drop more requests than there are batch slots, one at a time.
        for _ in 0..3 * BATCHES_IN_FLIGHT_MAX {
            let mut request = Box::pin(handle.submit(grant_command(), deadline));
            assert!(futures::poll!(&mut request).is_pending());
            wait_until_taken(&handle).await;
            drop(request);
        }
        tasks.stop().await;
    }

    #[tokio::test]
    async fn full_queue_rejects_a_request_immediately() {
        let (_batcher, handle, _directory) = idle_batcher().await;
        let soon = Duration::from_millis(300);
        let late = Duration::from_secs(60);
        let deadline = Instant::now() + soon;
        let waiting = join_all((0..QUEUE_MAX).map(|_| handle.submit(grant_command(), deadline)));
        let mut waiting = std::pin::pin!(waiting);
        assert!(futures::poll!(&mut waiting).is_pending());

        let surplus = handle.submit(grant_command(), Instant::now() + late);

        let surplus = surplus
            .now_or_never()
            .expect("a request over the limit must fail immediately");
        let error = surplus.unwrap_err();
        assert_eq!(error, SubmitError::Overloaded);
        assert_eq!(
            error.to_string(),
            "this node's request queue is full (limit: 4096 requests or 8388608 bytes)"
        );
        // None of the queued requests was sent, so all fail as not applied.
        for response in waiting.await {
            assert_eq!(response, Err(SubmitError::NoLeader));
        }
    }

    #[tokio::test]
    async fn byte_budget_rejects_excess_and_is_released() {
        let (batcher, handle, _directory) = idle_batcher().await;
        // Leave enough budget for one more command, but not for two.
        let left = encoded_len(&grant_command()) * 3 / 2;
        let others = u32::try_from(QUEUE_BYTES_MAX - left).unwrap();
        let others = handle.byte_budget.try_acquire_many(others).unwrap();
        let deadline = Instant::now() + Duration::from_secs(60);
        let mut first = Box::pin(handle.submit(grant_command(), deadline));
        assert!(futures::poll!(&mut first).is_pending());

        let surplus = handle.submit(grant_command(), deadline).now_or_never();
        assert_eq!(surplus, Some(Err(SubmitError::Overloaded)));

        drop(others);
        let mut second = Box::pin(handle.submit(grant_command(), deadline));
        assert!(futures::poll!(&mut second).is_pending());
        // Dropping the batcher drops its queued requests.
        drop(batcher);
        assert_eq!(first.await, Err(SubmitError::Stopping));
        assert_eq!(second.await, Err(SubmitError::Stopping));
        assert_eq!(handle.byte_budget.available_permits(), QUEUE_BYTES_MAX);
    }

    #[tokio::test]
    async fn stale_session_is_replaced() {
        let (consensus, _directory) = consensus().await;
        let tasks = Tasks::default();
        let (proposals, queue) = Proposer::queue();
        tasks.spawn(Proposer::new(consensus.clone(), queue).run());
        let (batcher, handle) = Batcher::new(consensus.clone(), proposals.clone());
        let forwarder = batcher.forwarder.clone();
        let origin = batcher.origin;
        consensus.raft().run();
        let members = BTreeMap::from([(consensus.node(), Member::default())]);
        consensus.raft().initialize(members).await.unwrap();
        tasks.spawn(batcher.run());
        let deadline = Instant::now() + Duration::from_secs(20);
        handle.submit(grant_command(), deadline).await.unwrap();

        let OpenSessionResult::Opened(session) = forwarder.open_session(origin).await else {
            panic!("expected this node to be the leader");
        };
        let header = BatchHeader {
            session,
            number: u64::MAX,
            ack: u64::MAX - 1,
        };
        let (reply, response) = oneshot::channel();
        let batch = forwarder::encode(Vec::new(), header);
        let forwarded = ForwardedBatch {
            batch,
            deadline,
            required: None,
            traced: Vec::new(),
            reply,
        };
        proposals.send(forwarded).await.unwrap();
        response.await.unwrap();

        handle.submit(grant_command(), deadline).await.unwrap();
        tasks.stop().await;
    }
}
