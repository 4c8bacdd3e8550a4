//! Classifies the result of one attempt at one node: success, rejection, not applied, or unknown.
//!
//! The retry loop in `call` acts on this classification. An attempt counts as not applied only if
//! that is certain (I5, a rejected request changes nothing). Every ambiguous failure counts as
//! unknown.

use std::time::Duration;

use highwater_common::wire::{Problem, ProblemOutcome, REPLAYED_HEADER};
use reqwest::header::{DATE, HeaderMap, HeaderValue, RETRY_AFTER};
use reqwest::{Response, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::attempt::request::{Effect, Request, ResponseMode};
use crate::net::send_error::{SendError, root_cause};
use crate::types::error::{ClientError, Setback, SetbackReason};
use crate::types::node_url::NodeUrl;

/// The largest response body that the client buffers. A larger one is rejected.
/// Test: `oversized_response_is_rejected`.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
/// The longest `Retry-After` delay that the client honors.
/// Test: `retry_after_is_capped_at_one_minute`.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
const NODE_HEADER: &str = "highwater-node";

/// The outcome of one attempt.
pub(crate) enum AttemptOutcome {
    /// The node executed the request.
    Success(SuccessResponse),
    /// The cluster rejected the request with an error that is not retryable.
    Rejected(Box<Problem>),
    /// The request was certainly not applied and may be retried.
    NotApplied {
        reason: SetbackReason,
        retry_after: Option<Duration>,
    },
    /// The request may have been applied.
    Unknown {
        reason: SetbackReason,
        retry_after: Option<Duration>,
    },
}

impl AttemptOutcome {
    /// Returns the outcome of an attempt that had no connection, and so sent nothing.
    pub(crate) fn not_connected(cause: String) -> Self {
        Self::NotApplied {
            reason: SetbackReason::NotConnected { cause },
            retry_after: None,
        }
    }
}

/// Whether a successful call changed the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeStatus {
    /// The call made the change.
    Made,
    /// The cluster was already in the requested state.
    NotNeeded,
    /// One attempt found the requested state, which another one may have produced. The response to
    /// that other attempt is missing.
    Uncertain,
}

impl ChangeStatus {
    /// Returns whether the call certainly made the change. That is true for at most one caller.
    #[must_use]
    pub fn is_made(self) -> bool {
        self == Self::Made
    }
}

/// A successful response whose body has not been parsed yet.
pub(crate) struct SuccessResponse {
    node: NodeUrl,
    effect: Effect,
    node_id: Option<u64>,
    replayed: bool,
    change: ChangeStatus,
    status: StatusCode,
    content: ResponseBody,
}

/// The body of a successful response.
enum ResponseBody {
    Buffered {
        body: Vec<u8>,
        date: Option<HeaderValue>,
    },
    /// The body is still in transit, and the caller reads it.
    Streaming(Response),
}

/// The fields in which a grant, a list of grants and a status name their cluster.
#[derive(Deserialize)]
struct Origin<'a> {
    cluster: Option<&'a str>,
    #[serde(borrow, default)]
    grants: Vec<Self>,
}

impl SuccessResponse {
    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    /// Returns the cluster that has sent this grant or status.
    pub(crate) fn cluster(&self) -> Option<&str> {
        let origin: Origin<'_> = self.peek_body()?;
        origin.grants.first().unwrap_or(&origin).cluster
    }

    /// Returns false if this is certainly not a node's response to the request.
    pub(crate) fn is_answer_to(&self, request: &Request) -> bool {
        if request.is_lease() {
            return self.cluster().is_some();
        }
        if self.node_id.is_some() || matches!(self.content, ResponseBody::Streaming(_)) {
            return true;
        }
        // A proxy may have removed the header.
        let body = self.peek_body::<Map<String, Value>>();
        body.is_some_and(|body| request.sequence().is_none() || body.contains_key("sequence"))
    }

    /// Returns the node's id from the `Highwater-Node` header.
    pub(crate) fn node_id(&self) -> Option<u64> {
        self.node_id
    }

    /// Returns the `Date` header of a buffered response.
    pub(crate) fn date(&self) -> Option<&str> {
        match &self.content {
            ResponseBody::Buffered { date, .. } => date.as_ref()?.to_str().ok(),
            ResponseBody::Streaming(_) => None,
        }
    }

    /// Returns whether the node replayed the result of an earlier request with the same idempotency
    /// key.
    pub(crate) fn is_replay(&self) -> bool {
        self.replayed
    }

    /// Returns the effect of the whole call, if its request used `Request::unchanged_if`.
    pub(crate) fn change(&self) -> ChangeStatus {
        self.change
    }

    pub(crate) fn with_change(self, change: ChangeStatus) -> Self {
        Self { change, ..self }
    }

    /// Returns whether the body has the field `changed`, with the value `false`.
    pub(crate) fn has_changed_false(&self) -> bool {
        #[derive(Deserialize)]
        struct Body {
            changed: bool,
        }
        self.peek_body::<Body>().is_some_and(|body| !body.changed)
    }

    /// Deserializes the body without consuming the response.
    pub(crate) fn peek_body<'a, B: Deserialize<'a>>(&'a self) -> Option<B> {
        match &self.content {
            ResponseBody::Buffered { body, .. } => serde_json::from_slice(body).ok(),
            ResponseBody::Streaming(_) => None,
        }
    }

    /// Deserializes the body and converts it with `parse`. If either step fails, the outcome is
    /// unknown, because the node reported success and may have applied the request.
    pub(crate) fn parse_body<B: DeserializeOwned, T>(
        self,
        parse: impl FnOnce(B) -> Option<T>,
    ) -> Result<T, ClientError> {
        let parsed = self.peek_body().and_then(parse);
        parsed.ok_or_else(|| self.malformed_error())
    }

    /// Returns the node's address and the response, whose body has not been read yet.
    pub(crate) fn into_stream(self) -> Result<(NodeUrl, Response), ClientError> {
        match self.content {
            ResponseBody::Streaming(response) => Ok((self.node, response)),
            ResponseBody::Buffered { .. } => Err(self.malformed_error()),
        }
    }

    fn malformed_error(&self) -> ClientError {
        ClientError::Unknown {
            last: Box::new(Setback {
                node: self.node.clone(),
                reason: SetbackReason::Foreign {
                    status: self.status.as_u16(),
                },
            }),
            way_out: self.effect.advice(),
        }
    }
}

/// Reads a response and classifies it. Leaves the body of a successful streaming response unread.
pub(crate) async fn classify_response(
    response: Result<Response, SendError>,
    node: &NodeUrl,
    effect: Effect,
    response_mode: ResponseMode,
) -> AttemptOutcome {
    let mut response = match response {
        Ok(response) => response,
        Err(error) => return classify_send_error(error),
    };
    let status = response.status();
    let headers = response.headers().clone();
    let success = |content| {
        AttemptOutcome::Success(SuccessResponse {
            node: node.clone(),
            effect,
            node_id: node_id(&headers),
            replayed: headers.contains_key(REPLAYED_HEADER),
            change: ChangeStatus::Made,
            status,
            content,
        })
    };
    if response_mode == ResponseMode::Streaming && status.is_success() {
        return success(ResponseBody::Streaming(response));
    }
    let body = match read_body(&mut response).await {
        Ok(body) => body,
        // A truncated error body may have reported an unknown outcome.
        Err(reason) => {
            return AttemptOutcome::Unknown {
                reason,
                retry_after: None,
            };
        }
    };
    if status.is_success() {
        let date = headers.get(DATE).cloned();
        return success(ResponseBody::Buffered { body, date });
    }
    let retry_after = retry_after(&headers);
    match serde_json::from_slice::<Problem>(&body) {
        Ok(problem) => classify_problem(status, Box::new(problem), retry_after),
        Err(_) => {
            let reason = SetbackReason::Foreign {
                status: status.as_u16(),
            };
            // This response probably comes from a proxy. After a 5xx status, the proxy may have
            // forwarded the request.
            if status.is_server_error() {
                AttemptOutcome::Unknown {
                    reason,
                    retry_after,
                }
            } else {
                AttemptOutcome::NotApplied {
                    reason,
                    retry_after,
                }
            }
        }
    }
}

fn classify_problem(
    status: StatusCode,
    problem: Box<Problem>,
    retry_after: Option<Duration>,
) -> AttemptOutcome {
    match problem.outcome {
        ProblemOutcome::NotApplied if problem.retryable || status.is_server_error() => {
            let reason = SetbackReason::Problem(problem);
            AttemptOutcome::NotApplied {
                reason,
                retry_after,
            }
        }
        ProblemOutcome::NotApplied => AttemptOutcome::Rejected(problem),
        ProblemOutcome::Unknown => AttemptOutcome::Unknown {
            reason: SetbackReason::Problem(problem),
            retry_after,
        },
    }
}

fn classify_send_error(error: SendError) -> AttemptOutcome {
    match error {
        SendError::NotConnected { cause } => AttemptOutcome::not_connected(cause),
        SendError::Lost { .. } => AttemptOutcome::Unknown {
            reason: error.into(),
            retry_after: None,
        },
    }
}

pub(crate) async fn read_body(response: &mut Response) -> Result<Vec<u8>, SetbackReason> {
    let mut body = Vec::new();
    loop {
        match response.chunk().await {
            Ok(None) => return Ok(body),
            Ok(Some(chunk)) if body.len() + chunk.len() <= RESPONSE_BYTES_MAX => {
                body.extend_from_slice(&chunk);
            }
            Ok(Some(_)) => {
                return Err(SetbackReason::Foreign {
                    status: response.status().as_u16(),
                });
            }
            Err(error) => {
                return Err(SetbackReason::Lost {
                    cause: root_cause(&error),
                });
            }
        }
    }
}

fn node_id(headers: &HeaderMap) -> Option<u64> {
    headers.get(NODE_HEADER)?.to_str().ok()?.parse().ok()
}

fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get(RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds).min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_capped_at_one_minute() {
        let parse_delay = |text: &'static str| {
            let value = HeaderValue::from_static(text);
            retry_after(&HeaderMap::from_iter([(RETRY_AFTER, value)]))
        };

        assert_eq!(parse_delay("5"), Some(Duration::from_secs(5)));
        assert_eq!(parse_delay("100000"), Some(RETRY_AFTER_MAX));
        assert_eq!(parse_delay("Mon, 30 Nov 2026 00:00:00 GMT"), None);
    }
}
