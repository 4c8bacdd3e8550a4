//! Starts the tasks behind a node's listeners and connects them.
//!
//! [`Engine::start`] spawns the batcher, the proposer, the tasks for cached sequences, Raft and the
//! maintenance tasks. It returns the [`Service`] that the API calls. A write flows from the service
//! through the batcher and the leader's proposer into Raft.

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::batcher::{Batcher, Relay};
use crate::config::AutoCreate;
use crate::consensus::{Consensus, Inbound, InitialMembers, Proposer};
use crate::frontend::http::{Backups, HeadroomMonitor, KeyShares, NameGate, Quotas, Service};
use crate::store::{FormationRecord, RateTracker, SnapshotInbox};
use crate::tasks::Tasks;
use crate::telemetry::audit::{Audit, GrantLog};
use crate::telemetry::events::Events;
use crate::types::{Incarnation, LogId};

/// A Raft instance that is built but not yet running, with everything needed to start the node's
/// tasks.
pub(crate) struct Engine {
    pub(crate) consensus: Consensus,
    pub(crate) plan: InitialMembers,
    pub(crate) record: FormationRecord,
    pub(crate) incarnation: Incarnation,
    /// Receives snapshots from the leader.
    pub(crate) snapshots: SnapshotInbox,
    /// The last log entry in the store at startup.
    pub(crate) last_log_id_at_start: Option<LogId>,
    pub(crate) auto_create: AutoCreate,
    pub(crate) quotas: Quotas,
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
    /// Starts all tasks and returns the service. Peer requests are served from before Raft starts.
    pub(crate) fn start(self, inbound: &watch::Sender<Option<Inbound>>) -> Service {
        let consensus = &self.consensus;
        let (proposals, queue) = Proposer::queue();
        self.tasks
            .spawn(Proposer::new(consensus.clone(), queue).run());
        let (batcher, handle) = Batcher::new(consensus.clone(), proposals.clone());
        self.tasks.spawn(batcher.run());
        let (relay, cached) = Relay::new(consensus.clone());
        self.tasks.spawn(relay.run());
        self.tasks.spawn(consensus.clone().run_leader_checks());
        self.tasks
            .spawn(consensus.clone().reserve_windows(proposals.clone()));

        inbound.send_replace(Some(Inbound::new(
            consensus.clone(),
            self.snapshots.clone(),
            proposals,
            self.record.clone(),
        )));
        consensus.run();
        self.spawn_maintenance_tasks();
        let recovered = self.watch_recovery();
        let rate_tracker = RateTracker::new(consensus.tables().clone());
        self.tasks
            .spawn(rate_tracker.clone().run(recovered.clone()));
        let headroom_monitor = HeadroomMonitor::new(consensus.clone(), rate_tracker.clone());
        self.tasks
            .spawn(headroom_monitor.clone().run_warnings(self.events.clone()));
        Service {
            batcher: handle,
            cached,
            consensus: self.consensus,
            cluster: self.record.cluster,
            cluster_text: self.record.cluster.to_string(),
            auto_create: self.auto_create,
            names: NameGate::default(),
            grant_log: self.grant_log,
            quotas: self.quotas,
            key_shares: KeyShares::new(),
            stopping: self.stopping,
            headroom_monitor,
            backups: Backups::new(rate_tracker),
            recovered,
        }
    }

    /// Spawns the maintenance tasks, which run for the life of the node.
    fn spawn_maintenance_tasks(&self) {
        let (consensus, tasks) = (&self.consensus, &self.tasks);
        tasks.spawn(consensus.clone().maintain_peer_connections());
        tasks.spawn(consensus.recent().clone().run());
        tasks.spawn(consensus.clone().trigger_snapshots_by_size());
        let (raft, interval) = (consensus.raft().clone(), consensus.timing().quorum_check());
        tasks.spawn(crate::consensus::pause_ticks_while_blocked(raft, interval));
        tasks.spawn(consensus.clone().transfer_on_disk_fault());
        tasks.spawn(consensus.clone().run_reconciler());
        let sinks = (self.audit.clone(), self.events.clone());
        tasks.spawn(
            consensus
                .clone()
                .emit_leader_events(sinks, self.last_log_id_at_start),
        );
        tasks.spawn(consensus.clone().emit_peer_events(self.events.clone()));
        if let Some(own) = self.plan.own_member(self.incarnation) {
            tasks.spawn(consensus.clone().announce(own));
        }
    }

    fn watch_recovery(&self) -> watch::Receiver<bool> {
        let (recovered, receiver) = watch::channel(false);
        let (consensus, plan) = (self.consensus.clone(), self.plan.clone());
        let started_with = self.last_log_id_at_start;
        self.tasks.spawn(async move {
            // This fails only if Raft has stopped, and then the process exits.
            if consensus.wait_for_recovery(started_with).await.is_ok() {
                tracing::info!("recovered");
                consensus.warn_about_non_members(&plan);
                recovered.send_replace(true);
            }
        });
        receiver
    }
}
