//! Tracks the requests on an HTTP connection, and throttles pipelined ones.

use std::sync::Arc;

use axum::body::HttpBody;
use axum::http::Request;
use axum::http::header::AUTHORIZATION;
use axum::response::Response;
use bytes::Bytes;
use tower_service::Service as _;

use super::Middleware;
use crate::frontend::net::connections::ConnectionPermit;

/// A connection's service. It marks the connection busy during each request, and throttles
/// pipelined requests.
#[derive(Debug)]
pub(super) struct TrackedService {
    pub(super) middleware: Middleware,
    pub(super) permit: Arc<ConnectionPermit>,
}

impl TrackedService {
    pub(super) fn respond<B>(&self, mut request: Request<B>) -> impl Future<Output = Response>
    where
        B: HttpBody<Data = Bytes, Error: Into<axum::BoxError>> + Send + 'static,
    {
        let busy = Arc::clone(&self.permit).mark_busy();
        if request.headers().contains_key(AUTHORIZATION) {
            request.extensions_mut().insert(Arc::clone(&self.permit));
        }
        let response = self.middleware.clone().call(request);
        async move {
            let _busy = busy;
            self.permit.throttle_pipelined().await;
            let Ok(response) = response.await;
            response
        }
    }
}
