//! Extractors that parse a request into validated types: sequence name, query, deadline and body.
//!
//! Every handler that changes state, including the lease handlers, receives a `WriteRequest`. Its
//! extractor sets the deadline, fails if the node is still recovering, rechecks an admin token,
//! parses the idempotency key and the body, and holds a hedged request back.

use std::error::Error;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method};
use bytes::Bytes;
use futures::pending;
use highwater_common::sequence::SequenceName;
use highwater_common::wire::{HEDGED_HEADER, IdempotencyKey, OPTIONAL_HEADER, Urgency};
use serde::Deserialize;
use serde::de::{self, DeserializeOwned, Deserializer};
use tokio::task::yield_now;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout};

use super::error::ApiError;
use super::headers::{RequestId, idempotency_key};
use super::middleware::ClientAddress;
use super::middleware::audit::AuditNotes;
use super::{Api, json};
use crate::frontend::net::http1::{BODY_TIMEOUT, Disconnect};
use crate::service::{Caller, Permission, RequestContext, Service, bulk};

/// Maximum size of a request body.
/// Test: `oversized_or_truncated_body_is_rejected`.
pub(super) const BODY_BYTES_MAX: usize = 64 * 1024;
/// The timeout of a request that specifies none.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// The shortest timeout that a request may specify.
const TIMEOUT_MIN: Duration = Duration::from_millis(10);
/// The longest timeout that a request may specify.
/// Test: `timeout_requires_a_unit_and_is_range_checked`.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The sequence name in the path. Extracting it also checks the caller's permission for that
/// sequence, so that a denial precedes any error in the query or the body.
pub(crate) struct Name(pub(crate) SequenceName);

impl FromRequestParts<Api> for Name {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, ApiError> {
        let name = match lease_path_sequence(parts.uri.path()) {
            Some(name) => name,
            None => routed_name(parts).await?,
        };
        let (caller, permission) = api.access()?;
        caller.check_sequence(permission, &name)?;
        Ok(Self(name))
    }
}

/// Parses the sequence name that the router has matched in the path.
pub(super) async fn routed_name(parts: &mut Parts) -> Result<SequenceName, ApiError> {
    match Path::<String>::from_request_parts(parts, &()).await {
        Ok(Path(text)) => text.parse().map_err(ApiError::InvalidName),
        Err(_rejection) => Err(ApiError::NameEncoding),
    }
}

/// Returns true if the request is a single lease that can be recognized without the router.
pub(super) fn is_lease(request: &Request) -> bool {
    request.method() == Method::POST && lease_path_sequence(request.uri().path()).is_some()
}

/// Returns the sequence name if `path` is a lease path whose name is valid without
/// percent-decoding.
fn lease_path_sequence(path: &str) -> Option<SequenceName> {
    let name = path.strip_prefix("/v1/sequences/")?;
    name.strip_suffix("/leases")?.parse().ok()
}

/// The query parameters. Routes reject parameters that they do not support.
pub(crate) struct Options<Q>(pub(crate) Q);

impl<S: Send + Sync, Q: DeserializeOwned> FromRequestParts<S> for Options<Q> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, ApiError> {
        match Query::try_from_uri(&parts.uri) {
            Ok(Query(options)) => Ok(Self(options)),
            Err(rejection) => Err(ApiError::InvalidQuery {
                reason: json::explain::query_error(&root_cause(&rejection)),
            }),
        }
    }
}

/// The query parameters of a request that changes state, which always include a timeout.
pub(super) trait WriteOptions {
    /// Returns the requested timeout.
    fn timeout(&self) -> Timeout;

    /// Returns the service, if this node accepts such a request now.
    fn service(api: &Api) -> Result<Arc<Service>, ApiError> {
        Ok(api.service()?)
    }
}

/// A fully read request that changes state. Every such handler takes one.
pub(crate) struct WriteRequest<Q, B> {
    pub(super) service: Arc<Service>,
    pub(super) caller: Caller,
    deadline: Instant,
    disconnect: Option<Disconnect>,
    peer: Option<SocketAddr>,
    pub(super) options: Q,
    pub(super) headers: HeaderMap,
    pub(super) key: Option<IdempotencyKey>,
    pub(super) body: B,
}

impl<Q, B> FromRequest<Api> for WriteRequest<Q, B>
where
    Q: DeserializeOwned + WriteOptions + Send,
    B: DeserializeOwned + Default + Send,
{
    type Rejection = ApiError;

    async fn from_request(request: Request, api: &Api) -> Result<Self, ApiError> {
        let (mut parts, body) = request.into_parts();
        let Options(options) = Options::<Q>::from_request_parts(&mut parts, api).await?;
        let deadline = options.timeout().deadline();
        let service = Q::service(api)?;
        let (caller, permission) = api.access()?;
        let mut caller = caller.clone();
        if permission == Permission::Admin {
            Box::pin(service.confirm_admin(&mut caller, deadline)).await?;
        }
        let key = idempotency_key(&parts.headers)?;
        let bytes = read(&parts.headers, body).await?;
        let body = parse_body(&parts.headers, &bytes)?;
        if let Some(notes) = parts.extensions.get::<Arc<AuditNotes>>() {
            notes.set_body(bytes);
        }
        let hedged = parts.headers.get(HEDGED_HEADER);
        let is_hedged = hedged.is_some_and(|value| value == "true");
        let request = Self {
            service,
            deadline,
            disconnect: parts.extensions.remove(),
            options,
            key,
            caller,
            body,
            peer: parts.extensions.get().map(|ClientAddress(peer)| *peer),
            headers: parts.headers,
        };
        let is_change = permission == Permission::Admin;
        if is_change && request.disconnect.is_some() {
            // A node that resumes from a pause must notice the disconnect before it makes a change.
            yield_now().await;
            request.context().check_not_abandoned()?;
        }
        // A client omits the key only for a cached sequence, whose leases need no commit.
        if is_hedged && (is_change || request.key.is_some()) {
            Box::pin(request.service.hold_hedged(request.context())).await?;
        }
        Ok(request)
    }
}

pub(super) fn urgency_of(headers: &HeaderMap) -> Urgency {
    match headers.get(OPTIONAL_HEADER) {
        Some(value) if value == "true" => Urgency::Optional,
        _ => Urgency::Needed,
    }
}

impl<Q, B> WriteRequest<Q, B> {
    /// Returns the context in which to call the service.
    pub(super) fn context(&self) -> RequestContext<'_> {
        RequestContext {
            urgency: urgency_of(&self.headers),
            abandoned: self.disconnect.as_ref().map(|Disconnect(token)| token),
            peer: self.peer,
            request_id: RequestId::text_in(&self.headers),
            ..RequestContext::new(&self.caller, self.deadline)
        }
    }

    /// Fails if the request has an idempotency key. Ignoring the key would imply a stored reply
    /// that does not exist (idempotency, I4).
    pub(super) fn reject_idempotency_key(&self) -> Result<(), ApiError> {
        match self.key {
            Some(_) => Err(ApiError::NoKey),
            None => Ok(()),
        }
    }
}

/// The body type of a route that takes no body.
#[derive(Debug, Default)]
pub(crate) struct NoBody;

impl<'de> Deserialize<'de> for NoBody {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        Err(de::Error::custom("this endpoint does not accept a body"))
    }
}

/// The `timeout` query parameter: how long a request may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Timeout(pub(super) Duration);

impl Timeout {
    /// Returns the deadline, counted from now.
    pub(super) fn deadline(self) -> Instant {
        Instant::now() + self.0
    }
}

impl Default for Timeout {
    fn default() -> Self {
        Self(TIMEOUT_DEFAULT)
    }
}

impl TryFrom<String> for Timeout {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let millis = text.strip_suffix("ms").map(|digits| (digits, 1));
        let seconds = || text.strip_suffix('s').map(|digits| (digits, 1_000));
        let parsed = millis.or_else(seconds).and_then(|(digits, unit)| {
            let plain = digits.bytes().all(|byte| byte.is_ascii_digit());
            let number = digits.parse::<u64>().ok().filter(|_| plain)?;
            Some(Duration::from_millis(number.checked_mul(unit)?))
        });
        parsed
            .filter(|timeout| TIMEOUT_MIN <= *timeout && *timeout <= TIMEOUT_MAX)
            .map(Self)
            .ok_or_else(|| {
                format!("expected a duration from 10ms to 60s, such as 500ms or 5s, got {text:?}")
            })
    }
}

/// Parses a JSON body. An empty body yields the default value.
fn parse_body<T: DeserializeOwned + Default>(
    headers: &HeaderMap,
    bytes: &[u8],
) -> Result<T, ApiError> {
    if bytes.is_empty() {
        return Ok(T::default());
    }
    check_media_type(headers)?;
    json::parse(bytes)
}

/// Rejects a body that declares a non-JSON content type or a content encoding. The default content
/// types of common clients pass, and the parser decides.
fn check_media_type(headers: &HeaderMap) -> Result<(), ApiError> {
    let reject = |value: &HeaderValue, what| {
        let text = String::from_utf8_lossy(value.as_bytes());
        Err(ApiError::UnsupportedMediaType {
            reason: format!("the {what} is {text:?}"),
        })
    };
    let mut types = headers.get_all(CONTENT_TYPE).iter();
    if let Some(other) = types.find(|value| !may_be_json(value)) {
        return reject(other, "content type");
    }
    let mut encodings = headers.get_all(CONTENT_ENCODING).iter();
    match encodings.find(|value| !value.as_bytes().eq_ignore_ascii_case(b"identity")) {
        Some(other) => reject(other, "content encoding"),
        None => Ok(()),
    }
}

fn may_be_json(content_type: &HeaderValue) -> bool {
    if content_type == "application/json" {
        return true;
    }
    let text = content_type.to_str().unwrap_or_default();
    let essence = text.split(';').next().unwrap_or_default().trim();
    let essence = essence.to_ascii_lowercase();
    let known = [
        "application/json",
        // The defaults of curl and urllib (form data), and of fetch and .NET (plain text).
        "application/x-www-form-urlencoded",
        "text/plain",
    ];
    known.contains(&essence.as_str())
        || (essence.starts_with("application/") && essence.ends_with("+json"))
}

pub(super) async fn read(headers: &HeaderMap, body: Body) -> Result<Bytes, ApiError> {
    let declared = headers
        .get(CONTENT_LENGTH)
        .and_then(|value| value.to_str().ok()?.parse().ok());
    if declared.is_some_and(|length: usize| length > BODY_BYTES_MAX) {
        return Err(ApiError::BodyTooLarge {
            limit: BODY_BYTES_MAX,
        });
    }
    match collect_body(body).await {
        Ok(Ok(bytes)) => {
            bulk::turn(bytes.len() / bulk::ITEM_BYTES).await;
            Ok(bytes)
        }
        Ok(Err(error)) => {
            let reason = root_cause(&error);
            if reason == "length limit exceeded" {
                return Err(ApiError::BodyTooLarge {
                    limit: BODY_BYTES_MAX,
                });
            }
            Err(ApiError::InvalidBody { reason })
        }
        Err(_elapsed) => Err(ApiError::InvalidBody {
            reason: "the client did not send it within 10 s".to_owned(),
        }),
    }
}

/// Reads the whole body. Starts a timer only if the body did not arrive with the request head.
async fn collect_body(body: Body) -> Result<Result<Bytes, axum::Error>, Elapsed> {
    let mut reading = pin!(axum::body::to_bytes(body, BODY_BYTES_MAX));
    let first = poll_fn(|context| {
        let first = reading.as_mut().poll(context);
        // The connection delivers the body only after the first poll. Yield once, then poll again.
        if first.is_pending() {
            context.waker().wake_by_ref();
        }
        Poll::Ready(first)
    });
    match first.await {
        Poll::Ready(read) => return Ok(read),
        Poll::Pending => pending!(),
    }
    timeout(BODY_TIMEOUT, reading).await
}

/// Returns the message of the innermost error, which is serde's text without the wrappers'
/// prefixes.
fn root_cause(error: &dyn Error) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_leases_with_plain_names_bypass_the_router() {
        let passes = |method: &str, path: &str| {
            let request = Request::builder().method(method).uri(path);
            is_lease(&request.body(Body::empty()).unwrap())
        };

        assert!(passes("POST", "/v1/sequences/a:b/leases?count=2"));
        assert!(!passes("GET", "/v1/sequences/a/leases"));
        for rest in [
            "leases",
            "/leases",
            "a/b/leases",
            "a%3Ab/leases",
            "../leases",
            "a/leases/",
            "a/advance",
        ] {
            assert!(!passes("POST", &format!("/v1/sequences/{rest}")), "{rest}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn missing_body_times_out_after_ten_seconds() {
        let started = Instant::now();
        let never = futures::stream::pending::<Result<Bytes, std::io::Error>>();

        let read = read(&HeaderMap::new(), Body::from_stream(never)).await;

        let error = read.unwrap_err();
        assert_eq!(
            error.to_string(),
            "invalid request body: the client did not send it within 10 s"
        );
        assert_eq!(started.elapsed(), BODY_TIMEOUT);
    }

    #[test]
    fn json_and_client_default_content_types_are_accepted() {
        for (text, accepted) in [
            ("application/json", true),
            ("Application/JSON; charset=utf-8", true),
            ("application/merge-patch+json", true),
            ("application/x-www-form-urlencoded", true),
            ("text/plain;charset=UTF-8", true),
            ("", false),
            ("text/xml", false),
            ("text/x+json", false),
            ("multipart/form-data; boundary=json", false),
            ("application/jsonp", false),
            ("application/x-ndjson", false),
        ] {
            let value = HeaderValue::from_static(text);

            assert_eq!(may_be_json(&value), accepted, "{text:?}");
        }
    }

    #[test]
    fn timeout_requires_a_unit_and_is_range_checked() {
        for (text, millis) in [("10ms", 10), ("500ms", 500), ("5s", 5_000), ("60s", 60_000)] {
            let timeout = Timeout::try_from(text.to_owned()).unwrap();

            assert_eq!(timeout, Timeout(Duration::from_millis(millis)));
        }
        for text in [
            "",
            "s",
            "5",
            "9ms",
            "61s",
            "-1s",
            "+5s",
            "1.5s",
            "5m",
            "99999999999999999999s",
        ] {
            assert_eq!(
                Timeout::try_from(text.to_owned()).unwrap_err(),
                format!("expected a duration from 10ms to 60s, such as 500ms or 5s, got {text:?}")
            );
        }
    }
}
