//! Queries all nodes concurrently for their cluster, and decides how long to wait for slow ones.

use std::time::Duration;

use highwater_common::connection::ConnectionFailure;
use highwater_common::wire::Problem;
use reqwest::Method;
use serde::Deserialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use crate::attempt::hedging::{AttemptKind, InFlight};
use crate::attempt::request::{Effect, Request, STATUS_PATH};
use crate::attempt::response::AttemptOutcome;
use crate::attempt::{ATTEMPT_TIME_MIN, Attempt, NODE_TIMEOUT_MIN, UNAUTHENTICATED};
use crate::client::Client;
use crate::cluster::nodes::backoff;
use crate::net::resolver::Source;
use crate::types::error::{ClientError, Setback, SetbackReason};
use crate::types::node_url::NodeUrl;

/// How long the client waits for the other nodes after the first response. It is shorter than the
/// agent's readiness check. The check ignores nodes that have not responded by then.
/// Test: `check_passes_without_nodes_that_hang_or_are_down`.
const WAIT_MAX: Duration = Duration::from_millis(800);
/// How long the client waits for the other nodes if a majority reports the same cluster. The check
/// ignores nodes that have not responded by then.
/// Test: `check_passes_without_nodes_that_hang_or_are_down`.
const WAIT_WITH_MAJORITY_MAX: Duration = Duration::from_millis(250);

/// The part of `GET /v1/cluster` that identifies a cluster.
#[derive(Debug, Deserialize)]
pub(super) struct Identity {
    pub(super) cluster: String,
    pub(super) epoch: u64,
    restore_wait: Option<String>,
}

impl Identity {
    /// Returns whether this is a restored node that grants nothing until other hosts join it.
    pub(super) fn is_waiting_restore(&self) -> bool {
        self.restore_wait.is_some()
    }
}

/// The latest result from one node.
#[derive(Debug)]
pub(super) enum Report {
    /// The first request is in flight.
    Pending,
    /// The node is reachable but returned a temporary error.
    Busy(SetbackReason),
    /// The node is unreachable.
    Down(SetbackReason),
    /// The node rejected the token.
    Unauthenticated(Box<Problem>),
    /// The address responds but does not serve `GET /v1/cluster`.
    Anonymous,
    /// The node reported its cluster.
    Member(Identity),
}

impl Report {
    pub(super) fn identity(&self) -> Option<&Identity> {
        match self {
            Self::Member(identity) => Some(identity),
            _ => None,
        }
    }

    fn is_awaited(&self) -> bool {
        matches!(self, Self::Pending | Self::Busy(_))
    }

    fn is_failure(&self) -> bool {
        matches!(self, Self::Busy(_) | Self::Down(_))
    }

    /// Returns the sign that the node belongs to another cluster than `own`.
    fn objection(&self, own: &str) -> Option<SetbackReason> {
        match self {
            Self::Member(Identity { cluster, .. }) if cluster != own => {
                let failure = ConnectionFailure::NotAtLastAddress.message();
                let cause = format!("{failure}: it belongs to cluster {cluster}");
                Some(SetbackReason::NotConnected { cause })
            }
            Self::Unauthenticated(problem) => Some(SetbackReason::Problem(problem.clone())),
            _ => None,
        }
    }

    fn from_failure(reason: SetbackReason) -> Self {
        match reason {
            SetbackReason::Problem(_) => Self::Busy(reason),
            SetbackReason::Foreign { status } if status < 500 => Self::Anonymous,
            _ => Self::Down(reason),
        }
    }
}

impl Client {
    /// Returns one report per known node, once at least one node has responded and the wait for the
    /// others is over.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if that has not happened by `latest`.
    pub(super) async fn probe_nodes(
        &self,
        latest: Instant,
    ) -> Result<Vec<(NodeUrl, Report)>, ClientError> {
        let mut probes = JoinSet::new();
        let start = |probes: &mut JoinSet<_>, index: usize, node: &NodeUrl, failures: u32| {
            let client = self.clone();
            let node = node.clone();
            probes.spawn(async move {
                let report = client.probe(&node, failures, latest).await;
                (index, failures, report)
            });
        };
        let mut reports = Vec::new();
        for (index, node) in self.nodes().into_iter().enumerate() {
            start(&mut probes, index, &node, 0);
            reports.push((node, Report::Pending));
        }
        let mut attempts = 0;
        let mut last = None;
        let mut first_response: Option<Instant> = None;
        loop {
            let wait_end = first_response.map(|first| first + self.straggler_wait(&reports));
            let until = wait_end.map_or(latest, |wait_end| wait_end.min(latest));
            let Ok(Some(Ok((index, failures, new)))) = timeout_at(until, probes.join_next()).await
            else {
                return match wait_end {
                    Some(wait_end) if wait_end <= Instant::now() => Ok(reports),
                    _ => Err(self.unavailable(attempts, last)),
                };
            };
            attempts += 1;
            if let Some((node, report)) = reports.get_mut(index) {
                if let Report::Busy(reason) | Report::Down(reason) = &new {
                    start(&mut probes, index, node, failures + 1);
                    let node = node.clone();
                    let reason = reason.clone();
                    // A probe that ends at the deadline explains less than an earlier failure.
                    if last.is_none() || Instant::now() < latest {
                        last = Some(Setback { node, reason });
                    }
                } else {
                    first_response.get_or_insert_with(Instant::now);
                }
                *report = new;
            }
            if reports.iter().all(|(_, report)| report.is_failure()) {
                self.shared().report_retry(last.as_ref());
            }
            if first_response.is_some() && !reports.iter().any(|(_, report)| report.is_awaited()) {
                return Ok(reports);
            }
        }
    }

    /// Returns how long to wait after the first response. Leaves most of the deadline for the call
    /// itself.
    fn straggler_wait(&self, reports: &[(NodeUrl, Report)]) -> Duration {
        let identities = || reports.iter().filter_map(|(_, report)| report.identity());
        let has_majority = identities().any(|one| {
            let agreeing = identities().filter(|other| other.cluster == one.cluster);
            reports.len() / 2 < agreeing.count()
        });
        let wait = if has_majority {
            WAIT_WITH_MAJORITY_MAX
        } else {
            WAIT_MAX
        };
        wait.min(self.deadline / 3)
    }

    /// Queries one URL, with hedging, because it may lead to several nodes. Returns a failure only
    /// if no attempt is left in flight.
    async fn probe(&self, node: &NodeUrl, failures: u32, latest: Instant) -> Report {
        if let Some(earlier) = failures.checked_sub(1) {
            sleep(backoff(earlier)).await;
        }
        let mut in_flight = InFlight::new(self.deadline);
        in_flight.start(node, self.query_cluster(node, AttemptKind::Lone, latest));
        let mut failed_hedges = 0;
        loop {
            let start = in_flight.next_start(node, Instant::now() + backoff(failed_hedges));
            let report = if start + ATTEMPT_TIME_MIN < latest {
                in_flight.next_result_before(start).await
            } else {
                Some(in_flight.next_result().await)
            };
            match report {
                None => {
                    self.shared().resolver.rotate(node.host());
                    in_flight.start(node, self.query_cluster(node, AttemptKind::Hedged, latest));
                }
                Some(report) if report.is_failure() && !in_flight.is_empty() => failed_hedges += 1,
                Some(report) => return report,
            }
        }
    }

    pub(super) async fn query_cluster(
        &self,
        node: &NodeUrl,
        kind: AttemptKind,
        deadline: Instant,
    ) -> Report {
        // The node reports its own cluster id even if its peers do not respond in time.
        let request = Request::new(Method::GET, STATUS_PATH.to_owned(), Effect::None)
            .with_node_timeout(NODE_TIMEOUT_MIN);
        let credentials = &self.shared().credentials;
        let attempt = Attempt {
            request: &request,
            node,
            cluster: None,
            authorization: credentials.authorization(),
            kind,
            deadline,
        };
        let sent_token = attempt.authorization.as_ref();
        let resolver = &self.shared().resolver;
        let is_confirmed = resolver.has_late_confirmation(node);
        let earlier_refusal = resolver.take_refusal(node);
        let reply = self.send_attempt(&attempt).await;
        let report = match reply.outcome {
            AttemptOutcome::Success(response) => {
                let identity = response.parse_body(Some);
                identity.map_or(Report::Anonymous, Report::Member)
            }
            AttemptOutcome::Rejected(problem) if problem.status != UNAUTHENTICATED => {
                Report::Anonymous
            }
            AttemptOutcome::Rejected(problem) if credentials.reload(sent_token, deadline).await => {
                Report::Busy(SetbackReason::Problem(problem))
            }
            AttemptOutcome::Rejected(problem) => Report::Unauthenticated(problem),
            AttemptOutcome::NotApplied { reason, .. } | AttemptOutcome::Unknown { reason, .. } => {
                Report::from_failure(reason)
            }
        };
        if reply.source == Source::Answer || is_confirmed {
            return report;
        }
        // Another cluster may have taken over an outdated address.
        let Some(objection) = self.own_cluster().and_then(|own| report.objection(&own)) else {
            return report;
        };
        self.avoid_address(node);
        resolver.record_refusal(node, earlier_refusal);
        Report::Down(objection)
    }

    pub(super) fn unavailable(&self, attempts: u32, last: Option<Setback>) -> ClientError {
        let last = last.unwrap_or_else(|| self.setback_without_response(self.first_node()));
        ClientError::Unavailable {
            deadline: self.deadline,
            attempts: attempts.max(1),
            last: Box::new(last),
        }
    }
}
