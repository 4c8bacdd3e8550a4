//! Starts the tasks behind a node's listeners and connects them.
//!
//! [`Engine::start`] builds Raft on an open store, and spawns the batcher, the proposer, the tasks
//! for cached sequences and the maintenance tasks. It returns the [`Service`] that the front ends
//! call. A real node and a simulated one both start through it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::prerequisites::wait_for_file;
use crate::batcher::{Batcher, Relay};
use crate::config::{AutoCreate, Config, Exposure, SnapshotInterval, Timing};
use crate::consensus::{
    self, BootInfo, Consensus, ConsensusError, DurablePosition, Gate, Inbound, InitialMembers,
    LocalNode, Peers, Proposer, Retention, StoreParts,
};
use crate::security::PeerAuth;
use crate::service::headroom::HeadroomMonitor;
use crate::service::quota::Quotas;
use crate::service::{Components, Service};
use crate::store::{
    BootstrapState, DataDir, Disk, FailureReceiver, FormationRecord, RateTracker, SnapshotInbox,
    Store, StoreClosed,
};
use crate::tasks::Tasks;
use crate::telemetry::audit::{Audit, GrantLog};
use crate::telemetry::events::Events;
use crate::telemetry::metrics::Metrics;
use crate::types::LogId;

/// The parts of an open store that the engine takes over.
pub(crate) struct EngineStore {
    raft: StoreParts,
    snapshots: SnapshotInbox,
    position: DurablePosition,
    last_log_id: Option<LogId>,
}

impl EngineStore {
    /// Splits a store. The caller keeps its failure and close signals, which it needs even if the
    /// start fails or is cancelled.
    pub(crate) fn split(store: Store, disk: Disk) -> (Self, FailureReceiver, StoreClosed) {
        let parts = Self {
            raft: StoreParts {
                log: store.log,
                machine: store.machine,
                tables: store.tables,
                log_size: store.log_size,
                disk,
            },
            snapshots: store.snapshots,
            position: DurablePosition::new(store.vote, store.last_log_id),
            last_log_id: store.last_log_id,
        };
        (parts, store.failed, store.closed)
    }
}

/// The settings that the engine uses. Tests and the simulation start from the defaults.
#[derive(Default)]
pub(crate) struct EngineConfig {
    pub(crate) timing: Timing,
    pub(crate) leader_priority: u32,
    pub(crate) snapshot_interval: SnapshotInterval,
    pub(crate) auto_create: AutoCreate,
    pub(crate) quotas: Quotas,
}

impl From<&Config> for EngineConfig {
    fn from(config: &Config) -> Self {
        Self {
            timing: config.timing,
            leader_priority: config.leader_priority,
            snapshot_interval: config.snapshot_interval,
            auto_create: config.auto_create.clone(),
            quotas: Quotas::new(&config.quotas),
        }
    }
}

/// Everything besides the store that is needed to start a node's tasks.
pub(crate) struct Engine {
    pub(crate) plan: InitialMembers,
    pub(crate) record: FormationRecord,
    pub(crate) dir: DataDir,
    pub(crate) bootstrap_state: Option<BootstrapState>,
    /// The time within which a running peer dials this node, or zero if no peer can know its address.
    pub(crate) redial_time: Duration,
    pub(crate) exposure: Exposure,
    pub(crate) peer_auth: PeerAuth,
    pub(crate) config: EngineConfig,
    pub(crate) metrics: Metrics,
    /// Cancelled when a graceful shutdown begins.
    pub(crate) stopping: CancellationToken,
    /// The group in which all tasks are spawned.
    pub(crate) tasks: Tasks,
    /// Records leader changes, as does `events`.
    pub(crate) audit: Audit,
    pub(crate) events: Events,
    /// Records which client was granted which values.
    pub(crate) grant_log: GrantLog,
}

impl Engine {
    /// Builds Raft and starts all tasks.
    pub(crate) async fn start(
        self,
        store: EngineStore,
        inbound: &watch::Sender<Option<Inbound>>,
    ) -> Result<(Consensus, Service), ConsensusError> {
        let local = LocalNode {
            cluster: self.record.cluster,
            node: self.record.node,
            incarnation: self.dir.identity().incarnation,
            boot_info: BootInfo {
                process: rand::random(),
                position: store.position,
            },
            exposure: self.exposure,
        };
        let timing = self.config.timing;
        let metrics = self.metrics.clone();
        let peers = Peers::new(local, timing, self.tasks.clone(), self.peer_auth.clone());
        let retention = Retention::from_interval(self.config.snapshot_interval);
        let gate = match self.bootstrap_state {
            Some(state) if state.is_unused_restore() => Gate::RESTORED,
            _ => Gate::Open,
        };
        let consensus =
            Consensus::build(store.raft, peers, timing, retention, metrics, gate).await?;
        consensus.avoid_replaced_addresses(self.record.clone());
        let service = self.spawn_tasks(&consensus, store.snapshots, store.last_log_id, inbound);
        Ok((consensus, service))
    }

    /// Spawns all tasks. Peer requests are served from before Raft starts.
    fn spawn_tasks(
        self,
        consensus: &Consensus,
        snapshots: SnapshotInbox,
        last_log_id: Option<LogId>,
        inbound: &watch::Sender<Option<Inbound>>,
    ) -> Service {
        let (proposals, queue) = Proposer::queue();
        let proposer = Proposer::new(consensus.clone(), queue);
        let levels = Arc::clone(&consensus.levels);
        self.tasks
            .spawn(async move { proposer.run_after(levels.settle_initial_level()).await });
        let (batcher, handle) = Batcher::new(consensus.clone(), proposals.clone());
        self.tasks.spawn(batcher.run());
        let (relay, cached) = Relay::new(consensus.clone());
        self.tasks.spawn(relay.run());
        self.tasks
            .spawn(Arc::clone(&consensus.reads).run_leader_checks());
        self.tasks
            .spawn(Arc::clone(&consensus.cached).reserve_windows(proposals.clone()));

        inbound.send_replace(Some(Inbound::new(
            consensus.clone(),
            snapshots,
            proposals,
            self.record.clone(),
        )));
        consensus.raft().run();
        let audit = self.audit.clone();
        let events = self.events.clone();
        let plan = self.plan.clone();
        consensus.spawn_maintenance_tasks(&self.tasks, audit, events, last_log_id, plan);
        self.tasks
            .spawn(consensus.clone().record_history_conflict(self.dir.clone()));
        consensus.spawn_leader_priority(&self.tasks, self.config.leader_priority);
        let recovered = self.watch_recovery(consensus.clone(), last_log_id);
        let rate_tracker = RateTracker::new(consensus.tables().clone());
        let node = consensus.clone();
        let recovery = recovered.clone();
        let catch_up = move || wait_until_caught_up(node.clone(), recovery.clone());
        self.tasks.spawn(rate_tracker.clone().run(catch_up));
        let headroom_monitor = HeadroomMonitor::new(consensus.clone(), rate_tracker.clone());
        self.tasks
            .spawn(headroom_monitor.clone().run_warnings(self.events.clone()));
        self.tasks.spawn(Arc::clone(&consensus.clock).run());
        Service::new(Components {
            batcher: handle,
            cached,
            consensus: consensus.clone(),
            cluster: self.record.cluster,
            headroom_monitor,
            rate_tracker,
            quotas: self.config.quotas,
            metrics: self.metrics,
            grant_log: self.grant_log,
            auto_create: self.config.auto_create,
            stopping: self.stopping,
            recovered,
        })
    }

    fn watch_recovery(
        &self,
        consensus: Consensus,
        started_with: Option<LogId>,
    ) -> watch::Receiver<bool> {
        let (recovered, receiver) = watch::channel(false);
        let plan = self.plan.clone();
        let grant_log = self.grant_log.clone();
        let cluster = self.record.cluster;
        let dialed_by = Instant::now() + self.redial_time;
        self.tasks.spawn(async move {
            let grants = wait_for_file("the grant log", grant_log.recent_grants(cluster)).await;
            // This fails only if Raft has stopped, and then the process exits.
            if consensus
                .reads
                .wait_for_recovery(started_with)
                .await
                .is_err()
            {
                return;
            }
            // A sole voter recovers without any peer. Its directory may be a copy from before the
            // cluster grew, which only a dial from one of the later members can show.
            let is_alone = consensus.raft().voter_ids().eq([consensus.node()]);
            let rejection = timeout_at(dialed_by, consensus.membership.wait_for_rejection());
            if is_alone && started_with.is_some() && rejection.await.is_ok() {
                tracing::debug!("not recovering: a later member has rejected this sole voter");
                return;
            }
            if !consensus.check_grants(&grants).await {
                return;
            }
            tracing::info!("recovered");
            recovered.send_replace(true);
            if consensus.membership.restore_gate.check().is_ok() {
                consensus::warn_about_non_members(&consensus, &plan).await;
            }
        });
        receiver
    }
}

/// Waits until the node has recovered, and has applied the entries that it then knows to be
/// committed. Never returns if the node stops first.
async fn wait_until_caught_up(consensus: Consensus, mut recovered: watch::Receiver<bool>) {
    let has_stopped = recovered.wait_for(|done| *done).await.is_err();
    if has_stopped || consensus.reads.catch_up().await.is_err() {
        std::future::pending::<()>().await;
    }
}
