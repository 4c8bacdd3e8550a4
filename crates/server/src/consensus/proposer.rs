//! Group commit at the leader: merges queued batches into Raft entries.
//!
//! Encoded batches arrive in one queue from this node's batcher, from followers through the RPC
//! server, and from window reservations. The proposer validates them, pauses the windows that they
//! could close, and writes them to Raft as one entry. Raft stores and replicates the entry. Once it
//! is committed and applied, the proposer sends each batch's outcomes back to its sender.
//!
//! One entry is in flight at a time, and there is no batching timer. The batches that arrive while
//! an entry is in flight form the next one. A lone request therefore does not wait for others, and
//! concurrent requests share one round of fsyncs.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResponse;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::cached::WindowCache;
use super::handle::{Leader, RaftHandle};
use super::leadership::LeaderTransfer;
use super::peer::handler::ForwardedBatch;
use super::peer::messages::ForwardReply;
use crate::codec;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::table::{Batch, BatchOutcome, EntryOutcome};
use crate::tasks::yield_for_batch;
use crate::types::{
    BATCH_BYTES_MAX, BATCH_COMMANDS_MAX, Leadership, PROPOSAL_BYTES_MAX, Proposal, TypeConfig,
};

/// Maximum number of batches waiting to be proposed. Each node has a few in flight, and the rest is
/// spare capacity for more nodes.
const QUEUE_MAX: usize = 256;
/// The overhead of each batch in a proposal: its length prefix.
const BATCH_FRAME_BYTES: usize = 8;

/// The only task on a node that proposes batches.
#[derive(Debug)]
pub(crate) struct Proposer {
    handle: Arc<RaftHandle>,
    cached: Arc<WindowCache>,
    transfer: Arc<LeaderTransfer>,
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
    pub(super) fn from_components(
        handle: Arc<RaftHandle>,
        cached: Arc<WindowCache>,
        transfer: Arc<LeaderTransfer>,
        queue: mpsc::Receiver<ForwardedBatch>,
    ) -> Self {
        Self {
            handle,
            cached,
            transfer,
            queue,
            deferred: None,
            last_batch_size: 0,
            clock: StateClock::default(),
        }
    }

    /// Proposes entries until every sender of the queue is dropped.
    ///
    /// One entry is in flight at a time. More would not be faster, because the batches that wait
    /// for one entry share the next.
    pub(crate) async fn run(mut self) {
        let transfer = Arc::clone(&self.transfer);
        while let Some(first) = self.next().await {
            yield_for_batch(self.last_batch_size).await;
            let group = self.collect(first);
            // Propose nothing during a leadership transfer. The senders wait for the next leader.
            let Some(_permit) = transfer.proposal_lock().try_acquire() else {
                answer_all(group, &ForwardReply::NotLeader { leader: None });
                continue;
            };
            if let Some(staged) = self.stage(group) {
                self.last_batch_size = staged.serve(&self.handle, &self.cached).await;
            }
        }
    }

    async fn next(&mut self) -> Option<ForwardedBatch> {
        match self.deferred.take() {
            Some(deferred) => Some(deferred),
            None => self.queue.recv().await,
        }
    }

    /// Collects as many queued batches as fit into one entry. Rejects those that are expired or
    /// malformed.
    fn collect(&mut self, first: ForwardedBatch) -> Vec<DecodedBatch> {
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
        // Without a quorum, the outcome of an appended entry would be unknown.
        let (Leader::Local(leadership), true) =
            (self.handle.leader(), self.handle.has_leader_contact())
        else {
            answer_all(group, &not_leader(&self.handle));
            return None;
        };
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
    /// The latest deadline of the batches. The proposer stops waiting for the entry shortly after
    /// it.
    deadline: Instant,
    group: Vec<DecodedBatch>,
}

impl StagedEntry {
    /// Commits the entry and sends each batch its outcomes, or the reason why there are none.
    /// Returns the number of outcomes.
    async fn serve(self, handle: &RaftHandle, cached: &WindowCache) -> usize {
        #[cfg(test)]
        if Bug::ReplyBeforeCommit.is_injected() {
            self.answer_early(handle, cached).await;
            return 0;
        }
        let start = Instant::now();
        let refusal = match self.commit(handle, cached).await {
            Ok(applied) if applied.batches.len() == self.group.len() => {
                let took = start.elapsed();
                let requests = answer_each(self.group, applied.batches, took);
                handle.metrics().raft.committed(requests, took);
                return requests;
            }
            Ok(_) => {
                tracing::error!("log entry applied without outcomes");
                ForwardReply::Unknown
            }
            Err(refusal) => refusal,
        };
        answer_all(self.group, &refusal);
        0
    }

    /// Replies with the expected outcomes before proposing the entry. Used only by an injected bug.
    #[cfg(test)]
    async fn answer_early(mut self, handle: &RaftHandle, cached: &WindowCache) {
        use crate::table::{EntryId, Position};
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
        drop(self.commit(handle, cached).await);
    }

    /// Commits the entry. The windows that it could close are paused until its outcome shows
    /// whether they may continue.
    async fn commit(
        &self,
        handle: &RaftHandle,
        cached: &WindowCache,
    ) -> Result<EntryOutcome, ForwardReply> {
        let is_paused = cached.pause(self.batches());
        let committed = self.propose(handle).await;
        if is_paused {
            let (appended, outcomes) = match &committed {
                Ok(applied) => (self.group.len(), applied.batches.as_slice()),
                Err(ForwardReply::NotLeader { .. }) => (0, [].as_slice()),
                Err(_) => (self.group.len(), [].as_slice()),
            };
            let batches = self.batches().take(appended).enumerate();
            let batches = batches.map(|(position, batch)| (batch, outcomes.get(position)));
            cached.resume(batches);
        }
        committed
    }

    fn batches(&self) -> impl Iterator<Item = &Batch> {
        self.group.iter().map(|queued| &queued.decoded)
    }

    async fn propose(&self, handle: &RaftHandle) -> Result<EntryOutcome, ForwardReply> {
        match self.write(handle).await? {
            Ok(response) => Ok(response.data),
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

    /// Submits the entry to Raft and waits for the result. The outer error means that the outcome
    /// is unknown: the entry may still commit.
    async fn write(&self, handle: &RaftHandle) -> Result<WriteResult, ForwardReply> {
        let batches = self
            .group
            .iter()
            .map(|queued| queued.forwarded.batch.clone());
        let proposal = Proposal {
            elapsed_ms: self.elapsed_ms,
            batches: batches.collect(),
        };
        let (responder, answer) = ProgressResponder::complete_only();
        let write = handle.raft().write(proposal);
        let sent = write
            .with_leader(self.leadership)
            .responder(responder)
            .await;
        if sent.is_err() {
            return Err(ForwardReply::Unknown);
        }
        // A partitioned leader's write hangs until the partition heals, so limit the wait. It ends
        // one heartbeat after the deadline, when no caller is waiting and any rejection has
        // arrived. It also ends with the leadership, because the next leader decides the entry's
        // fate.
        let end = self.deadline + handle.timing().heartbeat();
        let deposed = pin!(deposed(handle, self.leadership));
        match timeout_at(end, select(answer, deposed)).await {
            Ok(Either::Left((Ok(written), _))) => Ok(written),
            Ok(Either::Left((Err(_), _)) | Either::Right(_)) | Err(_) => Err(ForwardReply::Unknown),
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
        let (leadership, start) = (Leadership::new(1, 1.into()), Instant::now());
        for step_us in [300, 1_900] {
            let mut clock = StateClock::default();
            let times = (0..=1_000).map(|entry| start + Duration::from_micros(step_us) * entry);

            let total: u32 = times.map(|now| clock.elapsed_ms(leadership, now)).sum();

            assert_eq!(u64::from(total), step_us);
        }
    }

    #[test]
    fn first_entry_of_a_leadership_carries_no_time() {
        let (mut clock, start) = (StateClock::default(), Instant::now());
        clock.elapsed_ms(Leadership::new(1, 1.into()), start);

        let later = start + Duration::from_secs(9);

        assert_eq!(clock.elapsed_ms(Leadership::new(3, 1.into()), later), 0);
    }
}
