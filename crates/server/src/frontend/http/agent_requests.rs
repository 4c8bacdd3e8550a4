//! A node's request parsers, for the agent. Sharing them makes both reject the same leases with the
//! same errors.

use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequestParts as _, Request};
use axum::http::HeaderMap;
use axum::http::request::Parts;
use bytes::Bytes;
use highwater_common::sequence::{RangeCount, SequenceName};
use highwater_common::wire::{IdempotencyKey, LeaseBody, Problem};
use serde::Deserialize;

use super::error::ApiError;
use super::extract::{Options, Timeout, parse_body, read, routed_name};
use super::handlers::leases::count;
use super::headers::{RequestId, idempotency_key};
use super::json::Object;

impl From<ApiError> for Box<Problem> {
    fn from(error: ApiError) -> Self {
        Self::new(error.problem())
    }
}

/// A valid request to `POST /v1/sequences/{name}/leases`.
#[derive(Debug)]
pub struct LeaseRequest {
    pub sequence: SequenceName,
    pub count: RangeCount,
    pub key: Option<IdempotencyKey>,
    pub timeout: Option<Duration>,
}

/// The query of a lease. Unlike at a node, the timeout has no fixed default.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LeaseOptions {
    count: Option<String>,
    timeout: Option<Timeout>,
}

impl LeaseRequest {
    /// Parses the parts of a lease in the same order as a node, so that the same error takes
    /// precedence.
    pub async fn parse(parts: &mut Parts, body: Body) -> Result<Self, Box<Problem>> {
        let sequence = routed_name(parts).await?;
        let Options(options) = Options::<LeaseOptions>::from_request_parts(parts, &()).await?;
        let key = idempotency_key(&parts.headers)?;
        let bytes = read(&parts.headers, body).await?;
        let Object(body) = parse_body::<Object<LeaseBody>>(&parts.headers, &bytes)?;
        Ok(Self {
            sequence,
            count: count(options.count, body.count)?,
            key,
            timeout: options.timeout.map(|Timeout(duration)| duration),
        })
    }
}

/// Parses the sequence name in the path.
pub async fn sequence_name(parts: &mut Parts) -> Result<SequenceName, Box<Problem>> {
    Ok(routed_name(parts).await?)
}

/// Reads a body within a node's limits on size and time.
pub async fn read_body(headers: &HeaderMap, body: Body) -> Result<Bytes, Box<Problem>> {
    Ok(read(headers, body).await?)
}

/// Parses the value of the `timeout` query parameter.
pub fn parse_timeout(text: String) -> Result<Duration, Box<Problem>> {
    match Timeout::try_from(text) {
        Ok(Timeout(duration)) => Ok(duration),
        Err(reason) => {
            let reason = format!("timeout: {reason}");
            Err(ApiError::InvalidQuery { reason }.into())
        }
    }
}

/// Returns the request's `X-Request-Id` if it is valid.
pub fn request_id(request: &Request) -> Option<&str> {
    RequestId::text_in(request.headers())
}
