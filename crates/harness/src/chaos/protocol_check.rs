//! The checks and counts of a chaos run for protocols other than the HTTP API.

use std::time::Duration;

use futures::future::join_all;
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::timeout;

use super::ChaosInjection;
use super::context::RunContext;
use super::recovery_check::RECOVERY_TIMEOUT;
use crate::protocols::{Protocol, WorkerStats};

/// The number of leases that each worker must be granted after the faults. Frequent faults leave
/// time for few grants, and with this many each protocol almost certainly reaches every sequence.
const GRANTS: u64 = 40;
/// Replaces `RECOVERY_TIMEOUT` if the injected defect leaves the listeners closed, because no
/// amount of waiting opens them.
const CLOSED_TIMEOUT: Duration = Duration::from_secs(1);

/// The leases of all workers of one protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct ProtocolTally {
    pub protocol: &'static str,
    /// Number of ranges granted.
    pub grants: u64,
    /// Number of leases with an unknown outcome.
    pub unknown: u64,
}

/// A view of one worker's statistics, which remains valid after the worker has stopped.
#[derive(Debug, Clone)]
pub(super) struct WorkerWatch {
    pub(super) node: u64,
    pub(super) protocol: Protocol,
    pub(super) stats: watch::Receiver<WorkerStats>,
}

impl WorkerWatch {
    /// Waits for `GRANTS` new grants. Returns `false` if one takes longer than `within`.
    async fn wait_for_grants(&mut self, within: Duration) -> bool {
        let before = self.stats.borrow().grants;
        for seen in before..before + GRANTS {
            let granted = self.stats.wait_for(|stats| seen < stats.grants);
            // The wait also ends if the worker has failed, which fails the run.
            if timeout(within, granted).await.is_err() {
                return false;
            }
        }
        true
    }
}

impl RunContext<'_> {
    /// Reports a liveness violation (I10) unless each of `nodes` grants new leases in every
    /// selected protocol. No fault may be active, and the workers must still be running.
    pub(super) async fn check_protocols_grant(&self, nodes: &[u64]) {
        let within = match self.plan.injection {
            ChaosInjection::Closed => CLOSED_TIMEOUT,
            _ => RECOVERY_TIMEOUT,
        };
        let mut workers = self.workload.protocol_workers();
        workers.retain(|worker| nodes.contains(&worker.node));
        let checks = workers.into_iter().map(async |mut worker| {
            if worker.wait_for_grants(within).await {
                return;
            }
            let node = worker.node;
            let protocol = worker.protocol.name();
            let error = worker.stats.borrow().last_error.clone();
            let error = error.as_deref().unwrap_or("no reply");
            let text = format!("node {node} granted no {protocol} lease for {within:?}: {error}");
            self.report_violation("I10", text);
        });
        join_all(checks).await;
    }

    /// Reports an ordering violation (I2) for each worker that saw a pipeline out of order.
    pub(super) fn check_pipeline_order(&self) {
        for WorkerWatch { node, stats, .. } in self.workload.protocol_workers() {
            if let Some(text) = &stats.borrow().reordered {
                self.report_violation("I2", format!("on node {node}, {text}"));
            }
        }
    }

    /// Returns one tally per selected protocol.
    pub(super) fn protocol_tallies(&self) -> Vec<ProtocolTally> {
        let workers = self.workload.protocol_workers();
        let tally = |protocol: &Protocol| {
            let own = workers.iter().filter(|worker| worker.protocol == *protocol);
            let own = own.map(|worker| worker.stats.borrow());
            ProtocolTally {
                protocol: protocol.name(),
                grants: own.clone().map(|stats| stats.grants).sum(),
                unknown: own.map(|stats| stats.unknown).sum(),
            }
        };
        self.plan.protocols.iter().map(tally).collect()
    }
}
