//! The messages that peers exchange: the handshake in `hello`, and the calls that follow it.
//!
//! Highwater defines its own wire types because openraft's change between versions and the codec is
//! positional. Any change to the order or type of a field or variant in this folder is a new
//! protocol version. Appends are a stream, not calls, and are defined in the `append` module.

mod cached;
mod hello;
mod leader;
mod membership;
mod release;
mod status;

use bytes::Bytes;
use highwater_common::sequence::SequenceName;
use openraft::raft::{
    TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

pub(crate) use self::cached::{CachedLease, CachedReplies, CachedReply, PositionsReply, ValueUse};
pub(crate) use self::hello::{
    BootInfo, CONNECTIONS_MAX, CommitPoint, Comparison, DurablePosition, Hello, HelloReply,
    HistoryConflict, NodeHistory, PeerHello, PeerIdentity, PeerRefusal, Probe, ProbeReply, Purpose,
    Verdict,
};
pub(crate) use self::leader::{
    LeaderReply, LeaderTransferRefusal, LeaderTransferReply, LevelRefusal, LevelReply, MemberReply,
};
pub(crate) use self::membership::{MemberChange, MemberChangeOutcome, MemberRefusal};
pub(crate) use self::status::{
    ClusterView, Connectivity, LeaderReport, LogStatus, MemberView, NodeStatus,
};
use crate::formats::{LeadershipFormat, LogIdFormat, VoteFormat};
use crate::table::{BatchResult, FeatureLevel};
use crate::telemetry::metrics::RequestRates;
use crate::telemetry::trace::Span;
use crate::telemetry::warnings::Warning;
use crate::types::{Member, NodeId, SentinelAddresses, TypeConfig};

/// The version of the whole peer protocol. Nodes with different versions reject each other.
pub(crate) const PROTOCOL_VERSION: u16 = 11;

/// A request to a peer that has exactly one [`Reply`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Call {
    /// Raft's RequestVote.
    Vote(VoteCall),
    /// Raft's PreVote. It changes nothing at the peer.
    PreVote(VoteCall),
    /// Raft's TimeoutNow: the leader tells its successor to start an election.
    TransferLeader(TransferLeaderCall),
    /// Forwards a batch to the leader, exactly as its origin encoded it.
    Forward {
        /// One encoded batch.
        batch: Bytes,
        /// Milliseconds until the batch's deadline. An expired batch is dropped instead of
        /// proposed.
        left_ms: u32,
        /// The spans of the batch's traced requests.
        traced: Vec<Span>,
    },
    /// Asks the leader to confirm its leadership and return a read index.
    ReadIndex {
        /// Milliseconds until the caller's deadline.
        left_ms: u32,
    },
    /// Requests the peer's own status.
    Status,
    /// Requests the status of all members. Only the leader knows their replication progress.
    Cluster {
        /// Milliseconds until the caller's deadline.
        left_ms: u32,
    },
    /// Asks the leader to transfer its leadership.
    RequestLeaderTransfer {
        /// The successor, or `None` for any healthy voter.
        to: Option<NodeId>,
    },
    /// Asks the leader to change the membership.
    ChangeMember {
        change: MemberChange,
        /// Milliseconds until the caller's deadline.
        left_ms: u32,
    },
    /// Asks the peer to pass a member's new addresses to the leader, which the caller may be unable
    /// to find.
    Announce {
        /// The member that has moved.
        node: NodeId,
        /// The new addresses, and the incarnation that identifies the node.
        member: Member,
        /// Milliseconds until the caller's deadline.
        left_ms: u32,
    },
    /// Asks the leader whether all nodes support a feature level.
    CheckLevel {
        level: FeatureLevel,
        /// Milliseconds until the caller's deadline.
        left_ms: u32,
    },
    /// Asks the leader for values of cached sequences. Sent only from [`FeatureLevel::CACHES`] on,
    /// because no sequence is cached below that level.
    LeaseCached {
        /// The leases, which are served independently.
        leases: Vec<CachedLease>,
        /// Milliseconds until the latest deadline of the leases.
        left_ms: u32,
    },
    /// Requests the latest leadership that the peer has seen or voted for.
    LatestLeadership,
    /// Requests the peer's leader priority.
    LeaderPriority,
    /// Requests the peer's Redis and Sentinel addresses.
    Sentinel,
    /// Requests the peer's wall clock. Sent only from [`FeatureLevel::TIME`] on.
    Clock,
    /// Asks the leader for the positions of cached sequences.
    Positions {
        sequences: Vec<SequenceName>,
        /// Milliseconds until the caller's deadline.
        left_ms: u32,
    },
    /// Requests the state of the peer's connections.
    Connectivity,
    /// Requests the problems of the peer's host.
    Warnings,
    /// Requests the faults that the leader sees.
    LeaderReport,
    /// Asks whether the peer has recently given way as a leader that could not commit.
    HasGivenWay,
    /// Requests the peer's request rates. Requires release 0.11.
    Rates,
    /// Asks a leader for the time since its election. Requires release 0.11.
    ElectionAge {
        /// The term of that election.
        term: u64,
    },
}

/// The reply to a [`Call`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// Reply to [`Call::Vote`].
    Vote(VoteReply),
    /// Reply to [`Call::PreVote`].
    PreVote(VoteReply),
    /// Reply to [`Call::TransferLeader`].
    TransferLeader(TransferLeaderReply),
    /// Reply to [`Call::Forward`].
    Forward(ForwardReply),
    /// Reply to [`Call::ReadIndex`].
    ReadIndex(ReadIndexReply),
    /// Reply to [`Call::Status`].
    Status(NodeStatus),
    /// Reply to [`Call::Cluster`].
    Cluster(ClusterView),
    /// Reply to any call that the node could not complete. The outcome is unknown.
    Failed {
        /// A description for the caller's log.
        reason: String,
    },
    /// Reply to [`Call::RequestLeaderTransfer`].
    RequestLeaderTransfer(LeaderTransferReply),
    /// Reply to [`Call::ChangeMember`].
    ChangeMember(MemberReply),
    /// Reply to [`Call::Announce`].
    Announce {
        /// Whether the leader has recorded the addresses.
        done: bool,
    },
    /// Reply to [`Call::CheckLevel`].
    CheckLevel(LevelReply),
    /// Reply to [`Call::LeaseCached`].
    LeaseCached(CachedReplies),
    /// Reply to [`Call::LatestLeadership`].
    LatestLeadership(LeadershipFormat),
    /// Reply to [`Call::LeaderPriority`].
    LeaderPriority(u32),
    /// Reply to [`Call::Sentinel`]. It is `None` if other nodes must not send clients to the peer.
    Sentinel(Option<SentinelAddresses>),
    /// Reply to [`Call::Clock`].
    Clock {
        /// The Unix time in milliseconds.
        unix_ms: u64,
    },
    /// Reply to [`Call::Positions`].
    Positions(PositionsReply),
    /// Reply to [`Call::Connectivity`].
    Connectivity(Connectivity),
    /// Reply to [`Call::Warnings`].
    Warnings(Vec<Warning>),
    /// Reply to [`Call::LeaderReport`].
    LeaderReport(LeaderReport),
    /// Reply to [`Call::HasGivenWay`].
    HasGivenWay(bool),
    /// Reply to [`Call::Rates`].
    Rates(RequestRates),
    /// Reply to [`Call::ElectionAge`].
    ElectionAge {
        /// The time in milliseconds, or `None` unless that term is the last that the peer has won
        /// since it started.
        age_ms: Option<u64>,
    },
}

/// The result of a forwarded batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ForwardReply {
    /// The batch was applied, now or on an earlier attempt. Each command has its own outcome.
    Applied(BatchResult),
    /// Not proposed: this node is not the leader. It never forwards a batch further.
    NotLeader {
        /// The leader according to this node.
        leader: Option<NodeId>,
    },
    /// Not proposed: the queue is full.
    Overloaded,
    /// Not proposed: the deadline has passed.
    Expired,
    /// The batch may have been proposed, and may still be applied.
    Unknown,
    /// Not proposed: the leader's disk is full, and no node with free space can take over.
    DiskFull,
    /// This attempt changed nothing because the batch's session has ended.
    Stale,
}

/// The result of a ReadIndex request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReadIndexReply {
    /// Leadership is confirmed. A node that has applied the entry `read` has everything that was
    /// acknowledged before the request.
    Confirmed {
        /// The entry to wait for.
        read: LogIdFormat,
    },
    /// The node is not the leader.
    NotLeader {
        /// The leader according to that node.
        leader: Option<NodeId>,
    },
    /// No quorum confirmed the leadership in time.
    Unconfirmed,
}

/// The wire format of Raft's RequestVote and PreVote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoteCall {
    vote: VoteFormat,
    last_log_id: Option<LogIdFormat>,
    leadership_transfer: bool,
}

impl From<VoteRequest<TypeConfig>> for VoteCall {
    fn from(request: VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote.into(),
            last_log_id: request.last_log_id.map(Into::into),
            leadership_transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

impl From<VoteCall> for VoteRequest<TypeConfig> {
    fn from(call: VoteCall) -> Self {
        Self {
            vote: call.vote.into(),
            last_log_id: call.last_log_id.map(Into::into),
            // The wire format does not name the old leader, so `prepare_for_candidate` fills it in.
            leadership_transfer_from: call.leadership_transfer.then(|| call.vote.into()),
        }
    }
}

/// The wire format of the response to RequestVote and PreVote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoteReply {
    vote: VoteFormat,
    last_log_id: Option<LogIdFormat>,
    granted: bool,
}

impl From<VoteResponse<TypeConfig>> for VoteReply {
    fn from(response: VoteResponse<TypeConfig>) -> Self {
        Self {
            vote: response.vote.into(),
            last_log_id: response.last_log_id.map(Into::into),
            granted: response.vote_granted,
        }
    }
}

impl From<VoteReply> for VoteResponse<TypeConfig> {
    fn from(reply: VoteReply) -> Self {
        Self {
            vote: reply.vote.into(),
            last_log_id: reply.last_log_id.map(Into::into),
            vote_granted: reply.granted,
        }
    }
}

/// The wire format of the leader's request that its successor start an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TransferLeaderCall {
    from_leader: VoteFormat,
    to: NodeId,
    last_log_id: Option<LogIdFormat>,
}

impl From<TransferLeaderRequest<TypeConfig>> for TransferLeaderCall {
    fn from(request: TransferLeaderRequest<TypeConfig>) -> Self {
        Self {
            from_leader: (*request.from_leader()).into(),
            to: *request.to_node_id(),
            last_log_id: request.last_log_id().copied().map(Into::into),
        }
    }
}

impl From<TransferLeaderCall> for TransferLeaderRequest<TypeConfig> {
    fn from(call: TransferLeaderCall) -> Self {
        Self::new(
            call.from_leader.into(),
            call.to,
            call.last_log_id.map(Into::into),
        )
    }
}

/// The response to a [`TransferLeaderCall`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TransferLeaderReply {
    /// The node starts an election, or waits for the named successor to start one.
    Accepted,
    /// The node has seen a different vote in the meantime.
    VoteChanged {
        /// The vote that the leader sent.
        expected: VoteFormat,
        /// The node's current vote.
        actual: VoteFormat,
    },
    /// The node's durable log does not reach the leader's last entry.
    LogNotFlushed {
        /// The leader's last entry.
        expected: Option<LogIdFormat>,
        /// The node's last entry.
        actual: Option<LogIdFormat>,
    },
}

impl From<TransferLeaderResponse<TypeConfig>> for TransferLeaderReply {
    fn from(response: TransferLeaderResponse<TypeConfig>) -> Self {
        match response {
            Ok(()) => Self::Accepted,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => Self::VoteChanged {
                expected: expected.into(),
                actual: actual.into(),
            },
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => Self::LogNotFlushed {
                expected: expected.map(Into::into),
                actual: actual.map(Into::into),
            },
        }
    }
}

impl From<TransferLeaderReply> for TransferLeaderResponse<TypeConfig> {
    fn from(reply: TransferLeaderReply) -> Self {
        match reply {
            TransferLeaderReply::Accepted => Ok(()),
            TransferLeaderReply::VoteChanged { expected, actual } => {
                Err(TransferLeaderError::VoteChanged {
                    expected: expected.into(),
                    actual: actual.into(),
                })
            }
            TransferLeaderReply::LogNotFlushed { expected, actual } => {
                Err(TransferLeaderError::LogNotFlushed {
                    expected: expected.map(Into::into),
                    actual: actual.map(Into::into),
                })
            }
        }
    }
}
