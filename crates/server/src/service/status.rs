//! The status of the cluster with the verdict on its health, for `GET /v1/cluster` and the gauges.

use std::collections::BTreeMap;

use futures::future::join;
use highwater_common::health::{Failure, judge};
use highwater_common::wire::{
    ClusterBody, HealthBody, HostWarningBody, MemberRatesBody, PeerTlsFailureBody, RestoreBody,
};

use super::{RequestContext, Service, ServiceError, ServiceHandle};
use crate::consensus::{ClusterView, MemberList};
use crate::table::{RestoreSteps, Skip};
use crate::types::NodeId;

impl ServiceHandle {
    /// Queries every member and returns the cluster's status. Any caller may do this, even during
    /// recovery.
    pub(crate) async fn cluster_status(
        &self,
        context: RequestContext<'_>,
    ) -> Result<ClusterBody, ServiceError> {
        let service = self.running()?;
        service.check_history()?;
        let monitor = &service.consensus.monitor;
        let latest = monitor.status_deadline().min(context.deadline);
        let tls_failures = service.consensus.tls_check.failures(latest);
        let (view, tls_failures) = join(monitor.cluster(latest), tls_failures).await;
        Ok(service.describe_cluster(&view?, tls_failures))
    }
}

impl Service {
    /// Returns the verdict on what this node already knows, or `None` if it has halted or has
    /// yet to poll a new leader.
    pub(super) fn known_health(&self) -> Option<HealthBody> {
        self.check_history().ok()?;
        let view = self.consensus.monitor.known_view()?;
        let status = self.describe_cluster(&view, self.consensus.tls_check.known_failures());
        status.health
    }

    fn describe_cluster(
        &self,
        view: &ClusterView,
        tls_failures: BTreeMap<NodeId, String>,
    ) -> ClusterBody {
        let list = MemberList::of(view);
        let with_failure = |ids: &[u64], failure| {
            let ids = ids.iter().copied();
            ids.filter(|id| list.failure((*id).into()) == Some(failure))
                .collect()
        };
        let stalled_members = with_failure(&list.stalled, Failure::StalledReplication);
        let lagging_members = with_failure(&list.lagging, Failure::CatchingUp);
        let tls_failures = tls_failures.into_iter();
        let peer_tls_failures = tls_failures
            .filter(|(id, _)| list.failure(*id) != Some(Failure::Unreachable))
            .map(|(id, reason)| PeerTlsFailureBody {
                node: id.get(),
                reason,
            })
            .collect();
        let tables = self.consensus.tables();
        let restore_wait = self.consensus.membership.restore_gate.check().err();
        let mut status = ClusterBody {
            cluster: self.cluster.to_string(),
            epoch: self.epoch(),
            node: self.consensus.node().get(),
            leader: view.leader.map(NodeId::get),
            term: view.term,
            members: list.members,
            tolerates_loss_of: None,
            feature_level: tables.level().get(),
            health: None,
            restore: tables.with_table(|table| describe_restore(table.restore_steps())),
            restore_wait: restore_wait.map(|wait| format!("{wait}; {}", wait.advice())),
            peer_tls_failures,
            peer_connection_failures: list.failed_connections,
            host_warnings: self.describe_host_warnings(),
            stalled_members,
            lagging_members,
            late_members: list.late,
            rates: self.describe_rates(view),
        };
        let health = judge(&status);
        status.tolerates_loss_of = health.tolerates_loss_of;
        status.health = Some(health);
        status
    }

    fn describe_rates(&self, view: &ClusterView) -> Vec<MemberRatesBody> {
        let members = view.members.iter();
        let bodies = members.filter_map(|(id, member)| {
            let rates = self
                .consensus
                .monitor
                .rates_of(*id, member.status.as_ref()?);
            Some(MemberRatesBody {
                node: id.get(),
                exact_grants_per_second: rates.grants.exact(),
                lease_errors_per_second: rates.lease_errors.exact(),
            })
        });
        bodies.collect()
    }

    fn describe_host_warnings(&self) -> Vec<HostWarningBody> {
        let warnings = self.consensus.monitor.host_warnings().into_iter();
        let bodies = warnings.flat_map(|(node, warnings)| {
            warnings.into_iter().map(move |warning| HostWarningBody {
                node: node.get(),
                source: warning.source,
                message: warning.message,
            })
        });
        bodies.collect()
    }
}

/// Describes the steps without naming any sequence, because every token may read the cluster
/// status.
fn describe_restore(steps: &RestoreSteps) -> Option<RestoreBody> {
    let mut distance = 0_u64;
    let mut advance_percent = 0_u64;
    for step in steps.pending() {
        match step.skip {
            Skip::Distance(more) => distance = distance.saturating_add(more),
            // Each share is taken from the ids that the previous one left.
            Skip::Percent => advance_percent += (100 - advance_percent) * Skip::PERCENT / 100,
        }
    }
    (!steps.is_empty()).then(|| RestoreBody {
        pending: !steps.pending().is_empty(),
        advance_by: distance.into(),
        advance_percent,
        unused_floors: steps.names().len() as u64,
    })
}
