//! A request, and the rules for sending it more than once.
//!
//! This module and `response` import each other, because a request holds the function that reads
//! its response, and the meaning of a response depends on its request.

use std::time::Duration;

use highwater_common::sequence::{RangeCount, SequenceName};
use highwater_common::wire::{IdempotencyKey, Problem, ProblemCode, Urgency};
use reqwest::Method;
use serde::Serialize;
use tokio::time::Instant;

use crate::attempt::last_error::LastErrorResponse;
use crate::attempt::response::SuccessResponse;
use crate::types::to_json;

/// The route of the cluster's status, which any token may read.
pub(crate) const STATUS_PATH: &str = "/v1/cluster";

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
    /// A duplicate would make the change again, so only an attempt that was not applied is retried.
    Repeated,
}

impl Effect {
    pub(crate) fn advice(self) -> &'static str {
        match self {
            Self::Keyed | Self::Cached => {
                "retry the lease; if the first one was applied, its ids become a gap"
            }
            Self::Repeated => "check highwater cluster status before you repeat the request",
            Self::None | Self::Idempotent => "retry the request",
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
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) query: Vec<(&'static str, String)>,
    pub(crate) body: Option<Vec<u8>>,
    pub(crate) key: Option<IdempotencyKey>,
    pub(crate) effect: Effect,
    pub(crate) response_mode: ResponseMode,
    /// The timeout sent to the node, if it is shorter than the time that the call has left.
    pub(crate) node_timeout: Option<Duration>,
    /// The start of the operation, if earlier requests have used a part of its deadline.
    pub(crate) began: Option<Instant>,
    pub(crate) is_retried: bool,
    pub(crate) is_long_running: bool,
    /// Recognizes a successful response which states that nothing changed.
    reports_no_change: fn(&SuccessResponse) -> bool,
    /// The code with which the cluster rejects a duplicate of the successful request.
    duplicate_code: Option<ProblemCode>,
    refill: Option<Refill>,
    urgency: Urgency,
}

/// A lease for a handle's buffer, which the handle can replace with a smaller one.
#[derive(Debug)]
struct Refill {
    count: RangeCount,
    last_error: LastErrorResponse,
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
            began: None,
            is_retried: true,
            is_long_running: false,
            reports_no_change: |_| false,
            duplicate_code: None,
            refill: None,
            urgency: Urgency::Needed,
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

    /// Counts the deadline from the start of an operation that has several requests.
    pub(crate) fn since(mut self, began: Instant) -> Self {
        self.began = Some(began);
        self
    }

    /// Makes the first failed attempt end the call.
    pub(crate) fn without_retries(mut self) -> Self {
        self.is_retried = false;
        self
    }

    /// Marks a request that a healthy node may need the whole deadline for. The client hedges
    /// it only at another URL.
    pub(crate) fn long_running(mut self) -> Self {
        self.is_long_running = true;
        self
    }

    /// Marks a change whose response states whether it had any effect.
    pub(crate) fn unchanged_if(mut self, reports_no_change: fn(&SuccessResponse) -> bool) -> Self {
        self.reports_no_change = reports_no_change;
        self
    }

    /// Marks a change that the cluster rejects with `code` if it has already been made.
    pub(crate) fn with_duplicate_code(mut self, code: ProblemCode) -> Self {
        self.duplicate_code = Some(code);
        self
    }

    /// Marks a lease of `count` ids for a handle, which finds each error response in `last_error`.
    pub(crate) fn for_refill(
        mut self,
        count: RangeCount,
        urgency: Urgency,
        last_error: LastErrorResponse,
    ) -> Self {
        self.refill = Some(Refill { count, last_error });
        self.with_urgency(urgency)
    }

    pub(crate) fn with_urgency(mut self, urgency: Urgency) -> Self {
        self.urgency = urgency;
        self
    }

    pub(crate) fn is_lease(&self) -> bool {
        self.method == Method::POST && self.path.ends_with("/leases")
    }

    /// Returns the sequence that the path names.
    pub(crate) fn sequence(&self) -> Option<SequenceName> {
        let rest = self.path.strip_prefix("/v1/sequences/")?;
        rest.split('/').next()?.parse().ok()
    }

    pub(crate) fn reports_no_change(&self, response: &SuccessResponse) -> bool {
        (self.reports_no_change)(response)
    }

    pub(crate) fn is_duplicate_rejection(&self, problem: &Problem) -> bool {
        self.duplicate_code
            .is_some_and(|code| code.name() == problem.code)
    }

    pub(crate) fn last_error(&self) -> Option<&LastErrorResponse> {
        self.refill.as_ref().map(|refill| &refill.last_error)
    }

    /// Returns whether all attempts of this rejected lease are too large, and the caller can
    /// replace it with a smaller one.
    pub(crate) fn is_too_large(&self, problem: &Problem) -> bool {
        if self.shrinkable_count().is_none() {
            return false;
        }
        // Without a key, another attempt may have taken the last ids.
        if problem.code == ProblemCode::Exhausted.name() {
            return self.key.is_some();
        }
        problem.lease_max.is_some() || problem.code == ProblemCode::InvalidCount.name()
    }

    /// Returns whether only a handle's reserve needs this request.
    pub(crate) fn is_optional(&self) -> bool {
        self.urgency == Urgency::Optional
    }

    pub(crate) fn shrinkable_count(&self) -> Option<RangeCount> {
        let count = self.refill.as_ref()?.count;
        (count > RangeCount::ONE).then_some(count)
    }
}
