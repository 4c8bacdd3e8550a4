//! Takes a batch to whoever leads, until it has outcomes or nobody can know them.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::request::PendingRequest;
use super::{Committed, SubmitError};
#[cfg(test)]
use crate::planted::Bug;
use crate::sequence::{Batch, BatchHash, BatchResult, Command, Origin, Outcome, SessionId};
use crate::server::codec;
use crate::server::config::Timing;
use crate::server::consensus::{
    Call, CallError, Consensus, ForwardReply, ForwardedBatch, Leader, Reply, left_ms,
};
use crate::server::store::DiskState;
use crate::server::trace::{Span, TRACED_MAX};
use crate::server::types::{Member, NodeId};

/// How long the opening of a session is waited for before it is asked for again.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// A batch's session and number, and up to which number everything is settled.
#[derive(Debug, Clone, Copy)]
pub(super) struct BatchHeader {
    pub(super) session: SessionId,
    pub(super) number: u64,
    pub(super) ack: u64,
}

/// Takes batches to whoever leads.
#[derive(Debug, Clone)]
pub(super) struct Forwarder {
    pub(super) consensus: Consensus,
    pub(super) proposals: mpsc::Sender<ForwardedBatch>,
}

/// What became of a batch.
#[derive(Debug)]
pub(super) enum Delivery {
    /// Everybody has an answer, or waits no more.
    Done,
    /// Its session is over.
    SessionOver {
        /// Those who have no answer: what they ask was not applied.
        not_applied: Vec<PendingRequest>,
    },
}

/// What became of the wish for a session.
#[derive(Debug)]
pub(super) enum OpenSessionResult {
    /// Here it is.
    Opened(SessionId),
    /// Not now, nor soon: a disk stands in the way.
    Disk(SubmitError),
    /// Not now.
    NotYet,
}

impl Forwarder {
    /// Sends the batch until it has outcomes, nobody waits any more, or its session is over.
    pub(super) async fn deliver(
        &self,
        waiting: Vec<PendingRequest>,
        place: BatchHeader,
    ) -> Delivery {
        let mut changes = self.consensus.changes();
        let mut in_flight = InFlightBatch::new(waiting, place);
        while in_flight.has_waiters() {
            let leader = match self.find_leader() {
                Ok(leader) => leader,
                Err(NoLeaderReason::DiskStuck) if in_flight.was_never_appended() => {
                    return in_flight.reject(SubmitError::DiskStuck);
                }
                Err(_) => {
                    self.consensus.wait_for_change(&mut changes).await;
                    continue;
                }
            };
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
                    tracing::debug!(?place, ?leader, "a batch has no answer");
                    in_flight.freeze(batch);
                }
                ForwardReply::NotLeader { .. }
                | ForwardReply::Overloaded
                | ForwardReply::Expired
                | ForwardReply::DiskFull => {
                    tracing::debug!(?place, ?leader, ?reply, "a batch was not taken");
                    in_flight.release_requests();
                }
            }
            // To the next leader at once; to the same one after a moment.
            if self.consensus.leader() == leader {
                self.consensus.wait_for_change(&mut changes).await;
            }
        }
        Delivery::Done
    }

    /// Asks for the origin's session. It gets the same one however often it asks.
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
            _ => OpenSessionResult::NotYet,
        }
    }

    /// Who leads, where it makes sense to send something there: a leader that no quorum answers would refuse, and so may
    /// one that was not heard of lately.
    fn find_leader(&self) -> Result<Leader, NoLeaderReason> {
        let leader = self.consensus.leader();
        if leader != Leader::Unknown && self.consensus.has_leader_contact() {
            return Ok(leader);
        }
        // A disk keeps this node from hearing of its leader, and will for a while: another node can serve.
        if self.consensus.disk().state() == DiskState::Stuck {
            return Err(NoLeaderReason::DiskStuck);
        }
        Err(NoLeaderReason::Unknown)
    }

    /// One send. Unknown: it may have been appended, and may still commit.
    async fn send(&self, leader: &Leader, encoded: EncodedBatch) -> ForwardReply {
        match leader {
            Leader::Local(_) => self.propose(encoded).await,
            Leader::Remote(id, member) => {
                let forwarded = pin!(self.forward(*id, member, encoded));
                // A leader that was replaced may never answer, and nobody can tell whether it had the batch committed.
                match select(
                    forwarded,
                    pin!(self.consensus.wait_for_other_leader(leader)),
                )
                .await
                {
                    Either::Left((reply, _)) => reply,
                    Either::Right(((), _)) => ForwardReply::Unknown,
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
            Ok(_) | Err(CallError::Lost { .. }) => ForwardReply::Unknown,
            Err(CallError::NotSent { .. }) => ForwardReply::NotLeader { leader: None },
        }
    }
}

/// Why nobody is asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NoLeaderReason {
    /// Nobody is known to lead with a quorum.
    Unknown,
    /// The same, and this node's own disk may be why.
    DiskStuck,
}

/// What is sent of a batch.
struct EncodedBatch {
    batch: Bytes,
    traced: Vec<Span>,
    propose_by: Instant,
    /// When the last waiter gives up.
    reply_by: Instant,
}

/// A batch on its way, with those who wait for it.
struct InFlightBatch {
    waiting: Vec<PendingRequest>,
    header: BatchHeader,
    /// Its bytes, once a send of it may have been appended: from then on its number is theirs.
    frozen: Option<Bytes>,
}

impl InFlightBatch {
    fn new(waiting: Vec<PendingRequest>, header: BatchHeader) -> Self {
        Self {
            waiting,
            header,
            frozen: None,
        }
    }

    fn has_waiters(&self) -> bool {
        self.waiting
            .iter()
            .any(|pending| !pending.send_state.is_abandoned())
    }

    /// Whether certainly nothing of it was appended.
    fn was_never_appended(&self) -> bool {
        self.frozen.is_none()
    }

    /// The bytes to send, which no node on the way writes anew. Where nothing was appended so far, those who have given up
    /// are left out; `None` where all have.
    fn prepare_send(&mut self, timing: Timing) -> Option<EncodedBatch> {
        if self.was_never_appended() {
            self.waiting.retain(|pending| pending.send_state.claim());
        }
        let deadlines = || self.waiting.iter().map(|pending| pending.deadline);
        let (first, last) = (deadlines().min()?, deadlines().max()?);
        let (batch, propose_by) = match &self.frozen {
            // What was appended nobody needs to refuse any more: somebody may want to know to the last.
            Some(frozen) => (frozen.clone(), last),
            None => {
                let commands = self.waiting.iter();
                let commands = commands.map(|pending| pending.command.clone());
                (
                    encode(commands.collect(), self.header),
                    propose_by(first, timing),
                )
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

    /// A send of these bytes may have been appended.
    fn freeze(&mut self, batch: Bytes) {
        self.frozen = Some(batch);
    }

    /// The last send was refused. If every one was, its requests may still be given up.
    fn release_requests(&mut self) {
        if self.was_never_appended() {
            self.waiting.retain(|pending| pending.send_state.release());
        }
    }

    fn complete(self, BatchResult { entry, outcomes }: BatchResult) -> Delivery {
        if self.waiting.len() == outcomes.len() {
            for (pending, outcome) in self.waiting.into_iter().zip(outcomes) {
                pending.respond(Ok(Committed { outcome, entry }));
            }
        } else {
            let index = entry.index;
            tracing::error!(index, "a batch came back with another number of outcomes");
            self.waiting
                .into_iter()
                .for_each(PendingRequest::fail_as_unknown);
        }
        Delivery::Done
    }

    fn reject(self, error: SubmitError) -> Delivery {
        for pending in self.waiting {
            pending.respond(Err(error));
        }
        Delivery::Done
    }

    /// The session is over. What was never appended can go with another.
    fn end_session(mut self) -> Delivery {
        self.release_requests();
        let never_appended = self.was_never_appended();
        let (not_applied, lost) = self.waiting.into_iter().partition(|_| never_appended);
        let lost: Vec<PendingRequest> = lost;
        lost.into_iter().for_each(PendingRequest::fail_as_unknown);
        Delivery::SessionOver { not_applied }
    }
}

/// The bytes of a batch.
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

/// When a batch may last be proposed: a little before its first waiter gives up, because a refusal at the last moment must
/// be known while that one can still be told so. What is refused goes again without those who have given up.
fn propose_by(first: Instant, timing: Timing) -> Instant {
    let left = first.saturating_duration_since(Instant::now());
    first - timing.heartbeat().min(left / 4)
}

/// BLAKE3 of the encoded commands, cut to 128 bits.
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
                _permit: Arc::clone(&budget).try_acquire_owned().unwrap(),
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

        let (there, back) = ([one.clone(), two.clone()], [two, one]);
        assert_ne!(hash(&there[..1]), hash(&back[..1]));
        assert_ne!(hash(&there), hash(&back));
    }
}
