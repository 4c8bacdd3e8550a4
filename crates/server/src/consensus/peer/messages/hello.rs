//! The first frame in each direction of a peer connection: a member's handshake, a bootstrap probe
//! or a comparison of histories, and the reply to each.

use std::cmp::Ordering;
use std::fmt;
use std::net::SocketAddr;

use highwater_common::sequence::SequenceName;
use serde::{Deserialize, Serialize};

use crate::formats::{LeadershipFormat, LogIdFormat};
use crate::store::{CONFLICT_ADVICE, FormationRecord};
use crate::types::{ClusterId, Incarnation, LogId, NodeId, Vote};

/// Maximum number of accepted peer connections. Further ones are rejected. Each peer needs at most
/// 4, plus any dead connections that have not been detected yet.
/// Test: `connection_beyond_the_limit_is_rejected`.
pub(crate) const CONNECTIONS_MAX: usize = 128;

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

impl Hello {
    /// Returns the node that sends the frame.
    pub(crate) fn sender(&self) -> NodeId {
        match self {
            Self::Peer(hello) | Self::Compare(hello, _) => hello.from.node,
            Self::Probe(probe) => probe.from,
        }
    }

    /// Returns the node that the sender expects at the address.
    pub(crate) fn recipient(&self) -> NodeId {
        match self {
            Self::Peer(hello) | Self::Compare(hello, _) => hello.to.node,
            Self::Probe(probe) => probe.to,
        }
    }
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

/// A node id and the incarnation of its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerIdentity {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
}

/// A process's id and its durable position at startup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BootInfo {
    /// A number that differs for each process.
    pub(crate) process: u64,
    /// The position of the data directory at startup.
    pub(crate) position: DurablePosition,
}

/// A vote and a last log id that a data directory has made durable.
///
/// In both fields, `None` is lower than any value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DurablePosition {
    /// The leadership that the node last voted for.
    pub(in crate::consensus::peer) vote: Option<LeadershipFormat>,
    /// The last log entry.
    pub(in crate::consensus::peer) last: Option<LogIdFormat>,
}

impl DurablePosition {
    /// Creates a position from a vote and the log's last entry.
    pub(crate) fn new(vote: Option<Vote>, last: Option<LogId>) -> Self {
        Self {
            vote: vote.map(|vote| (*vote.leader_id()).into()),
            last: last.map(Into::into),
        }
    }

    /// Returns whether a directory that acknowledged `promised` can be at this position without a
    /// rollback.
    pub(in crate::consensus::peer) fn covers(self, promised: Self) -> bool {
        match self.vote.cmp(&promised.vote) {
            // A durable vote never falls.
            Ordering::Less => false,
            // Under the same vote, acknowledged entries are never removed.
            Ordering::Equal => promised.last <= self.last,
            // A newer leader may have truncated entries, so a shorter log proves nothing.
            Ordering::Greater => true,
        }
    }
}

impl fmt::Display for DurablePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.vote {
            Some(vote) => write!(f, "vote {vote}")?,
            None => f.write_str("no vote")?,
        }
        match self.last {
            Some(last) => write!(f, ", entries up to {last}", last = LogId::from(last)),
            None => f.write_str(", no entries"),
        }
    }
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
    pub(in crate::consensus::peer) fn reversed(self) -> Self {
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

/// A request for a node's identity and formation record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Probe {
    /// The sender.
    pub(crate) from: NodeId,
    /// The node that is expected to reply.
    pub(crate) to: NodeId,
    /// The sender's incarnation.
    pub(crate) incarnation: Incarnation,
    /// The hash of the member list in the sender's cluster file.
    pub(crate) file_hash: [u8; 32],
}

/// The identity and formation record of the probed node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ProbeReply {
    /// The replying node.
    pub(crate) node: NodeId,
    /// The replying node's incarnation.
    pub(crate) incarnation: Incarnation,
    /// The hash of the member list in the replying node's cluster file.
    pub(crate) file_hash: [u8; 32],
    /// The formation record that the replying node has adopted, if any.
    pub(crate) record: Option<FormationRecord>,
}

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
