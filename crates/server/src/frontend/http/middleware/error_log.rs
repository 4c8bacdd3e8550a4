//! Logs each error response with its request id.
//!
//! Each error code has its own rate limit, so a flood of errors neither fills the disk nor hides
//! errors with another code.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::mem;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use axum::http::{Method, Request, Uri};
use highwater_common::sync::IgnorePoison as _;
use highwater_common::wire::{Problem, ProblemCode};
use tracing::{info, warn};

use super::audit::redacted_text;

/// The interval of the rate limit.
const INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of lines per error code and interval.
const LINES_PER_CODE_MAX: u64 = 20;

/// A request's method, URI and client, kept in case it fails. Copying them does not allocate.
#[derive(Debug)]
pub(crate) struct RequestLine {
    method: Method,
    uri: Uri,
    client: Option<SocketAddr>,
}

impl RequestLine {
    pub(super) fn of<B>(request: &Request<B>, client: Option<SocketAddr>) -> Self {
        Self {
            method: request.method().clone(),
            uri: request.uri().clone(),
            client,
        }
    }
}

/// The error log of one listener.
#[derive(Debug, Default)]
pub(crate) struct ErrorLog {
    /// The number of errors in the current interval, by code.
    counts: Mutex<BTreeMap<&'static str, u64>>,
}

impl ErrorLog {
    /// Logs an error response unless its code is over the limit. `request` is `None` if the request
    /// was rejected before it was parsed.
    pub(crate) fn record(
        &self,
        code: ProblemCode,
        problem: &Problem,
        request: Option<&RequestLine>,
    ) {
        if !self.admit(code) {
            return;
        }
        let request_id = redacted_text(&problem.request_id);
        let method = request.map(|request| redacted_text(request.method.as_str()));
        let path = request.map(|request| redacted_text(request.uri.path()));
        let from = request.and_then(|request| request.client);
        let from = from.map(|client| client.to_string());
        let status = problem.status;
        if code.status().is_server_error() {
            let (code, error) = (code.name(), &problem.detail);
            warn!(
                request_id,
                code, status, method, path, from, error, "request failed"
            );
        } else {
            // Omit the detail: it may quote the query or the body, and so a misplaced secret.
            let code = code.name();
            info!(
                request_id,
                code, status, method, path, from, "request rejected"
            );
        }
    }

    /// Counts an error, and returns whether it is within the limit.
    fn admit(&self, code: ProblemCode) -> bool {
        let mut counts = self.counts.lock().ignore_poison();
        let count = counts.entry(code.name()).or_default();
        *count += 1;
        *count <= LINES_PER_CODE_MAX
    }

    /// Logs the number of suppressed lines of each code, and starts a new interval.
    pub(crate) fn end_interval(&self) {
        let counts = mem::take(&mut *self.counts.lock().ignore_poison());
        for (code, count) in counts {
            if LINES_PER_CODE_MAX < count {
                let suppressed = count - LINES_PER_CODE_MAX;
                warn!(code, suppressed, "error log lines suppressed");
            }
        }
    }

    /// Starts a new interval every `INTERVAL`.
    pub(crate) async fn run(&self) -> Infallible {
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.end_interval();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn limit_applies_per_code_and_interval() {
        let log = ErrorLog::default();
        for _ in 0..LINES_PER_CODE_MAX {
            assert!(log.admit(ProblemCode::Quota));
        }

        assert!(!log.admit(ProblemCode::Quota));
        assert!(log.admit(ProblemCode::NoLeader));
        let Err(_elapsed) = tokio::time::timeout(INTERVAL * 3 / 2, log.run()).await;
        assert!(log.admit(ProblemCode::Quota));
    }
}
