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

use highwater_common::connection::ConnectionFailure;
use highwater_common::sequence::RangeCount;
use highwater_common::wire::{KEY_HEADER, ProblemFacts};
use hyper_util::client::legacy::connect::CaptureConnection;
use reqwest::Method;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use serde::Serialize;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::budget::{BUDGET_MIN, Budget, shortest_retry};
use crate::error::{ClientError, Setback, SetbackReason};
use crate::nodes::{Candidate, NodeUrl, Rotation};
use crate::response::{AttemptOutcome, SuccessResponse, classify_response};
use crate::{Client, IdempotencyKey, to_json};

/// The shortest request timeout that a node accepts.
pub(crate) const NODE_TIMEOUT_MIN: Duration = Duration::from_millis(10);
/// The HTTP status for a missing or invalid token.
pub(crate) const UNAUTHENTICATED: u16 = 401;
/// The most time that the client allows for a response to arrive after the node's own timeout.
/// Test: `node_timeout_is_shorter_than_client_deadline`.
const MARGIN_MAX: Duration = Duration::from_millis(250);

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
    is_long_running: bool,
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
            is_long_running: false,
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

    /// Marks a request that a healthy node may need the whole deadline for. The client interrupts
    /// it only to try another URL.
    pub(crate) fn long_running(mut self) -> Self {
        self.is_long_running = true;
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
    /// deadline. Near the deadline, a timeout explains nothing, and no failure explains more than
    /// an earlier response.
    fn record(&mut self, setback: Box<Setback>, budget: Budget) {
        use SetbackReason::{Elapsed, NotConnected, Problem};
        let had_time = !budget.is_near_deadline;
        if !had_time && (self.is_conclusive || self.last.is_some() && is_timeout(&setback.reason)) {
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

    /// Records a failure after which the request may have been applied.
    fn record_unknown(&mut self, setback: Box<Setback>, budget: Budget) {
        if self.unknown.is_none() || !(budget.is_near_deadline && is_timeout(&setback.reason)) {
            self.unknown = Some(setback.clone());
        }
        self.record(setback, budget);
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
        let mut latest = deadline - BUDGET_MIN;
        loop {
            let candidate = rotation.next();
            let may_send = request.is_retried || history.attempts == 0;
            if !may_send || latest <= candidate.not_before.max(Instant::now()) {
                shared.check.repeat_if_provisional();
                return Err(self.final_error(history, candidate, request.effect));
            }
            shared.report_retry(history.last.as_deref());
            wait_until(candidate.not_before).await;
            let budget = self.budget(&request, &rotation, history.attempts, deadline);
            history.attempts += 1;
            let authorization = shared.credentials.authorization();
            let node = candidate.url;
            let attempt =
                self.attempt(&request, &authorization, budget.time, node, deadline, facts);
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
                    history.record_unknown(candidate.setback(reason), budget);
                    retry_after
                }
            };
            rotation.record_failure(candidate, retry_after);
            latest = deadline - shortest_retry(self.deadline);
            sleep_until(shared.retries.reserve(Instant::now()).min(latest)).await;
        }
    }

    fn budget(
        &self,
        request: &Request,
        rotation: &Rotation<'_>,
        failures: u32,
        deadline: Instant,
    ) -> Budget {
        let left = deadline.saturating_duration_since(Instant::now());
        let mut budget = if rotation.has_others() {
            Budget::new(failures, left, self.deadline)
        } else {
            Budget::for_single_url(failures, left, self.deadline)
        };
        if !request.is_retried || request.is_long_running && !rotation.has_others() {
            budget.time = left;
        }
        budget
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
        let mut connection = None;
        let exchange = async {
            let response = self
                .transport
                .send(builder, &connections, &mut connection)
                .await;
            classify_response(response, node, request.effect, request.response_mode, facts).await
        };
        // Dropping an unfinished exchange closes its connection.
        let outcome = timeout_at(until, exchange).await;
        outcome.unwrap_or_else(|_elapsed| self.handle_timeout(node, connection))
    }

    /// Returns the outcome of an attempt that timed out, and moves on to the host's next address.
    fn handle_timeout(
        &self,
        node: &NodeUrl,
        connection: Option<CaptureConnection>,
    ) -> AttemptOutcome {
        let resolver = &self.shared().resolver;
        resolver.rotate(node.host());
        if connection.is_none_or(|connection| connection.connection_metadata().is_some()) {
            return AttemptOutcome::Unknown {
                reason: SetbackReason::Elapsed,
                retry_after: None,
            };
        }
        let failure = if resolver.is_pending(node.host()) {
            ConnectionFailure::LookupTimedOut
        } else {
            ConnectionFailure::TimedOut
        };
        let cause = failure.message().to_owned();
        AttemptOutcome::NotApplied {
            reason: SetbackReason::NotConnected { cause },
            retry_after: None,
        }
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

/// Waits until `time`. Uses no timer if it has passed, because tokio rounds timers up to the next
/// millisecond, which would delay every lease.
async fn wait_until(time: Instant) {
    if Instant::now() < time {
        sleep_until(time).await;
    } else {
        consume_budget().await;
    }
}

fn is_timeout(reason: &SetbackReason) -> bool {
    match reason {
        SetbackReason::NotConnected { cause } => matches!(
            ConnectionFailure::from_message(cause),
            Some(ConnectionFailure::TimedOut | ConnectionFailure::LookupTimedOut)
        ),
        reason => *reason == SetbackReason::Elapsed,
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

    fn budget(left_ms: u64) -> Budget {
        Budget::new(1, Duration::from_millis(left_ms), Duration::from_secs(5))
    }

    #[test]
    fn timeout_near_the_deadline_does_not_replace_an_earlier_cause() {
        let failure = |reason| {
            Box::new(Setback {
                reason,
                ..*setback("")
            })
        };
        let bad_gateway = failure(SetbackReason::Foreign { status: 502 });
        let mut history = AttemptHistory::default();

        history.record_unknown(bad_gateway.clone(), budget(2_000));
        history.record_unknown(failure(SetbackReason::Elapsed), budget(200));

        assert_eq!(history.last, Some(bad_gateway));
        assert_eq!(history.unknown, history.last);
    }

    #[test]
    fn attempt_near_the_deadline_does_not_replace_an_earlier_response() {
        for (left_ms, reported) in [
            ([2_000, 1_000, 100], "second"),
            ([2_000, 500, 100], "first"),
            ([500, 200, 100], "third"),
        ] {
            let mut history = AttemptHistory::default();

            for (code, left) in ["first", "second", "third"].into_iter().zip(left_ms) {
                history.record(setback(code), budget(left));
            }

            assert_eq!(history.last, Some(setback(reported)), "{left_ms:?}");
        }
    }
}
