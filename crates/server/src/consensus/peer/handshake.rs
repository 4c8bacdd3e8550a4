//! The peer handshake: the first frame in each direction identifies both nodes and the purpose of
//! the connection, or gives the reason for rejecting it (peer identity, I12).
//!
//! Each handshake frame starts with magic bytes and the protocol version, which are checked before
//! anything is decoded. Only this prefix has the same layout in every version.

use std::io;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use highwater_common::dns::LookupError;
use serde::Serialize;
use tokio::time::Instant;

use super::frame::Connection;
use super::messages::{
    BootInfo, Hello, HelloReply, HistoryConflict, PROTOCOL_VERSION, PeerHello, PeerIdentity,
    PeerRefusal,
};
use crate::codec::{self, DecodeError};
use crate::host::Socket;
use crate::security::{PeerAuth, PeerAuthError};
use crate::store::Identity;
use crate::types::{Address, Incarnation, NodeId};

/// Maximum size of the first frame to a listener. It limits the memory that an unidentified client
/// can use. A larger one closes the connection.
/// Test: `oversized_frame_closes_only_its_connection`.
pub(crate) const HELLO_BYTES_MAX: usize = 4 * 1024;
/// Maximum size of the listener's reply, which may contain a formation record. A larger one closes
/// the connection.
/// Test: `oversized_handshake_reply_is_rejected`.
pub(crate) const HELLO_REPLY_BYTES_MAX: usize = 64 * 1024;

const MAGIC: [u8; 8] = *b"highwatr";

/// The failure of a handshake.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    /// No lookup of the peer's host name has found an address yet.
    #[error(transparent)]
    Unresolved(#[from] LookupError),
    /// The peer's host name has no current address, and the peer was not reached at the last one.
    #[error("{lookup}, and its last known address fails: {cause}")]
    LastAddress {
        lookup: LookupError,
        cause: Box<Self>,
    },
    /// No connection could be opened.
    #[error(transparent)]
    Unreachable(io::Error),
    /// The peer accepted the connection, but did not reply in time.
    #[error("the handshake timed out")]
    TimedOut,
    /// Peer authentication failed.
    #[error(transparent)]
    Auth(#[from] PeerAuthError),
    /// The connection failed.
    #[error(transparent)]
    Connection(#[from] io::Error),
    /// The received data is not the peer protocol.
    #[error("the peer is not a highwater node, or uses a different peer authentication method")]
    Foreign,
    /// The frame has the correct prefix but does not decode.
    #[error("cannot decode the handshake")]
    Layout(#[from] DecodeError),
    /// One of the nodes rejected the other.
    #[error(transparent)]
    Refused(#[from] PeerRefusal),
    /// The reply does not match the request.
    #[error("unexpected handshake response")]
    Unexpected,
    /// The nodes have committed different histories.
    #[error(transparent)]
    Conflict(#[from] HistoryConflict),
    /// One of the nodes is a copy from the time when it was the only voter.
    #[error("a node is using a copy of its data directory from when it was the only voter")]
    Outgrown,
}

impl HandshakeError {
    /// Returns whether the dialed machine reported that no process listens at the address.
    pub(crate) fn is_connection_refused(&self) -> bool {
        match self {
            Self::Unreachable(error) => error.kind() == io::ErrorKind::ConnectionRefused,
            Self::LastAddress { cause, .. } => cause.is_connection_refused(),
            _ => false,
        }
    }
}

/// Connects to a peer and completes the handshake. The test sets its own timeout.
#[cfg(test)]
pub(crate) async fn dial(
    peer_auth: &PeerAuth,
    address: &Address,
    hello: PeerHello,
) -> Result<Connection, HandshakeError> {
    let socket = Socket::connect(address).await?;
    let within = Duration::from_secs(3_600);
    let (connection, _boot_info) = greet(socket, peer_auth, address, hello, within).await?;
    Ok(connection)
}

/// Completes the handshake on a connected socket, and also returns the peer's [`BootInfo`].
pub(super) async fn greet(
    socket: Socket,
    peer_auth: &PeerAuth,
    address: &Address,
    hello: PeerHello,
    within: Duration,
) -> Result<(Connection, BootInfo), HandshakeError> {
    let hello = Hello::Peer(hello);
    let (connection, reply) = exchange_hello(socket, peer_auth, address, &hello, within).await?;
    match reply {
        HelloReply::Accepted(boot_info) => Ok((connection.admit(), boot_info)),
        HelloReply::Refused(refusal) => Err(refusal.into()),
        HelloReply::Probed(_) | HelloReply::Compared(_) => Err(HandshakeError::Unexpected),
    }
}

/// Authenticates, sends `hello` and reads the reply. The timeout is `within`, or longer if TLS
/// handshakes with this peer have timed out.
pub(super) async fn exchange_hello(
    socket: Socket,
    peer_auth: &PeerAuth,
    address: &Address,
    hello: &Hello,
    within: Duration,
) -> Result<(Connection, HelloReply), HandshakeError> {
    let timeouts = peer_auth.timeouts();
    let started = Instant::now();
    let exchange = Box::pin(send_and_receive(socket, peer_auth, address, hello));
    let exchanged = timeouts.run(hello.recipient(), within, exchange).await;
    let exchanged = exchanged.ok_or(HandshakeError::TimedOut)??;
    timeouts.record(hello.recipient(), started.elapsed());
    Ok(exchanged)
}

async fn send_and_receive(
    socket: Socket,
    peer_auth: &PeerAuth,
    address: &Address,
    hello: &Hello,
) -> Result<(Connection, HelloReply), HandshakeError> {
    let socket = peer_auth.connect(socket, address).await?;
    let mut connection = Connection::new(socket, HELLO_REPLY_BYTES_MAX);
    connection.send(with_preamble(hello)).await?;
    let reply = connection.receive().await.map_err(|error| {
        // An invalid frame length means that the other end speaks a different protocol.
        if error.kind() == io::ErrorKind::InvalidData {
            HandshakeError::Foreign
        } else {
            error.into()
        }
    })?;
    let body = without_preamble(reply)?;
    let reply = codec::decode::<HelloReply, HELLO_REPLY_BYTES_MAX>(&body)?;
    Ok((connection, reply))
}

/// Reads the first frame of an incoming connection. If the protocol version differs, nothing after
/// the version is decoded.
pub(crate) async fn receive(connection: &mut Connection) -> Result<Hello, HandshakeError> {
    let body = without_preamble(connection.receive().await?)?;
    Ok(codec::decode::<Hello, HELLO_BYTES_MAX>(&body)?)
}

/// Sends the reply to the first frame.
pub(crate) async fn reply(connection: &mut Connection, reply: &HelloReply) -> io::Result<()> {
    connection.send(with_preamble(reply)).await
}

/// Checks whether a node with the identity `mine` accepts the caller.
///
/// `known` returns the incarnation that the membership records for a node id.
pub(super) fn check(
    hello: &PeerHello,
    mine: &Identity,
    known: impl Fn(NodeId) -> Option<Incarnation>,
) -> Result<(), PeerRefusal> {
    // Without a formation record, this node has no identity to compare with.
    let Some(formation) = &mine.formation else {
        return Err(PeerRefusal::NotFormed);
    };
    // Node ids and log ids have a meaning only within one cluster.
    if hello.cluster != formation.cluster {
        return Err(PeerRefusal::OtherCluster {
            remote: formation.cluster,
            local: hello.cluster,
        });
    }
    // The caller would count this node's replies as those of another member.
    if hello.to.node != formation.node {
        return Err(PeerRefusal::OtherNode {
            remote: formation.node,
            requested: hello.to.node,
        });
    }
    // The caller is this node itself, or a copy of it.
    if hello.from.node == formation.node {
        return Err(PeerRefusal::SameNode {
            node: formation.node,
        });
    }
    // The caller expects the votes and entries of a data directory that this node does not have.
    check_incarnation(hello.to, mine.incarnation)?;
    // An unknown caller may have joined after the end of this node's log.
    let Some(on_record) = known(hello.from.node) else {
        return Ok(());
    };
    // A caller that lost its data directory has forgotten its votes.
    check_incarnation(hello.from, on_record)
}

fn check_incarnation(given: PeerIdentity, known: Incarnation) -> Result<(), PeerRefusal> {
    if given.incarnation == known {
        return Ok(());
    }
    Err(PeerRefusal::OtherIncarnation {
        node: given.node,
        known,
        given: given.incarnation,
    })
}

fn with_preamble<T: Serialize>(message: &T) -> Bytes {
    let body = codec::encode(message);
    let mut frame = BytesMut::with_capacity(MAGIC.len() + 2 + body.len());
    frame.put_slice(&MAGIC);
    frame.put_u16_le(PROTOCOL_VERSION);
    frame.put_slice(&body);
    frame.freeze()
}

fn without_preamble(mut frame: Bytes) -> Result<Bytes, HandshakeError> {
    if !frame.starts_with(&MAGIC) {
        return Err(HandshakeError::Foreign);
    }
    frame.advance(MAGIC.len());
    let version = frame
        .try_get_u16_le()
        .map_err(|_short| HandshakeError::Foreign)?;
    if version != PROTOCOL_VERSION {
        return Err(HandshakeError::Refused(PeerRefusal::OtherVersion {
            remote: version,
            local: PROTOCOL_VERSION,
        }));
    }
    Ok(frame)
}
