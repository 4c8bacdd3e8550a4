//! Parses the requests for ids.
//!
//! A node's parser for the count and the key is stricter and has other error codes, so using it here
//! would break the agent's HTTP callers.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Query;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use highwater_client::IdempotencyKey;
use highwater_common::sequence::{RangeCount, SequenceName};
use highwater_common::wire::{KEY_HEADER, LeaseBody};
use highwater_server::agent_requests::{parse_timeout, read_body, sequence_name};
use serde::Deserialize;

use super::error::RequestError;

/// A valid request to `next` or `leases`.
#[derive(Debug)]
pub(super) struct IdRequest {
    pub(super) sequence: SequenceName,
    pub(super) count: RangeCount,
    pub(super) timeout: Option<Duration>,
}

/// The query parameters. The count is parsed from a string, so it is never rounded.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Options {
    count: Option<String>,
    timeout: Option<String>,
}

impl IdRequest {
    pub(super) async fn parse(parts: &mut Parts, body: Body) -> Result<Self, RequestError> {
        let body = read_body(&parts.headers, body).await?;
        let sequence = sequence_name(parts).await?;
        let Ok(Query(options)) = Query::<Options>::try_from_uri(&parts.uri) else {
            let reason =
                "the only query parameters are count and timeout, and each can appear once";
            let reason = reason.to_owned();
            return Err(RequestError::InvalidCount { reason });
        };
        Ok(Self {
            sequence,
            timeout: options.timeout.map(parse_timeout).transpose()?,
            count: count(options.count, &body)?,
        })
    }
}

/// Parses the count from the query or the body. The default is 1.
fn count(in_query: Option<String>, body: &[u8]) -> Result<RangeCount, RequestError> {
    let invalid = |reason: String| RequestError::InvalidCount { reason };
    let in_body = match body {
        [] => None,
        body => {
            serde_json::from_slice::<LeaseBody>(body)
                .map_err(|_error| RequestError::InvalidBody {
                    reason: r#"expected no body, or JSON such as {"count": 10}"#.to_owned(),
                })?
                .count
        }
    };
    let count = match (in_query, in_body) {
        (Some(_), Some(_)) => {
            let twice = "the count is set in both the query and the body";
            return Err(invalid(twice.to_owned()));
        }
        (Some(text), None) => text
            .parse()
            .map_err(|_not_digits| invalid(format!("{text:?} is not a valid count")))?,
        (None, Some(number)) => number.get().unwrap_or(u64::MAX),
        (None, None) => 1,
    };
    RangeCount::try_from(count).map_err(|error| invalid(error.to_string()))
}

pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<IdempotencyKey>, RequestError> {
    let Some(value) = headers.get(KEY_HEADER) else {
        return Ok(None);
    };
    let invalid = |reason: String| RequestError::InvalidKey { reason };
    let text = value.to_str().map_err(|error| invalid(error.to_string()))?;
    let key = IdempotencyKey::from_header(text);
    Ok(Some(key.map_err(|error| invalid(error.to_string()))?))
}
