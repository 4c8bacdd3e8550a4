//! Delivers batches to the leader, retrying across leader changes.
//!
//! [`Forwarder`] receives a numbered batch from the batcher and encodes it. If this node is the
//! leader, it queues the batch for the proposer. Otherwise it sends the batch as `Call::Forward`
//! through `consensus::peer::pool`, and the leader's RPC server queues it. The forwarder returns
//! each outcome to its waiting request.
//!
//! Once a send may have been appended, the batch is frozen: every retry carries the same bytes and
//! number, so the session applies it at most once. Until then, abandoned requests are removed
//! before each send, and the others can still fail as not applied (I5).
//!
//! Three rules keep outcomes known and failovers short. Without recent contact with a leader that
//! has a quorum, requests wait unsent, so that they fail as not applied. A batch's last chance to
//! be proposed is one heartbeat and two round trips before its deadline, or 25% of the remaining
//! time, so that a rejection still arrives in time. A new leader rejects writes until a quorum has
//! acknowledged it, which a follower cannot observe, so a retry waits for half the time since the
//! request first saw that leader: at least 1 ms, and at most one heartbeat.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::request::PendingRequest;
use super::{Committed, SubmitError};
use crate::codec;
use crate::config::Timing;
use crate::consensus::{
    Call, CallError, Consensus, ForwardReply, ForwardedBatch, Leader, Reply, left_ms,
};
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::table::{Batch, BatchHash, BatchResult, Command, Origin, Outcome, SessionId};
use crate::telemetry::trace::{Span, TRACED_MAX};
use crate::types::{Member, NodeId};

/// How long to wait for a session to open before retrying.
/// Not reached: a lost leader is detected sooner.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// A batch's session and number, and the number up to which all batches are complete.
#[derive(Debug, Clone, Copy)]
pub(super) struct BatchHeader {
    pub(super) session: SessionId,
    pub(super) number: u64,
    pub(super) ack: u64,
}

/// The component that sends batches to the leader and retries them.
#[derive(Debug, Clone)]
pub(super) struct Forwarder {
    pub(super) consensus: Consensus,
    pub(super) proposals: mpsc::Sender<ForwardedBatch>,
}

/// The result of delivering a batch.
#[derive(Debug)]
pub(super) enum Delivery {
    /// Every request has a result or has been abandoned.
    Done,
    /// The batch's session has ended.
    SessionOver {
        /// Requests that were certainly not applied and can be retried in a new session.
        not_applied: Vec<PendingRequest>,
    },
}

/// The result of one attempt to open a session.
#[derive(Debug)]
pub(super) enum OpenSessionResult {
    /// The session is open.
    Opened(SessionId),
    /// A full or stuck disk prevents it, probably for some time.
    Disk(SubmitError),
    /// The attempt failed and should be retried.
    NotYet,
}

impl Forwarder {
    /// Sends the batch until it has outcomes, all its requests are abandoned, or its session ends.
    pub(super) async fn deliver(
        &self,
        waiting: Vec<PendingRequest>,
        header: BatchHeader,
    ) -> Delivery {
        let mut changes = self.consensus.changes();
        let mut in_flight = InFlightBatch::new(waiting, header);
        let mut is_waiting_for_leader = false;
        while in_flight.has_waiters() {
            let leader = match self.find_leader() {
                Ok(leader) => leader,
                Err(NoLeaderReason::DiskStuck) if in_flight.was_never_appended() => {
                    return in_flight.reject(SubmitError::DiskStuck);
                }
                Err(reason) => {
                    if !is_waiting_for_leader {
                        tracing::debug!(
                            ?header,
                            ?reason,
                            "holding a batch until a leader is in contact"
                        );
                    }
                    is_waiting_for_leader = true;
                    self.consensus.wait_for_change(&mut changes).await;
                    continue;
                }
            };
            is_waiting_for_leader = false;
            let Some(encoded) = in_flight.prepare_send(self.consensus.timing()) else {
                continue;
            };
            let batch = encoded.batch.clone();
            let reply = self.send(&leader, encoded).await;
            match reply {
                ForwardReply::Applied(result) => return in_flight.complete(result),
                ForwardReply::Stale => return in_flight.end_session(),
                ForwardReply::DiskFull if in_flight.was_never_appended() => {
                    return in_flight.reject(SubmitError::DiskFull);
                }
                #[cfg(test)]
                ForwardReply::Unknown if Bug::BatchRenumbered.is_injected() => {
                    return in_flight.end_session();
                }
                ForwardReply::Unknown => {
                    tracing::debug!(?header, ?leader, "no response to forwarded batch");
                    in_flight.freeze(batch);
                }
                ForwardReply::NotLeader { .. }
                | ForwardReply::Overloaded
                | ForwardReply::Expired
                | ForwardReply::DiskFull => {
                    tracing::debug!(
                        ?header,
                        ?leader,
                        ?reply,
                        may_be_applied = !in_flight.was_never_appended(),
                        "leader rejected forwarded batch"
                    );
                    in_flight.release_requests();
                }
            }
            // Retry immediately with a new leader, but pause before retrying the same one.
            if self.consensus.leader() == leader {
                self.consensus.wait_for_change(&mut changes).await;
            }
        }
        Delivery::Done
    }

    /// Requests a session for `origin`. Repeated requests return the same session.
    pub(super) async fn open_session(&self, origin: Origin) -> OpenSessionResult {
        let leader = match self.find_leader() {
            Ok(leader) => leader,
            Err(NoLeaderReason::DiskStuck) => {
                return OpenSessionResult::Disk(SubmitError::DiskStuck);
            }
            Err(NoLeaderReason::Unknown) => return OpenSessionResult::NotYet,
        };
        let no_session = BatchHeader {
            session: SessionId::NONE,
            number: 0,
            ack: 0,
        };
        let batch = encode(vec![Command::OpenSession { origin }], no_session);
        let until = Instant::now() + OPEN_TIMEOUT;
        let encoded = EncodedBatch {
            batch,
            traced: Vec::new(),
            propose_by: until,
            reply_by: until,
        };
        match self.send(&leader, encoded).await {
            ForwardReply::Applied(BatchResult { outcomes, .. }) => match *outcomes {
                [
                    Outcome::Opened {
                        session: Some(opened),
                    },
                ] => OpenSessionResult::Opened(opened),
                _ => OpenSessionResult::NotYet,
            },
            ForwardReply::DiskFull => OpenSessionResult::Disk(SubmitError::DiskFull),
            reply => {
                tracing::debug!(?leader, ?reply, "batch session not opened; retrying");
                OpenSessionResult::NotYet
            }
        }
    }

    /// Returns the leader if this node has recent contact with it. A leader without a quorum would
    /// reject the batch, and so might one that has been silent.
    fn find_leader(&self) -> Result<Leader, NoLeaderReason> {
        let leader = self.consensus.leader();
        if leader != Leader::Unknown && self.consensus.has_leader_contact() {
            return Ok(leader);
        }
        if self.consensus.is_blocked_by_disk() {
            return Err(NoLeaderReason::DiskStuck);
        }
        Err(NoLeaderReason::Unknown)
    }

    /// Sends the batch once. `ForwardReply::Unknown` means that it may have been appended and may
    /// still commit.
    async fn send(&self, leader: &Leader, encoded: EncodedBatch) -> ForwardReply {
        match leader {
            Leader::Local(_) => self.propose(encoded).await,
            Leader::Remote(id, member) => {
                let forwarded = pin!(self.forward(*id, member, encoded));
                // A deposed leader may never respond, so stop waiting once another leader is known.
                // The batch may or may not have committed.
                match select(
                    forwarded,
                    pin!(self.consensus.wait_for_other_leader(leader)),
                )
                .await
                {
                    Either::Left((reply, _)) => reply,
                    Either::Right(((), _)) => {
                        tracing::debug!(
                            peer = %id,
                            "leader was replaced before it responded to a batch"
                        );
                        ForwardReply::Unknown
                    }
                }
            }
            Leader::Unknown => ForwardReply::NotLeader { leader: None },
        }
    }

    async fn propose(&self, encoded: EncodedBatch) -> ForwardReply {
        let (reply, response) = oneshot::channel();
        if self
            .proposals
            .try_send(ForwardedBatch {
                batch: encoded.batch,
                deadline: encoded.propose_by,
                required: None,
                traced: encoded.traced,
                reply,
            })
            .is_err()
        {
            return ForwardReply::Overloaded;
        }
        response.await.unwrap_or(ForwardReply::Unknown)
    }

    async fn forward(&self, id: NodeId, member: &Member, encoded: EncodedBatch) -> ForwardReply {
        self.consensus.metrics().raft.forwarded();
        let call = Call::Forward {
            batch: encoded.batch,
            left_ms: left_ms(encoded.propose_by),
            traced: encoded.traced,
        };
        let result = self.consensus.call(id, member, call, encoded.reply_by);
        match result.await {
            Ok(Reply::Forward(reply)) => reply,
            Ok(_) => ForwardReply::Unknown,
            Err(error) => {
                tracing::debug!(peer = %id, %error, "cannot forward a batch");
                match error {
                    CallError::Lost { .. } => ForwardReply::Unknown,
                    CallError::NotSent { .. } => ForwardReply::NotLeader { leader: None },
                }
            }
        }
    }
}

/// The reason why there is no leader to send to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NoLeaderReason {
    /// No leader with a quorum is known.
    Unknown,
    /// No leader with a quorum is known, possibly because this node's disk is stuck.
    DiskStuck,
}

/// The bytes, trace spans and deadlines for one send of a batch.
struct EncodedBatch {
    batch: Bytes,
    traced: Vec<Span>,
    propose_by: Instant,
    /// The latest deadline of the batch's requests.
    reply_by: Instant,
}

/// A batch being delivered, with its waiting requests.
struct InFlightBatch {
    waiting: Vec<PendingRequest>,
    header: BatchHeader,
    /// The batch's bytes, once a send may have been appended. From then on, its number must carry
    /// exactly these bytes.
    frozen: Option<Bytes>,
}

impl InFlightBatch {
    fn new(waiting: Vec<PendingRequest>, header: BatchHeader) -> Self {
        debug_assert!(
            header.ack < header.number,
            "a batch that acknowledges itself would be stale"
        );
        Self {
            waiting,
            header,
            frozen: None,
        }
    }

    fn commands(&self) -> impl Iterator<Item = &Command> {
        self.waiting.iter().flat_map(PendingRequest::commands)
    }

    fn has_waiters(&self) -> bool {
        self.waiting
            .iter()
            .any(|pending| !pending.send_state.is_abandoned())
    }

    /// Returns true if no send of this batch can have been appended.
    fn was_never_appended(&self) -> bool {
        self.frozen.is_none()
    }

    /// Encodes the batch for the next send. No node re-encodes these bytes. Unless the batch is
    /// frozen, this omits abandoned requests and returns `None` if none remain.
    fn prepare_send(&mut self, timing: Timing) -> Option<EncodedBatch> {
        if self.was_never_appended() {
            self.waiting.retain(|pending| pending.send_state.claim());
        }
        let deadlines = || self.waiting.iter().map(|pending| pending.deadline);
        let first = deadlines().min()?;
        let last = deadlines().max()?;
        let (batch, propose_by) = match &self.frozen {
            // The batch may already be in the log, so an early rejection gains nothing. Keep trying
            // until the last deadline.
            Some(frozen) => (frozen.clone(), last),
            None => {
                let mut commands = Vec::with_capacity(self.waiting.len());
                commands.extend(self.commands().cloned());
                (encode(commands, self.header), propose_by(first, timing))
            }
        };
        let traced = self.waiting.iter().filter_map(|pending| pending.traced);
        Some(EncodedBatch {
            batch,
            traced: traced.take(TRACED_MAX).collect(),
            propose_by,
            reply_by: last,
        })
    }

    /// Records that a send of these bytes may have been appended.
    fn freeze(&mut self, batch: Bytes) {
        // Clones of `Bytes` share their buffer, so the addresses suffice.
        debug_assert!(
            self.frozen
                .as_ref()
                .is_none_or(|frozen| frozen.as_ptr_range() == batch.as_ptr_range()),
            "I5: a frozen batch must be sent with the same bytes"
        );
        self.frozen = Some(batch);
    }

    /// Handles a rejected send. If no send can have been appended, returns the requests to the
    /// queued state, so that abandoning them counts as not applied.
    fn release_requests(&mut self) {
        if self.was_never_appended() {
            self.waiting.retain(|pending| pending.send_state.release());
        }
    }

    fn complete(self, BatchResult { entry, outcomes }: BatchResult) -> Delivery {
        if self.commands().count() == outcomes.len() {
            let mut outcomes = outcomes.into_iter();
            let mut waiting = self.waiting.into_iter();
            while let Some((pending, outcome)) = waiting.next().zip(outcomes.next()) {
                if pending.follow_up.is_some() {
                    outcomes.next();
                }
                pending.respond(Ok(Committed { outcome, entry }));
            }
        } else {
            let index = entry.index;
            tracing::error!(index, "outcome count does not match the batch size");
            self.waiting
                .into_iter()
                .for_each(PendingRequest::fail_as_unknown);
        }
        Delivery::Done
    }

    /// Fails all requests as not applied.
    fn reject(self, error: SubmitError) -> Delivery {
        debug_assert!(
            self.was_never_appended(),
            "I5: a batch that may have been appended has an unknown outcome"
        );
        for pending in self.waiting {
            pending.respond(Err(error));
        }
        Delivery::Done
    }

    /// Handles the end of the session. Returns the requests for a retry if the batch was never
    /// appended, and otherwise fails them with an unknown outcome.
    fn end_session(mut self) -> Delivery {
        self.release_requests();
        let header = self.header;
        let requests = self.waiting.len();
        if self.was_never_appended() {
            tracing::debug!(
                ?header,
                requests,
                "session ended; retrying a batch in the next one"
            );
            return Delivery::SessionOver {
                not_applied: self.waiting,
            };
        }
        // A new session could not recognize the batch, and might apply it a second time.
        tracing::debug!(
            ?header,
            requests,
            "session ended; the outcome of a batch stays unknown"
        );
        for pending in self.waiting {
            pending.fail_as_unknown();
        }
        Delivery::SessionOver {
            not_applied: Vec::new(),
        }
    }
}

/// Encodes a batch with its header and the hash of its commands.
pub(super) fn encode(commands: Vec<Command>, header: BatchHeader) -> Bytes {
    let BatchHeader {
        session,
        number,
        ack,
    } = header;
    let batch = Batch {
        session,
        number,
        ack,
        hash: hash(&commands),
        commands,
    };
    codec::encode(&batch).into()
}

/// Returns the latest time at which the leader may propose a batch: shortly before its earliest
/// deadline, so that a last-moment rejection still reaches that request. A rejected batch is sent
/// again without its abandoned requests.
fn propose_by(first: Instant, timing: Timing) -> Instant {
    let left = first.saturating_duration_since(Instant::now());
    first - timing.reply_time().min(left / 4)
}

/// Returns the BLAKE3 hash of the encoded commands, truncated to 128 bits.
fn hash(commands: &[Command]) -> BatchHash {
    let full = blake3::hash(&codec::encode(&commands));
    let mut short = [0; 16];
    for (to, from) in short.iter_mut().zip(full.as_bytes()) {
        *to = *from;
    }
    BatchHash(short)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::Semaphore;

    use super::*;

    #[test]
    fn batch_carries_a_limited_number_of_trace_spans() {
        let span = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".parse();
        let encoded = |recorded| {
            let budget = Arc::new(Semaphore::new(1_000));
            let pending = |number| PendingRequest {
                command: Command::Advance {
                    sequence: "p".parse().unwrap(),
                    to: 1,
                },
                follow_up: None,
                permit: Arc::clone(&budget).try_acquire_owned().unwrap(),
                deadline: Instant::now(),
                send_state: Arc::default(),
                traced: (number < recorded).then(|| span.unwrap()),
                reply: oneshot::channel().0,
            };
            let header = BatchHeader {
                session: SessionId::NONE,
                number: 1,
                ack: 0,
            };
            let mut in_flight = InFlightBatch::new((0..100).map(pending).collect(), header);
            in_flight.prepare_send(Timing::default()).unwrap()
        };

        assert_eq!(encoded(3).traced, [span.unwrap(); 3]);
        assert_eq!(encoded(100).traced.len(), TRACED_MAX);
    }

    #[test]
    fn batch_hash_depends_on_commands_and_their_order() {
        let one = Command::Advance {
            sequence: "p".parse().unwrap(),
            to: 1,
        };
        let two = Command::Advance {
            sequence: "p".parse().unwrap(),
            to: 2,
        };

        let there = [one.clone(), two.clone()];
        let back = [two, one];
        assert_ne!(hash(&there[..1]), hash(&back[..1]));
        assert_ne!(hash(&there), hash(&back));
    }
}
