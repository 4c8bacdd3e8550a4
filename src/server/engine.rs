//! What a node runs behind its ports: Raft, what proposes to it and keeps it, and the service that the API shows.

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::api::{Backups, HeadroomMonitor, KeyShares, NameGate, Quotas, Service};
use super::audit::{Audit, GrantLog};
use super::batcher::{Batcher, Relay};
use super::config::AutoCreate;
use super::consensus::{Consensus, Inbound, InitialMembers, Proposer};
use super::events::Events;
use super::store::{FormationRecord, RateTracker, SnapshotInbox};
use super::tasks::Tasks;
use super::types::{Incarnation, LogId};

/// Raft, built and not running yet, and what is known of the node's place.
pub(crate) struct Engine {
    pub(crate) consensus: Consensus,
    pub(crate) plan: InitialMembers,
    pub(crate) record: FormationRecord,
    pub(crate) incarnation: Incarnation,
    /// Where the leader's snapshots are received.
    pub(crate) snapshots: SnapshotInbox,
    /// The last entry that the store held.
    pub(crate) last_log_id_at_start: Option<LogId>,
    pub(crate) auto_create: AutoCreate,
    pub(crate) quotas: Quotas,
    /// Cancelled once the node is asked to end.
    pub(crate) stopping: CancellationToken,
    /// Where all of it runs.
    pub(crate) tasks: Tasks,
    /// Who leads is told there, and here.
    pub(crate) audit: Audit,
    pub(crate) events: Events,
    /// Who got what is told there.
    pub(crate) grant_log: GrantLog,
}

impl Engine {
    /// Starts everything. Peers are answered from before Raft runs.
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

    /// What goes on as long as the node runs.
    fn spawn_maintenance_tasks(&self) {
        let (consensus, tasks) = (&self.consensus, &self.tasks);
        tasks.spawn(consensus.clone().maintain_peer_connections());
        tasks.spawn(consensus.recent().clone().run());
        tasks.spawn(consensus.clone().trigger_snapshots_by_size());
        let (raft, interval) = (consensus.raft().clone(), consensus.timing().quorum_check());
        tasks.spawn(super::consensus::pause_ticks_while_blocked(raft, interval));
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
            // The only error is Raft's end, which ends the process.
            if consensus.wait_for_recovery(started_with).await.is_ok() {
                tracing::info!("recovered");
                consensus.warn_about_non_members(&plan);
                recovered.send_replace(true);
            }
        });
        receiver
    }
}
