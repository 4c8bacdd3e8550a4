//! Checks that a client's nodes belong to one cluster before the client sends them a request.
//!
//! The fence alone cannot do this, because it accepts the first grant that it sees. That grant may
//! come from a node that lost its disk and bootstrapped a new cluster.
//!
//! Two reachable clusters are an error, unless the client already knows which one is right: its
//! cluster id is pinned, or it has accepted grants from the cluster with the higher epoch. It then
//! skips the nodes of the other cluster.
//!
//! The check does not wait for every node, and the fence sees only grants. A pinned client therefore
//! queries a node that the check has missed before it sends that node a read or a change.

mod probe;

use std::mem;
use std::sync::{Mutex, MutexGuard};

use highwater_common::sync::IgnorePoison as _;
use highwater_common::wire::{Problem, ProblemCode, hint};
use tokio::time::{Instant, timeout_at};

use crate::attempt::request::Effect;
use crate::attempt::{ATTEMPT_TIME_MIN, Attempt};
use crate::client::Client;
use crate::cluster::fence::{Fence, ReportedBy};
use crate::types::advice::FENCED_HINT;
use crate::types::error::{ClientError, SetbackReason};
use crate::types::node_url::NodeUrl;
use probe::{Identity, Report};

/// Lets concurrent calls share one check. Holds the last failure and its time.
pub(crate) type CheckLock = tokio::sync::Mutex<Option<(Instant, ClientError)>>;

/// Tracks whether the node list needs a check.
#[derive(Debug)]
pub(crate) struct ClusterCheck {
    /// `None` if there is nothing to compare.
    status: Option<Mutex<Status>>,
    /// The nodes whose last report did not contradict the pin.
    verified: Mutex<Vec<NodeUrl>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    /// The next call runs the check.
    Due,
    /// The last check found several clusters. The next call repeats it.
    Mismatch,
    /// The check passed without a majority of the nodes, or it excluded nodes.
    Provisional,
    /// A majority of the nodes reported one cluster, and no node reported another.
    Confirmed,
}

impl ClusterCheck {
    pub(crate) fn enabled() -> Self {
        Self {
            status: Some(Mutex::new(Status::Due)),
            verified: Mutex::default(),
        }
    }

    pub(crate) fn disabled() -> Self {
        Self {
            status: None,
            verified: Mutex::default(),
        }
    }

    /// Returns the check of a forked child, which runs its own.
    pub(crate) fn after_fork(&self) -> Self {
        match self.status {
            Some(_) => Self::enabled(),
            None => Self::disabled(),
        }
    }

    pub(crate) fn is_due(&self) -> bool {
        let status = self.status();
        status.is_some_and(|status| matches!(*status, Status::Due | Status::Mismatch))
    }

    /// Makes the next call run the check.
    pub(crate) fn repeat(&self) {
        self.set(Status::Due);
    }

    /// Makes the next call run the check if the last result was provisional.
    pub(crate) fn repeat_if_provisional(&self) {
        let status = self.status();
        if let Some(mut status) = status.filter(|status| **status == Status::Provisional) {
            *status = Status::Due;
        }
    }

    fn needs_report_of(&self, node: &NodeUrl) -> bool {
        self.status.is_some() && !self.verified.lock().ignore_poison().contains(node)
    }

    /// Records whether the node may get requests, and returns the reason if it may not.
    fn verify(&self, node: &NodeUrl, report: &Report, pinned: &str) -> Result<(), SetbackReason> {
        let result = match report {
            Report::Member(found) if found.cluster == pinned => Ok(()),
            Report::Member(Identity { cluster, .. }) => {
                let detail = format!("{node} belongs to cluster {cluster}, not to {pinned}");
                Err(SetbackReason::Problem(mismatch(detail, hint::CHECK_PIN)))
            }
            // A proxy may forward only some routes.
            Report::Anonymous => Ok(()),
            Report::Unauthenticated(problem) => Err(SetbackReason::Problem(problem.clone())),
            Report::Busy(reason) | Report::Down(reason) => Err(reason.clone()),
            Report::Pending => Err(SetbackReason::Elapsed),
        };
        let mut verified = self.verified.lock().ignore_poison();
        verified.retain(|other| other != node);
        if result.is_ok() {
            verified.push(node.clone());
        }
        result
    }

    fn set(&self, new: Status) {
        if let Some(mut status) = self.status() {
            *status = new;
        }
    }

    fn status(&self) -> Option<MutexGuard<'_, Status>> {
        let status = self.status.as_ref()?.lock();
        Some(status.ignore_poison())
    }
}

impl Client {
    /// Runs the check, or waits for the one that a concurrent call is running.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the nodes disagree or reject the token.
    /// [`ClientError::Unavailable`] if none responds.
    pub(crate) async fn check_cluster(&self, deadline: Instant) -> Result<(), ClientError> {
        let started = Instant::now();
        let state = self.state();
        let Ok(mut failure) = timeout_at(deadline, state.check_lock.lock()).await else {
            return Err(self.unavailable(0, None));
        };
        if !state.shared.check.is_due() {
            return Ok(());
        }
        // The call itself needs time for one attempt.
        let latest = deadline - ATTEMPT_TIME_MIN;
        if let Some((failed, error)) = &*failure
            && started < *failed
            && (matches!(error, ClientError::Refused { .. }) || latest <= Instant::now())
        {
            return Err(error.clone());
        }
        let reports = self.probe_nodes(latest).await;
        let checked = reports.and_then(|reports| self.adopt(&reports));
        *failure = checked.clone().err().map(|error| (Instant::now(), error));
        checked
    }

    /// Compares the attempt's node with the pin, unless the client has already done so.
    ///
    /// # Errors
    /// The reason why the attempt must not be sent.
    pub(crate) async fn check_node(&self, attempt: &Attempt<'_>) -> Result<(), SetbackReason> {
        let shared = self.shared();
        let Some(pinned) = shared.fence.pinned() else {
            return Ok(());
        };
        // The fence checks the cluster of each grant.
        if matches!(attempt.request.effect, Effect::Keyed | Effect::Cached) {
            return Ok(());
        }
        if !shared.check.needs_report_of(attempt.node) {
            return Ok(());
        }
        let query = self.query_cluster(attempt.node, attempt.kind, attempt.deadline);
        let report = Box::pin(query).await;
        shared.check.verify(attempt.node, &report, pinned)
    }

    /// Selects the cluster and restricts the client to it.
    fn adopt(&self, reports: &[(NodeUrl, Report)]) -> Result<(), ClientError> {
        let shared = self.shared();
        if let Some(pinned) = shared.fence.pinned() {
            for (node, report) in reports {
                // `check_node` queries a node again if it has not passed.
                drop(shared.check.verify(node, report, pinned));
            }
        }
        let members: Vec<(&NodeUrl, &Identity)> = reports
            .iter()
            .filter_map(|(node, report)| Some((node, report.identity()?)))
            .collect();
        // Another cluster may reuse a learned address. The user cannot remove that address, so it
        // is skipped without an error.
        let mut candidates = members.clone();
        candidates.retain(|(node, found)| {
            shared.nodes.is_configured(node)
                || !shared.fence.is_foreign(found.epoch, &found.cluster)
        });
        // A restored node that waits for its hosts grants nothing, so it competes with no cluster.
        if shared.fence.pinned().is_none() {
            candidates.retain(|(_, found)| !found.is_waiting_restore());
        }
        let selected = select(&candidates, &shared.fence).inspect_err(|_| self.note_mismatch())?;
        let Some((node, selected)) = selected else {
            for (_, report) in reports {
                if let Report::Unauthenticated(problem) = report {
                    let problem = problem.clone();
                    return Err(ClientError::Refused { problem });
                }
            }
            // A proxy may forward only leases, or a restore may still be waiting. The fence still
            // checks each grant.
            shared.check.set(Status::Provisional);
            return Ok(());
        };
        let mut excluded = Vec::new();
        for &(node, Identity { cluster, .. }) in &members {
            if *cluster != selected.cluster {
                let expected = &selected.cluster;
                tracing::warn!(target: crate::types::LOG_TARGET, %node, cluster, expected, "skipping a node of another cluster");
                excluded.push(node.clone());
            }
        }
        let by = if reports.len() / 2 < members.len() - excluded.len() {
            ReportedBy::Majority
        } else {
            ReportedBy::Minority
        };
        let status = if excluded.is_empty() && by == ReportedBy::Majority {
            Status::Confirmed
        } else {
            Status::Provisional
        };
        shared
            .fence
            .expect_cluster(selected.epoch, &selected.cluster, by);
        shared.nodes.exclude(excluded);
        shared.nodes.prefer(node);
        shared.check.set(status);
        Ok(())
    }

    /// Drops all buffered ids, which may come from the wrong cluster unless the client is pinned.
    fn note_mismatch(&self) {
        let shared = self.shared();
        let status = shared.check.status();
        let previous = status.map(|mut status| mem::replace(&mut *status, Status::Mismatch));
        // A discard makes a rejected refill start over, so a discard at every check would loop.
        if previous != Some(Status::Mismatch) && shared.fence.pinned().is_none() {
            shared.handles.discard_all();
        }
    }
}

/// Returns the first node of the cluster to use, or `None` if no node reported a cluster.
fn select<'a>(
    members: &[(&'a NodeUrl, &'a Identity)],
    fence: &Fence,
) -> Result<Option<(&'a NodeUrl, &'a Identity)>, ClientError> {
    let mut members = members.iter().copied();
    // Reversed, because `max_by_key` returns the last of equal elements.
    let newest = members.clone().rev().max_by_key(|(_, found)| found.epoch);
    let Some((node, newest)) = newest else {
        return Ok(None);
    };
    let cluster = &newest.cluster;
    if let Some(pinned) = fence.pinned() {
        let member = members.find(|(_, found)| found.cluster == pinned);
        return member.map(Some).ok_or_else(|| {
            let detail = format!(
                "no reachable node belongs to cluster {pinned}: {node} belongs to cluster {cluster}"
            );
            let problem = mismatch(detail, hint::CHECK_PIN);
            ClientError::Refused { problem }
        });
    }
    let is_in_use = fence.has_grants_from(cluster);
    let is_superseded = |found: &Identity| is_in_use && found.epoch < newest.epoch;
    match members.find(|(_, found)| found.cluster != *cluster && !is_superseded(found)) {
        None => Ok(Some((node, newest))),
        Some((other_node, Identity { cluster: other, .. })) => {
            let detail = format!(
                "the nodes belong to different clusters: {node} to {cluster}, and {other_node} to {other}"
            );
            let problem = mismatch(detail, FENCED_HINT);
            Err(ClientError::Refused { problem })
        }
    }
}

pub(crate) fn mismatch(detail: String, hint: &str) -> Box<Problem> {
    Box::new(ProblemCode::ClusterMismatch.problem(detail, hint))
}
