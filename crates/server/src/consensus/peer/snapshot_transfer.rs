//! Snapshot transfer, both sides. The sender writes a header and then the file in chunks, and the
//! receiver sends one reply.
//!
//! Neither side holds more than a few chunks in memory, and a slow disk slows the sender through
//! TCP backpressure. A file that does not match the header's checksum never reaches Raft. The
//! receiver rejects it, and the sender retries.
//!
//! The sender checks its own file as it reads it. Only that check makes the store replace the file,
//! because a rejection can have many other causes.

use std::io;
use std::pin::pin;
use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select};
use futures::{SinkExt, StreamExt};
use openraft::errors::{NetworkError, StreamingError, Unreachable};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tracing::{info, warn};

use super::dial;
use super::frame::{Connection, FRAME_BYTES_MAX, FrameReader, FrameWriter, Limits};
use super::handler::{PeerService, Snapshot};
use super::handshake;
use super::link::Destination;
use super::messages::PeerIdentity;
use crate::codec;
use crate::formats::{LogIdFormat, StoredMembershipFormat, VoteFormat};
use crate::store::SnapshotReader;
use crate::types::{SnapshotMeta, TypeConfig, Vote};

/// Maximum chunk size. It is small enough for a chunk to arrive within the timeout even on a slow
/// link.
/// Test: `snapshot_chunks_respect_the_size_limit`.
pub(crate) const CHUNK_BYTES_MAX: usize = 64 * 1024;
/// How long the receiver waits for the next chunk. The sender may have to read it from a slow disk.
/// The transfer then ends and releases its permit.
/// Test: `stalled_snapshot_sender_is_disconnected_and_its_permit_released`.
const CHUNK_WAIT_MAX: Duration = Duration::from_secs(10);

/// The first frame of a transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotHeader {
    pub(crate) vote: VoteFormat,
    pub(crate) last_log_id: Option<LogIdFormat>,
    pub(crate) membership: StoredMembershipFormat,
    pub(crate) length: u64,
    pub(crate) checksum: [u8; 32],
}

/// The receiver's only frame.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SnapshotReply {
    /// Raft has accepted the snapshot, or ignored it because `vote` is newer than the sender's.
    Installed {
        /// The receiver's vote.
        vote: VoteFormat,
    },
    /// The snapshot was incomplete or invalid, or could not be stored. Nothing changed.
    Refused { reason: String },
}

impl SnapshotHeader {
    pub(crate) fn new(vote: Vote, snapshot: &Snapshot) -> Self {
        Self {
            vote: vote.into(),
            last_log_id: snapshot.meta.last_log_id.map(Into::into),
            membership: (&snapshot.meta.last_membership).into(),
            length: snapshot.snapshot.length(),
            checksum: snapshot.snapshot.checksum(),
        }
    }
}

/// Sends a snapshot over a dedicated connection, with `step` as the timeout of each step. Returns
/// the receiver's vote. Holds `in_progress` from the time at which the receiver accepts the
/// connection.
///
/// Every error makes openraft retry, with the snapshot that is current by then.
pub(super) async fn send(
    destination: Destination,
    vote: Vote,
    snapshot: Snapshot,
    step: Duration,
    in_progress: Weak<()>,
) -> Result<Vote, StreamingError<TypeConfig>> {
    let peer_auth = &destination.peer_auth;
    let address = &destination.address;
    let hello = destination.hello;
    let limits = destination.limits;
    let file = snapshot.snapshot.open().await;
    let file = file.map_err(|error| read_error(&error))?;
    let dialed = async {
        let socket = dial::connect(peer_auth, address, hello, limits).await?;
        handshake::greet(socket, peer_auth, address, hello, limits.handshake).await
    };
    let dialed = dialed.await;
    let (connection, _boot_info) =
        dialed.map_err(|error| StreamingError::from(Unreachable::new(&error)))?;
    let Connection {
        reader, mut writer, ..
    } = connection;
    let _in_progress = in_progress.upgrade();
    let _transfer = snapshot.snapshot.transfer();
    let header = SnapshotHeader::new(vote, &snapshot);
    let reply = pin!(read_reply(reader));
    let chunks = pin!(write_chunks(&mut writer, file, &header, step));
    // The receiver may reject the snapshot before it has read all of it.
    let reply = match select(chunks, reply).await {
        Either::Left((Ok(()), reply)) => timeout(step, reply)
            .await
            .map_err(|_elapsed| timeout_error(step))?,
        // If the receiver closed the connection, its reply gives the reason.
        Either::Left((Err(error), reply)) => match timeout(limits.connect, reply).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(_)) | Err(_) => return Err(error),
        },
        Either::Right((reply, _)) => reply,
    };
    match reply {
        Ok(SnapshotReply::Installed { vote }) => Ok(vote.into()),
        // `Unreachable` makes openraft back off. A full disk will still be full a millisecond
        // later.
        Ok(SnapshotReply::Refused { reason }) => Err(Unreachable::from_string(reason).into()),
        Err(error) => Err(NetworkError::new(&error).into()),
    }
}

async fn write_chunks(
    writer: &mut FrameWriter,
    mut file: SnapshotReader,
    header: &SnapshotHeader,
    step: Duration,
) -> Result<(), StreamingError<TypeConfig>> {
    let mut frame = Bytes::from(codec::encode(header));
    let mut left = header.length;
    loop {
        timeout(step, writer.send(frame))
            .await
            .map_err(|_elapsed| timeout_error(step))?
            .map_err(|error| StreamingError::from(NetworkError::new(&error)))?;
        if left == 0 {
            return Ok(());
        }
        let size = usize::try_from(left).map_or(CHUNK_BYTES_MAX, |left| left.min(CHUNK_BYTES_MAX));
        frame = file.next(size).await.map_err(|error| read_error(&error))?;
        left = left.saturating_sub(frame.len().try_into().unwrap_or(u64::MAX));
    }
}

pub(crate) async fn read_reply(mut reader: FrameReader) -> io::Result<SnapshotReply> {
    let frame = match reader.next().await {
        Some(frame) => frame?,
        None => return Err(io::ErrorKind::UnexpectedEof.into()),
    };
    codec::decode::<SnapshotReply, FRAME_BYTES_MAX>(&frame)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

fn timeout_error(step: Duration) -> StreamingError<TypeConfig> {
    NetworkError::from_string(format!("snapshot transfer stalled for more than {step:?}")).into()
}

/// Makes openraft back off while the store replaces the file. A storage error would stop Raft.
fn read_error(error: &io::Error) -> StreamingError<TypeConfig> {
    Unreachable::new(error).into()
}

/// Receives one snapshot, passes it to Raft and replies to the sender. Fails only on a connection
/// error, in which case the sender does not learn the outcome.
pub(super) async fn receive<S: PeerService>(
    mut connection: Connection,
    service: S,
    from: PeerIdentity,
    limits: Limits,
) -> io::Result<()> {
    let reply = match receive_and_install(&mut connection, &service).await {
        Ok(vote) => SnapshotReply::Installed { vote: vote.into() },
        Err(ReceiveError::Connection(error)) => return Err(error),
        Err(error) => {
            warn!(peer = %from.node, %error, "snapshot rejected");
            SnapshotReply::Refused {
                reason: error.to_string(),
            }
        }
    };
    connection.send(codec::encode(&reply).into()).await?;
    // Drain the socket first. Closing it with unread data resets the connection, which could
    // discard the reply before the sender reads it.
    let rest = async { while connection.receive().await.is_ok() {} };
    timeout(limits.connect, rest).await.ok();
    Ok(())
}

/// The reason why a snapshot was not installed.
#[derive(Debug, thiserror::Error)]
enum ReceiveError {
    /// The connection failed.
    #[error(transparent)]
    Connection(io::Error),
    /// The file could not be stored, or does not match the header.
    #[error("cannot store the snapshot: {0}")]
    Inbox(io::Error),
    /// More bytes arrived than the header announced.
    #[error("the snapshot is longer than its declared length of {length} bytes")]
    TooLong {
        /// The length in the header.
        length: u64,
    },
    /// The snapshot's last entry is from a later leadership than the sender's vote, which no
    /// correct leader sends.
    #[error("the snapshot is from a later leadership than its sender's vote")]
    NewerThanVote,
    /// The snapshot lacks state that this node has committed.
    #[error("the snapshot conflicts with this node's committed history")]
    Conflict,
    /// The header or its membership is corrupt.
    #[error("the snapshot header is corrupt: {reason}")]
    Header { reason: String },
    /// Raft has stopped.
    #[error("{reason}")]
    Raft { reason: String },
}

async fn receive_and_install<S: PeerService>(
    connection: &mut Connection,
    service: &S,
) -> Result<Vote, ReceiveError> {
    let header = next_frame(connection).await?;
    let header = codec::decode::<SnapshotHeader, FRAME_BYTES_MAX>(&header).map_err(|error| {
        ReceiveError::Header {
            reason: error.to_string(),
        }
    })?;
    let (vote, meta) = check(&header)?;
    let mut incoming = service
        .snapshots()
        .begin()
        .await
        .map_err(ReceiveError::Inbox)?;
    let mut left = header.length;
    while left > 0 {
        let chunk = next_frame(connection).await?;
        let size = chunk.len().try_into().unwrap_or(u64::MAX);
        left = left.checked_sub(size).ok_or(ReceiveError::TooLong {
            length: header.length,
        })?;
        incoming.write(chunk).await.map_err(ReceiveError::Inbox)?;
    }
    let file = incoming
        .finish(header.length, header.checksum)
        .await
        .map_err(ReceiveError::Inbox)?;
    if *file.meta() != meta {
        return Err(ReceiveError::Header {
            reason: "it describes a different snapshot".to_owned(),
        });
    }
    info!(
        index = meta.last_log_id.map(|last| last.index()),
        "snapshot received"
    );
    let snapshot = Snapshot {
        meta,
        snapshot: file,
    };
    if !service.accepts_snapshot(vote, &snapshot).await {
        return Err(ReceiveError::Conflict);
    }
    match service.install(vote, snapshot).await {
        Ok(response) => Ok(response.vote),
        Err(fatal) => Err(ReceiveError::Raft {
            reason: fatal.to_string(),
        }),
    }
}

/// Validates the header and converts it to openraft's types. openraft would terminate the process
/// on a header that no leader can have sent.
fn check(header: &SnapshotHeader) -> Result<(Vote, SnapshotMeta), ReceiveError> {
    let vote = Vote::from(header.vote);
    let last_log_id = header.last_log_id.map(openraft::LogId::from);
    if last_log_id.is_some_and(|last| *vote.leader_id() < *last.committed_leader_id()) {
        return Err(ReceiveError::NewerThanVote);
    }
    let last_membership = header.membership.clone().try_into().map_err(
        |error: crate::formats::MembershipFormatError| ReceiveError::Header {
            reason: error.to_string(),
        },
    )?;
    Ok((
        vote,
        SnapshotMeta {
            last_log_id,
            last_membership,
        },
    ))
}

async fn next_frame(connection: &mut Connection) -> Result<Bytes, ReceiveError> {
    match timeout(CHUNK_WAIT_MAX, connection.receive()).await {
        Ok(frame) => frame.map_err(ReceiveError::Connection),
        Err(_elapsed) => Err(ReceiveError::Connection(io::ErrorKind::TimedOut.into())),
    }
}
