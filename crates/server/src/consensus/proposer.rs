//! Group commit at the leader: merges queued batches into Raft entries.
//!
//! Encoded batches arrive in one queue from this node's batcher, from followers through the RPC
//! server, and from window reservations. The proposer validates them, pauses the windows that they
//! could close, and writes them to Raft as one entry. Raft stores and replicates the entry. Once it
//! is committed and applied, the proposer sends each batch's outcomes back to its sender.
//!
//! On a fast link one entry is in flight at a time. The batches that arrive meanwhile form the next
//! one, so a lone request does not wait for others, and concurrent requests share one round of
//! fsyncs. On a slow link entries overlap (see `pipeline`).
//!
//! While a time-based sequence exists, each entry starts with a batch that carries the cluster time.
//!
//! Invariants:
//!
//! - This task alone collects batches, pauses windows and writes entries, one entry after the
//!   other. The log therefore has the order in which windows were paused (ordering, I2).
//! - No entry is written while windows are paused, so only the entry that paused them can resume
//!   them.
//! - Every entry in flight holds a share of the proposal lock, so a transfer waits for all of them.

use std::iter;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResponse;
use openraft::type_config::alias::OneshotReceiverOf;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::Consensus;
use super::cached::WindowCache;
use super::clock::ClusterClock;
use super::handle::{Leader, RaftHandle};
use super::leadership::LeaderTransfer;
use super::peer::handler::ForwardedBatch;
use super::peer::messages::ForwardReply;
use super::pipeline::{Pipeline, Step};
use crate::codec;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::table::{Batch, BatchOutcome, Command, EntryOutcome, Table};
use crate::tasks::yield_for_batch;
use crate::types::{
    BATCH_BYTES_MAX, BATCH_COMMANDS_MAX, Leadership, PROPOSAL_BYTES_MAX, Proposal, TypeConfig,
};

/// Maximum number of batches waiting to be proposed. It holds all the batches that 16 nodes can have
/// in flight. A further batch is rejected, and its node retries it.
/// Tests: `proposer_queue_and_entry_size_are_bounded`,
/// `full_queue_replies_overloaded_and_dropped_reply_is_unknown`.
const QUEUE_MAX: usize = 256;
/// The overhead of each batch in a proposal: its length prefix.
const BATCH_FRAME_BYTES: usize = 8;

/// The only task on a node that proposes batches.
#[derive(Debug)]
pub(crate) struct Proposer {
    handle: Arc<RaftHandle>,
    cached: Arc<WindowCache>,
    transfer: Arc<LeaderTransfer>,
    cluster_clock: Arc<ClusterClock>,
    queue: mpsc::Receiver<ForwardedBatch>,
    /// A batch that did not fit into the previous entry.
    deferred: Option<ForwardedBatch>,
    /// The number of requests in the previous entry.
    last_batch_size: usize,
    clock: StateClock,
}

/// A batch that has been validated for proposal.
struct DecodedBatch {
    forwarded: ForwardedBatch,
    decoded: Batch,
}

/// The clock that measures the state time carried by each entry.
#[derive(Debug, Default)]
struct StateClock {
    /// This node's latest leadership, and the instant up to which its entries have accounted for
    /// time.
    counted: Option<(Leadership, Instant)>,
}

impl StateClock {
    /// Returns the whole milliseconds that no earlier entry of this leadership has carried, or 0
    /// for its first entry. The remainder carries over to the next entry. Otherwise state time
    /// would stall when entries are less than 1 ms apart.
    fn elapsed_ms(&mut self, leadership: Leadership, now: Instant) -> u32 {
        debug_assert!(
            self.counted
                .is_none_or(|(previous, _)| previous <= leadership),
            "leaderships must not decrease along the log"
        );
        let since = match self.counted {
            Some((previous, until)) if previous == leadership => until,
            _ => now,
        };
        let elapsed = now.saturating_duration_since(since);
        let remainder = Duration::from_nanos((elapsed.subsec_nanos() % 1_000_000).into());
        self.counted = Some((leadership, now - remainder));
        u32::try_from(elapsed.as_millis()).unwrap_or(u32::MAX)
    }
}

impl Proposer {
    /// Creates the batch queue. Pass its receiver to [`Proposer::new`].
    pub(crate) fn queue() -> (mpsc::Sender<ForwardedBatch>, mpsc::Receiver<ForwardedBatch>) {
        mpsc::channel(QUEUE_MAX)
    }

    /// Creates a proposer that serves `queue`.
    pub(crate) fn new(consensus: Consensus, queue: mpsc::Receiver<ForwardedBatch>) -> Self {
        Self {
            handle: consensus.handle,
            cached: consensus.cached,
            transfer: consensus.transfer,
            cluster_clock: consensus.clock,
            queue,
            deferred: None,
            last_batch_size: 0,
            clock: StateClock::default(),
        }
    }

    /// Rejects all batches until `start` resolves, and then runs. Their senders retry them.
    pub(crate) async fn run_after(mut self, start: impl Future<Output = ()>) {
        let mut start = pin!(start);
        let queue = &mut self.queue;
        while let Either::Right((Some(batch), _)) = select(&mut start, pin!(queue.recv())).await {
            answer(batch, not_leader(&self.handle));
        }
        self.run().await;
    }

    /// Proposes entries until every sender of the queue is dropped, and then waits for the entries
    /// in flight.
    pub(crate) async fn run(mut self) {
        let handle = Arc::clone(&self.handle);
        let cached = Arc::clone(&self.cached);
        let transfer = Arc::clone(&self.transfer);
        let handle = &*handle;
        let cached = &*cached;
        let mut entries = Pipeline::new(1);
        loop {
            let first = match entries.next(handle.round_trip(), self.next()).await {
                Step::Start(Some(first)) => first,
                Step::Start(None) => break,
                Step::Finished(requests) => {
                    self.last_batch_size = requests;
                    continue;
                }
            };
            yield_for_batch(self.last_batch_size).await;
            let group = self.collect(first);
            // Propose nothing during a leadership transfer. The senders wait for the next leader.
            let Some(share) = transfer.proposal_lock().try_share() else {
                answer_all(group, &ForwardReply::NotLeader { leader: None });
                continue;
            };
            let Some(mut staged) = self.stage(group) else {
                continue;
            };
            if staged.needs_clock(handle) {
                let deadline = Instant::now() + handle.timing().election_max();
                staged.unix_ms = self.cluster_clock.now_or_poll(deadline).await;
            }
            #[cfg(test)]
            let staged = staged.answer_early(handle);
            if !entries.is_empty() {
                handle.metrics().raft.pipelined();
            }
            let written = staged.write(handle, cached).await;
            let has_paused = written.has_paused;
            entries.start(async move {
                let requests = written.finish(handle, cached).await;
                drop(share);
                requests
            });
            // Propose nothing while windows are paused. Only this entry's outcome may resume them.
            if has_paused {
                while let Some(requests) = entries.finish().await {
                    self.last_batch_size = requests;
                }
            }
        }
        while entries.finish().await.is_some() {}
    }

    /// Waits for the oldest batch. This method is cancel safe.
    async fn next(&mut self) -> Option<ForwardedBatch> {
        match self.deferred.take() {
            Some(deferred) => Some(deferred),
            None => self.queue.recv().await,
        }
    }

    /// Collects as many queued batches as fit into one entry. Rejects those that are expired or
    /// malformed.
    fn collect(&mut self, first: ForwardedBatch) -> Vec<DecodedBatch> {
        debug_assert!(
            self.deferred.is_none(),
            "a deferred batch must start the next entry"
        );
        let mut group = Vec::new();
        let mut bytes_left = PROPOSAL_BYTES_MAX;
        let mut next = Some(first);
        while let Some(forwarded) = next {
            let size = forwarded.batch.len() + BATCH_FRAME_BYTES;
            if bytes_left < size && !group.is_empty() {
                self.deferred = Some(forwarded);
                break;
            }
            if let Some(admitted) = admit(forwarded) {
                bytes_left = bytes_left.saturating_sub(size);
                group.push(admitted);
            }
            next = self.queue.try_recv().ok();
        }
        group
    }

    /// Prepares the group as an entry under the current leadership. Rejects all batches if this
    /// node is not the leader or its disk is full, and any batch that requires a different
    /// leadership.
    fn stage(&mut self, mut group: Vec<DecodedBatch>) -> Option<StagedEntry> {
        let Leader::Local(leadership) = self.handle.leader() else {
            answer_all(group, &not_leader(&self.handle));
            return None;
        };
        // Without a quorum, the outcome of an appended entry would be unknown.
        if !self.handle.has_leader_contact() {
            answer_all(group, &not_leader(&self.handle));
            return None;
        }
        let others = group.extract_if(.., |DecodedBatch { forwarded, .. }| {
            forwarded
                .required
                .is_some_and(|required| required != leadership)
        });
        answer_all(others.collect(), &ForwardReply::NotLeader { leader: None });
        let deadline = group.iter().map(|queued| queued.forwarded.deadline).max()?;
        if let Some(refusal) = self.transfer.full_disk_refusal() {
            answer_all(group, &refusal);
            return None;
        }
        Some(StagedEntry {
            elapsed_ms: self.clock.elapsed_ms(leadership, Instant::now()),
            unix_ms: None,
            leadership,
            deadline,
            group,
        })
    }
}

/// A group of batches that is ready to be proposed as one entry.
struct StagedEntry {
    leadership: Leadership,
    elapsed_ms: u32,
    /// The cluster time, if the entry carries it.
    unix_ms: Option<u64>,
    /// The latest deadline of the batches. The proposer stops waiting for the entry shortly after
    /// it.
    deadline: Instant,
    group: Vec<DecodedBatch>,
}

/// An entry that has been submitted to Raft.
struct WrittenEntry {
    entry: StagedEntry,
    start: Instant,
    /// Whether windows are paused until the entry's outcome is known.
    has_paused: bool,
    /// `None` if Raft has stopped.
    result: Option<OneshotReceiverOf<TypeConfig, WriteResult>>,
}

impl StagedEntry {
    /// Returns whether the entry may involve a time-based sequence. A new leader's table can lag, in
    /// which case the table rejects such leases and their nodes retry them.
    fn needs_clock(&self, handle: &RaftHandle) -> bool {
        let mut commands = self.batches().flat_map(|batch| &batch.commands);
        handle.tables().with_table(Table::needs_clock) || commands.any(Command::sets_layout)
    }

    /// Pauses the windows that the entry could close, and submits it to Raft. Raft appends entries
    /// in the order of these calls.
    async fn write(self, handle: &RaftHandle, cached: &WindowCache) -> WrittenEntry {
        debug_assert!(!self.group.is_empty(), "an entry needs a batch");
        let start = Instant::now();
        let has_paused = cached.pause(self.batches());
        let batches = self
            .group
            .iter()
            .map(|queued| queued.forwarded.batch.clone());
        let clock = (self.unix_ms).map(|unix_ms| codec::encode(&Batch::clock(unix_ms)).into());
        let proposal = Proposal {
            elapsed_ms: self.elapsed_ms,
            batches: clock.into_iter().chain(batches).collect(),
        };
        let (responder, result) = ProgressResponder::complete_only();
        let write = handle.raft().write(proposal);
        let sent = write
            .with_leader(self.leadership)
            .responder(responder)
            .await;
        WrittenEntry {
            entry: self,
            start,
            has_paused,
            result: sent.ok().map(|()| result),
        }
    }

    /// Replies with the expected outcomes before proposing the entry, if that bug is injected.
    #[cfg(test)]
    fn answer_early(mut self, handle: &RaftHandle) -> Self {
        use crate::table::{EntryId, Position};
        if !Bug::ReplyBeforeCommit.is_injected() {
            return self;
        }
        let (mut table, applied) = handle.tables().table_at();
        let batches: Vec<Batch> = self.batches().cloned().collect();
        let entry = EntryId {
            term: self.leadership.term,
            index: applied.map_or(0, |last| last.index() + 1),
        };
        let elapsed_ms = self.elapsed_ms;
        let position = Position { entry, elapsed_ms };
        let outcomes = table.apply(position, &batches).batches;
        for (DecodedBatch { forwarded, .. }, outcome) in self.group.iter_mut().zip(outcomes) {
            let (placeholder, _) = tokio::sync::oneshot::channel();
            let reply_sender = std::mem::replace(&mut forwarded.reply, placeholder);
            reply_sender.send(reply(outcome)).ok();
        }
        self
    }

    fn batches(&self) -> impl Iterator<Item = &Batch> {
        self.group.iter().map(|queued| &queued.decoded)
    }

    /// Resumes or closes the windows that the entry paused, depending on its outcome.
    fn resume(&self, cached: &WindowCache, committed: &Result<EntryOutcome, ForwardReply>) {
        let outcomes = match committed {
            Ok(applied) => applied.batches.as_slice(),
            // The entry was not appended, so it closes no window.
            Err(ForwardReply::NotLeader { .. }) => {
                cached.resume(iter::empty());
                return;
            }
            // The entry may still be applied, with unknown outcomes.
            Err(_) => [].as_slice(),
        };
        let batches = self.batches().enumerate();
        cached.resume(batches.map(|(position, batch)| (batch, outcomes.get(position))));
    }
}

impl WrittenEntry {
    /// Waits for the commit and sends each batch its outcomes, or the reason why there are none.
    /// Returns the number of outcomes.
    async fn finish(mut self, handle: &RaftHandle, cached: &WindowCache) -> usize {
        let committed = self.wait_for_outcome(handle).await;
        if self.has_paused {
            self.entry.resume(cached, &committed);
        }
        let group = self.entry.group;
        let refusal = match committed {
            Ok(applied) if applied.batches.len() == group.len() => {
                let took = self.start.elapsed();
                let requests = answer_each(group, applied.batches, took);
                handle.metrics().raft.committed(requests, took);
                return requests;
            }
            Ok(_) => {
                tracing::error!("log entry applied without outcomes");
                ForwardReply::Unknown
            }
            Err(refusal) => refusal,
        };
        answer_all(group, &refusal);
        0
    }

    /// Waits for Raft's result. `ForwardReply::Unknown` means that the entry may still commit.
    async fn wait_for_outcome(
        &mut self,
        handle: &RaftHandle,
    ) -> Result<EntryOutcome, ForwardReply> {
        let result = self.result.take().ok_or(ForwardReply::Unknown)?;
        // A partitioned leader's write hangs until the partition heals, so limit the wait. It ends
        // one heartbeat after the deadline, when no caller is waiting and any rejection has
        // arrived. It also ends with the leadership, because the next leader decides the entry's
        // fate.
        let end = self.entry.deadline + handle.timing().heartbeat();
        let deposed = pin!(deposed(handle, self.entry.leadership));
        let Ok(Either::Left((Ok(written), _))) = timeout_at(end, select(result, deposed)).await
        else {
            return Err(ForwardReply::Unknown);
        };
        match written {
            Ok(response) => {
                // No sender waits for the outcome of the clock's batch.
                let clock = usize::from(self.entry.unix_ms.is_some());
                let batches = response.data.batches.into_iter().skip(clock).collect();
                Ok(EntryOutcome { batches })
            }
            // Nothing was appended: another node leads, or no quorum responded for an election
            // timeout. In the second case the same leadership may soon accept writes again, so the
            // senders retry their batches.
            Err(ClientWriteError::ForwardToLeader(_)) => Err(not_leader(handle)),
            Err(
                ClientWriteError::LogEntryDiscarded(_)
                | ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_),
            ) => Err(ForwardReply::Unknown),
        }
    }
}

type WriteResult = Result<ClientWriteResponse<TypeConfig>, ClientWriteError<TypeConfig>>;

/// Resolves one heartbeat after this node loses `leadership`. The delay lets a rejection that is
/// already on its way arrive first.
async fn deposed(handle: &RaftHandle, leadership: Leadership) {
    let mut changes = handle.changes();
    while handle.leader() == Leader::Local(leadership) {
        handle.wait_for_change(&mut changes).await;
    }
    tokio::time::sleep(handle.timing().heartbeat()).await;
}

fn reply(outcome: BatchOutcome) -> ForwardReply {
    match outcome {
        BatchOutcome::Applied(answered) => ForwardReply::Applied(answered),
        BatchOutcome::Stale => ForwardReply::Stale,
    }
}

fn not_leader(handle: &RaftHandle) -> ForwardReply {
    let leader = match handle.leader() {
        Leader::Remote(id, _) => Some(id),
        Leader::Local(_) | Leader::Unknown => None,
    };
    ForwardReply::NotLeader { leader }
}

/// Decodes and validates a batch. If it is expired or malformed, replies to its sender and returns
/// `None`.
fn admit(forwarded: ForwardedBatch) -> Option<DecodedBatch> {
    if forwarded.deadline <= Instant::now() {
        answer(forwarded, ForwardReply::Expired);
        return None;
    }
    // An undecodable batch would stop every node that applies it, so keep it out of the log.
    let decoded = codec::decode::<Batch, BATCH_BYTES_MAX>(&forwarded.batch);
    if let Ok(decoded) = decoded
        && decoded.commands.len() <= BATCH_COMMANDS_MAX
    {
        return Some(DecodedBatch { forwarded, decoded });
    }
    tracing::error!("cannot decode forwarded batch; the sender runs a different version");
    answer(forwarded, ForwardReply::Overloaded);
    None
}

fn answer(forwarded: ForwardedBatch, reply: ForwardReply) {
    // If the receiver is gone, it has already reported an unknown outcome to its requests at their
    // deadline.
    drop(forwarded.reply.send(reply));
}

/// Sends each batch its outcomes, and returns the total number of outcomes.
fn answer_each(group: Vec<DecodedBatch>, outcomes: Vec<BatchOutcome>, took: Duration) -> usize {
    debug_assert_eq!(
        group.len(),
        outcomes.len(),
        "each batch needs its own outcome"
    );
    let mut count = 0;
    for (DecodedBatch { forwarded, .. }, outcome) in group.into_iter().zip(outcomes) {
        if let BatchOutcome::Applied(answered) = &outcome {
            count += answered.outcomes.len();
            for span in &forwarded.traced {
                span.log_commit(answered.entry.index, took);
            }
        }
        answer(forwarded, reply(outcome));
    }
    count
}

fn answer_all(group: Vec<DecodedBatch>, reply: &ForwardReply) {
    for DecodedBatch { forwarded, .. } in group {
        answer(forwarded, reply.clone());
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId as _;

    use super::*;

    #[test]
    fn state_time_carries_the_remainder_of_each_entry() {
        let leadership = Leadership::new(1, 1.into());
        let start = Instant::now();
        for step_us in [300, 1_900] {
            let mut clock = StateClock::default();
            let times = (0..=1_000).map(|entry| start + Duration::from_micros(step_us) * entry);

            let total: u32 = times.map(|now| clock.elapsed_ms(leadership, now)).sum();

            assert_eq!(u64::from(total), step_us);
        }
    }

    #[test]
    fn first_entry_of_a_leadership_carries_no_time() {
        let mut clock = StateClock::default();
        let start = Instant::now();
        clock.elapsed_ms(Leadership::new(1, 1.into()), start);

        let later = start + Duration::from_secs(9);

        assert_eq!(clock.elapsed_ms(Leadership::new(3, 1.into()), later), 0);
    }
}
