//! Tracks the requests on an HTTP connection, and throttles pipelined ones.
//!
//! A client that pipelines hundreds of requests (RFC 9112 §9.3.2) never blocks on its socket and
//! could monopolize the node. All such clients share one throttled queue.
//!
//! The queue serves about 1,000 requests per second for the whole listener, so it does not suit a
//! protocol in which pipelining is normal, such as Redis.

use std::sync::Arc;
use std::time::Duration;

use axum::body::HttpBody;
use axum::http::Request;
use axum::http::header::AUTHORIZATION;
use axum::response::Response;
use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tower_service::Service as _;

use super::Middleware;
use crate::frontend::net::connections::ConnectionPermit;

/// Pipelined requests per socket read that are served without throttling.
pub(super) const PIPELINED_MAX: u64 = 8;
/// Interval between throttled requests, across all connections. It limits them to a few percent of
/// one thread.
const PIPELINED_INTERVAL: Duration = Duration::from_millis(1);

/// The queue of throttled requests of one listener, with at most one request per connection.
#[derive(Debug, Clone)]
pub(super) struct Throttle(Arc<Semaphore>);

impl Default for Throttle {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

impl Throttle {
    async fn wait(&self) {
        // The semaphore is never closed.
        let _permit = self.0.acquire().await;
        sleep(PIPELINED_INTERVAL).await;
    }
}

/// A connection's service. It marks the connection busy during each request, and throttles
/// pipelined requests.
#[derive(Debug)]
pub(super) struct TrackedService {
    pub(super) middleware: Middleware,
    pub(super) permit: Arc<ConnectionPermit>,
    pub(super) throttle: Throttle,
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
        let is_throttled = PIPELINED_MAX < self.permit.count_request();
        async move {
            let _busy = busy;
            if is_throttled {
                self.throttle.wait().await;
            }
            let Ok(response) = response.await;
            response
        }
    }
}
