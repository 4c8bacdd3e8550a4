//! Raft integration and the peer protocol.
//!
//! The batcher delivers encoded batches to the leader, over the peer protocol if they originate on
//! a follower. The leader's `proposer` merges them into one Raft entry. Raft appends the entry to
//! the local `store` and replicates it to the followers. Once a quorum has made it durable, every
//! node applies it, and the proposer returns the outcomes to the batcher.
//!
//! [`Consensus`] is the handle that the layers above use to find the leader, read applied state and
//! confirm leadership. The other parts are:
//!
//! - `peer`: connections, framing, the handshake, RPCs, log replication and snapshot transfer.
//! - `read`: leadership confirmation and linearizable reads.
//! - `cached`: windows of cached sequences, which the leader grants from memory.
//! - `bootstrap`: the first start of a cluster.
//! - `membership` and `leadership`: membership changes and leadership transfer.
//! - `monitor`: cluster status, events and divergence detection.
//!
//! This module knows nothing of HTTP. It looks inside a batch only to validate it and to find the
//! sequences that it changes, whose windows must be paused.

mod bootstrap;
mod cached;
mod feature_level;
mod forward;
mod inbound;
mod leadership;
mod membership;
mod monitor;
pub(crate) mod peer;
mod proposer;
mod raft_config;
mod read;
mod retention;
#[cfg(test)]
mod tests;
mod ticks;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use openraft::Raft;
use openraft::async_runtime::{Instant as _, WatchReceiver};
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::Semaphore;
use tokio::time::Instant;

pub(crate) use bootstrap::cluster_id_check::cluster_mismatch;
pub(crate) use bootstrap::initial_members::{InitialMembers, MemberAddresses};
pub(crate) use bootstrap::{FormationError, form, initialize};
pub(crate) use feature_level::LevelError;
pub(crate) use inbound::Inbound;
pub(crate) use leadership::transfer::LeaderTransferError;
pub(crate) use membership::MemberError;
pub(crate) use monitor::divergence::DivergenceError;
pub(crate) use monitor::progress::Progress;
pub(crate) use peer::foreign_dials::{ForeignDials, redial_time};
pub(crate) use peer::handler::ForwardedBatch;
pub(crate) use peer::listener::Listener;
pub(crate) use peer::log_throttle::LogThrottle;
pub(crate) use peer::messages::{
    CachedLease, CachedReply, Call, ClusterView, ForwardReply, LeaderTransferRefusal, MemberChange,
    MemberChangeOutcome, MemberRefusal, MemberView, NodeStatus, ReadIndexReply, Reply, ValueUse,
};
#[cfg(test)]
pub(crate) use peer::messages::{CachedReplies, LevelRefusal};
pub(crate) use peer::pool::{CallError, LocalNode, Peers};
pub(crate) use peer::rollback_guard::{BootInfo, DurablePosition, RejectedByPeer};
pub(crate) use proposer::Proposer;
pub(crate) use read::apply_barrier::APPLY_BARRIER_TIMEOUT;
pub(crate) use read::read_index::ReadError;
pub(crate) use retention::Retention;
pub(crate) use ticks::pause_ticks_while_blocked;

use self::cached::WindowCache;
use self::inbound::LastAppend;
use self::leadership::disk_failover::DiskFailover;
use self::leadership::transfer::ProposalLock;
use self::peer::append::LagLimit;
use self::raft_config::raft_config;
use self::read::leader_check::LeaderCheck;
use self::read::limiter::ReadLimiter;
use crate::config::Timing;
use crate::store::{Disk, LogSize, LogStore, StateMachine, TableReader};
use crate::table::FeatureLevel;
use crate::telemetry::metrics::{LoadSampler, Metrics};
use crate::types::{Leadership, Member, NodeId, TypeConfig};

/// Maximum number of entries per append.
const APPEND_ENTRIES_MAX: u64 = 64;
/// Sized for the snapshot of a million sequences on a slow link.
const SNAPSHOT_INSTALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The current leader, according to this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Leader {
    /// This node, with its leadership.
    Local(Leadership),
    /// Another node.
    Remote(NodeId, Member),
    /// No leader is known.
    Unknown,
}

/// The handle to Raft and to the other nodes.
#[derive(Clone)]
pub(crate) struct Consensus {
    raft: Raft<TypeConfig, StateMachine>,
    peers: Peers,
    tables: TableReader,
    log_size: LogSize,
    retention: Retention,
    timing: Timing,
    last_append: LastAppend,
    disk: Disk,
    proposal_lock: Arc<ProposalLock>,
    disk_failover: DiskFailover,
    read_limiter: ReadLimiter,
    cached: WindowCache,
    leader_check: LeaderCheck,
    metrics: Metrics,
    recent: LoadSampler,
    /// Held for the duration of a membership change.
    membership_lock: Arc<Semaphore>,
    /// The highest feature level that this node supports.
    level_max: FeatureLevel,
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consensus")
            .field("node", self.raft.node_id())
            .finish_non_exhaustive()
    }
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
        let raft = Raft::build(peers.node(), config, network, log, machine).await?;
        disk.measure(metrics.disk_syncs.clone());
        Ok(Self {
            raft,
            peers,
            tables,
            log_size,
            retention,
            timing,
            last_append: LastAppend::default(),
            disk,
            proposal_lock: Arc::default(),
            disk_failover: DiskFailover::default(),
            read_limiter: ReadLimiter::default(),
            cached: WindowCache::new(metrics.windows.clone()),
            leader_check: LeaderCheck::default(),
            recent: LoadSampler::new(metrics.clone()),
            metrics,
            membership_lock: Arc::new(Semaphore::new(1)),
            level_max,
        })
    }

    /// Starts Raft, so that it can vote, lead and follow.
    pub(crate) fn run(&self) {
        self.raft.run();
    }

    /// Returns the Raft instance, for serving peers.
    pub(crate) fn raft(&self) -> &Raft<TypeConfig, StateMachine> {
        &self.raft
    }

    /// Returns this node's id.
    pub(crate) fn node(&self) -> NodeId {
        *self.raft.node_id()
    }

    /// Returns the heartbeat interval and the timeouts derived from it.
    pub(crate) fn timing(&self) -> Timing {
        self.timing
    }

    /// Returns the disk that stores this node's vote and log.
    pub(crate) fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Returns the reader for this node's applied state.
    pub(crate) fn tables(&self) -> &TableReader {
        &self.tables
    }

    /// Returns this node's metrics.
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Returns this node's load over the last few seconds.
    pub(crate) fn recent(&self) -> &LoadSampler {
        &self.recent
    }

    /// Returns the current leader, according to this node.
    pub(crate) fn leader(&self) -> Leader {
        if let Ok(leader) = self.raft.as_leader() {
            return Leader::Local(leader.to_committed_leader_id());
        }
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let known = metrics.current_leader.filter(|id| *id != self.node());
        match known.and_then(|id| Some((id, metrics.membership_config.get_node(&id)?.clone()))) {
            Some((id, member)) => Leader::Remote(id, member),
            None => Leader::Unknown,
        }
    }

    /// Returns this node's leadership, or `None` if it is not the leader. Use it instead of
    /// [`Consensus::leader`] if other leaders are of no interest.
    pub(crate) fn leadership(&self) -> Option<Leadership> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let is_leader =
            metrics.vote.is_committed() && metrics.vote.leader_id().node_id == self.node();
        is_leader.then(|| *metrics.vote.leader_id())
    }

    /// Returns a receiver that is notified when the leadership or membership changes.
    pub(crate) fn changes(&self) -> WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>> {
        self.raft.server_metrics()
    }

    /// Waits for a leadership or membership change, but at most one heartbeat. A node that just
    /// rejected a request may accept it now, without any change visible here.
    pub(crate) async fn wait_for_change(
        &self,
        changes: &mut WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    ) {
        let changed = async {
            if changes.changed().await.is_err() {
                // Raft has stopped, so nothing will change. Wait for the timeout, or a caller that
                // retries immediately would spin.
                pending::<()>().await;
            }
        };
        // The caller checks again after either a timeout or a change.
        drop(tokio::time::timeout(self.timing.heartbeat(), changed).await);
    }

    /// Resolves when a leader other than `leader` is known.
    pub(crate) async fn wait_for_other_leader(&self, leader: &Leader) {
        let mut changes = self.changes();
        loop {
            let now = self.leader();
            if now != Leader::Unknown && now != *leader {
                return;
            }
            self.wait_for_change(&mut changes).await;
        }
    }

    /// Keeps a connection open to every other member, so that the first call after an election does
    /// not have to connect.
    pub(crate) async fn maintain_peer_connections(self) {
        let mut changes = self.changes();
        loop {
            let members = {
                let metrics = changes.borrow_watched();
                let nodes = metrics.membership_config.nodes();
                nodes.map(|(id, member)| (*id, member.clone())).collect()
            };
            self.peers.set_members(&members);
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Sends one call to a node. The error states whether the node may have executed it.
    pub(crate) async fn call(
        &self,
        to: NodeId,
        member: &Member,
        call: Call,
        deadline: Instant,
    ) -> Result<Reply, CallError> {
        self.peers.call(to, member, call, deadline).await
    }

    /// Returns whether a request sent now is likely to reach a leader. That holds if, within the
    /// maximum election timeout, this node was acknowledged by a quorum as the leader or accepted
    /// an append as a follower.
    pub(crate) fn has_leader_contact(&self) -> bool {
        let limit = self.timing.election_max();
        match self.raft.as_leader() {
            // A sole voter needs no acknowledgment.
            Ok(_) if self.raft.voter_ids().eq([self.node()]) => true,
            Ok(leader) => leader
                .last_quorum_acked()
                .is_some_and(|acked| acked.elapsed() < limit),
            Err(_) => self.last_append.within(limit),
        }
    }

    /// Resolves with the reason when Raft has stopped. The process must then exit (liveness or
    /// exit, I10; databendlabs/openraft#2116).
    pub(crate) async fn wait_for_stop(&self) -> String {
        // The core drops the server metrics when it stops, and updates them far less often than the
        // full metrics.
        let mut changes = self.changes();
        while changes.changed().await.is_ok() {}
        match &self.raft.metrics().borrow_watched().running_state {
            Err(fatal) => fatal.to_string(),
            Ok(()) => "raft's core is gone".to_owned(),
        }
    }

    /// Stops Raft. Nothing is proposed, voted on or applied afterwards.
    pub(crate) async fn shutdown(&self) {
        // The only possible error is a panic in the core task, and the panic hook has then already
        // terminated the process.
        drop(self.raft.shutdown().await);
    }
}

/// Returns the milliseconds until the deadline, in the form that calls carry.
pub(crate) fn left_ms(deadline: Instant) -> u32 {
    let left = deadline
        .saturating_duration_since(Instant::now())
        .as_millis();
    u32::try_from(left).unwrap_or(u32::MAX)
}

/// The failure to build Raft.
#[derive(Debug, thiserror::Error)]
#[expect(private_interfaces, reason = "other crates only print this error")]
pub enum ConsensusError {
    /// A timeout is outside the range that openraft accepts.
    #[error("raft refuses its settings: choose another heartbeat")]
    Config(#[from] openraft::ConfigError),
    /// The store cannot be read.
    #[error("raft cannot read the store")]
    Store(#[from] openraft::errors::Fatal<TypeConfig>),
}
