//! Logs each error response with its request id.

use std::net::SocketAddr;

use axum::http::{Method, Request, Uri};
use highwater_common::wire::{Problem, ProblemCode};
use tracing::{info, warn};

use crate::frontend::net::error_log::{ErrorLog, is_warning, redacted_text};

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

    /// Returns whether the request is for one of the lease routes, even with an invalid name.
    pub(super) fn is_lease(&self) -> bool {
        self.method == Method::POST && self.uri.path().ends_with("/leases")
    }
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
        // Nodes that wait for a cluster poll each other, which would bury the reason for the wait.
        if problem.waiting_for_cluster || !self.admit(code) {
            return;
        }
        let request_id = redacted_text(&problem.request_id);
        let method = request.map(|request| redacted_text(request.method.as_str()));
        let path = request.map(|request| redacted_text(request.uri.path()));
        let from = request.and_then(|request| request.client);
        let from = from.map(|client| client.to_string());
        let status = problem.status;
        if is_warning(code) {
            let code = code.name();
            let error = &problem.detail;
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
}
