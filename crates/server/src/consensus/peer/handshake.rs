//! The peer handshake: the first frame in each direction identifies both nodes and the purpose of
//! the connection, or gives the reason for rejecting it (peer identity, I12).
//!
//! Each handshake frame starts with magic bytes and the protocol version, which are checked before
//! anything is decoded. Only this prefix has the same layout in every version.

use std::io;
use std::net::SocketAddr;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::comparison::{CommitPoint, Comparison, HistoryConflict};
use super::frame::{Connection, Limits};
use super::listener::CONNECTIONS_MAX;
use super::messages::PROTOCOL_VERSION;
use super::probe::{Probe, ProbeReply};
use super::rollback_guard::{BootInfo, DurablePosition};
use crate::codec::{self, DecodeError};
use crate::host::Socket;
use crate::security::{PeerAuth, PeerAuthError};
use crate::store::Identity;
use crate::types::{Address, ClusterId, Incarnation, NodeId};

/// Maximum size of the first frame to a listener. It limits the memory that an unidentified client
/// can use. A larger one closes the connection.
/// Test: `oversized_frame_closes_only_its_connection`.
pub(crate) const HELLO_BYTES_MAX: usize = 4 * 1024;
/// Maximum size of the listener's reply, which may contain a formation record. A larger one closes
/// the connection.
/// Test: `oversized_handshake_reply_is_rejected`.
pub(crate) const HELLO_REPLY_BYTES_MAX: usize = 64 * 1024;

const MAGIC: [u8; 8] = *b"highwatr";

/// A node id and the incarnation of its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerIdentity {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
}

/// The kind of traffic that a connection carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// Calls and their replies, in any order.
    Calls,
    /// The leader's appends, in order.
    Append,
    /// One snapshot.
    Snapshot,
}

/// The handshake request of a cluster member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerHello {
    pub(crate) purpose: Purpose,
    pub(crate) cluster: ClusterId,
    pub(crate) from: PeerIdentity,
    pub(crate) to: PeerIdentity,
    /// The caller's process id and its durable position at startup.
    pub(crate) boot_info: BootInfo,
}

/// The first frame that a listener receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Hello {
    /// A connection request from a member of the same cluster.
    Peer(PeerHello),
    /// A bootstrap probe, which does not require the sender to be in a cluster.
    Probe(Probe),
    /// A request to compare committed histories, with the caller's history.
    Compare(PeerHello, CommitPoint),
}

/// The listener's reply to a [`Hello`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum HelloReply {
    /// The connection is accepted. Carries the listener's own [`BootInfo`].
    Accepted(BootInfo),
    /// The connection is rejected and will close.
    Refused(PeerRefusal),
    /// The reply to a probe. The connection will close.
    Probed(ProbeReply),
    /// The reply to a comparison. The connection will close.
    Compared(Comparison),
}

/// The reason why a node rejects a peer connection. Messages are worded for the rejected node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum PeerRefusal {
    /// The nodes use different protocol versions.
    #[error(
        "peer protocol mismatch (remote {remote}, local {local}): run the same version of \
         highwater on both nodes"
    )]
    OtherVersion {
        /// The rejecting node's version.
        remote: u16,
        /// The rejected node's version.
        local: u16,
    },
    /// The listener has not adopted a formation record yet.
    #[error("the peer is not part of a cluster yet")]
    NotFormed,
    /// Raft is not running yet, or the listener has not yet found the caller at its address.
    #[error("the peer is still starting, or has not reached this node at its address yet")]
    Starting,
    /// The nodes belong to different clusters.
    #[error("cluster id mismatch (remote {remote}, local {local}): check the peer addresses")]
    OtherCluster {
        /// The rejecting node's cluster.
        remote: ClusterId,
        /// The rejected node's cluster.
        local: ClusterId,
    },
    /// A different node listens at this address.
    #[error(
        "expected node {requested} at this address, but found node {remote}: check the peer \
         addresses"
    )]
    OtherNode {
        /// The rejecting node.
        remote: NodeId,
        /// The node that the caller tried to reach.
        requested: NodeId,
    },
    /// The caller has the same node id as the listener.
    #[error(
        "the peer is also node {node}: two nodes have the same id, or a peer address points to \
         the node itself"
    )]
    SameNode {
        /// The id of both nodes.
        node: NodeId,
    },
    /// A node's data directory is not the one that its cluster has on record, so its votes are
    /// lost.
    #[error(
        "node {node} is on record with data directory incarnation {known}, not {given}: a node \
         that lost its data cannot rejoin under the same id"
    )]
    OtherIncarnation {
        /// The node whose incarnation differs.
        node: NodeId,
        /// The incarnation that the rejecting node has on record.
        known: Incarnation,
        /// The incarnation that the rejected node sent.
        given: Incarnation,
    },
    /// The listener has reached its connection limit.
    #[error(
        "the peer has reached its limit of {CONNECTIONS_MAX} peer connections: check what is \
         holding them open"
    )]
    TooManyConnections,
    /// A node's data directory lacks a vote or entries that the node acknowledged. It is an older
    /// copy, or two copies exist.
    #[error(
        "node {node} is using an older copy of its data directory: it previously acknowledged \
         {promised}"
    )]
    RolledBack {
        /// The node that was rolled back.
        node: NodeId,
        /// The position that the node had acknowledged to the rejecting node.
        promised: DurablePosition,
    },
    /// The node has been removed from the cluster.
    #[error("node {node} was removed from the cluster, and its id cannot be reused")]
    Removed {
        /// The removed node.
        node: NodeId,
    },
    /// Another process with the same node id is already connected.
    #[error(
        "node {node} is already running at {running}: the process at {given} uses the same data \
         directory or a copy of it"
    )]
    DuplicateProcess {
        /// The duplicated node id.
        node: NodeId,
        /// The address of the process that is already connected.
        running: SocketAddr,
        /// The address of the rejected process.
        given: SocketAddr,
    },
}

impl PeerRefusal {
    /// Returns the refusal as seen from the other end of the connection.
    pub(super) fn reversed(self) -> Self {
        match self {
            Self::OtherVersion { remote, local } => Self::OtherVersion {
                remote: local,
                local: remote,
            },
            Self::OtherCluster { remote, local } => Self::OtherCluster {
                remote: local,
                local: remote,
            },
            same => same,
        }
    }
}

/// The failure of a handshake.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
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

/// Opens a connection to a peer's address.
pub(crate) async fn connect(address: &Address, limits: Limits) -> Result<Socket, HandshakeError> {
    let socket = timeout(limits.connect, Socket::connect(address)).await;
    let socket = socket.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()));
    socket.map_err(HandshakeError::Unreachable)
}

/// Connects to a peer and completes the handshake.
pub(crate) async fn dial(
    peer_auth: &PeerAuth,
    address: &Address,
    hello: PeerHello,
) -> Result<Connection, HandshakeError> {
    let socket = Socket::connect(address).await?;
    let (connection, _boot_info) = greet(socket, peer_auth, address, hello).await?;
    Ok(connection)
}

/// Completes the handshake on a connected socket, and also returns the peer's [`BootInfo`].
pub(super) async fn greet(
    socket: Socket,
    peer_auth: &PeerAuth,
    address: &Address,
    hello: PeerHello,
) -> Result<(Connection, BootInfo), HandshakeError> {
    let (connection, reply) =
        exchange_hello(socket, peer_auth, address, &Hello::Peer(hello)).await?;
    match reply {
        HelloReply::Accepted(boot_info) => Ok((connection.admit(), boot_info)),
        HelloReply::Refused(refusal) => Err(refusal.into()),
        HelloReply::Probed(_) | HelloReply::Compared(_) => Err(HandshakeError::Unexpected),
    }
}

/// Authenticates, sends `hello` and reads the reply.
pub(super) async fn exchange_hello(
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
