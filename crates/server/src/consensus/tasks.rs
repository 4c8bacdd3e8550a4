//! The background tasks of the consensus components. Simulation seeds depend on the order in which
//! they are spawned.

use std::sync::Arc;

use super::{Consensus, InitialMembers};
use crate::host;
use crate::store::DataDir;
use crate::tasks::Tasks;
use crate::telemetry::audit::Audit;
use crate::telemetry::events::Events;
use crate::telemetry::warnings::Source;
use crate::types::LogId;

impl Consensus {
    /// Starts an election whenever the leader has exited or has been silent for too long.
    pub(super) async fn run_election_timer(self) {
        // This fails only if Raft has stopped, and then the process exits.
        super::election::run_timer(&self.handle).await.ok();
    }

    /// Sets this node's leader priority, and yields leadership to voters with a higher one.
    pub(crate) fn spawn_leader_priority(&self, tasks: &Tasks, priority: u32) {
        self.transfer.set_priority(priority);
        let this = self.clone();
        tasks.spawn(async move { this.transfer.transfer_to_preferred().await });
    }

    /// Spawns the tasks that are not on the path of a request. The node reports its addresses
    /// in `plan` to the leader when the membership has others.
    pub(crate) fn spawn_maintenance_tasks(
        &self,
        tasks: &Tasks,
        audit: Audit,
        events: Events,
        started_with: Option<LogId>,
        plan: InitialMembers,
    ) {
        tasks.spawn(Arc::clone(&self.handle).maintain_peer_connections());
        tasks.spawn(self.clone().run_election_timer());
        tasks.spawn(self.monitor.recent().clone().run());
        tasks.spawn(Arc::clone(&self.snapshot_trigger).run());
        let this = self.clone();
        tasks.spawn(async move { this.transfer.transfer_on_disk_fault().await });
        let this = self.clone();
        tasks.spawn(async move { this.membership.run_reconciler().await });
        let monitor = Arc::clone(&self.monitor);
        let sink = events.clone();
        tasks.spawn(async move { monitor.emit_leader_events(audit, sink, started_with).await });
        let this = self.clone();
        tasks.spawn(async move { this.monitor.emit_peer_events(events).await });
        let this = self.clone();
        tasks.spawn(async move { this.membership.announce(plan).await });
        tasks.spawn(Arc::clone(&self.cached).exclude_deposed_leaders());
        let this = self.clone();
        tasks.spawn(async move { this.transfer.transfer_when_unreachable().await });
        let handle = Arc::clone(&self.handle);
        tasks.spawn(async move { handle.warn_about_dns().await });
        let tls_check = Arc::clone(&self.tls_check);
        tasks.spawn(async move { tls_check.check_on_demand().await });
        tasks.spawn(Arc::clone(&self.handle).watch_replication());
        let handle = Arc::clone(&self.handle);
        let warnings = handle.metrics().warnings.clone();
        tasks.spawn(warnings.watch(Source::Mtu, move || handle.mtu_problem()));
    }

    /// Waits for a history conflict and records it in the data directory. The node keeps running,
    /// because its peers and clients learn of the conflict from it.
    pub(crate) async fn record_history_conflict(self, dir: DataDir) {
        let conflict = self.history.wait_for_conflict().await;
        let conflict = format!("{conflict}; {}", conflict.advice());
        if let Ok(Err(error)) = host::blocking(move || dir.record_conflict(&conflict)).await {
            tracing::error!(%error, "cannot record the history conflict; do not restart this node");
        }
    }
}
