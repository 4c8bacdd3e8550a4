//! The interface between the peer port and Raft: the operations that a node serves to its peers.

use std::future::{pending, ready};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::messages::{
    BootInfo, Call, ClusterView, CommitPoint, Comparison, Connectivity, ForwardReply, LeaderReport,
    NodeStatus, PeerIdentity, PeerRefusal, Purpose, ReadIndexReply, Reply, Verdict,
};
use crate::store::{SnapshotFile, SnapshotInbox};
use crate::telemetry::metrics::RequestRates;
use crate::telemetry::trace::Span;
use crate::telemetry::warnings::Warning;
use crate::types::{
    Incarnation, Leadership, Member, Membership, NodeId, SentinelAddresses, TypeConfig, Vote,
};

/// openraft's snapshot type, with a snapshot file as its data.
pub(crate) type Snapshot = openraft::Snapshot<Leadership, Membership, SnapshotFile>;

/// A batch in the proposer's queue, from this node or a peer.
#[derive(Debug)]
pub(crate) struct ForwardedBatch {
    /// The batch, exactly as its origin encoded it.
    pub(crate) batch: Bytes,
    /// The time after which the batch is dropped instead of proposed.
    pub(crate) deadline: Instant,
    /// The only leadership under which the batch may be proposed, or `None` for any leadership of
    /// this node.
    pub(crate) required: Option<Leadership>,
    /// The spans of the batch's traced requests.
    pub(crate) traced: Vec<Span>,
    /// The channel for the result. If it is dropped unused, the origin receives `Unknown`.
    pub(crate) reply: oneshot::Sender<ForwardReply>,
}

/// The operations that a running node serves to its peers. The listener identifies a peer before it
/// passes on any request.
pub(crate) trait PeerService: Clone + Send + Sync + 'static {
    /// Returns a node's incarnation according to the membership in this node's log, or to the
    /// formation record if there is no membership yet (peer identity, I12).
    fn incarnation_of(&self, node: NodeId) -> Option<Incarnation>;

    /// Returns whether the node is a former member, according to this node's applied state.
    fn has_removed(&self, node: NodeId) -> bool;

    /// Returns this process's id and its durable position at startup.
    fn boot_info(&self) -> BootInfo;

    /// Checks whether the process that connects from the address `at` may act as the peer. Fails if
    /// it was rolled back, or is not the process at the peer's address.
    fn admit_process(
        &self,
        _peer: PeerIdentity,
        _boot_info: BootInfo,
        _at: SocketAddr,
    ) -> Result<(), PeerRefusal> {
        Ok(())
    }

    /// Compares this node's committed history with that of the node `from`, which dials from `at`.
    fn compare(
        &self,
        _from: NodeId,
        _at: SocketAddr,
        _other: CommitPoint,
    ) -> impl Future<Output = Comparison> + Send {
        ready(Comparison {
            boot_info: self.boot_info(),
            commit_point: CommitPoint::default(),
            verdict: Verdict::Consistent,
        })
    }

    /// Resolves when this node halts because of a history conflict.
    fn wait_for_halt(&self) -> impl Future<Output = ()> + Send {
        pending()
    }

    /// Records an accepted connection from the peer, until the result is dropped.
    fn register_connection(&self, _peer: NodeId, _purpose: Purpose) -> impl Send + 'static {}

    /// Handles Raft's RequestVote.
    fn vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> impl Future<Output = Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>>> + Send;

    /// Handles Raft's PreVote, which changes no state.
    fn pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> impl Future<Output = Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>>> + Send;

    /// Handles the leader's request to transfer its leadership.
    fn transfer_leader(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> impl Future<Output = Result<TransferLeaderResponse<TypeConfig>, Fatal<TypeConfig>>> + Send;

    /// Handles a stream of AppendEntries requests. Yields one result per request, in order, and
    /// ends at the first rejection.
    fn append(
        &self,
        requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    ) -> impl Stream<Item = Result<AppendResult<TypeConfig>, Fatal<TypeConfig>>> + Send + 'static;

    /// Returns the inbox that stores incoming snapshots.
    fn snapshots(&self) -> &SnapshotInbox;

    /// Returns whether a completely received snapshot keeps this node's committed state.
    fn accepts_snapshot(
        &self,
        _vote: Vote,
        _snapshot: &Snapshot,
    ) -> impl Future<Output = bool> + Send {
        ready(true)
    }

    /// Handles Raft's InstallSnapshot for a completely received snapshot.
    fn install(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> impl Future<Output = Result<SnapshotResponse<TypeConfig>, Fatal<TypeConfig>>> + Send;

    /// Returns the proposer's queue for forwarded batches. If it is full, the origin receives
    /// `Overloaded`.
    fn forwards(&self) -> &mpsc::Sender<ForwardedBatch>;

    /// Tries to confirm this node's leadership within the timeout, and returns the read index.
    fn read_index(&self, within: Duration) -> impl Future<Output = ReadIndexReply> + Send;

    /// Returns the latest leadership that this node has seen or voted for, or `None` if Raft has
    /// stopped.
    fn latest_leadership(&self) -> impl Future<Output = Option<Leadership>> + Send;

    /// Returns this node's status.
    fn status(&self) -> NodeStatus;

    /// Returns the state of this node's peer connections.
    fn connectivity(&self) -> Connectivity {
        Connectivity::default()
    }

    /// Returns the problems of this node's host.
    fn warnings(&self) -> Vec<Warning> {
        Vec::new()
    }

    /// Returns the faults that this node sees as the leader.
    fn leader_report(&self) -> LeaderReport {
        LeaderReport::default()
    }

    /// Returns whether this node has recently given way as a leader that could not commit.
    fn has_given_way(&self) -> bool {
        false
    }

    /// Returns this node's recent request rates.
    fn rates(&self) -> RequestRates {
        RequestRates::default()
    }

    /// Returns the milliseconds since this node won the election of `term`, if it knows them.
    fn election_age_ms(&self, _term: u64) -> Option<u64> {
        None
    }

    /// Returns this node's leader priority.
    fn leader_priority(&self) -> u32 {
        0
    }

    /// Returns the addresses at which clients of other nodes reach this node's Redis and Sentinel.
    fn sentinel_addresses(&self) -> Option<SentinelAddresses> {
        None
    }

    /// Serves a leader-only call from the peer `from`.
    fn serve_as_leader(&self, from: NodeId, call: Call) -> impl Future<Output = Reply> + Send;

    /// Passes a member's new addresses to the leader. Returns whether the leader recorded them
    /// within the timeout.
    fn announce(
        &self,
        node: NodeId,
        member: Member,
        within: Duration,
    ) -> impl Future<Output = bool> + Send;

    /// Collects the status of all members within the timeout.
    fn cluster(&self, within: Duration) -> impl Future<Output = ClusterView> + Send;
}
