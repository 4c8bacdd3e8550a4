//! The agent's request errors and their problem documents. A problem returned by the cluster is
//! passed through.

use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use highwater_client::{ClientError, FenceReason, NextError, Setback};
use highwater_common::wire::{Problem, ProblemCode, ProblemOutcome};
use highwater_server::cross_site::{CROSS_SITE_HINT, CrossSite};

use super::api::IDS_MAX;
use super::handles::HANDLES_MAX;

/// The reason why the agent did not serve a request.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error(
        "unknown path: the agent serves /v1/sequences/NAME/{{next,leases,discard}}, /livez, /readyz and /openapi.json"
    )]
    UnknownPath,
    #[error("the method is not allowed for this path")]
    MethodNotAllowed,
    #[error(transparent)]
    CrossSite(#[from] CrossSite),
    /// A request that one of a node's parsers has rejected.
    #[error("{}", .0.detail)]
    Invalid(Box<Problem>),
    #[error("{reason}")]
    InvalidCount { reason: String },
    #[error("invalid request body: {reason}")]
    InvalidBody { reason: String },
    #[error("invalid idempotency key: {reason}")]
    InvalidKey { reason: String },
    #[error(
        "the buffer has too few ids, and the cluster granted no more within {limit:?}{}",
        cause.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default()
    )]
    NoIds {
        limit: Duration,
        cause: Option<Box<Setback>>,
    },
    #[error("the agent has requests in flight for {HANDLES_MAX} other sequences")]
    TooManySequences,
    #[error("cannot open the sequence: {reason}")]
    NoHandle { reason: String },
    #[error("the agent is shutting down")]
    Draining,
    #[error(transparent)]
    Client(ClientError),
}

impl From<Box<Problem>> for RequestError {
    fn from(problem: Box<Problem>) -> Self {
        Self::Invalid(problem)
    }
}

impl From<NextError> for RequestError {
    fn from(error: NextError) -> Self {
        match error {
            NextError::Client(error) => Self::Client(error),
            NextError::Closed => Self::Draining,
            forked @ NextError::Forked { .. } => Self::NoHandle {
                reason: forked.to_string(),
            },
        }
    }
}

impl RequestError {
    /// Returns the problem document for the response body.
    fn problem(&self) -> Problem {
        let (code, hint) = match self {
            // The node's hint names a header, but the agent sends only its own token.
            Self::Client(ClientError::Refused { problem })
                if ProblemCode::of(problem) == Some(ProblemCode::Unauthenticated) =>
            {
                let hint = "give the agent a file with a valid token as --token-file".to_owned();
                return Problem {
                    hint,
                    ..(**problem).clone()
                };
            }
            Self::Invalid(problem) | Self::Client(ClientError::Refused { problem }) => {
                return (**problem).clone();
            }
            Self::UnknownPath => (
                ProblemCode::UnknownPath,
                "check the path, and send other API requests to a node",
            ),
            Self::MethodNotAllowed => (
                ProblemCode::MethodNotAllowed,
                "use POST for /v1/sequences and GET for the other paths",
            ),
            Self::CrossSite(_) => (ProblemCode::CrossSite, CROSS_SITE_HINT),
            Self::InvalidCount { .. } => (
                ProblemCode::InvalidCount,
                "send either ?count=N or {\"count\":N}, and split a large count across requests",
            ),
            Self::InvalidBody { .. } => (
                ProblemCode::InvalidBody,
                "send {\"count\":N}, or ?count=N and no body",
            ),
            Self::InvalidKey { .. } => (
                ProblemCode::InvalidKey,
                "correct or omit the Idempotency-Key header",
            ),
            Self::TooManySequences => {
                (ProblemCode::Overloaded, "retry later, or use another agent")
            }
            Self::NoHandle { .. } => (
                ProblemCode::Internal,
                "check the thread and memory limits of the agent's process",
            ),
            Self::Draining => (ProblemCode::Draining, "retry after the agent has restarted"),
            Self::Client(error @ ClientError::Fenced { .. }) => {
                (ProblemCode::Fenced, error.way_out())
            }
            Self::Client(error) if error.outcome() == ProblemOutcome::Unknown => (
                ProblemCode::TimedOut,
                "retry the request; at worst this leaves a gap",
            ),
            Self::Client(_) | Self::NoIds { .. } => {
                (ProblemCode::Unavailable, "retry later; nothing was changed")
            }
        };
        code.problem(self.to_string(), hint)
    }
}

impl IntoResponse for RequestError {
    fn into_response(self) -> Response {
        // The client logs a repeat itself, and only once, although every later request fails.
        if let Self::Client(error @ ClientError::Fenced { reason, .. }) = &self
            && !matches!(reason, FenceReason::NotAbove { .. })
        {
            tracing::error!(%error, "rejected a grant as fenced; the cluster may be repeating ids");
        }
        let problem = self.problem();
        let status = StatusCode::from_u16(problem.status);
        let status = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = (status, problem_body(&problem)).into_response();
        let headers = response.headers_mut();
        let kind = HeaderValue::from_static("application/problem+json");
        headers.insert(CONTENT_TYPE, kind);
        if status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        // `request_id` encodes the problem again if the caller has sent an id.
        response.extensions_mut().insert(problem);
        response
    }
}

pub(super) fn problem_body(problem: &Problem) -> Body {
    Body::from(serde_json::to_vec(problem).unwrap_or_default())
}

/// Returns the error for a count above `IDS_MAX`.
pub(super) fn count_too_large(count: u64) -> RequestError {
    RequestError::InvalidCount {
        reason: format!("count {count} is out of range: use 1 to {IDS_MAX}"),
    }
}
