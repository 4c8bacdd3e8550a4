//! The RPC server of the peer port: serves one peer's calls concurrently and replies in completion
//! order.
//!
//! The listener hands over a connection after its handshake. Each frame is decoded as a `Call`,
//! checked against the caller's identity (I12) and dispatched to the `PeerService`, which
//! `consensus::inbound` implements. A forwarded batch goes into the proposer's queue, and its
//! outcome is sent back as the reply.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::unfold;
use futures::{Stream, TryStreamExt};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::channel::write;
use super::frame::{
    Connection, FRAME_BYTES_MAX, IN_FLIGHT_MAX, Limits, PING, RequestReader, ping, tagged, untag,
};
use super::handler::{ForwardedBatch, PeerService};
use super::messages::{Call, ForwardReply, PeerIdentity, ReadIndexReply, Reply};
use super::pings::accept_pause;
use crate::telemetry::trace::Span;
use crate::types::NodeId;
use crate::{codec, host};

/// Maximum number of calls served concurrently per connection. It exceeds the caller's in-flight
/// limit, so that pings are always read. At the limit, the node stops reading from the peer.
/// Test: `calls_beyond_the_limit_are_not_read`.
pub(crate) const SERVED_MAX: usize = IN_FLIGHT_MAX + 64;
/// Maximum number of replies queued for the socket. At the limit, the node stops reading from the
/// peer.
/// Test: `server_stops_reading_from_a_peer_that_reads_no_replies`.
const QUEUE_MAX: usize = 64;

/// Serves a peer's calls. Returns the error that ended the connection.
pub(super) async fn serve<S: PeerService>(
    connection: Connection,
    service: S,
    from: PeerIdentity,
    limits: Limits,
) -> io::Result<()> {
    let Connection { reader, writer, .. } = connection;
    let (replies, queued) = mpsc::channel(QUEUE_MAX);
    let reader = RequestReader::new(reader, limits.silence);
    let served = frames(reader).try_for_each_concurrent(SERVED_MAX, |frame| {
        let service = &service;
        let replies = &replies;
        async move {
            let reply = handle_frame(service, from, frame).await?;
            let sent = replies.send(reply).await;
            sent.map_err(|_closed| io::ErrorKind::BrokenPipe.into())
        }
    });
    tokio::select! {
        ended = served => ended,
        ended = write(writer, queued, limits.silence) => Err(io::Error::other(ended)),
    }
}

/// Yields the frames of a connection. Yields an error if it closes or stays idle for too long, so
/// that the calls in progress are cancelled.
fn frames(reader: RequestReader) -> impl Stream<Item = io::Result<Bytes>> {
    unfold(reader, |mut reader| async move {
        let frame = reader.next().await;
        Some((frame, reader))
    })
}

async fn handle_frame<S: PeerService>(
    service: &S,
    from: PeerIdentity,
    frame: Bytes,
) -> io::Result<Bytes> {
    if let Some(acceptance) = accept_pause(&frame) {
        return Ok(acceptance);
    }
    let (id, body) = untag(frame)?;
    if id == PING {
        return Ok(ping());
    }
    let call = codec::decode::<Call, FRAME_BYTES_MAX>(&body)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    // Repeat the peer identity check (I12). Since the handshake, the membership may have assigned
    // the peer's id to another incarnation.
    let reply = match service.incarnation_of(from.node) {
        Some(known) if known != from.incarnation => failed(format_args!(
            "node {} now has a different data directory",
            from.node
        )),
        // The peer learns the reason from the handshake when it reconnects.
        None if service.has_removed(from.node) => {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        _ => dispatch(service, from.node, call).await,
    };
    tagged(id, &reply)
        .or_else(|too_long| tagged(id, &failed(too_long)))
        .map_err(io::Error::other)
}

async fn dispatch<S: PeerService>(service: &S, from: NodeId, call: Call) -> Reply {
    match call {
        Call::Vote(call) => match service.vote(call.into()).await {
            Ok(response) => Reply::Vote(response.into()),
            Err(error) => failed(error),
        },
        Call::PreVote(call) => match service.pre_vote(call.into()).await {
            Ok(response) => Reply::PreVote(response.into()),
            Err(error) => failed(error),
        },
        Call::TransferLeader(call) => match service.transfer_leader(call.into()).await {
            Ok(response) => Reply::TransferLeader(response.into()),
            Err(error) => failed(error),
        },
        Call::Forward {
            batch,
            left_ms,
            traced,
        } => {
            let deadline = Instant::now() + Duration::from_millis(left_ms.into());
            Reply::Forward(forward(service, batch, deadline, traced).await)
        }
        Call::ReadIndex { left_ms } => {
            let within = Duration::from_millis(left_ms.into());
            let confirmation = timeout(within, service.read_index(within)).await;
            Reply::ReadIndex(confirmation.unwrap_or(ReadIndexReply::Unconfirmed))
        }
        Call::LatestLeadership => match service.latest_leadership().await {
            Some(latest) => Reply::LatestLeadership(latest.into()),
            None => failed("raft has stopped"),
        },
        Call::LeaderPriority => Reply::LeaderPriority(service.leader_priority()),
        Call::Connectivity => Reply::Connectivity(service.connectivity()),
        Call::Warnings => Reply::Warnings(service.warnings()),
        Call::LeaderReport => Reply::LeaderReport(service.leader_report()),
        Call::HasGivenWay => Reply::HasGivenWay(service.has_given_way()),
        Call::Rates => Reply::Rates(service.rates()),
        Call::ElectionAge { term } => Reply::ElectionAge {
            age_ms: service.election_age_ms(term),
        },
        Call::Sentinel => Reply::Sentinel(service.sentinel_addresses()),
        Call::Clock => Reply::Clock {
            unix_ms: host::unix_ms(),
        },
        Call::Status => Reply::Status(service.status()),
        call @ (Call::RequestLeaderTransfer { .. }
        | Call::ChangeMember { .. }
        | Call::CheckLevel { .. }
        | Call::LeaseCached { .. }
        | Call::Positions { .. }) => service.serve_as_leader(from, call).await,
        Call::Announce {
            node,
            member,
            left_ms,
        } => {
            let within = Duration::from_millis(left_ms.into());
            let done = service.announce(node, member, within).await;
            Reply::Announce { done }
        }
        Call::Cluster { left_ms } => {
            let within = Duration::from_millis(left_ms.into());
            match timeout(within, service.cluster(within)).await {
                Ok(view) => Reply::Cluster(view),
                Err(elapsed) => failed(elapsed),
            }
        }
    }
}

async fn forward<S: PeerService>(
    service: &S,
    batch: Bytes,
    deadline: Instant,
    traced: Vec<Span>,
) -> ForwardReply {
    let (reply, outcome) = oneshot::channel();
    let forwarded = ForwardedBatch {
        batch,
        deadline,
        required: None,
        traced,
        reply,
    };
    match service.forwards().try_send(forwarded) {
        Ok(()) => {}
        // A closed queue means that this node is shutting down and another node will lead.
        Err(TrySendError::Full(_) | TrySendError::Closed(_)) => return ForwardReply::Overloaded,
    }
    // The proposer replies to every batch, at the latest shortly after its deadline.
    outcome.await.unwrap_or(ForwardReply::Unknown)
}

fn failed(reason: impl ToString) -> Reply {
    Reply::Failed {
        reason: reason.to_string(),
    }
}
