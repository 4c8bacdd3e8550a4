//! The check that a cluster grants leases on a slow network and slow disks (I10, liveness).
//!
//! The scheduled `delay` and `slow-sync` faults cannot show this: they last a few seconds, and they
//! overlap with faults that may stop all grants.

use std::time::Duration;

use highwater_common::sequence::RangeCount;
use tokio::time::Instant;

use super::ChaosInjection;
use super::context::RunContext;
use super::disks::SYNCS;
use super::kind::Kind;
use super::recovery_check::NodeEndpoints;
use crate::{DiskAction, FlowFault, HarnessError};

/// The longest round trip that the default settings support.
const ROUND_TRIP: Duration = Duration::from_millis(200);
/// The longest fsync that the default settings support.
pub(super) const FSYNC_MS: u32 = 250;
/// The number of consecutive leases. Together they take longer than an election timeout.
const LEASES: usize = 5;
/// Time allowed for each lease. Covers many elections on a busy machine.
pub(super) const GRANT_TIMEOUT: Duration = Duration::from_secs(60);
/// Replaces `GRANT_TIMEOUT` for an injected stall, which no amount of waiting ends.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

impl RunContext<'_> {
    /// Slows all links if `delay` is selected and all disks if `slow-sync` is, and reports a
    /// violation if grants stop. All nodes must be running, and no other fault may be active.
    pub(super) async fn check_grants_under_latency(
        &self,
        nodes: &NodeEndpoints<'_>,
    ) -> Result<(), HarnessError> {
        let (link_fault, timeout) = match self.plan.injection {
            ChaosInjection::Idle => return Ok(()),
            ChaosInjection::Stall => (FlowFault::Hold, STALL_TIMEOUT),
            _ => (FlowFault::Delay(ROUND_TRIP / 2), GRANT_TIMEOUT),
        };
        let mut faults = Vec::new();
        if self.plan.schedule.kinds.contains(&Kind::Delay) {
            let cluster = self.cluster.lock().await;
            let network = cluster.network().ok_or(HarnessError::NoNetwork)?;
            network.set_all(link_fault);
            faults.push(format!("a round trip of {ROUND_TRIP:?} on all links"));
        }
        if self.plan.schedule.kinds.contains(&Kind::SlowSync) {
            for (node, _) in &nodes.urls {
                let action = DiskAction::Slow(FSYNC_MS);
                self.inject_disk_fault(*node, SYNCS, 1, action).await?;
            }
            faults.push(format!("fsyncs of {FSYNC_MS}ms on all nodes"));
        }
        if faults.is_empty() {
            return Ok(());
        }
        let faults = faults.join(" and ");
        self.log(format_args!("checking for grants with {faults}"));
        match self.lease_in_turn(nodes, LEASES, timeout).await? {
            None => self.log(format_args!("{LEASES} leases were granted with {faults}")),
            Some(error) => self.report_violation(
                "I10",
                format!("no lease was granted for {timeout:?} with only {faults}: {error}"),
            ),
        }
        self.lift_faults(&*self.cluster.lock().await)
    }

    /// Leases through the nodes in turn until `leases` are granted. Returns the last error if none
    /// is granted for `timeout`.
    pub(super) async fn lease_in_turn(
        &self,
        nodes: &NodeEndpoints<'_>,
        leases: usize,
        timeout: Duration,
    ) -> Result<Option<String>, HarnessError> {
        // The first sequence is uncached, so each of its grants needs a commit.
        let Some(sequence) = self.workload.sequences().first() else {
            return Ok(None);
        };
        let mut granted = 0;
        let mut last_grant = Instant::now();
        for (node, url) in nodes.urls.iter().cycle() {
            let name = format!("check-{node}");
            let worker = nodes.recorded.worker(name, *node, &[url], sequence)?;
            match worker.lease(RangeCount::ONE).await {
                Ok(_) => {
                    granted += 1;
                    last_grant = Instant::now();
                }
                Err(error) if timeout < last_grant.elapsed() => return Ok(Some(error.to_string())),
                Err(_) => {}
            }
            if granted == leases {
                break;
            }
        }
        Ok(None)
    }
}
