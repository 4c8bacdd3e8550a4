//! The exchange in which two nodes compare their committed histories, before they connect.
//!
//! `consensus::history` decides the result. Releases 0.1.0 and 0.2.0 cannot decode the request and
//! close the connection, so the dialer connects to them without a comparison.

use std::fmt;

use futures::future::BoxFuture;
use highwater_common::sequence::SequenceName;
use serde::{Deserialize, Serialize};

use super::handshake::{self, HandshakeError, Hello, HelloReply, PeerHello};
use super::rollback_guard::BootInfo;
use crate::formats::LogIdFormat;
use crate::host::Socket;
use crate::security::PeerAuth;
use crate::store::CONFLICT_ADVICE;
use crate::types::{Address, LogId, NodeId};

/// The end of a node's committed history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommitPoint {
    /// The last applied entry.
    pub(crate) last: Option<LogIdFormat>,
    /// The digest of that entry, unless the log no longer has it. After a rollback, nodes can hold
    /// the same election again, and then write different entries under the same log ids.
    pub(crate) digest: Option<[u8; 32]>,
    /// The index of the last applied membership.
    pub(crate) membership_index: Option<u64>,
}

/// A node's assessment of another node's [`CommitPoint`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Verdict {
    /// Nothing shows that the histories differ.
    Consistent,
    /// The assessing node is a copy from the time when it was the only voter.
    Outgrown,
    /// The histories conflict, or the assessing node has stopped because of an earlier conflict.
    Conflict(HistoryConflict),
}

/// The reply to [`Hello::Compare`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Comparison {
    /// The replying process.
    pub(crate) boot_info: BootInfo,
    /// The replying node's history.
    pub(crate) commit_point: CommitPoint,
    /// The replying node's assessment of the dialer's history.
    pub(crate) verdict: Verdict,
}

/// Evidence of two committed histories that no single Raft log can contain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum HistoryConflict {
    /// The logs of two members differ.
    #[error(
        "history conflict: {} and {} have committed different entries, because data directories \
         were rolled back or copied; ids may have been granted twice",
        .0[0], .0[1]
    )]
    Members([NodeHistory; 2]),
    /// A member's grant log has a grant that the cluster lacks.
    #[error(
        "history conflict: the grant log of node {node} shows that {sequence} granted ids up to \
         {last}, but the cluster has lost that grant and its mark is {}, because data directories \
         were rolled back; ids may have been granted twice",
        .mark.map_or_else(|| "unset".to_owned(), |mark| mark.to_string())
    )]
    LostGrant {
        node: NodeId,
        sequence: SequenceName,
        last: u64,
        mark: Option<u64>,
    },
    /// A single line without a checksum has a grant that the cluster lacks. This variant is never
    /// sent to a peer.
    #[error(
        "possible history conflict: the grant log of node {node} shows that {sequence} granted ids \
         up to {last}, and the cluster lacks that grant, but the line has no checksum and may be \
         corrupt"
    )]
    UnverifiedGrant {
        node: NodeId,
        sequence: SequenceName,
        last: u64,
    },
}

impl HistoryConflict {
    /// Returns the recovery steps.
    pub(crate) const fn advice(&self) -> &'static str {
        match self {
            Self::Members(_) | Self::LostGrant { .. } => CONFLICT_ADVICE,
            Self::UnverifiedGrant { .. } => {
                "if no disk was rolled back, move that grant log aside and restart the node; \
                 otherwise see docs/operate/troubleshoot.md#history-conflict"
            }
        }
    }

    /// Returns the nodes whose data is the evidence.
    pub(crate) fn witnesses(&self) -> Vec<NodeId> {
        match self {
            Self::Members(sides) => sides.iter().map(|side| side.node).collect(),
            Self::LostGrant { node, .. } | Self::UnverifiedGrant { node, .. } => vec![*node],
        }
    }
}

/// One side of a [`HistoryConflict`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeHistory {
    pub(crate) node: NodeId,
    /// The node's last committed entry.
    pub(crate) last: Option<LogIdFormat>,
}

impl fmt::Display for NodeHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {}", self.node)?;
        let last = self.last.map(LogId::from);
        last.map_or(Ok(()), |last| write!(f, " (at {last})"))
    }
}

/// The dialer's side of a comparison, which a link runs before it connects.
pub(crate) trait Comparer: Send + Sync {
    /// Returns the conflict because of which this node has halted.
    fn conflict(&self) -> Option<HistoryConflict>;

    /// Compares histories with the member at `address`, and returns its process. Fails if the two
    /// nodes must not connect.
    fn compare_with<'a>(
        &'a self,
        address: &'a Address,
        hello: PeerHello,
    ) -> BoxFuture<'a, Result<BootInfo, HandshakeError>>;
}

/// Sends this node's commit point on a connected socket, and returns the reply.
pub(crate) async fn request(
    socket: Socket,
    peer_auth: &PeerAuth,
    address: &Address,
    hello: PeerHello,
    own: CommitPoint,
) -> Result<Comparison, HandshakeError> {
    let hello = Hello::Compare(hello, own);
    let (_, reply) = handshake::exchange_hello(socket, peer_auth, address, &hello).await?;
    match reply {
        HelloReply::Compared(comparison) => Ok(comparison),
        HelloReply::Refused(refusal) => Err(refusal.into()),
        HelloReply::Accepted(_) | HelloReply::Probed(_) => Err(HandshakeError::Unexpected),
    }
}
