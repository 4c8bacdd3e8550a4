//! API errors and their encoding as problem documents.
//!
//! Each [`ApiError`] maps to a problem code and a hint. The code determines the HTTP status and the
//! outcome: either the request was not applied and changed nothing (I5), or its outcome is unknown.

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use highwater_common::sequence::{NameError, SettingsError, TokenNameError};
use highwater_common::wire::{
    ColumnOverflow, IDEMPOTENCY_KEY_BYTES_MAX, Problem, ProblemCode, ProblemOutcome,
};

use super::middleware::body_budget::{BODIES_BYTES_MAX, RESPONSES_BYTES_MAX};
use crate::batcher::SubmitError;
use crate::consensus::{LeaderTransferError, LevelError, MemberError, ReadError};
use crate::cross_site::{CROSS_SITE_HINT, CrossSite};
use crate::service::auth::CallerName;
use crate::service::error::cluster::{
    leader_transfer_kind, level_kind, members_kind, older_node_kind,
};
use crate::service::error::table::refusal_kind;
use crate::service::quota::QuotaError;
use crate::table::{GrantPartsError, ImportPartsError, Refusal, UNAUTHENTICATED, UnsupportedLevel};

/// Maximum length of a problem's `detail`, in characters.
const DETAIL_CHARS_MAX: usize = 500;

/// The reason why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ApiError {
    #[error("there is nothing at this path")]
    UnknownPath,
    #[error("the path has no such method")]
    MethodNotAllowed,
    #[error("this node is reached over TLS only")]
    TlsRequired,
    #[error(transparent)]
    InvalidName(NameError),
    #[error("a sequence name is not UTF-8: use letters, digits, '.', '_', ':' or '-'")]
    NameEncoding,
    #[error("the request has {count} Host headers: HTTP/1.1 has exactly one")]
    Hosts { count: usize },
    #[error("count {} is not 1 to {max}", quoted_count(count), max = u32::MAX)]
    InvalidCount { count: String },
    #[error("the count is given twice, in the query and in the body")]
    CountTwice,
    #[error(
        "a request key is one Idempotency-Key header of 1 to {IDEMPOTENCY_KEY_BYTES_MAX} visible ASCII characters"
    )]
    InvalidKey,
    #[error("this request takes no Idempotency-Key: repeated, it changes nothing more anyway")]
    NoKey,
    #[error("the query is not understood: {reason}")]
    InvalidQuery { reason: String },
    #[error("the body is not understood: {reason}")]
    InvalidBody { reason: String },
    #[error("the body is not understood: {reason}")]
    NoCount { reason: String },
    #[error("the body has an {reason}")]
    UnknownField { reason: String },
    #[error(transparent)]
    InvalidSettings(SettingsError),
    #[error(transparent)]
    InvalidLeases(GrantPartsError),
    #[error(transparent)]
    InvalidImport(ImportPartsError),
    #[error("no setting is named: name max_value, column, cache or max_lease")]
    NothingToAlter,
    #[error("{field} is out of bounds: {limit}")]
    OutOfBounds {
        field: &'static str,
        limit: &'static str,
    },
    #[error(transparent)]
    ColumnOverflow(ColumnOverflow),
    #[error("the body is not read: {reason}")]
    UnsupportedMediaType { reason: String },
    #[error("the body has more than {limit} bytes")]
    BodyTooLarge { limit: usize },
    #[error("large bodies of {BODIES_BYTES_MAX} bytes are on their way to this node already")]
    BodiesFull,
    #[error("large answers of {RESPONSES_BYTES_MAX} bytes are on their way from this node already")]
    ResponsesFull,
    #[error("{max} {what} are being sent by this node already")]
    StreamsFull { max: usize, what: &'static str },
    #[error(transparent)]
    Refused(Refusal),
    /// An error in one element of a list of leases or sequences. If it is a list of leases, none
    /// was granted.
    #[error("at position {position}: {error}")]
    At { position: u32, error: Box<Self> },
    #[error("this node is starting: it has not caught up with the cluster yet")]
    Starting,
    #[error(transparent)]
    Submit(#[from] SubmitError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    LeaderTransfer(#[from] LeaderTransferError),
    #[error("{text:?} is no node id: it is a whole number")]
    InvalidNodeId { text: String },
    #[error(transparent)]
    Members(#[from] MemberError),
    #[error(transparent)]
    Level(#[from] LevelError),
    /// A joining node does not support the cluster's feature level.
    #[error(transparent)]
    OlderNode(#[from] UnsupportedLevel),
    #[error("{UNAUTHENTICATED}")]
    Unauthenticated,
    #[error("this needs the scope {scope}, which the token {token} does not have")]
    Denied { token: String, scope: String },
    #[error(transparent)]
    CrossSite(#[from] CrossSite),
    #[error(transparent)]
    Quota(#[from] QuotaError),
    #[error(
        "tokens are made by an admin, and this node asks nobody who that is: start it with --admin-token-file"
    )]
    NoAdmin,
    #[error(transparent)]
    InvalidTokenName(TokenNameError),
}

/// A response extension that carries the problem document. The middleware uses it to count the
/// error and to insert the client's request id.
#[derive(Debug, Clone)]
pub(super) struct ProblemExtension {
    pub(super) code: ProblemCode,
    problem: Problem,
}

impl ProblemExtension {
    /// Logs a 5xx error at debug level, under the client's request id if it sent one.
    pub(super) fn log(&self, client_request_id: Option<&str>) {
        if self.code.status().is_server_error() {
            let request_id = client_request_id.unwrap_or(&self.problem.request_id);
            tracing::debug!(
                request_id,
                error = self.problem.detail,
                "request not served"
            );
        }
    }

    /// Serializes the problem with `request_id` in place of the generated id.
    pub(super) fn body_for(mut self, request_id: String) -> Body {
        self.problem.request_id = request_id;
        problem_body(&self.problem)
    }
}

fn problem_body(problem: &Problem) -> Body {
    Body::from(serde_json::to_vec(problem).unwrap_or_default())
}

/// The problem code and hint for a class of errors.
pub(crate) struct Kind {
    code: ProblemCode,
    hint: &'static str,
}

impl ApiError {
    /// Attaches the position of the failing list element, if known.
    pub(crate) fn at(self, position: Option<u32>) -> Self {
        match position {
            Some(position) => Self::At {
                position,
                error: Box::new(self),
            },
            None => self,
        }
    }

    /// Removes the list position, for a request that has only one part.
    pub(super) fn without_position(self) -> Self {
        match self {
            Self::At { error, .. } => *error,
            error => error,
        }
    }

    /// Returns whether the request was not applied or has an unknown outcome.
    pub(crate) fn outcome(&self) -> ProblemOutcome {
        self.kind().code.outcome()
    }

    fn position(&self) -> Option<u32> {
        match self {
            Self::At { position, .. } => Some(*position),
            _ => None,
        }
    }

    fn kind(&self) -> Kind {
        match self {
            Self::UnknownPath => kind(
                ProblemCode::UnknownPath,
                "sequences are at /v1/sequences/NAME",
            ),
            Self::MethodNotAllowed => kind(
                ProblemCode::MethodNotAllowed,
                "the Allow header names the path's methods",
            ),
            Self::TlsRequired => crate::service::error::auth::tls_required(),
            Self::Hosts { .. } => kind(ProblemCode::InvalidRequest, "send one Host header"),
            Self::InvalidName(_) | Self::NameEncoding => kind(
                ProblemCode::InvalidName,
                "rename the sequence: it starts with a letter or digit and has at most 128 characters",
            ),
            Self::InvalidCount { .. } | Self::NoCount { .. } | Self::CountTwice => kind(
                ProblemCode::InvalidCount,
                "give the count once, as ?count=N or {\"count\":N}",
            ),
            Self::InvalidKey | Self::NoKey => {
                kind(ProblemCode::InvalidKey, "correct it, or leave it out")
            }
            Self::InvalidQuery { .. } => kind(
                ProblemCode::InvalidQuery,
                "correct the query and send it again",
            ),
            Self::InvalidBody { .. }
            | Self::InvalidSettings(_)
            | Self::InvalidLeases(_)
            | Self::InvalidImport(_)
            | Self::NothingToAlter
            | Self::ColumnOverflow(_)
            | Self::OutOfBounds { .. } => kind(
                ProblemCode::InvalidBody,
                "correct the body and send it again",
            ),
            Self::UnknownField { .. } => kind(
                ProblemCode::UnknownField,
                "remove or correct the field's name",
            ),
            Self::UnsupportedMediaType { .. } => kind(
                ProblemCode::UnsupportedMediaType,
                "send JSON as it is, with content type application/json",
            ),
            Self::BodyTooLarge { .. } => kind(ProblemCode::BodyTooLarge, "send a smaller body"),
            Self::BodiesFull | Self::ResponsesFull | Self::StreamsFull { .. } => overloaded(),
            Self::Refused(refusal) => refusal_kind(refusal),
            Self::At { error, .. } => error.kind(),
            Self::Starting => kind(
                ProblemCode::Starting,
                "ask another node, or this one when /readyz is 200",
            ),
            Self::Submit(error) => submit_kind(*error),
            Self::LeaderTransfer(error) => leader_transfer_kind(error),
            Self::InvalidNodeId { .. } => kind(
                ProblemCode::InvalidNodeId,
                "GET /v1/cluster/members to see the members",
            ),
            Self::Members(error) => members_kind(error),
            Self::Level(error) => level_kind(error),
            Self::OlderNode(_) => older_node_kind(),
            Self::Unauthenticated => crate::service::error::auth::unauthenticated(),
            Self::Denied { .. } => crate::service::error::auth::denied(),
            Self::CrossSite(_) => kind(ProblemCode::CrossSite, CROSS_SITE_HINT),
            Self::Quota(error) => crate::service::error::auth::quota(error),
            Self::NoAdmin => crate::service::error::auth::no_admin(),
            Self::InvalidTokenName(_) => kind(ProblemCode::InvalidTokenName, "correct the name"),
            Self::Read(error) => read_kind(error),
        }
    }
}

fn read_kind(error: &ReadError) -> Kind {
    match error {
        ReadError::Overloaded => overloaded(),
        ReadError::NoLeader | ReadError::Stopped => kind(
            ProblemCode::NoLeader,
            "repeat the read; if it lasts, look for a quorum of nodes",
        ),
    }
}

pub(crate) fn kind(code: ProblemCode, hint: &'static str) -> Kind {
    Kind { code, hint }
}

pub(crate) fn overloaded() -> Kind {
    kind(
        ProblemCode::Overloaded,
        "send it again after a pause; lease more values at once to send fewer requests",
    )
}

fn submit_kind(error: SubmitError) -> Kind {
    const LEASE_AGAIN: &str = "lease again: should the lost request have been applied, its values are a gap and nobody else's";
    match error {
        SubmitError::Overloaded | SubmitError::Crowded => overloaded(),
        SubmitError::NoLeader => kind(
            ProblemCode::NoLeader,
            "send it again; if it lasts, look for a quorum of nodes",
        ),
        SubmitError::DiskFull => kind(
            ProblemCode::DiskFull,
            "free space on the nodes' disks: grants resume by themselves",
        ),
        SubmitError::DiskStuck => kind(
            ProblemCode::DiskStuck,
            "send it again to another node; look at this node's disk",
        ),
        SubmitError::Stopping => kind(ProblemCode::Draining, "send it again to another node"),
        SubmitError::TimedOut => kind(ProblemCode::TimedOut, LEASE_AGAIN),
        SubmitError::LeaderLost => kind(ProblemCode::LeaderLost, LEASE_AGAIN),
    }
}

/// Formats a count for an error message: digits as they are, and any other text in quotes.
fn quoted_count(count: &str) -> String {
    match !count.is_empty() && count.bytes().all(|byte| byte.is_ascii_digit()) {
        true => count.to_owned(),
        false => format!("{count:?}"),
    }
}

/// Truncates `text` to `DETAIL_CHARS_MAX` characters. Messages state the error first, but may then
/// quote input as long as a body.
fn truncate_detail(text: String) -> String {
    match text.char_indices().nth(DETAIL_CHARS_MAX) {
        None => text,
        Some((end, _)) => format!("{}…", text.split_at(end).0),
    }
}

impl ApiError {
    /// Returns the seconds after which a retry may succeed, if known.
    fn retry_after(&self) -> Option<u64> {
        match self {
            Self::At { error, .. } => error.retry_after(),
            Self::Quota(error) => Some(error.wait()?.as_secs() + 1),
            _ => (self.kind().code.status() == StatusCode::SERVICE_UNAVAILABLE).then_some(1),
        }
    }

    /// Returns the problem document for the response body.
    pub(super) fn problem(&self) -> Problem {
        let Kind { code, hint } = self.kind();
        let problem = code.problem(truncate_detail(self.to_string()), hint);
        Problem {
            position: self.position(),
            retryable: problem.retryable || self.retry_after().is_some(),
            ..problem
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = self.kind().code.status();
        let retry_after = self.retry_after();
        let problem = self.problem();
        let mut response = (status, problem_body(&problem)).into_response();
        let headers = response.headers_mut();
        let is_problem = HeaderValue::from_static("application/problem+json");
        headers.insert(CONTENT_TYPE, is_problem);
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(seconds) = retry_after {
            headers.insert(RETRY_AFTER, seconds.into());
        }
        let code = self.kind().code;
        response
            .extensions_mut()
            .insert(ProblemExtension { code, problem });
        if let Self::Denied { token, .. } = &self {
            response.extensions_mut().insert(CallerName::new(token));
        }
        response
    }
}

#[cfg(test)]
mod tests;
