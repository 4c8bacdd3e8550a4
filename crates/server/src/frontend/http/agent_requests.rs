//! The request parsers that the agent shares with a node.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use bytes::Bytes;
use highwater_common::sequence::SequenceName;
use highwater_common::wire::Problem;

use super::error::ApiError;
use super::extract::{Timeout, read, routed_name};
use super::headers::RequestId;

impl From<ApiError> for Box<Problem> {
    fn from(error: ApiError) -> Self {
        Self::new(error.problem())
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
