//! Raft integration and the peer protocol.
//!
//! [`Consensus`] assembles one component per subject, and is the facade through which the layers
//! above use them. Only this file and `tasks` refer to it. This module knows nothing of HTTP.
//!
//! # Map
//!
//! Each part imports only from the rows above its own.
//!
//! | Part | Purpose |
//! |---|---|
//! | `peer/`, `ticks` | The peer protocol and all its messages; a workaround for openraft's ticks |
//! | `latency`, `pipeline` | The measured latency; the number of rounds in flight that it allows |
//! | `handle` | `RaftHandle`: Raft, the peers, the applied state and the known leader |
//! | `forward`, `retention` | Admin calls that only the leader serves; the limits of the log |
//! | `bootstrap/`, `raft_config` | The first start of a cluster; openraft's configuration |
//! | `read/` | `Reads`: leadership confirmation and linearizable reads |
//! | `history` | `HistoryCheck`: conflicts between the committed histories of nodes |
//! | `election` | The election timer, and the rejection of needless candidates |
//! | `cached/` | `WindowCache`: windows of cached sequences, granted from memory |
//! | `leadership/` | `LeaderTransfer`: leadership transfer and disk failover |
//! | `monitor/` | `Monitor`: status, events and divergence detection |
//! | `feature_level` | `LevelCheck`: whether all nodes support a feature level |
//! | `membership/` | `MembershipManager`: membership changes |
//! | `proposer`, `inbound` | Group commit at the leader; dispatch of requests from peers |
//! | `tasks` | The background tasks of all components |
//!
//! # The path of a proposal
//!
//! 1. The batcher puts an encoded batch into the proposer's queue. On a follower it sends the batch
//!    as [`Call::Forward`], and the leader's `peer::rpc_server` queues it.
//! 2. The proposer merges the queued batches into one entry. It decodes them only to validate them
//!    and to pause the windows that they could close.
//! 3. Raft appends the entry to the local `store` and replicates it through `peer::append`.
//! 4. Once a quorum has made the entry durable, every node applies it.
//! 5. The proposer resumes or closes the paused windows, and returns each batch's outcomes.
//!
//! A cached lease needs no proposal: see `cached`.

mod bootstrap;
mod cached;
mod election;
mod feature_level;
mod forward;
mod handle;
mod history;
mod inbound;
mod latency;
mod leadership;
mod membership;
mod monitor;
pub(crate) mod peer;
mod pipeline;
mod proposer;
mod raft_config;
mod read;
mod retention;
mod tasks;
#[cfg(test)]
mod tests;
mod ticks;

use std::sync::Arc;
use std::time::Duration;

use highwater_common::sequence::SequenceName;
use openraft::Raft;
use tokio::time::Instant;

pub(crate) use bootstrap::cluster_id_check::cluster_mismatch;
pub(crate) use bootstrap::initial_members::{InitialMembers, MemberAddresses};
pub(crate) use bootstrap::{FormationError, form};
pub(crate) use feature_level::LevelError;
pub(crate) use handle::{Leader, left_ms};
pub(crate) use inbound::Inbound;
pub(crate) use leadership::transfer::LeaderTransferError;
pub(crate) use membership::MemberError;
pub(crate) use monitor::divergence::DivergenceError;
pub(crate) use monitor::progress::Progress;
pub(crate) use peer::comparison::HistoryConflict;
pub(crate) use peer::foreign_dials::{ForeignDials, redial_time};
pub(crate) use peer::handler::ForwardedBatch;
pub(crate) use peer::listener::Listener;
pub(crate) use peer::log_throttle::LogThrottle;
#[cfg(test)]
pub(crate) use peer::messages::LevelRefusal;
pub(crate) use peer::messages::{
    CachedLease, CachedReplies, CachedReply, Call, ClusterView, ForwardReply,
    LeaderTransferRefusal, MemberChange, MemberChangeOutcome, MemberRefusal, MemberView, Reply,
    ValueUse,
};
pub(crate) use peer::pool::{CallError, LocalNode, Peers};
pub(crate) use peer::rollback_guard::{BootInfo, DurablePosition, RejectedByPeer};
pub(crate) use pipeline::{Pipeline, Step};
pub(crate) use proposer::Proposer;
pub(crate) use read::ReadError;
pub(crate) use read::apply_barrier::APPLY_BARRIER_TIMEOUT;
pub(crate) use retention::Retention;

use self::cached::WindowCache;
use self::feature_level::LevelCheck;
use self::handle::{Changes, RaftHandle};
use self::history::HistoryCheck;
use self::leadership::LeaderTransfer;
use self::membership::MembershipManager;
use self::monitor::Monitor;
use self::peer::append::LagLimit;
use self::peer::comparison::Comparer as _;
use self::peer::messages::LogStatus;
use self::raft_config::raft_config;
use self::read::Reads;
use self::read::limiter::ReadLimiter;
use self::retention::SnapshotTrigger;
use crate::config::Timing;
use crate::store::{Disk, FormationRecord, LogSize, LogStore, StateMachine, TableReader};
use crate::table::{FeatureLevel, Table};
use crate::telemetry::metrics::{LoadHistory, LoadSampler, Metrics};
use crate::types::{
    Leadership, LogId, Member, NodeId, OtherSentinel, SentinelAddresses, StoredMembership,
    TypeConfig,
};

/// The facade of this module. Clones share the components, whose methods document each contract.
#[derive(Debug, Clone)]
pub(crate) struct Consensus {
    handle: Arc<RaftHandle>,
    reads: Arc<Reads>,
    history: Arc<HistoryCheck>,
    cached: Arc<WindowCache>,
    transfer: Arc<LeaderTransfer>,
    monitor: Arc<Monitor>,
    levels: Arc<LevelCheck>,
    membership: Arc<MembershipManager>,
    snapshot_trigger: Arc<SnapshotTrigger>,
}

/// The parts of the store that Raft runs on.
type StoreParts = (LogStore, StateMachine, TableReader, LogSize, Disk);

impl Consensus {
    /// Builds Raft over the store. Raft neither votes nor replies until [`Consensus::run`] is
    /// called.
    pub(crate) async fn build(
        (log, mut machine, tables, log_size, disk): StoreParts,
        peers: Peers,
        timing: Timing,
        retention: Retention,
        metrics: Metrics,
    ) -> Result<Self, ConsensusError> {
        let config = Arc::new(raft_config(timing, retention)?);
        let level_max = machine.level_max();
        let lag_limit = LagLimit::new(log_size.clone(), retention.kept, retention.lag);
        let network = peers.network(Some(lag_limit));
        machine.hold_log_for_transfers(log_size.clone(), retention.lag.bytes);
        let digests = log.digests();
        let raft = Raft::build(peers.node(), config, network, log, machine).await?;
        disk.measure(metrics.disk_syncs.clone());

        let handle = Arc::new(RaftHandle::new(raft, peers, tables, timing, metrics));
        let shared = || Arc::clone(&handle);
        let limiter = ReadLimiter::default();
        let reads = Arc::new(Reads::new(shared(), limiter.clone()));
        let history = Arc::new(HistoryCheck::new(shared(), Arc::clone(&reads), digests));
        let comparer = Arc::downgrade(&history);
        handle.peers().set_comparer(comparer);
        let transfer = Arc::new(LeaderTransfer::new(
            shared(),
            Arc::clone(&reads),
            disk.clone(),
        ));
        let monitor = Arc::new(Monitor::new(
            shared(),
            limiter,
            disk,
            log_size.clone(),
            level_max,
        ));
        let membership = MembershipManager::new(
            shared(),
            Arc::clone(&reads),
            Arc::clone(&transfer),
            Arc::clone(&monitor),
        );
        Ok(Self {
            cached: Arc::new(WindowCache::new(shared(), Arc::clone(&reads))),
            levels: Arc::new(LevelCheck::new(shared(), Arc::clone(&reads), level_max)),
            snapshot_trigger: Arc::new(SnapshotTrigger::new(shared(), log_size, retention)),
            membership: Arc::new(membership),
            handle,
            reads,
            history,
            transfer,
            monitor,
        })
    }

    /// Starts Raft, so that it can vote, lead and follow.
    pub(crate) fn run(&self) {
        self.raft().run();
    }

    // Raft, the leader and the other nodes.

    pub(crate) fn raft(&self) -> &Raft<TypeConfig, StateMachine> {
        self.handle.raft()
    }

    pub(crate) fn node(&self) -> NodeId {
        self.handle.node()
    }

    /// Sets the addresses that this node reports to the sentinels of its peers.
    pub(crate) fn set_sentinel_addresses(&self, addresses: SentinelAddresses) {
        self.monitor.sentinels.own.get_or_init(|| addresses);
    }

    pub(crate) async fn other_sentinels(&self) -> Vec<OtherSentinel> {
        self.monitor.other_sentinels().await
    }

    pub(crate) fn timing(&self) -> Timing {
        self.handle.timing()
    }

    pub(crate) fn round_trip(&self) -> Duration {
        self.handle.round_trip()
    }

    pub(crate) fn tables(&self) -> &TableReader {
        self.handle.tables()
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        self.handle.metrics()
    }

    pub(crate) fn leader(&self) -> Leader {
        self.handle.leader()
    }

    pub(crate) fn leadership(&self) -> Option<Leadership> {
        self.handle.leadership()
    }

    pub(crate) fn has_leader_contact(&self) -> bool {
        self.handle.has_leader_contact()
    }

    pub(crate) fn changes(&self) -> Changes {
        self.handle.changes()
    }

    pub(crate) async fn wait_for_change(&self, changes: &mut Changes) {
        self.handle.wait_for_change(changes).await;
    }

    pub(crate) async fn wait_for_other_leader(&self, leader: &Leader) {
        self.handle.wait_for_other_leader(leader).await;
    }

    pub(crate) async fn call(
        &self,
        to: NodeId,
        member: &Member,
        call: Call,
        deadline: Instant,
    ) -> Result<Reply, CallError> {
        self.handle.call(to, member, call, deadline).await
    }

    pub(crate) async fn wait_for_stop(&self) -> String {
        self.handle.wait_for_stop().await
    }

    pub(crate) async fn shutdown(&self) {
        self.handle.shutdown().await;
    }

    // Reads.

    pub(crate) async fn linearize(&self, deadline: Instant) -> Result<(), ReadError> {
        self.reads.linearize(deadline).await
    }

    pub(crate) async fn wait_for_recovery(
        &self,
        started_with: Option<LogId>,
    ) -> Result<(), ReadError> {
        self.reads.wait_for_recovery(started_with).await
    }

    pub(crate) async fn wait_for_apply_barrier(
        &self,
        index: u64,
        deadline: Instant,
    ) -> Vec<NodeId> {
        self.reads.wait_for_apply_barrier(index, deadline).await
    }

    // Cached sequences.

    pub(crate) fn is_cached(&self, sequence: &SequenceName) -> bool {
        self.tables().is_cached(sequence)
    }

    pub(crate) async fn lease_cached(
        &self,
        leases: &[CachedLease],
        deadline: Instant,
    ) -> Vec<CachedReply> {
        self.cached.lease_cached(leases, deadline).await
    }

    pub(crate) async fn confirm_cached_replies(&self, replies: CachedReplies) -> Vec<CachedReply> {
        self.cached.confirm_cached_replies(replies).await
    }

    pub(crate) fn windows_are_above(&self, table: &Table, name: &SequenceName, floor: u64) -> bool {
        self.cached.windows_are_above(table, name, floor)
    }

    pub(crate) fn close_stale_windows(&self) {
        self.cached.close_stale_windows();
    }

    // Leadership transfer.

    pub(crate) async fn request_leader_transfer(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<NodeId, LeaderTransferError> {
        self.transfer.request_leader_transfer(to, deadline).await
    }

    pub(crate) async fn resign(&self) {
        self.transfer.resign().await;
    }

    // Status.

    pub(crate) fn disk(&self) -> &Disk {
        self.monitor.disk()
    }

    pub(crate) fn recent(&self) -> &LoadSampler {
        self.monitor.recent()
    }

    pub(crate) fn load_history(&self) -> &LoadHistory {
        &self.monitor.history
    }

    pub(crate) fn progress(&self) -> Progress {
        self.monitor.progress()
    }

    pub(crate) fn log_status(&self) -> LogStatus {
        self.monitor.log_status()
    }

    pub(crate) fn snapshot(&self) -> (u64, Option<u64>) {
        self.monitor.snapshot()
    }

    pub(crate) async fn cluster(&self, deadline: Instant) -> Result<ClusterView, ReadError> {
        self.monitor.cluster(deadline).await
    }

    pub(crate) async fn wait_for_divergence(&self) -> DivergenceError {
        self.monitor.wait_for_divergence().await
    }

    pub(crate) fn history_conflict(&self) -> Option<HistoryConflict> {
        self.history.conflict()
    }

    // Feature levels.

    pub(crate) fn level(&self) -> FeatureLevel {
        self.tables().level()
    }

    pub(crate) async fn check_level_supported(
        &self,
        level: FeatureLevel,
        deadline: Instant,
    ) -> Result<(), LevelError> {
        self.levels.check_level_supported(level, deadline).await
    }

    // Membership.

    pub(crate) async fn change_member(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> Result<MemberChangeOutcome, MemberError> {
        self.membership.change_member(change, deadline).await
    }

    pub(crate) fn applied_membership(&self) -> Option<StoredMembership> {
        self.handle.applied_membership()
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.membership.has_caught_up()
    }

    pub(crate) async fn wait_for_rejection(&self) -> RejectedByPeer {
        self.membership.wait_for_rejection().await
    }

    pub(crate) async fn member_count(&self) -> usize {
        bootstrap::member_count(&self.handle).await
    }

    pub(crate) async fn warn_about_non_members(&self, initial: &InitialMembers) {
        bootstrap::warn_about_non_members(&self.handle, initial).await;
    }
}

/// Gives Raft its initial membership. See [`bootstrap::initialize`].
pub(crate) async fn initialize(
    consensus: &Consensus,
    initial: &InitialMembers,
    record: Option<&FormationRecord>,
) -> Result<(), FormationError> {
    bootstrap::initialize(&consensus.handle, initial, record).await
}

/// The failure to build Raft.
#[derive(Debug, thiserror::Error)]
#[expect(private_interfaces, reason = "other crates only print this error")]
pub enum ConsensusError {
    /// A timeout is outside the range that openraft accepts.
    #[error("invalid raft configuration: choose a different --heartbeat-ms")]
    Config(#[from] openraft::ConfigError),
    /// The store cannot be read.
    #[error("raft cannot read the store")]
    Store(#[from] openraft::errors::Fatal<TypeConfig>),
}
