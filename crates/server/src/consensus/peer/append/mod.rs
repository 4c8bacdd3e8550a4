//! Pipelined log replication (AppendEntries): the wire format and the follower's side.
//!
//! The leader (`sender`) sends appends without waiting for replies. The follower decodes and
//! validates each one and passes it to Raft in arrival order. Raft writes the entries to the log
//! store, and the follower replies once they are durable.
//!
//! openraft opens many streams over one connection, one at a time, and may drop any of them midway.
//! Each heartbeat is a stream of its own. Every request therefore carries its stream number, and
//! every reply carries its request id. The follower merges consecutive streams into one Raft stream
//! for as long as Raft accepts the requests. Once Raft rejects a request, no further request of
//! that stream is passed to Raft.

mod heartbeats;
mod lag_limit;
mod sender;

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::pending;
use futures::stream::{BoxStream, unfold};
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

pub(super) use self::heartbeats::Heartbeats;
pub(crate) use self::lag_limit::LagLimit;
pub(super) use self::lag_limit::StreamProgress;
pub(in crate::consensus) use self::sender::send;
pub(super) use self::sender::{StreamItem, receive};

use super::channel::write;
use super::frame::{
    Connection, FRAME_BYTES_MAX, IN_FLIGHT_MAX, Limits, PING, PING_BYTES_MAX, RequestReader, ping,
    tagged, untag,
};
use super::handler::PeerService;
use super::messages::PeerIdentity;
use super::pings::accept_pause;
use crate::codec;
use crate::formats::{EntryFormat, LogIdFormat, MembershipFormatError, VoteFormat};
use crate::types::{Entry, LogId, TypeConfig, Vote};

/// Maximum number of in-flight requests per stream. Raft queues the same number. At the limit,
/// openraft waits.
/// Test: `appends_are_pipelined_up_to_the_limit`.
const STREAM_IN_FLIGHT_MAX: usize = 64;
/// Maximum number of requests per connection that wait for Raft. It exceeds the sender's in-flight
/// limit, so that the follower still reads pings. At the limit, the node stops reading from the
/// peer.
/// Test: `appends_beyond_the_count_limit_are_not_read`.
pub(crate) const SERVED_MAX: usize = IN_FLIGHT_MAX + STREAM_IN_FLIGHT_MAX;
/// Maximum bytes per connection that wait for Raft. It exceeds what one stream and the streams
/// dropped before it have in flight. At the limit, the node stops reading from the peer.
/// Test: `appends_beyond_the_byte_limit_are_not_read`.
pub(crate) const SERVED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The wire format of Raft's AppendEntries request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Append {
    stream: u64,
    vote: VoteFormat,
    prev_log_id: Option<LogIdFormat>,
    leader_commit: Option<LogIdFormat>,
    entries: Vec<EntryFormat>,
}

/// The follower's reply to an [`Append`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendReply {
    /// The follower's log matches the leader's up to this entry, and is durable.
    Matching(Option<LogIdFormat>),
    /// The follower does not have this entry, the request's `prev_log_id`. The stream ends.
    Conflict(LogIdFormat),
    /// The follower has seen a newer leader or candidate. The stream ends.
    HigherVote(VoteFormat),
    /// The request was not passed to Raft because an earlier request of the stream was rejected.
    Stopped,
}

impl Append {
    /// Converts a request to the wire format. Its batches are shared, not copied.
    pub(crate) fn new(stream: u64, request: &AppendEntriesRequest<TypeConfig>) -> Self {
        Self {
            stream,
            vote: request.vote.into(),
            prev_log_id: request.prev_log_id.map(Into::into),
            leader_commit: request.leader_commit.map(Into::into),
            entries: request.entries.iter().map(Into::into).collect(),
        }
    }

    /// Converts to openraft's request. Rejects a request that no leader can have sent, because
    /// openraft assumes valid input.
    pub(crate) fn into_request(
        self,
    ) -> Result<AppendEntriesRequest<TypeConfig>, AppendFormatError> {
        let entries = self
            .entries
            .into_iter()
            .map(TryInto::try_into)
            .collect::<Result<Vec<Entry>, MembershipFormatError>>()?;
        let prev_log_id = self.prev_log_id.map(LogId::from);
        let mut next = prev_log_id.map_or(0, |prev| prev.index().saturating_add(1));
        for entry in &entries {
            if entry.index() != next {
                return Err(AppendFormatError::Gap {
                    expected: next,
                    found: entry.index(),
                });
            }
            next = next.saturating_add(1);
        }
        let vote = Vote::from(self.vote);
        let leader_commit = self.leader_commit.map(LogId::from);
        Ok(AppendEntriesRequest {
            vote,
            prev_log_id,
            entries,
            // With the commit index of a later leadership, this node could apply entries that were
            // overwritten, which would break determinism (I8).
            leader_commit: leader_commit.filter(|id| id.committed_leader_id() <= vote.leader_id()),
        })
    }
}

/// An error for an append that no correct leader sends.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AppendFormatError {
    /// The entry indexes are not consecutive.
    #[error("log entries are not consecutive: expected index {expected}, found {found}")]
    Gap {
        /// The expected index.
        expected: u64,
        /// The received index.
        found: u64,
    },
    /// An entry contains an invalid membership.
    #[error(transparent)]
    Membership(#[from] MembershipFormatError),
}

impl From<AppendResult<TypeConfig>> for AppendReply {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(matching) => Self::Matching(matching.map(Into::into)),
            Err(AppendError::Conflict { log_id: prev, .. }) => Self::Conflict(prev.into()),
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

/// Passes a peer's appends to Raft and replies to them. Returns the error that ended the
/// connection.
pub(super) async fn serve<S: PeerService>(
    connection: Connection,
    service: S,
    from: PeerIdentity,
    limits: Limits,
) -> io::Result<()> {
    let Connection { reader, writer, .. } = connection;
    let (replies, frames) = mpsc::channel(STREAM_IN_FLIGHT_MAX);
    let receiver = Receiver {
        reader: RequestReader::new(reader, limits.silence),
        replies,
        service,
        from,
        raft_stream: None,
        current: 0,
        stopped: 0,
    };
    tokio::select! {
        ended = receiver.run() => ended,
        ended = write(writer, frames, limits.silence) => Err(io::Error::other(ended)),
    }
}

/// The follower's end of an append connection.
struct Receiver<S> {
    reader: RequestReader,
    replies: mpsc::Sender<Bytes>,
    service: S,
    from: PeerIdentity,
    /// The stream into Raft. It is opened by the first request, and reopened after a rejection.
    raft_stream: Option<RaftStream>,
    /// The number of the leader's stream that was read last. Stream numbers increase.
    current: u64,
    /// Requests with a stream number up to and including this one are no longer passed to Raft.
    stopped: u64,
}

/// An open append stream into the local Raft.
struct RaftStream {
    requests: mpsc::Sender<AppendEntriesRequest<TypeConfig>>,
    results: BoxStream<'static, Option<AppendResult<TypeConfig>>>,
    /// The requests that wait for a result from Raft, oldest first.
    in_flight: VecDeque<InFlightAppend>,
    /// The total size of the requests in `in_flight`.
    in_flight_bytes: usize,
}

#[derive(Debug, Clone, Copy)]
struct InFlightAppend {
    id: u64,
    stream: u64,
    bytes: usize,
}

enum Event {
    Frame(Bytes),
    Result(AppendResult<TypeConfig>),
}

impl<S: PeerService> Receiver<S> {
    async fn run(mut self) -> io::Result<()> {
        loop {
            match self.next().await? {
                Event::Frame(frame) => self.handle_frame(frame).await?,
                Event::Result(result) => self.handle_result(result).await?,
            }
        }
    }

    async fn next(&mut self) -> io::Result<Event> {
        let has_capacity = self
            .raft_stream
            .as_ref()
            .is_none_or(RaftStream::has_capacity);
        let result = async {
            match &mut self.raft_stream {
                Some(raft_stream) => raft_stream.results.next().await.flatten(),
                None => pending().await,
            }
        };
        tokio::select! {
            result = result => {
                result.map(Event::Result).ok_or_else(|| io::Error::other("raft has stopped"))
            }
            frame = self.reader.next(), if has_capacity => {
                frame.map(Event::Frame)
            }
        }
    }

    /// Replies to a ping, or decodes an append and passes it to Raft.
    async fn handle_frame(&mut self, frame: Bytes) -> io::Result<()> {
        if let Some(acceptance) = accept_pause(&frame) {
            return self.send(acceptance).await;
        }
        let (id, body) = untag(frame.clone())?;
        if id == PING {
            // The padding lets the sender's path check cover both directions.
            let is_echoed = frame.len() <= PING_BYTES_MAX;
            return self.send(if is_echoed { frame } else { ping() }).await;
        }
        let append = codec::decode::<Append, FRAME_BYTES_MAX>(&body).map_err(invalid)?;
        let stream = append.stream;
        if stream <= self.stopped {
            return self.send_reply(id, &AppendReply::Stopped).await;
        }
        if stream != self.current {
            self.current = stream;
            self.check_incarnation()?;
        }
        let request = append.into_request().map_err(invalid)?;
        let raft_stream = self
            .raft_stream
            .get_or_insert_with(|| RaftStream::start(&self.service));
        raft_stream.in_flight_bytes += body.len();
        raft_stream.in_flight.push_back(InFlightAppend {
            id,
            stream,
            bytes: body.len(),
        });
        // The queue cannot be full: its capacity equals the in-flight limit.
        let enqueued = raft_stream.requests.try_send(request);
        enqueued.map_err(|_closed| io::Error::other("raft has stopped"))
    }

    /// Replies to the oldest in-flight request. A rejection stops that request's stream and every
    /// stream read since.
    async fn handle_result(&mut self, result: AppendResult<TypeConfig>) -> io::Result<()> {
        let Some(raft_stream) = &mut self.raft_stream else {
            return Ok(());
        };
        let Some(oldest) = raft_stream.in_flight.pop_front() else {
            return Err(io::Error::other(
                "raft returned a result with no append in flight",
            ));
        };
        raft_stream.in_flight_bytes -= oldest.bytes;
        let mut stopped = VecDeque::new();
        if result.is_err() {
            stopped = std::mem::take(&mut raft_stream.in_flight);
            self.stopped = stopped.back().unwrap_or(&oldest).stream;
            self.raft_stream = None;
        }
        self.send_reply(oldest.id, &result.into()).await?;
        for in_flight in stopped {
            self.send_reply(in_flight.id, &AppendReply::Stopped).await?;
        }
        Ok(())
    }

    /// Repeats the peer identity check (I12). Since the handshake, the membership may have assigned
    /// the peer's id to another incarnation.
    fn check_incarnation(&self) -> io::Result<()> {
        match self.service.incarnation_of(self.from.node) {
            Some(known) if known != self.from.incarnation => Err(io::Error::other(
                "the peer's node id now belongs to a different data directory",
            )),
            _ => Ok(()),
        }
    }

    async fn send_reply(&mut self, id: u64, answer: &AppendReply) -> io::Result<()> {
        self.send(tagged(id, answer).map_err(invalid)?).await
    }

    async fn send(&mut self, frame: Bytes) -> io::Result<()> {
        self.replies
            .send(frame)
            .await
            .map_err(|_closed| io::ErrorKind::BrokenPipe.into())
    }
}

impl RaftStream {
    fn start<S: PeerService>(service: &S) -> Self {
        let (requests, queued) = mpsc::channel(SERVED_MAX);
        let queued = unfold(queued, |mut queued| async move {
            queued.recv().await.map(|request| (request, queued))
        });
        // An error here means that Raft has stopped, which the node detects and reports separately.
        let results = service.append(queued).map(Result::ok).boxed();
        Self {
            requests,
            results,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
        }
    }

    fn has_capacity(&self) -> bool {
        self.in_flight.len() < SERVED_MAX && self.in_flight_bytes < SERVED_BYTES_MAX
    }
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
