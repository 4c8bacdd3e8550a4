//! Checks the cluster at a last address if the response to a request cannot show it.
//!
//! A node before 0.10.0 ignores the cluster that a request names. Only its grants and its status show
//! its own, and it would apply a change. See "Other clusters" in `docs/internals/clients.md`.

use std::net::SocketAddr;
use std::sync::Mutex;

use highwater_common::sync::IgnorePoison as _;
use highwater_common::wire::{Problem, ProblemCode, ProblemFacts, hint};
use reqwest::Method;

use crate::attempt::hedging::AttemptKind;
use crate::attempt::request::{Effect, Request, STATUS_PATH};
use crate::attempt::response::AttemptOutcome;
use crate::attempt::{Attempt, NODE_TIMEOUT_MIN, Reply, UNAUTHENTICATED, not_at_last_address};
use crate::client::Client;
use crate::net::connector::LastAddresses;
use crate::net::resolver::Source;
use crate::types::error::SetbackReason;
use crate::types::node_url::NodeUrl;

/// The last addresses that have passed the check for the change of one call. Its retries skip the
/// check, which could otherwise use up the token's quota each time.
#[derive(Debug, Default)]
pub(crate) struct CheckedAddresses(Mutex<Vec<(NodeUrl, SocketAddr)>>);

impl CheckedAddresses {
    fn insert(&self, node: &NodeUrl, address: SocketAddr) {
        self.0.lock().ignore_poison().push((node.clone(), address));
    }

    fn take(&self, node: &NodeUrl) -> Option<SocketAddr> {
        let mut checked = self.0.lock().ignore_poison();
        let position = checked.iter().position(|(url, _)| url == node)?;
        Some(checked.swap_remove(position).1)
    }
}

impl Client {
    /// Sends an attempt that names a cluster.
    pub(crate) async fn send_named(
        &self,
        attempt: &Attempt<'_>,
        checked: &CheckedAddresses,
        facts: &mut ProblemFacts,
    ) -> Reply {
        if attempt.request.is_change() {
            return Box::pin(self.send_change(attempt, checked, facts)).await;
        }
        let reply = self.send_attempt(attempt, facts).await;
        if reply.source == Source::Answer || !hides_cluster(attempt.request, &reply.outcome) {
            return reply;
        }
        Box::pin(self.check_reply(attempt, reply)).await
    }

    /// Returns the reply if its address passes the check, and otherwise the attempt's failure.
    async fn check_reply(&self, attempt: &Attempt<'_>, reply: Reply) -> Reply {
        let Some(address) = reply.address() else {
            return reply;
        };
        let request = status_request();
        let query = query(attempt, &request);
        let facts = &mut ProblemFacts::default();
        let status = self.send_to_address(address, &query, facts).await;
        match self.failure_of_check(attempt, status) {
            Some(failure) => Reply::from_last_address(failure),
            None => reply,
        }
    }

    /// Sends a change to an answer from DNS, or else to a last address that passes the check.
    async fn send_change(
        &self,
        attempt: &Attempt<'_>,
        checked: &CheckedAddresses,
        facts: &mut ProblemFacts,
    ) -> Reply {
        let resolver = &self.shared().resolver;
        // An idle connection may lead to a last address too.
        if resolver.source(attempt.node.host(), resolver.replacements()) == Source::Answer {
            let reply = LastAddresses::None
                .limit(self.send_attempt(attempt, facts))
                .await;
            if reply.source == Source::Answer || !is_not_connected(&reply.outcome) {
                return reply;
            }
        }
        let address = match checked.take(attempt.node) {
            Some(address) => address,
            None => match self.find_checked_address(attempt).await {
                Ok(address) => address,
                Err(failure) => return Reply::from_last_address(failure),
            },
        };
        // The check and the change share the pool, because the token may allow only one connection.
        let allowed = LastAddresses::Only(address.ip());
        let reply = allowed.limit(self.send_attempt(attempt, facts)).await;
        if reply.outcome.has_error_response() {
            checked.insert(attempt.node, address);
        }
        reply
    }

    /// Returns an address of the attempt's node that has passed the check, or the attempt's failure.
    async fn find_checked_address(
        &self,
        attempt: &Attempt<'_>,
    ) -> Result<SocketAddr, AttemptOutcome> {
        let request = status_request();
        let facts = &mut ProblemFacts::default();
        let query = query(attempt, &request);
        let status = self.send_through_pool(&query, facts).await;
        let address = status.address();
        match self.failure_of_check(attempt, status.outcome) {
            Some(failure) => Err(failure),
            None => address.ok_or_else(no_status),
        }
    }

    /// Returns the attempt's failure if the status request shows another cluster or has no response.
    /// Any other response is no evidence, because a proxy or a quota can hide the status.
    fn failure_of_check(
        &self,
        attempt: &Attempt<'_>,
        status: AttemptOutcome,
    ) -> Option<AttemptOutcome> {
        match &status {
            AttemptOutcome::Success(response) => {
                response
                    .cluster()
                    .filter(|found| Some(*found) != attempt.cluster)?;
                let detail = format!("{} belongs to another cluster", attempt.node);
                let problem = ProblemCode::OtherCluster.problem(detail, hint::CHECK_PIN);
                Some(AttemptOutcome::Rejected(Box::new(problem)))
            }
            AttemptOutcome::Rejected(problem) => {
                is_token_or_cluster_error(problem).then_some(status)
            }
            AttemptOutcome::NotApplied { reason, .. } | AttemptOutcome::Unknown { reason, .. } => {
                match reason {
                    SetbackReason::Problem(_) | SetbackReason::Foreign { .. } => None,
                    SetbackReason::NotConnected { .. } => {
                        Some(self.classify_at_last_address(attempt, status))
                    }
                    SetbackReason::Lost { .. } | SetbackReason::Elapsed => {
                        self.avoid_address(attempt.node);
                        Some(no_status())
                    }
                }
            }
        }
    }
}

fn no_status() -> AttemptOutcome {
    AttemptOutcome::not_connected(not_at_last_address("it has not reported its cluster"))
}

/// A node reports its cluster without waiting for its peers.
fn status_request() -> Request {
    Request::new(Method::GET, STATUS_PATH.to_owned(), Effect::None)
        .with_node_timeout(NODE_TIMEOUT_MIN)
}

fn query<'a>(attempt: &Attempt<'a>, request: &'a Request) -> Attempt<'a> {
    Attempt {
        request,
        kind: AttemptKind::Lone,
        authorization: attempt.authorization.clone(),
        ..*attempt
    }
}

/// Returns whether the outcome would end the call, although it does not show the node's cluster.
fn hides_cluster(request: &Request, outcome: &AttemptOutcome) -> bool {
    match outcome {
        AttemptOutcome::Success(_) => !request.is_lease() && request.path != STATUS_PATH,
        AttemptOutcome::Rejected(problem) => !is_token_or_cluster_error(problem),
        AttemptOutcome::NotApplied { .. } | AttemptOutcome::Unknown { .. } => false,
    }
}

fn is_not_connected(outcome: &AttemptOutcome) -> bool {
    matches!(
        outcome,
        AttemptOutcome::NotApplied {
            reason: SetbackReason::NotConnected { .. },
            ..
        }
    )
}

fn is_token_or_cluster_error(problem: &Problem) -> bool {
    problem.status == UNAUTHENTICATED || problem.code == ProblemCode::OtherCluster.name()
}
