//! The `PeerService` of a running node.
//!
//! Requests arrive here from the peer port, already decoded and checked. Votes, appends and
//! snapshots go to Raft, and forwarded batches go to the proposer's queue.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::{Stream, StreamExt};
use highwater_common::sync::IgnorePoison as _;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::peer::handler::{ForwardedBatch, PeerService, Snapshot};
use super::peer::handshake::{PeerIdentity, PeerRefusal};
use super::peer::messages::{Call, NodeStatus, ReadIndexReply, Reply};
use super::peer::rollback_guard::{BootInfo, PeerProcessGuard};
use super::{ClusterView, Consensus};
use crate::store::{FormationRecord, SnapshotInbox};
use crate::types::{Incarnation, Leadership, Member, NodeId, TypeConfig, Vote};

/// The time at which this node last accepted an append from a leader. Unlike openraft's known
/// leader, which never expires, it shows whether contact is recent.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastAppend(Arc<Mutex<Option<Instant>>>);

impl LastAppend {
    /// Returns whether an append was accepted less than `limit` ago.
    pub(super) fn within(&self, limit: Duration) -> bool {
        self.at().is_some_and(|last| last.elapsed() < limit)
    }

    pub(super) fn at(&self) -> Option<Instant> {
        *self.0.lock().ignore_poison()
    }

    fn touch(&self) {
        *self.0.lock().ignore_poison() = Some(Instant::now());
    }
}

/// The handler for requests from peers.
#[derive(Debug, Clone)]
pub(crate) struct Inbound {
    consensus: Consensus,
    snapshots: SnapshotInbox,
    forwards: mpsc::Sender<ForwardedBatch>,
    record: Arc<FormationRecord>,
}

impl Inbound {
    /// Creates the handler. Forwarded batches go to `forwards`, the proposer's queue, and snapshots
    /// go to `snapshots`.
    pub(crate) fn new(
        consensus: Consensus,
        snapshots: SnapshotInbox,
        forwards: mpsc::Sender<ForwardedBatch>,
        record: FormationRecord,
    ) -> Self {
        Self {
            consensus,
            snapshots,
            forwards,
            record: Arc::new(record),
        }
    }
}

impl PeerService for Inbound {
    fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        let metrics = self.consensus.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let formed = members.nodes().next().is_some();
        // Until the log contains a membership, the formation record is authoritative.
        let member = if formed {
            members.get_node(&node)
        } else {
            self.record.members.get(&node)
        };
        member.map(|member| member.incarnation)
    }

    fn has_removed(&self, node: NodeId) -> bool {
        self.consensus.has_left(node)
    }

    fn boot_info(&self) -> BootInfo {
        self.consensus.peers.boot_info()
    }

    fn register_process(
        &self,
        peer: PeerIdentity,
        boot_info: BootInfo,
        at: SocketAddr,
    ) -> Result<PeerProcessGuard, PeerRefusal> {
        self.consensus
            .peers
            .rollback_guard()
            .register_process(peer, boot_info, at)
    }

    async fn vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        self.consensus.raft().vote(request).await
    }

    async fn pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        self.consensus.raft().pre_vote(request).await
    }

    async fn transfer_leader(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Fatal<TypeConfig>> {
        self.consensus.raft().handle_transfer_leader(request).await
    }

    fn append(
        &self,
        requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    ) -> impl Stream<Item = Result<StreamAppendResult<TypeConfig>, Fatal<TypeConfig>>> + Send + 'static
    {
        let accepted = self.consensus.last_append.clone();
        let results = self.consensus.raft().stream_append(requests.boxed());
        results.inspect(move |result| {
            if matches!(result, Ok(Ok(_))) {
                accepted.touch();
            }
        })
    }

    fn snapshots(&self) -> &SnapshotInbox {
        &self.snapshots
    }

    async fn install(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, Fatal<TypeConfig>> {
        let raft = self.consensus.raft();
        // openraft 0.10.0-alpha.37 can apply log entries ahead of a queued snapshot that ends
        // inside the local log. An empty append rules that case out. If the log has the snapshot's
        // last entry, the append commits it and Raft skips the snapshot. Otherwise the append
        // truncates the log below that entry.
        let last = snapshot.meta.last_log_id;
        let commit_up_to_snapshot = async || {
            let request = AppendEntriesRequest {
                vote,
                prev_log_id: last,
                entries: Vec::new(),
                leader_commit: last,
            };
            match raft.append_entries(request).await {
                Err(RaftError::Fatal(fatal)) => Err(fatal),
                _ => Ok(()),
            }
        };
        commit_up_to_snapshot().await?;
        let response = raft.install_full_snapshot(vote, snapshot).await?;
        // Delayed appends may have made Raft skip the snapshot after all. It then responds before
        // their fsync, whereas an append waits for it.
        commit_up_to_snapshot().await?;
        Ok(response)
    }

    fn forwards(&self) -> &mpsc::Sender<ForwardedBatch> {
        &self.forwards
    }

    async fn read_index(&self, within: Duration) -> ReadIndexReply {
        self.consensus.read_index(Instant::now() + within).await
    }

    fn status(&self) -> NodeStatus {
        self.consensus.status()
    }

    async fn latest_leadership(&self) -> Option<Leadership> {
        self.consensus.latest_leadership().await
    }

    async fn serve_as_leader(&self, from: NodeId, call: Call) -> Reply {
        self.consensus.serve_as_leader(from, call).await
    }

    async fn announce(&self, node: NodeId, member: Member, within: Duration) -> bool {
        self.consensus.peers.record_address(node, &member);
        let deadline = Instant::now() + within;
        let moved = self.consensus.move_member(node, member, deadline);
        moved.await.is_ok()
    }

    async fn cluster(&self, within: Duration) -> ClusterView {
        self.consensus.collect_status(Instant::now() + within).await
    }
}
