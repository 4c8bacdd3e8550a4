//! Tracks the requests on an HTTP connection, and throttles pipelined ones.
//!
//! A client that pipelines hundreds of requests (RFC 9112 §9.3.2) never blocks on its socket and
//! could monopolize the node. All such clients share one throttled queue.
//!
//! The queue serves about 1,000 requests per second for the whole listener, so it does not suit a
//! protocol in which pipelining is normal, such as Redis.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::HttpBody;
use axum::http::Request;
use axum::http::header::AUTHORIZATION;
use axum::response::Response;
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tower_service::Service;

use crate::frontend::net::connections::ConnectionPermit;
use crate::frontend::net::http1::{WatchedBody, watch_body};
use crate::tasks::Tasks;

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

/// A connection's service. It marks the connection busy during each request, throttles pipelined
/// requests and discards unread bodies.
#[derive(Debug, Clone)]
pub(super) struct TrackedService<S> {
    pub(super) service: S,
    pub(super) permit: Arc<ConnectionPermit>,
    pub(super) throttle: Throttle,
    pub(super) discards: Arc<Tasks>,
}

impl<S, B> Service<Request<B>> for TrackedService<S>
where
    B: HttpBody + Send + Unpin + 'static,
    S: Service<Request<WatchedBody<B>>, Response = Response>,
    S::Future: Send + 'static,
{
    type Response = Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let busy = Arc::clone(&self.permit).mark_busy();
        if request.headers().contains_key(AUTHORIZATION) {
            request.extensions_mut().insert(Arc::clone(&self.permit));
        }
        let (request, unread) = watch_body(request, &self.discards);
        let response = self.service.call(request);
        let response = response.map_ok(|response| unread.discard(response));
        if PIPELINED_MAX < self.permit.count_request() {
            let throttle = self.throttle.clone();
            return Box::pin(async move {
                let _busy = busy;
                throttle.wait().await;
                response.await
            });
        }
        response.inspect(move |_| drop(busy)).boxed()
    }
}
