//! One call: node after node until one serves it, within one deadline.

use std::time::Duration;

use reqwest::Method;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use serde::Serialize;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::answer::{AttemptOutcome, SuccessResponse, classify_response};
use super::error::{ClientError, Setback, SetbackReason};
use super::nodes::{Candidate, Fallback, NodeUrl};
use super::{Client, IdempotencyKey, quota, to_json, transport};
use crate::sequence::RangeCount;
use crate::wire::{KEY_HEADER, Problem};

/// The shortest time that a node accepts as a request's deadline.
pub(super) const NODE_TIMEOUT_MIN: Duration = Duration::from_millis(10);
/// The status by which a node says that it does not take what it was shown.
pub(super) const UNAUTHENTICATED: u16 = 401;
/// The most time that an answer is given to come back after the node's deadline.
const MARGIN_MAX: Duration = Duration::from_millis(250);

/// What the first node of several is given: an election takes half of it, so one that has not answered by then may be cut
/// off. The next is given twice as much, because all may be busy, and each at most half of what is left.
pub(super) const FIRST_ATTEMPT_BUDGET: Duration = Duration::from_secs(1);

/// What sending a request twice would do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// It only reads.
    None,
    /// The second changes nothing that the first has not.
    Idempotent,
    /// The second is answered like the first, as long as both have one key. A later call has another.
    Keyed,
    /// The second gives other values, and nobody gets those of the first.
    Cached,
}

impl Effect {
    pub(super) fn advice(self) -> &'static str {
        match self {
            Self::Keyed | Self::Cached => {
                "lease again, which gives other values and leaves at the worst a gap"
            }
            Self::None | Self::Idempotent => "send it again, which is safe",
        }
    }
}

/// How much an answer has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResponseMode {
    /// So much that it is collected.
    Buffered,
    /// So much that it is read piece by piece.
    Streaming,
}

/// What is asked, of whichever node.
#[derive(Debug)]
pub(super) struct Request {
    method: Method,
    path: String,
    query: Vec<(&'static str, String)>,
    body: Option<Vec<u8>>,
    key: Option<IdempotencyKey>,
    effect: Effect,
    response_mode: ResponseMode,
    /// The deadline that the node receives, if it is shorter than the time for the attempt.
    node_timeout: Option<Duration>,
    /// The count of a lease that the caller can retry with fewer ids.
    shrinkable: Option<RangeCount>,
}

impl Request {
    pub(super) fn new(method: Method, path: String, effect: Effect) -> Self {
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
        }
    }

    /// One more field of the query.
    pub(super) fn with_query(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.query.push((name, value.into()));
        self
    }

    /// Under this key it is one request, however often it is sent.
    pub(super) fn with_key(mut self, key: IdempotencyKey) -> Self {
        self.key = Some(key);
        self
    }

    /// Its answer is not collected.
    pub(super) fn with_streaming_response(mut self) -> Self {
        self.response_mode = ResponseMode::Streaming;
        self
    }

    pub(super) fn with_body(mut self, body: &impl Serialize) -> Self {
        self.body = Some(to_json(body));
        self
    }

    /// Limits how long the node waits for its peers. The client still waits for the whole attempt.
    pub(super) fn with_node_timeout(mut self, timeout: Duration) -> Self {
        self.node_timeout = Some(timeout);
        self
    }

    /// Marks a lease of `count` ids that the caller can retry with fewer.
    pub(super) fn shrinkable(mut self, count: RangeCount) -> Self {
        self.shrinkable = Some(count);
        self
    }

    /// Whether a smaller lease is better than waiting for a rate quota: this lease needs more than one second's quota, or other
    /// workers used up the quota while it waited.
    fn should_shrink(&self, problem: &Problem, candidate: Candidate<'_>) -> bool {
        let limits = self.shrinkable.zip(quota::ids_per_second(problem));
        limits.is_some_and(|(count, rate)| {
            RangeCount::ONE < count && (rate < count.get() || candidate.is_retry())
        })
    }
}

/// What a call has been through so far.
#[derive(Debug, Default)]
struct AttemptHistory {
    attempts: u32,
    last: Option<Box<Setback>>,
    /// The last setback after which the request may have happened.
    unknown: Option<Box<Setback>>,
}

impl Client {
    pub(super) async fn call(&self, request: Request) -> Result<SuccessResponse, ClientError> {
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
            if latest <= candidate.not_before.max(Instant::now()) {
                shared.check.repeat_if_provisional();
                return Err(self.final_error(history, candidate, request.effect));
            }
            sleep_until(candidate.not_before).await;
            history.attempts += 1;
            let attempt_budget = attempt_budget(rotation.others(), history.attempts, deadline);
            let authorization = shared.credentials.authorization();
            let exchange = self.attempt(
                (&request, &authorization),
                attempt_budget,
                candidate.url,
                deadline,
            );
            let exchange = exchange.await;
            let retry_after = match exchange {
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
                    let may_be_applied = request.key.is_some() || request.effect == Effect::Cached;
                    if history.unknown.is_some() && may_be_applied {
                        // What was sent before may still be on its way, and find another state.
                        history.unknown = Some(candidate.setback(SetbackReason::Problem(problem)));
                        return Err(self.final_error(history, candidate, request.effect));
                    }
                    return Err(ClientError::Refused { problem });
                }
                AttemptOutcome::NotApplied {
                    reason: SetbackReason::Problem(problem),
                    ..
                } if history.unknown.is_none() && request.should_shrink(&problem, candidate) => {
                    return Err(ClientError::Refused { problem });
                }
                AttemptOutcome::NotApplied {
                    reason,
                    retry_after,
                } => {
                    history.last = Some(candidate.setback(reason));
                    retry_after
                }
                AttemptOutcome::Unknown {
                    reason,
                    retry_after,
                } => {
                    history.last = Some(candidate.setback(reason));
                    history.unknown.clone_from(&history.last);
                    retry_after
                }
            };
            rotation.record_failure(candidate, retry_after);
            sleep_until(shared.retries.reserve(Instant::now()).min(latest)).await;
        }
    }

    /// Asks one node. Its deadline lies inside ours, so that its own answer comes first.
    pub(super) async fn attempt(
        &self,
        (request, authorization): (&Request, &Option<HeaderValue>),
        attempt_budget: Duration,
        node: &NodeUrl,
        deadline: Instant,
    ) -> AttemptOutcome {
        let connections = match &self.state().connections {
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
            classify_response(
                transport::send(builder, connections, self.fake.as_ref()).await,
                node,
                (request.effect, request.response_mode),
            )
            .await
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

/// How much of the time this attempt may take.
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
