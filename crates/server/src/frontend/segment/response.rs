//! Encodes grants and errors as Leaf and TinyId do.
//!
//! Those forms cannot say whether a failed lease was applied (I5), so every error also has the
//! headers `Highwater-Error` and `Highwater-Outcome`.

use std::fmt::{self, Write as _};
use std::iter;
use std::time::{SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::response::Response;
use futures::{StreamExt as _, stream};
use highwater_common::sequence::Range;
use highwater_common::wire::{ProblemCode, ProblemOutcome};
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, StatusCode};
use serde_json::json;

use super::request::{Format, Route};
use crate::frontend::net::error_log::redacted_text;
use crate::frontend::session::{Failure, bulk};

const TEXT: &str = "text/plain;charset=UTF-8";
const JSON: &str = "application/json;charset=UTF-8";
const ERROR_HEADER: &str = "highwater-error";
const OUTCOME_HEADER: &str = "highwater-outcome";
/// The number of ids that are formatted in one turn.
const IDS_PER_CHUNK: u64 = 512;

/// A range as TinyId's client reads it.
#[derive(Debug)]
pub(super) struct Segment {
    /// The value below the first id. It is −1 if the first id is 0.
    pub(super) current_id: i128,
    /// The id at which the client fetches its next segment, 20% into this one.
    pub(super) loading_id: i128,
    /// The last id.
    pub(super) max_id: i128,
    /// The client uses only the values that leave `remainder` when divided by `delta`.
    pub(super) delta: u64,
    pub(super) remainder: u64,
}

impl From<Range> for Segment {
    fn from(range: Range) -> Self {
        let current_id = i128::from(range.first()) - 1;
        let max_id = i128::from(range.last());
        Self {
            current_id,
            loading_id: current_id + (max_id - current_id) / 5,
            max_id,
            delta: range.increment().get(),
            remainder: range.first() % range.increment(),
        }
    }
}

/// Returns the response for a granted range.
pub(super) fn grant(route: Route, range: Range) -> Response {
    let Segment {
        current_id,
        loading_id,
        max_id,
        delta,
        remainder,
    } = range.into();
    match route {
        Route::Leaf | Route::Snowflake | Route::Ids(Format::Simple) => id_list(TEXT, "", range, ""),
        Route::Ids(Format::Json) => {
            id_list(JSON, r#"{"data":["#, range, r#"],"code":200,"message":""}"#)
        }
        Route::Segment(Format::Simple) => {
            let body = format!("{current_id},{loading_id},{max_id},{delta},{remainder}");
            response(TEXT, body)
        }
        Route::Segment(Format::Json) => {
            let ids =
                format!(r#""maxId":{max_id},"loadingId":{loading_id},"currentId":{current_id}"#);
            let data = format!(r#"{{{ids},"delta":{delta},"remainder":{remainder}}}"#);
            response(
                JSON,
                format!(r#"{{"data":{data},"code":200,"message":""}}"#),
            )
        }
    }
}

/// Lists the ids, separated by commas. The list can take 2 MB, so it is formatted only as fast as
/// the client reads it.
fn id_list(
    content_type: &'static str,
    before: &'static str,
    range: Range,
    after: &'static str,
) -> Response {
    let count = range.count();
    let increment = range.increment();
    // An id has one digit, and another for each power of ten that it reaches.
    let powers = iter::successors(Some(10_u64), |power| power.checked_mul(10));
    let reaching = |power| Some((range.last().checked_sub(power)? / increment + 1).min(count));
    let digits = count + powers.map_while(reaching).sum::<u64>();
    let around = u64::try_from(before.len() + after.len()).unwrap_or_default();
    let length = around + digits + (count - 1);
    let chunks = stream::iter(0..count.div_ceil(IDS_PER_CHUNK)).then(move |chunk| async move {
        if count > IDS_PER_CHUNK {
            bulk::turn(bulk::SLICE_ITEMS_MAX).await;
        }
        let end = count.min((chunk + 1) * IDS_PER_CHUNK);
        let mut text = String::new();
        for position in chunk * IDS_PER_CHUNK..end {
            text.push_str(if position == 0 { before } else { "," });
            write!(text, "{}", range.first() + position * increment.get())?;
        }
        if end == count {
            text.push_str(after);
        }
        Ok::<_, fmt::Error>(text)
    });
    let body = Body::from_stream(chunks);
    let mut response = response(content_type, body);
    response.headers_mut().insert(CONTENT_LENGTH, length.into());
    response
}

/// Returns the response for a lease that failed. TinyId reports that with status 200.
pub(super) fn failed_lease(route: Route, path: &str, failure: &Failure) -> Response {
    use ProblemCode::{Denied, InvalidName, Unauthenticated};
    let (status, content_type, body) = match route {
        Route::Leaf | Route::Snowflake => {
            let now = SystemTime::now().duration_since(UNIX_EPOCH);
            let body = format!(
                r#"{{"timestamp":{},"status":500,"error":"Internal Server Error","message":{},"path":{}}}"#,
                now.unwrap_or_default().as_millis(),
                json!(failure.line()),
                json!(redacted_text(path)),
            );
            (StatusCode::INTERNAL_SERVER_ERROR, JSON, body)
        }
        Route::Ids(Format::Json) | Route::Segment(Format::Json) => {
            let (code, message) = match failure.code {
                // In TinyId, a token is valid for a list of names.
                Unauthenticated | Denied | InvalidName => (5, json!("token is error")),
                _ => (6, json!(failure.line())),
            };
            let body = format!(r#"{{"data":null,"code":{code},"message":{message}}}"#);
            (StatusCode::OK, JSON, body)
        }
        Route::Ids(Format::Simple) | Route::Segment(Format::Simple) => {
            (StatusCode::OK, TEXT, String::new())
        }
    };
    with_failure(response(content_type, body), status, failure)
}

/// Returns the response for a request that is not a lease.
pub(super) fn rejection(failure: &Failure) -> Response {
    let mut response = response(TEXT, failure.line() + "\n");
    if failure.code == ProblemCode::MethodNotAllowed {
        let methods = HeaderValue::from_static("GET, POST");
        response.headers_mut().insert(ALLOW, methods);
    }
    with_failure(response, failure.code.status(), failure)
}

/// Returns the bytes of a rejection for a connection that the HTTP server never gets.
pub(super) fn closing_rejection(failure: &Failure) -> Vec<u8> {
    let head = rejection(failure);
    let body = failure.line() + "\n";
    let mut lines = vec![format!("HTTP/1.1 {}", head.status())];
    let headers = head.headers().iter();
    lines.extend(
        headers.map(|(name, value)| format!("{name}: {}", value.to_str().unwrap_or_default())),
    );
    lines.push(format!("content-length: {}", body.len()));
    lines.extend(["connection: close".to_owned(), String::new(), body]);
    lines.join("\r\n").into_bytes()
}

fn response(content_type: &'static str, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

fn with_failure(mut response: Response, status: StatusCode, failure: &Failure) -> Response {
    let outcome = match failure.outcome {
        ProblemOutcome::NotApplied => "not_applied",
        _ => "unknown",
    };
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(ERROR_HEADER, HeaderValue::from_static(failure.code.name()));
    headers.insert(OUTCOME_HEADER, HeaderValue::from_static(outcome));
    response
}
