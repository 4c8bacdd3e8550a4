//! Tells every node whether the leader commits, and whether the node's own log follows.
//!
//! Only the leader knows which entries are acknowledged, so the other nodes fetch its report after
//! each poll of the members.
//!
//! Invariant: the result never keeps a batch from being proposed, so a wrong one fails no lease.

use highwater_common::sync::IgnorePoison as _;
use tokio::time::Instant;

use super::Monitor;
use crate::consensus::handle::Leader;
use crate::consensus::peer::messages::{Call, ClusterView, LeaderReport, Reply};
use crate::consensus::replication::Commits;
use crate::types::{LogId, Member, NodeId};

/// A stall that affects this node's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stall {
    /// The leader commits nothing, and a member reports a stalled disk.
    Disks,
    /// The leader commits nothing, for any other reason.
    Commits,
    /// The leader commits, but this node acknowledges none of its entries.
    OwnLog,
}

/// The stall that the latest poll found.
#[derive(Debug, Clone, Copy)]
pub(super) struct PolledStall {
    stall: Stall,
    /// The last applied entry before that poll. Applying another one ends every stall.
    applied: Option<LogId>,
}

impl Monitor {
    /// Returns the stall that affects this node, if there is one.
    pub(crate) fn stall(&self) -> Option<Stall> {
        let polled = (*self.stall.lock().ignore_poison())?;
        (polled.applied == self.handle.tables().applied()).then_some(polled.stall)
    }

    /// Returns whether this node can send requests to a leader that commits.
    pub(crate) fn has_working_leader(&self) -> bool {
        self.handle.has_leader_contact()
            && !self.handle.is_leader_unreachable()
            && !matches!(self.stall(), Some(Stall::Disks | Stall::Commits))
    }

    /// Returns the faults that this node sees. It sees no stall unless it is the leader.
    pub(in crate::consensus) fn leader_report(&self) -> LeaderReport {
        let replication = self.handle.replication();
        LeaderReport {
            stalled: replication.stalled,
            lagging: replication.lagging,
            is_commit_stalled: replication.commits != Commits::Working,
            failed_connections: self.connection_failures(),
        }
    }

    /// Queries the report of the leader. Returns `None` if the call fails.
    pub(super) async fn report_of(
        &self,
        leader: NodeId,
        member: &Member,
        deadline: Instant,
    ) -> Option<LeaderReport> {
        let reply = self
            .handle
            .call(leader, member, Call::LeaderReport, deadline);
        match reply.await {
            Ok(Reply::LeaderReport(report)) => Some(report),
            Ok(_) | Err(_) => None,
        }
    }

    /// Updates the stall after a poll of the members.
    pub(super) async fn check_stall(&self, polled: &ClusterView, deadline: Instant) {
        let applied = self.handle.tables().applied();
        let report = self.fetch_report(polled, deadline).await;
        let stall = report.and_then(|report| self.stall_in(&report));
        let mut known = self.stall.lock().ignore_poison();
        log_change(known.map(|known| known.stall), stall);
        *known = stall.map(|stall| PolledStall { stall, applied });
    }

    async fn fetch_report(&self, polled: &ClusterView, deadline: Instant) -> Option<LeaderReport> {
        match self.handle.leader() {
            Leader::Local(_) => Some(self.leader_report()),
            Leader::Remote(id, member) => {
                let report = match polled.members.get(&id).and_then(|it| it.status.as_ref()) {
                    Some(_) => self.report_of(id, &member, deadline).await,
                    None => None,
                };
                self.last_known().record_report(id, report.clone());
                report
            }
            Leader::Unknown => None,
        }
    }

    fn stall_in(&self, report: &LeaderReport) -> Option<Stall> {
        if !report.is_commit_stalled {
            let is_stalled = report.stalled.contains(&self.handle.node());
            return is_stalled.then_some(Stall::OwnLog);
        }
        if self.handle.replication_watch().stalled_disks().is_empty() {
            return Some(Stall::Commits);
        }
        Some(Stall::Disks)
    }
}

fn log_change(before: Option<Stall>, now: Option<Stall>) {
    if before == now {
        return;
    }
    match now {
        Some(Stall::Disks) => {
            tracing::error!("quorum lost: too many voters have a stalled disk or are unavailable");
        }
        Some(Stall::Commits) => {
            tracing::error!("quorum lost: too few voters acknowledge log entries");
        }
        Some(Stall::OwnLog) => tracing::warn!("this node has stopped acknowledging log entries"),
        None => tracing::info!("replication is no longer reported as stalled"),
    }
}
