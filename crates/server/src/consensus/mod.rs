//! Raft integration and the peer protocol.
//!
//! [`Consensus`] holds one component per subject, and the layers above call the components
//! directly. Inside this module, only `tasks`, `grant_check` and the constructors of `Proposer` and
//! `Inbound` refer to it. This module knows nothing of HTTP.
//!
//! # Map
//!
//! Each part imports only from the rows above its own.
//!
//! | Part | Purpose |
//! |---|---|
//! | `peer/` | The peer protocol and all its messages |
//! | `latency`, `pipeline` | The measured latency; the number of rounds in flight that it allows |
//! | `handle` | `RaftHandle`: Raft, the peers, the applied state and the known leader |
//! | `connectivity` | The directions in which this node is connected to its peers |
//! | `replication` | The members that acknowledge entries, and whether the leader commits |
//! | `forward`, `retention` | Admin calls that only the leader serves; the limits of the log |
//! | `dns_check`, `tls_check` | The members' host names and certificates that would prevent a new connection |
//! | `sentinels` | `Sentinels`: the members' Redis and Sentinel addresses |
//! | `bootstrap/`, `raft_config` | The first start of a cluster; openraft's configuration |
//! | `read/` | `Reads`: leadership confirmation and linearizable reads |
//! | `clock` | `ClusterClock`: the time of a majority of the voters |
//! | `history` | `HistoryCheck`: conflicts between the committed histories of nodes |
//! | `election` | The election timer, and the rejection of needless candidates |
//! | `cached/` | `WindowCache`: windows of cached sequences, granted from memory |
//! | `leadership/` | `LeaderTransfer`: leadership transfer, and the faults that start one |
//! | `monitor/` | `Monitor`: the poll of the members, status, readiness, events and divergence |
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
mod clock;
mod connectivity;
mod dns_check;
mod election;
mod feature_level;
mod forward;
mod grant_check;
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
mod replication;
mod retention;
mod sentinels;
mod tasks;
#[cfg(test)]
mod tests;
mod tls_check;

use std::ops::Deref;
use std::sync::Arc;

use openraft::Raft;

pub(crate) use bootstrap::initial_members::{InitialMembers, MemberAddresses};
pub(crate) use bootstrap::{
    FormationError, form, identify, initialize, wait_for_membership, warn_about_non_members,
};
pub(crate) use cached::PositionError;
pub(crate) use clock::CLOCK_WARNING_MS;
pub(crate) use feature_level::LevelError;
pub(crate) use handle::{Leader, left_ms};
pub(crate) use inbound::Inbound;
pub(crate) use leadership::transfer::LeaderTransferError;
pub(crate) use membership::MemberError;
pub(crate) use membership::restore_gate::{Gate, RestoreQuorum, RestoreWait};
pub(crate) use monitor::divergence::DivergenceError;
pub(crate) use monitor::member_list::MemberList;
pub(crate) use monitor::progress::Progress;
pub(crate) use monitor::stalls::Stall;
pub(crate) use peer::foreign_dials::{ForeignDials, redial_time};
pub(crate) use peer::handler::ForwardedBatch;
pub(crate) use peer::listener::Listener;
pub(crate) use peer::messages::{
    BootInfo, CachedLease, CachedReply, Call, ClusterView, DurablePosition, ForwardReply,
    HistoryConflict, LeaderTransferRefusal, MemberChange, MemberChangeOutcome, MemberRefusal,
    Reply, ValueUse,
};
#[cfg(test)]
pub(crate) use peer::messages::{CachedReplies, LevelRefusal};
pub(crate) use peer::pool::{CallError, LocalNode, Peers};
pub(crate) use peer::rejection::RejectedByPeer;
pub(crate) use pipeline::{Pipeline, Step};
pub(crate) use proposer::Proposer;
pub(crate) use read::ReadError;
pub(crate) use read::apply_barrier::APPLY_BARRIER_TIMEOUT;
pub(crate) use retention::Retention;

use self::cached::WindowCache;
use self::clock::ClusterClock;
use self::feature_level::LevelCheck;
use self::handle::RaftHandle;
use self::history::HistoryCheck;
use self::leadership::LeaderTransfer;
use self::membership::MembershipManager;
use self::monitor::Monitor;
use self::peer::append::LagLimit;
use self::raft_config::raft_config;
use self::read::Reads;
use self::read::limiter::ReadLimiter;
use self::retention::SnapshotTrigger;
use self::sentinels::Sentinels;
use self::tls_check::TlsCheck;
use crate::config::Timing;
use crate::store::{Disk, LogSize, LogStore, StateMachine, TableReader};
use crate::telemetry::metrics::Metrics;
use crate::types::TypeConfig;

/// The consensus components of a node, which clones share. It dereferences to the [`RaftHandle`]
/// that all of them use.
#[derive(Debug, Clone)]
pub(crate) struct Consensus {
    handle: Arc<RaftHandle>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) history: Arc<HistoryCheck>,
    pub(crate) cached: Arc<WindowCache>,
    pub(crate) transfer: Arc<LeaderTransfer>,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) sentinels: Arc<Sentinels>,
    pub(crate) tls_check: Arc<TlsCheck>,
    pub(crate) levels: Arc<LevelCheck>,
    pub(crate) membership: Arc<MembershipManager>,
    snapshot_trigger: Arc<SnapshotTrigger>,
}

/// The parts of the store that Raft runs on.
pub(crate) struct StoreParts {
    pub(crate) log: LogStore,
    pub(crate) machine: StateMachine,
    pub(crate) tables: TableReader,
    pub(crate) log_size: LogSize,
    pub(crate) disk: Disk,
}

impl Consensus {
    /// Builds Raft over the store. Raft neither votes nor replies until its `run` method is called.
    pub(crate) async fn build(
        store: StoreParts,
        peers: Peers,
        timing: Timing,
        retention: Retention,
        metrics: Metrics,
        gate: Gate,
    ) -> Result<Self, ConsensusError> {
        let mut machine = store.machine;
        let log_size = store.log_size;
        let disk = store.disk;
        let config = Arc::new(raft_config(timing, retention)?);
        let level_max = machine.level_max();
        let lag_limit = LagLimit::new(log_size.clone(), retention.kept, retention.lag);
        let network = peers.network(Some(lag_limit));
        machine.hold_log_for_transfers(log_size.clone(), retention.lag.bytes);
        let digests = store.log.digests();
        let raft = Raft::build(peers.node(), config, network, store.log, machine).await?;
        disk.measure(metrics.disk_syncs.clone());

        let handle = RaftHandle::new(raft, peers, store.tables, disk.clone(), timing, metrics);
        let handle = Arc::new(handle);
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
            gate,
        );
        Ok(Self {
            clock: Arc::new(ClusterClock::new(shared())),
            cached: Arc::new(WindowCache::new(shared(), Arc::clone(&reads))),
            levels: Arc::new(LevelCheck::new(shared(), Arc::clone(&reads), level_max)),
            snapshot_trigger: Arc::new(SnapshotTrigger::new(shared(), log_size, retention)),
            membership: Arc::new(membership),
            sentinels: Arc::new(Sentinels::new(shared())),
            tls_check: Arc::new(TlsCheck::new(shared())),
            handle,
            reads,
            history,
            transfer,
            monitor,
        })
    }
}

impl Deref for Consensus {
    type Target = RaftHandle;

    fn deref(&self) -> &RaftHandle {
        &self.handle
    }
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
    Store(#[from] openraft::errors::RaftError<TypeConfig, openraft::ConfigError>),
}
