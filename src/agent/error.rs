//! The agent's request errors and their problem documents. A problem returned by the cluster is
//! passed through unchanged.

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use highwater_client::{ClientError, NextError};
use highwater_common::sequence::NameError;
use highwater_common::wire::{Problem, ProblemCode, ProblemOutcome};
use highwater_server::cross_site::{CROSS_SITE_HINT, CrossSite};

use super::api::IDS_MAX;
use super::handles::HANDLES_MAX;

/// The reason why the agent did not serve a request.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error(
        "there is nothing at this path: an agent serves /v1/sequences/NAME/next, …/leases and …/discard, /livez and /readyz"
    )]
    UnknownPath,
    #[error("the path has no such method")]
    MethodNotAllowed,
    #[error(transparent)]
    CrossSite(#[from] CrossSite),
    #[error(transparent)]
    InvalidName(#[from] NameError),
    #[error("{reason}")]
    InvalidCount { reason: String },
    #[error("the body is not understood: {reason}")]
    InvalidBody { reason: String },
    #[error("the request key is not understood: {reason}")]
    InvalidKey { reason: String },
    #[error("the agent has requests in flight for {HANDLES_MAX} other sequences")]
    TooManySequences,
    #[error("the sequence cannot be opened: {reason}")]
    NoHandle { reason: String },
    #[error("the agent ends")]
    Draining,
    #[error(transparent)]
    Client(ClientError),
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
    /// Returns the problem code and a hint for the caller.
    fn code_and_hint(&self) -> (ProblemCode, &'static str) {
        match self {
            Self::UnknownPath => (ProblemCode::UnknownPath, "correct the path"),
            Self::MethodNotAllowed => (
                ProblemCode::MethodNotAllowed,
                "use POST for values and GET for /livez and /readyz",
            ),
            Self::CrossSite(_) => (ProblemCode::CrossSite, CROSS_SITE_HINT),
            Self::InvalidName(_) => (ProblemCode::InvalidName, "correct the name"),
            Self::InvalidCount { .. } => (
                ProblemCode::InvalidCount,
                "give the count once, as ?count=N or {\"count\":N}, in several requests if it is large",
            ),
            Self::InvalidBody { .. } => (
                ProblemCode::InvalidBody,
                "send {\"count\":N}, or ?count=N and no body",
            ),
            Self::InvalidKey { .. } => {
                (ProblemCode::InvalidKey, "correct the key, or leave it out")
            }
            Self::TooManySequences => {
                (ProblemCode::Overloaded, "retry later, or use another agent")
            }
            Self::NoHandle { .. } => (ProblemCode::Internal, "look at the agent's machine"),
            Self::Draining => (
                ProblemCode::Draining,
                "send it again, to the agent that follows",
            ),
            Self::Client(ClientError::Fenced { .. }) => (
                ProblemCode::Fenced,
                "look at the cluster before anything is numbered",
            ),
            Self::Client(error) if error.outcome() == ProblemOutcome::Unknown => (
                ProblemCode::TimedOut,
                "send it again: other values are given, and at worst there is a gap",
            ),
            Self::Client(_) => (
                ProblemCode::Unavailable,
                "send it again later: nothing happened",
            ),
        }
    }

    /// Returns the problem document for the response body.
    fn problem(&self) -> Problem {
        if let Self::Client(ClientError::Refused { problem }) = self {
            return (**problem).clone();
        }
        let (code, hint) = self.code_and_hint();
        code.problem(self.to_string(), hint)
    }
}

impl IntoResponse for RequestError {
    fn into_response(self) -> Response {
        let problem = self.problem();
        let status = StatusCode::from_u16(problem.status);
        let status = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let body = serde_json::to_vec(&problem).unwrap_or_default();
        let mut response = (status, Body::from(body)).into_response();
        let headers = response.headers_mut();
        let kind = HeaderValue::from_static("application/problem+json");
        headers.insert(CONTENT_TYPE, kind);
        if status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

/// Returns the error for a count above `IDS_MAX`.
pub(super) fn count_too_large(count: u64) -> RequestError {
    RequestError::InvalidCount {
        reason: format!("count {count} is not 1 to {IDS_MAX}"),
    }
}
