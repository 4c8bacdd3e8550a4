//! HTTP errors and their encoding as problem documents (RFC 9457).
//!
//! An [`ApiError`] is either a request that this front end rejects before it calls the service, or
//! a [`ServiceError`]. Its problem code determines the HTTP status.

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use highwater_common::sequence::{NameError, SettingsError, TokenNameError};
use highwater_common::wire::hint::MISSING_TOKEN;
use highwater_common::wire::{
    ColumnOverflow, IDEMPOTENCY_KEY_BYTES_MAX, Problem, ProblemCode, hint,
};

use super::guard::CallerName;
use super::middleware::body_budget::{BODIES_BYTES_MAX, RESPONSES_BYTES_MAX};
use crate::cross_site::{CROSS_SITE_HINT, CrossSite};
use crate::service::error::{Kind, ServiceError, kind, overloaded};
use crate::table::{GrantPartsError, ImportPartsError};

/// Maximum length of a problem's `detail`, in characters. The rest is truncated.
/// Test: `detail_is_truncated_at_a_character_boundary`.
const DETAIL_CHARS_MAX: usize = 500;

/// The reason why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ApiError {
    #[error("no endpoint exists at this path")]
    UnknownPath,
    #[error("this endpoint does not support the request's method")]
    MethodNotAllowed,
    #[error("this port requires TLS, but the request used plain HTTP")]
    TlsRequired,
    #[error("{MISSING_TOKEN}")]
    MissingToken,
    #[error("the request must have exactly one Authorization header, of the form `Bearer TOKEN`")]
    MalformedAuthorization,
    /// The message names no cluster, because the request has not been authenticated.
    #[error("this node does not belong to the cluster in the Highwater-Cluster header")]
    OtherCluster,
    #[error(transparent)]
    InvalidName(NameError),
    #[error("the sequence name is not valid UTF-8")]
    NameEncoding,
    #[error("the request has {count} Host headers, but HTTP/1.1 requires exactly one")]
    Hosts { count: usize },
    #[error("invalid count {}: expected an integer from 1 to {max}", quoted_count(count), max = u32::MAX)]
    InvalidCount { count: String },
    #[error("the count appears in both the query and the body")]
    CountTwice,
    #[error(
        "invalid idempotency key: expected one Idempotency-Key header of 1 to \
         {IDEMPOTENCY_KEY_BYTES_MAX} printable ASCII characters"
    )]
    InvalidKey,
    #[error("this endpoint does not accept an Idempotency-Key header; retry without one")]
    NoKey,
    #[error("invalid query: {reason}")]
    InvalidQuery { reason: String },
    #[error("invalid request body: {reason}")]
    InvalidBody { reason: String },
    #[error("invalid request body: {reason}")]
    NoCount { reason: String },
    #[error("invalid request body: {reason}")]
    UnknownField { reason: String },
    #[error(transparent)]
    InvalidSettings(SettingsError),
    #[error(transparent)]
    InvalidLeases(GrantPartsError),
    #[error(transparent)]
    InvalidImport(ImportPartsError),
    #[error("no setting to change: set max_value, column, cache or max_lease")]
    NothingToAlter,
    #[error("{field} is out of range: expected {limit}")]
    OutOfBounds {
        field: &'static str,
        limit: &'static str,
    },
    #[error(transparent)]
    ColumnOverflow(ColumnOverflow),
    #[error("unsupported request body: {reason}")]
    UnsupportedMediaType { reason: String },
    #[error("the request body exceeds the limit of {limit} bytes")]
    BodyTooLarge { limit: usize },
    #[error(
        "this node has reached its limit of {BODIES_BYTES_MAX} bytes of large request bodies in \
         flight"
    )]
    BodiesFull,
    #[error(
        "this node has reached its limit of {RESPONSES_BYTES_MAX} bytes of large responses in \
         flight"
    )]
    ResponsesFull,
    #[error("this node has reached its limit of {max} concurrent {what}")]
    StreamsFull { max: usize, what: &'static str },
    /// An invalid element in a list of leases or sequences.
    #[error("at position {position}: {error}")]
    At { position: u32, error: Box<Self> },
    #[error("invalid node id {text:?}: expected an integer")]
    InvalidNodeId { text: String },
    #[error(transparent)]
    InvalidTokenName(TokenNameError),
    #[error(transparent)]
    CrossSite(#[from] CrossSite),
    #[error(transparent)]
    Service(#[from] ServiceError),
}

/// A response extension that carries the problem document. The middleware uses it to count and
/// log the error, and to insert the client's request id.
#[derive(Debug, Clone)]
pub(super) struct ProblemExtension {
    pub(super) code: ProblemCode,
    pub(super) problem: Problem,
}

pub(super) fn problem_body(problem: &Problem) -> Body {
    Body::from(serde_json::to_vec(problem).unwrap_or_default())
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

    fn position(&self) -> Option<u32> {
        match self {
            Self::At { position, .. } => Some(*position),
            Self::Service(error) => error.position(),
            _ => None,
        }
    }

    fn kind(&self) -> Kind {
        match self {
            Self::UnknownPath => kind(ProblemCode::UnknownPath, hint::LIST_ENDPOINTS),
            Self::MethodNotAllowed => kind(
                ProblemCode::MethodNotAllowed,
                "use a method in the Allow response header, or the --admin-listen address",
            ),
            Self::TlsRequired => kind(ProblemCode::TlsRequired, "use https:// in the URL"),
            Self::MissingToken | Self::MalformedAuthorization => kind(
                ProblemCode::Unauthenticated,
                "send the header Authorization: Bearer TOKEN",
            ),
            Self::OtherCluster => kind(
                ProblemCode::OtherCluster,
                "use a node of that cluster; after a restore, name the restored cluster's id",
            ),
            Self::Hosts { .. } => kind(ProblemCode::InvalidRequest, "send exactly one Host header"),
            Self::InvalidName(_) | Self::NameEncoding => kind(
                ProblemCode::InvalidName,
                "use 1 to 128 letters, digits, '.', '_', ':' or '-', starting with a letter or \
                 digit",
            ),
            Self::InvalidCount { .. } | Self::NoCount { .. } | Self::CountTwice => kind(
                ProblemCode::InvalidCount,
                "pass the count once, as ?count=N or {\"count\":N}",
            ),
            Self::InvalidKey | Self::NoKey => kind(ProblemCode::InvalidKey, hint::CORRECT_KEY),
            Self::InvalidQuery { .. } => kind(ProblemCode::InvalidQuery, hint::DESCRIBE_QUERY),
            Self::InvalidBody { .. }
            | Self::InvalidSettings(_)
            | Self::InvalidLeases(_)
            | Self::InvalidImport(_)
            | Self::NothingToAlter
            | Self::ColumnOverflow(_)
            | Self::OutOfBounds { .. } => kind(ProblemCode::InvalidBody, hint::DESCRIBE_BODY),
            Self::UnknownField { .. } => kind(
                ProblemCode::UnknownField,
                "correct the field name, or remove the field",
            ),
            Self::UnsupportedMediaType { .. } => kind(
                ProblemCode::UnsupportedMediaType,
                "send uncompressed JSON with Content-Type: application/json",
            ),
            Self::BodyTooLarge { .. } => kind(
                ProblemCode::BodyTooLarge,
                "split the list across several requests",
            ),
            Self::BodiesFull | Self::ResponsesFull | Self::StreamsFull { .. } => overloaded(),
            Self::At { error, .. } => error.kind(),
            Self::InvalidNodeId { .. } => kind(ProblemCode::InvalidNodeId, hint::LIST_MEMBERS),
            Self::InvalidTokenName(_) => kind(ProblemCode::InvalidTokenName, hint::USE_TOKEN_NAME),
            Self::CrossSite(_) => kind(ProblemCode::CrossSite, CROSS_SITE_HINT),
            Self::Service(error) => error.kind(),
        }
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
            Self::Service(error) => error.retry_after(),
            _ => self.kind().retry_after(),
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
        let code = self.kind().code;
        let mut problem = self.problem();
        let mut denied_token = None;
        if let Self::Service(error) = &self {
            error.add_facts(&mut problem);
            denied_token = error.denied_token();
        }
        let mut response = (code.status(), problem_body(&problem)).into_response();
        let headers = response.headers_mut();
        let is_problem = HeaderValue::from_static("application/problem+json");
        headers.insert(CONTENT_TYPE, is_problem);
        if code.status() == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(seconds) = self.retry_after() {
            headers.insert(RETRY_AFTER, seconds.into());
        }
        let extensions = response.extensions_mut();
        extensions.insert(ProblemExtension { code, problem });
        if let Some(token) = denied_token {
            extensions.insert(CallerName::new(token));
        }
        response
    }
}

#[cfg(test)]
mod tests;
