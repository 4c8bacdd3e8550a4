//! The retry loop: sends a request to one node after another until it succeeds, is rejected, or
//! reaches its deadline.
//!
//! Every client operation passes through `Client::call`. It runs the cluster check if one is due,
//! picks nodes in the order that `nodes` gives, sends each attempt through `transport`, and lets
//! `response` classify the result.
//!
//! If any attempt of a write had an unknown outcome, a call that runs out of time fails with
//! `ClientError::Unknown`. For a lease, so does a later rejection, because the earlier attempt may
//! still be applied.

use std::time::Duration;

use highwater_common::sequence::RangeCount;
use highwater_common::wire::{KEY_HEADER, ProblemFacts};
use reqwest::Method;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use serde::Serialize;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::error::{ClientError, Setback, SetbackReason};
use crate::nodes::{Candidate, Fallback, NodeUrl};
use crate::response::{AttemptOutcome, SuccessResponse, classify_response};
use crate::{Client, IdempotencyKey, to_json};

/// The shortest request timeout that a node accepts.
pub(crate) const NODE_TIMEOUT_MIN: Duration = Duration::from_millis(10);
/// The HTTP status for a missing or invalid token.
pub(crate) const UNAUTHENTICATED: u16 = 401;
/// The most time that the client allows for a response to arrive after the node's own timeout.
/// Test: `node_timeout_is_shorter_than_client_deadline`.
const MARGIN_MAX: Duration = Duration::from_millis(250);

/// The time budget of the first attempt if there are several nodes. A failover takes less than
/// that, so a node that has not responded may be partitioned. The budget doubles with each
/// attempt, because all nodes may be busy, but never exceeds half of the remaining time.
pub(crate) const FIRST_ATTEMPT_BUDGET: Duration = Duration::from_secs(1);
/// The time budget below which an attempt may fail only because the deadline is near. A node then
/// has too little time for its peers, and may report a healthy one as unreachable.
const CONCLUSIVE_BUDGET_MIN: Duration = Duration::from_millis(500);

/// The effect of sending a request twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The request only reads.
    None,
    /// A duplicate makes no further change.
    Idempotent,
    /// A duplicate gets the same response, because all attempts of a call share an idempotency key.
    /// A later call uses a new key.
    Keyed,
    /// A duplicate gets new ids, and the ids of the first attempt become a gap.
    Cached,
}

impl Effect {
    pub(crate) fn advice(self) -> &'static str {
        match self {
            Self::Keyed | Self::Cached => {
                "retry the lease; if the first one was applied, its ids become a gap"
            }
            Self::None | Self::Idempotent => "retry the request, which is safe to send twice",
        }
    }
}

/// How the client reads a response body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseMode {
    /// The client collects the whole body in memory.
    Buffered,
    /// The caller reads the body chunk by chunk.
    Streaming,
}

/// An HTTP request that can be sent to any node.
#[derive(Debug)]
pub(crate) struct Request {
    method: Method,
    path: String,
    query: Vec<(&'static str, String)>,
    body: Option<Vec<u8>>,
    key: Option<IdempotencyKey>,
    effect: Effect,
    response_mode: ResponseMode,
    /// The timeout sent to the node, if it is shorter than the attempt's time budget.
    node_timeout: Option<Duration>,
    /// The count of a lease that the caller can retry with fewer ids.
    shrinkable: Option<RangeCount>,
    is_retried: bool,
}

impl Request {
    pub(crate) fn new(method: Method, path: String, effect: Effect) -> Self {
        Self {
            method,
            path,
            query: Vec::new(),
            body: None,
            key: None,
            effect,
            response_mode: ResponseMode::Buffered,
            node_timeout: None,
            shrinkable: None,
            is_retried: true,
        }
    }

    /// Adds a query parameter.
    pub(crate) fn with_query(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.query.push((name, value.into()));
        self
    }

    /// Sets the idempotency key, so that the cluster applies the request at most once.
    pub(crate) fn with_key(mut self, key: IdempotencyKey) -> Self {
        self.key = Some(key);
        self
    }

    /// Leaves the response body for the caller to stream.
    pub(crate) fn with_streaming_response(mut self) -> Self {
        self.response_mode = ResponseMode::Streaming;
        self
    }

    pub(crate) fn with_body(mut self, body: &impl Serialize) -> Self {
        self.body = Some(to_json(body));
        self
    }

    /// Limits how long the node waits for its peers. The client still waits for the whole attempt.
    pub(crate) fn with_node_timeout(mut self, timeout: Duration) -> Self {
        self.node_timeout = Some(timeout);
        self
    }

    /// Makes the first failed attempt end the call.
    pub(crate) fn without_retries(mut self) -> Self {
        self.is_retried = false;
        self
    }

    /// Marks a lease of `count` ids that the caller can retry with fewer.
    pub(crate) fn shrinkable(mut self, count: RangeCount) -> Self {
        self.shrinkable = Some(count);
        self
    }

    /// Returns whether a smaller lease is better than waiting for a rate quota. That is the case if
    /// this lease needs more than one second's quota, or if other workers used up the quota while
    /// it waited.
    fn should_shrink(&self, facts: ProblemFacts, candidate: Candidate<'_>) -> bool {
        let limits = self.shrinkable.zip(facts.ids_per_second);
        limits.is_some_and(|(count, rate)| {
            RangeCount::ONE < count && (rate < u64::from(count.get()) || candidate.is_retry())
        })
    }
}

/// The failed attempts of one call.
#[derive(Debug, Default)]
struct AttemptHistory {
    attempts: u32,
    last: Option<Box<Setback>>,
    /// Whether `last` is a node's response to an attempt that had enough time.
    is_conclusive: bool,
    /// The last failure after which the request may have been applied.
    unknown: Option<Box<Setback>>,
}

impl AttemptHistory {
    /// Records a failure, unless the previous one explains more. A node that reports "no leader"
    /// explains more than another that is down. A connect timeout explains more than an elapsed
    /// deadline. A response explains more than a later attempt below [`CONCLUSIVE_BUDGET_MIN`].
    fn record(&mut self, setback: Box<Setback>, budget: Duration) {
        use SetbackReason::{Elapsed, NotConnected, Problem};
        let had_time = CONCLUSIVE_BUDGET_MIN <= budget;
        if self.is_conclusive && !had_time {
            return;
        }
        let keeps_previous =
            self.last
                .as_ref()
                .is_some_and(|previous| match (&previous.reason, &setback.reason) {
                    (Problem(_), NotConnected { .. }) => previous.node != setback.node,
                    (Problem(_) | NotConnected { .. }, Elapsed) => previous.node == setback.node,
                    _ => false,
                });
        if !keeps_previous {
            self.is_conclusive = had_time && matches!(setback.reason, Problem(_));
            self.last = Some(setback);
        }
    }
}

impl Client {
    pub(crate) async fn call(&self, request: Request) -> Result<SuccessResponse, ClientError> {
        self.call_with_facts(request, &mut ProblemFacts::default())
            .await
    }

    /// Sends the request, and stores the facts of the last error response, which [`ClientError`]
    /// cannot carry.
    pub(crate) async fn call_with_facts(
        &self,
        request: Request,
        facts: &mut ProblemFacts,
    ) -> Result<SuccessResponse, ClientError> {
        let deadline = Instant::now() + self.deadline;
        let shared = self.shared();
        if shared.check.is_due() {
            Box::pin(self.check_cluster(deadline)).await?;
        }
        let known = shared.nodes.usable();
        let mut rotation = shared.nodes.rotation(&known);
        let mut history = AttemptHistory::default();
        loop {
            let candidate = rotation.next();
            let latest = deadline - NODE_TIMEOUT_MIN * 2;
            let may_send = request.is_retried || history.attempts == 0;
            if !may_send || latest <= candidate.not_before.max(Instant::now()) {
                shared.check.repeat_if_provisional();
                return Err(self.final_error(history, candidate, request.effect));
            }
            shared.report_retry(history.last.as_deref());
            sleep_until(candidate.not_before).await;
            history.attempts += 1;
            let budget = attempt_budget(rotation.others(), history.attempts, deadline);
            let authorization = shared.credentials.authorization();
            let node = candidate.url;
            let attempt = self.attempt(&request, &authorization, budget, node, deadline, facts);
            let retry_after = match attempt.await {
                AttemptOutcome::Success(response) => {
                    rotation.record_response(candidate);
                    return Ok(response);
                }
                AttemptOutcome::Rejected(problem)
                    if problem.status == UNAUTHENTICATED
                        && shared.credentials.reload(authorization.as_ref()) =>
                {
                    continue;
                }
                AttemptOutcome::Rejected(problem) => {
                    rotation.record_response(candidate);
                    if history.unknown.is_some() && request.effect != Effect::None {
                        // The earlier attempt may have been applied in another state, or may still
                        // be in flight.
                        history.unknown = Some(candidate.setback(SetbackReason::Problem(problem)));
                        return Err(self.final_error(history, candidate, request.effect));
                    }
                    return Err(ClientError::Refused { problem });
                }
                AttemptOutcome::NotApplied {
                    reason: SetbackReason::Problem(problem),
                    ..
                } if history.unknown.is_none() && request.should_shrink(*facts, candidate) => {
                    return Err(ClientError::Refused { problem });
                }
                AttemptOutcome::NotApplied {
                    reason,
                    retry_after,
                } => {
                    history.record(candidate.setback(reason), budget);
                    retry_after
                }
                AttemptOutcome::Unknown {
                    reason,
                    retry_after,
                } => {
                    let setback = candidate.setback(reason);
                    history.unknown = Some(setback.clone());
                    history.record(setback, budget);
                    retry_after
                }
            };
            rotation.record_failure(candidate, retry_after);
            sleep_until(shared.retries.reserve(Instant::now()).min(latest)).await;
        }
    }

    /// Sends the request to one node. The node's timeout is shorter than the client's, so that the
    /// node's own error arrives before the client gives up.
    pub(crate) async fn attempt(
        &self,
        request: &Request,
        authorization: &Option<HeaderValue>,
        attempt_budget: Duration,
        node: &NodeUrl,
        deadline: Instant,
        facts: &mut ProblemFacts,
    ) -> AttemptOutcome {
        let connections = match self.state().connections() {
            Ok(connections) => connections,
            Err(error) => {
                let cause = error.to_string();
                return AttemptOutcome::NotApplied {
                    reason: SetbackReason::NotConnected { cause },
                    retry_after: None,
                };
            }
        };
        let margin = MARGIN_MAX.min(attempt_budget / 5);
        let node_timeout = attempt_budget.saturating_sub(margin).max(NODE_TIMEOUT_MIN);
        let until = deadline.min(Instant::now() + node_timeout + margin);
        let node_timeout = request.node_timeout.unwrap_or(node_timeout);
        let mut url = node.join(&request.path);
        url.query_pairs_mut()
            .extend_pairs(&request.query)
            .append_pair("timeout", &format!("{}ms", node_timeout.as_millis()));
        let mut builder = connections.request(request.method.clone(), url);
        if let Some(authorization) = authorization {
            builder = builder.header(AUTHORIZATION, authorization);
        }
        if let Some(key) = &request.key {
            builder = builder.header(KEY_HEADER, key.as_str());
        }
        if let Some(body) = &request.body {
            builder = builder
                .header(CONTENT_TYPE, "application/json")
                .body(body.clone());
        }
        let exchange = async {
            let response = self.transport.send(builder, &connections).await;
            classify_response(response, node, request.effect, request.response_mode, facts).await
        };
        timeout_at(until, exchange)
            .await
            .unwrap_or(AttemptOutcome::Unknown {
                reason: SetbackReason::Elapsed,
                retry_after: None,
            })
    }

    fn final_error(
        &self,
        history: AttemptHistory,
        candidate: Candidate<'_>,
        effect: Effect,
    ) -> ClientError {
        match (history.unknown, effect) {
            (Some(last), Effect::Keyed | Effect::Cached | Effect::Idempotent) => {
                ClientError::Unknown {
                    last,
                    way_out: effect.advice(),
                }
            }
            (_, Effect::None) | (None, _) => ClientError::Unavailable {
                deadline: self.deadline,
                attempts: history.attempts,
                last: history
                    .last
                    .unwrap_or_else(|| candidate.setback(SetbackReason::Elapsed)),
            },
        }
    }
}

/// Returns the time budget of an attempt.
fn attempt_budget(fallback: Fallback, attempt: u32, deadline: Instant) -> Duration {
    let left = deadline.saturating_duration_since(Instant::now());
    match fallback {
        Fallback::None => left,
        Fallback::Available => {
            let doubled = 2_u32.saturating_pow(attempt.saturating_sub(1));
            FIRST_ATTEMPT_BUDGET.saturating_mul(doubled).min(left / 2)
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::wire::ProblemOutcome;

    use super::*;
    use crate::tests::problem;

    fn setback(code: &str) -> Box<Setback> {
        let problem = problem(503, code, ProblemOutcome::NotApplied);
        Box::new(Setback {
            node: "http://127.0.0.1:1".parse().unwrap(),
            reason: SetbackReason::Problem(Box::new(problem)),
        })
    }

    #[test]
    fn attempt_near_the_deadline_does_not_replace_an_earlier_response() {
        for (budgets_ms, reported) in [
            ([1_000, 500, 20], "second"),
            ([1_000, 250, 20], "first"),
            ([250, 100, 20], "third"),
        ] {
            let mut history = AttemptHistory::default();

            for (code, budget) in ["first", "second", "third"].into_iter().zip(budgets_ms) {
                history.record(setback(code), Duration::from_millis(budget));
            }

            assert_eq!(history.last, Some(setback(reported)), "{budgets_ms:?}");
        }
    }
}
