//! Selects and redacts requests for the audit log.
//!
//! The log records backups, all changes except leases and dry runs, and every request rejected with
//! 401 or 403. Only the rejections are rate limited, so a change counts only once its route has
//! accepted the caller as an operator.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use axum::http::{Method, Request, StatusCode, Uri};
use axum::response::Response;
use bytes::Bytes;
use serde_json::Value;

use crate::frontend::http::guard::CallerName;
use crate::frontend::http::headers::DRY_RUN_HEADER;
use crate::frontend::net::error_log::redacted_text;
use crate::telemetry::audit::{Audit, Event, RequestRecord};

/// Maximum entries logged of a list. This covers all scopes of a token, and the start of a list of
/// sequences.
/// Test: `logged_body_is_redacted_and_truncated`.
const ENTRIES_MAX: usize = 16;
/// The body field that is never logged: a token's hash.
const REDACTED_FIELD: &str = "hash";

/// The request details that a route reports to the audit log.
#[derive(Debug, Default)]
pub(crate) struct AuditNotes {
    body: OnceLock<Bytes>,
    is_operator: AtomicBool,
}

impl AuditNotes {
    /// Records the request body, once the extractor has parsed it.
    pub(crate) fn set_body(&self, body: Bytes) {
        self.body.get_or_init(|| body);
    }

    /// Records that the route's guard has accepted the caller as an operator.
    pub(crate) fn set_operator(&self) {
        self.is_operator.store(true, Ordering::Relaxed);
    }

    fn redacted_body(&self) -> Option<Value> {
        let value = serde_json::from_slice(self.body.get()?).ok()?;
        Some(redacted(value)).filter(|value| !value.is_null())
    }
}

/// The request data that the audit log needs, held until the response is ready.
#[derive(Debug)]
pub(super) struct AuditedRequest {
    from: Option<SocketAddr>,
    method: Method,
    uri: Uri,
    notes: Arc<AuditNotes>,
}

impl AuditedRequest {
    pub(super) fn new<B>(request: &mut Request<B>, from: Option<SocketAddr>) -> Self {
        let audited = Self {
            from,
            method: request.method().clone(),
            uri: request.uri().clone(),
            notes: Arc::default(),
        };
        if audited.is_admin_action() {
            request.extensions_mut().insert(Arc::clone(&audited.notes));
        }
        audited
    }

    /// Writes the request and its status to the audit log, if it is one that the log records.
    pub(super) fn record(self, response: &Response, audit: &Audit) {
        let status = response.status();
        let is_denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        let is_dry = response.headers().contains_key(DRY_RUN_HEADER);
        if !is_denied && (is_dry || !self.notes.is_operator.load(Ordering::Relaxed)) {
            return;
        }
        audit.record(|| {
            let entry = RequestRecord {
                from: self.from,
                token: response.extensions().get().map(CallerName::to_string),
                request: format!("{} {}", self.method, redacted_text(self.uri.path())),
                body: self.notes.redacted_body(),
                status: status.as_u16(),
            };
            if is_denied {
                Event::Refused(entry)
            } else {
                Event::Administered(entry)
            }
        });
    }

    fn is_admin_action(&self) -> bool {
        let path = self.uri.path();
        let leases = self.method == Method::POST && path.ends_with("/leases");
        path == "/v1/backup" || !(self.method.is_safe() || leases)
    }
}

/// Removes secrets from a body and truncates its strings and lists. The body's type already limits
/// the number and depth of its fields.
fn redacted(value: Value) -> Value {
    match value {
        Value::String(text) => redacted_text(&text).into(),
        Value::Array(entries) => {
            let more = entries.len().saturating_sub(ENTRIES_MAX);
            let more = (more > 0).then(|| format!("and {more} more").into());
            let entries = entries.into_iter().take(ENTRIES_MAX).map(redacted);
            entries.chain(more).collect()
        }
        Value::Object(fields) => {
            let fields = fields
                .into_iter()
                .filter(|(name, _)| name != REDACTED_FIELD);
            fields
                .map(|(name, value)| (name, redacted(value)))
                .collect()
        }
        plain => plain,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::frontend::net::error_log::TEXT_CHARS_MAX;

    #[test]
    fn logged_path_is_redacted_and_truncated() {
        assert_eq!(
            redacted_text("/v1/sequences/photos"),
            "/v1/sequences/photos"
        );
        assert_eq!(redacted_text("/v1/tokens/hwt_secret"), "/v1/tokens/…");
        let long = redacted_text(&"x".repeat(TEXT_CHARS_MAX + 1));
        assert_eq!(long, "x".repeat(TEXT_CHARS_MAX) + "…");
    }

    #[test]
    fn logged_body_is_redacted_and_truncated() {
        let notes = AuditNotes::default();
        assert_eq!(notes.redacted_body(), None);
        let long = "x".repeat(TEXT_CHARS_MAX + 1);
        let body = json!({
            "hash": "3f2a",
            "scopes": ["lease:hwt_secret", long],
            "limits": {"lease_max": 7, "hash": 1},
            "many": vec![1; ENTRIES_MAX + 3],
        });

        notes.set_body(body.to_string().into());

        let mut many = vec![json!(1); ENTRIES_MAX];
        many.push("and 3 more".into());
        let expected = json!({
            "scopes": ["lease:…", "x".repeat(TEXT_CHARS_MAX) + "…"],
            "limits": {"lease_max": 7},
            "many": many,
        });
        assert_eq!(notes.redacted_body(), Some(expected));
    }

    #[test]
    fn changes_and_backups_are_audited_but_leases_are_not() {
        let is_admin_action = |method: Method, path: &str| {
            let request = Request::builder().method(method).uri(path);
            AuditedRequest::new(&mut request.body(()).unwrap(), None).is_admin_action()
        };

        assert!(is_admin_action(Method::PUT, "/v1/sequences/leases"));
        assert!(is_admin_action(
            Method::POST,
            "/v1/sequences/photos/advance"
        ));
        assert!(is_admin_action(Method::GET, "/v1/backup"));
        assert!(!is_admin_action(Method::GET, "/v1/cluster"));
        assert!(!is_admin_action(Method::POST, "/v1/leases"));
        assert!(!is_admin_action(
            Method::POST,
            "/v1/sequences/photos/leases"
        ));
    }
}
