//! The request id, dry run and idempotency headers (draft-ietf-httpapi-idempotency-key-header).

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::Response;
use highwater_common::wire::{IdempotencyKey, KEY_HEADER, REPLAYED_HEADER};

use super::error::ApiError;
use crate::service::Execution;

/// The request header that identifies retries of one request.
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static(KEY_HEADER);
/// The response header that marks a replayed response.
const REPLAYED: HeaderName = HeaderName::from_static(REPLAYED_HEADER);
/// The response header that marks a dry run.
pub(super) const DRY_RUN_HEADER: HeaderName = HeaderName::from_static("highwater-dry-run");
const REQUEST_ID_HEADER: HeaderName = HeaderName::from_static("x-request-id");
/// Maximum length of a request id. A longer one is ignored.
/// Test: `client_request_id_is_echoed_unless_too_long`.
const REQUEST_ID_BYTES_MAX: usize = 128;

/// The client's `X-Request-Id`, in visible ASCII.
#[derive(Debug, Clone)]
pub(super) struct RequestId(HeaderValue);

impl RequestId {
    pub(super) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let id = headers.get(REQUEST_ID_HEADER)?;
        request_id_text(id).map(|_| Self(id.clone()))
    }

    /// Returns the request id without copying it.
    pub(super) fn text_in(headers: &HeaderMap) -> Option<&str> {
        request_id_text(headers.get(REQUEST_ID_HEADER)?)
    }

    /// Copies the request id into the response headers.
    pub(super) fn echo(self, response: &mut Response) {
        response.headers_mut().insert(REQUEST_ID_HEADER, self.0);
    }

    pub(super) fn text(&self) -> String {
        self.0.to_str().unwrap_or_default().to_owned()
    }
}

fn request_id_text(id: &HeaderValue) -> Option<&str> {
    let is_short = (1..=REQUEST_ID_BYTES_MAX).contains(&id.len());
    id.to_str().ok().filter(|_| is_short)
}

/// Parses the request's idempotency key, if it has one. Fails if the key is invalid or the header
/// is repeated.
pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<IdempotencyKey>, ApiError> {
    let mut given = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(first) = given.next() else {
        return Ok(None);
    };
    let text = first.to_str().ok().filter(|_| given.next().is_none());
    let key = text.and_then(|text| IdempotencyKey::from_header(text).ok());
    key.map(Some).ok_or(ApiError::InvalidKey)
}

/// Adds the `Idempotency-Replayed` header if the response is a replay.
pub(super) fn mark_replayed(mut response: Response, execution: Execution) -> Response {
    if execution == Execution::Replayed {
        let value = HeaderValue::from_static("true");
        response.headers_mut().insert(REPLAYED, value);
    }
    response
}

#[cfg(test)]
mod tests {
    use highwater_common::wire::IDEMPOTENCY_KEY_BYTES_MAX;

    use super::*;

    fn key(text: &str) -> IdempotencyKey {
        text.parse().unwrap()
    }

    #[test]
    fn key_must_be_one_header_of_1_to_255_visible_characters() {
        let given = |values: &[&[u8]]| {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append(IDEMPOTENCY_KEY, HeaderValue::from_bytes(value).unwrap());
            }
            idempotency_key(&headers)
        };

        assert_eq!(given(&[]), Ok(None));
        assert_eq!(given(&[b"a b"]), Ok(Some(key("a b"))));
        let longest = "k".repeat(IDEMPOTENCY_KEY_BYTES_MAX);
        assert_eq!(given(&[longest.as_bytes()]), Ok(Some(key(&longest))));
        for wrong in [
            &[b"".as_slice()] as &[&[u8]],
            &[format!("{longest}k").as_bytes()],
            &["ä".as_bytes()],
            &[b"a\tb"],
            &[b"a", b"a"],
        ] {
            assert!(given(wrong).is_err());
        }
    }
}
