//! The `PeerService` of a running node.
//!
//! Requests arrive here from the peer port, already decoded and checked. Votes, appends and
//! snapshots go to Raft, forwarded batches go to the proposer's queue, and every other call goes to
//! the component that serves it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::vote::RaftLeaderId as _;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Consensus;
use super::cached::WindowCache;
use super::election::{prepare_for_candidate, prepare_for_pre_vote};
use super::feature_level::LevelCheck;
use super::handle::RaftHandle;
use super::history::HistoryCheck;
use super::leadership::LeaderTransfer;
use super::membership::MembershipManager;
use super::monitor::Monitor;
use super::peer::comparison::Comparer as _;
use super::peer::handler::{ForwardedBatch, PeerService, Snapshot};
use super::peer::messages::{
    BootInfo, Call, ClusterView, CommitPoint, Comparison, Connectivity, LeaderReport, NodeStatus,
    PeerIdentity, PeerRefusal, Purpose, ReadIndexReply, Reply,
};
use super::read::Reads;
use super::sentinels::Sentinels;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::store::{FormationRecord, SnapshotInbox};
use crate::telemetry::metrics::RequestRates;
use crate::telemetry::warnings::Warning;
use crate::types::{
    Incarnation, Leadership, LogId, Member, NodeId, SentinelAddresses, TypeConfig, Vote,
};

/// The handler for requests from peers.
#[derive(Debug, Clone)]
pub(crate) struct Inbound {
    handle: Arc<RaftHandle>,
    reads: Arc<Reads>,
    history: Arc<HistoryCheck>,
    cached: Arc<WindowCache>,
    transfer: Arc<LeaderTransfer>,
    monitor: Arc<Monitor>,
    sentinels: Arc<Sentinels>,
    levels: Arc<LevelCheck>,
    membership: Arc<MembershipManager>,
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
            handle: consensus.handle,
            reads: consensus.reads,
            history: consensus.history,
            cached: consensus.cached,
            transfer: consensus.transfer,
            monitor: consensus.monitor,
            sentinels: consensus.sentinels,
            levels: consensus.levels,
            membership: consensus.membership,
            snapshots,
            forwards,
            record: Arc::new(record),
        }
    }

    /// Passes an empty append to Raft. If the log has another entry at the index of `prev_log_id`,
    /// Raft truncates the log from there, unless that entry is committed or `vote` is outdated.
    async fn append_nothing(
        &self,
        vote: Vote,
        prev_log_id: Option<LogId>,
        leader_commit: Option<LogId>,
    ) -> Result<(), Fatal<TypeConfig>> {
        let request = AppendEntriesRequest {
            vote,
            prev_log_id,
            entries: Vec::new(),
            leader_commit,
        };
        match self.handle.raft().append_entries(request).await {
            Err(RaftError::Fatal(fatal)) => Err(fatal),
            _ => Ok(()),
        }
    }

    /// Removes the entries that precede a snapshot's last entry but are from a later leadership.
    /// openraft 0.10.2 keeps them, and then takes the log for newer than the snapshot.
    ///
    /// Leaderships never decrease along the committed log, so these entries can never commit. All
    /// others stay until the snapshot is durable, because a quorum may depend on them (I3).
    async fn truncate_stale_tail(
        &self,
        vote: Vote,
        snapshot: Option<LogId>,
    ) -> Result<(), Fatal<TypeConfig>> {
        let first_stale = self.handle.raft().with_raft_state(move |state| {
            let log = &state.log_ids;
            let snapshot = snapshot?;
            let end = log.last()?.index().min(snapshot.index());
            let is_stale = |index: &u64| log.get(*index).is_some_and(|entry| snapshot < entry);
            (0..=end).rev().take_while(is_stale).last()
        });
        let Some(index) = first_stale.await? else {
            return Ok(());
        };
        // No leader has term 0, so this id conflicts with the entry.
        let conflict = LogId::new(Leadership::new(0, self.handle.node()), index);
        self.append_nothing(vote, Some(conflict), None).await
    }
}

impl PeerService for Inbound {
    fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        let metrics = self.handle.raft().server_metrics();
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
        self.handle.has_left(node)
    }

    fn boot_info(&self) -> BootInfo {
        self.handle.peers().boot_info()
    }

    fn admit_process(
        &self,
        peer: PeerIdentity,
        boot_info: BootInfo,
        at: SocketAddr,
    ) -> Result<(), PeerRefusal> {
        let peers = self.handle.peers();
        let membership = self.handle.membership();
        // Raft publishes its stored membership only after it has started.
        let is_starting = membership.log_id().is_none() && self.handle.tables().applied().is_some();
        if is_starting || self.history.conflict().is_some() {
            return Err(PeerRefusal::Starting);
        }
        peers.rollback_guard().check_process(peer, boot_info)?;
        #[cfg(test)]
        if Bug::CopyAccepted.is_injected() {
            return Ok(());
        }
        // A node that joined after the end of this node's log has no known address.
        let Some(member) = membership.get_node(&peer.node) else {
            return Ok(());
        };
        // Without a link, this node cannot tell the process from a copy. Rejecting it could block
        // the log: a node that was added just after this one's admission may be the leader.
        let link = peers.link(peer.node, member);
        link.map_or(Ok(()), |link| link.admit(peer.node, boot_info.process, at))
    }

    async fn compare(&self, from: NodeId, at: SocketAddr, other: CommitPoint) -> Comparison {
        self.history.serve_comparison(from, at, other).await
    }

    async fn wait_for_halt(&self) {
        self.history.wait_for_conflict().await;
    }

    fn register_connection(&self, peer: NodeId, purpose: Purpose) -> impl Send + 'static {
        let peers = self.handle.peers();
        let caller = (purpose == Purpose::Calls).then(|| peers.callers().register(peer));
        (peers.crashes().register_inbound(peer), caller)
    }

    async fn vote(
        &self,
        mut request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        let candidate = *request.vote.leader_id();
        let candidate_last = request.last_log_id;
        let rejection = prepare_for_candidate(&self.handle, &self.history, &mut request).await?;
        let response = match rejection {
            Some(rejection) => rejection,
            None => self.handle.raft().vote(request).await?,
        };
        log_vote("vote", candidate, candidate_last, &response);
        Ok(response)
    }

    async fn pre_vote(
        &self,
        mut request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        let candidate = *request.vote.leader_id();
        let candidate_last = request.last_log_id;
        let rejection = prepare_for_pre_vote(&self.handle, &self.history, &mut request).await?;
        let response = match rejection {
            Some(rejection) => rejection,
            None => self.handle.raft().pre_vote(request).await?,
        };
        log_vote("pre-vote", candidate, candidate_last, &response);
        Ok(response)
    }

    async fn transfer_leader(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Fatal<TypeConfig>> {
        self.handle.raft().handle_transfer_leader(request).await
    }

    fn append(
        &self,
        requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    ) -> impl Stream<Item = Result<AppendResult<TypeConfig>, Fatal<TypeConfig>>> + Send + 'static
    {
        let accepted = self.handle.last_append().clone();
        let history = Arc::clone(&self.history);
        // Ending the stream closes the connection.
        let requests = requests.take_while(move |request| {
            let leader = history.contradicted_by(request);
            let contradicted = leader.map(|leader| (Arc::clone(&history), leader));
            async move {
                if let Some((history, leader)) = &contradicted {
                    Box::pin(history.compare_again(*leader)).await;
                }
                contradicted.is_none()
            }
        });
        let results = self.handle.raft().stream_append(requests.boxed());
        results.inspect(move |result| {
            if matches!(result, Ok(Ok(_))) {
                accepted.touch();
            }
        })
    }

    fn snapshots(&self) -> &SnapshotInbox {
        &self.snapshots
    }

    async fn accepts_snapshot(&self, vote: Vote, snapshot: &Snapshot) -> bool {
        self.history.accepts_snapshot(vote, snapshot).await
    }

    async fn install(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, Fatal<TypeConfig>> {
        // If the log has another entry at the snapshot's index, openraft removes every entry that it
        // does not know to be committed, before the snapshot is durable. A quorum may depend on those
        // (I3). An empty append truncates only from that index. If the entry matches, the append
        // commits it, and Raft skips the snapshot.
        let last = snapshot.meta.last_log_id;
        self.append_nothing(vote, last, last).await?;
        self.truncate_stale_tail(vote, last).await?;
        let raft = self.handle.raft();
        raft.install_full_snapshot(vote, snapshot).await
    }

    fn forwards(&self) -> &mpsc::Sender<ForwardedBatch> {
        &self.forwards
    }

    async fn read_index(&self, within: Duration) -> ReadIndexReply {
        self.reads.read_index(Instant::now() + within).await
    }

    fn status(&self) -> NodeStatus {
        self.monitor.status()
    }

    fn connectivity(&self) -> Connectivity {
        self.handle.connectivity()
    }

    fn warnings(&self) -> Vec<Warning> {
        self.handle.metrics().warnings.current()
    }

    fn leader_report(&self) -> LeaderReport {
        self.monitor.leader_report()
    }

    fn has_given_way(&self) -> bool {
        self.handle.has_given_way()
    }

    fn rates(&self) -> RequestRates {
        self.monitor.recent().rates()
    }

    fn election_age_ms(&self, term: u64) -> Option<u64> {
        let age = self.monitor.own_election_age(term)?;
        u64::try_from(age.as_millis()).ok()
    }

    fn leader_priority(&self) -> u32 {
        self.transfer.reported_priority()
    }

    fn sentinel_addresses(&self) -> Option<SentinelAddresses> {
        self.sentinels.own()
    }

    async fn latest_leadership(&self) -> Option<Leadership> {
        self.reads.latest_leadership().await
    }

    async fn serve_as_leader(&self, from: NodeId, call: Call) -> Reply {
        match call {
            Call::RequestLeaderTransfer { to } => {
                Reply::RequestLeaderTransfer(self.transfer.serve_leader_transfer(to).await)
            }
            Call::ChangeMember { change, left_ms } => Reply::ChangeMember(
                self.membership
                    .change_member_as_leader(change, left_ms)
                    .await,
            ),
            Call::CheckLevel { level, left_ms } => {
                Reply::CheckLevel(self.levels.check_level_as_leader(level, left_ms).await)
            }
            Call::LeaseCached { leases, left_ms } => {
                let deadline = Instant::now() + Duration::from_millis(left_ms.into());
                Reply::LeaseCached(
                    self.cached
                        .lease_cached_for_peer(from, &leases, deadline)
                        .await,
                )
            }
            Call::Positions { sequences, left_ms } => {
                let deadline = Instant::now() + Duration::from_millis(left_ms.into());
                Reply::Positions(self.cached.positions_as_leader(&sequences, deadline).await)
            }
            _ => Reply::Failed {
                reason: "unexpected request type for the leader".to_owned(),
            },
        }
    }

    async fn announce(&self, node: NodeId, member: Member, within: Duration) -> bool {
        let deadline = Instant::now() + within;
        let moved = self.membership.move_member(node, member, deadline);
        moved.await.is_ok()
    }

    async fn cluster(&self, within: Duration) -> ClusterView {
        self.monitor.report_status(Instant::now() + within).await
    }
}

/// Logs the response to a candidate, with the votes and the logs that Raft compares.
fn log_vote(
    request: &'static str,
    candidate: Leadership,
    candidate_last: Option<LogId>,
    response: &VoteResponse<TypeConfig>,
) {
    tracing::debug!(
        request,
        granted = response.vote_granted,
        %candidate,
        candidate_last = candidate_last.map(tracing::field::display),
        own_vote = %response.vote,
        own_last = response.last_log_id.map(tracing::field::display),
        "responded to a candidate"
    );
}
