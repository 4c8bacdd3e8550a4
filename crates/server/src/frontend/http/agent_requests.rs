//! The HTTP server and the request parsers that the agent shares with a node.
//!
//! The agent keeps its own parser for the count, because a node's would reject requests that the
//! agent's callers send.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::serve::Listener;
use bytes::Bytes;
use futures::FutureExt as _;
use highwater_common::platform::node::open_files_limit;
use highwater_common::sequence::SequenceName;
use highwater_common::wire::Problem;
use hyper::body::Incoming;
use tokio_util::sync::CancellationToken;
use tower_service::Service as _;

use super::error::ApiError;
use super::extract::{Timeout, read, routed_name};
use super::headers::RequestId;
use crate::frontend::net::connections::Connections;
use crate::frontend::net::http1::{WatchedBody, serve_connection};
use crate::frontend::net::stream::{SlowReader, TrackedStream};
use crate::tasks::Tasks;

impl From<ApiError> for Box<Problem> {
    fn from(error: ApiError) -> Self {
        Self::new(error.problem())
    }
}

/// Callers cannot use this fraction of the limit on open files, so that the agent can still connect to
/// the cluster.
const RESERVED_FILES_DIVISOR: u64 = 16;
const RESERVED_FILES_MIN: u64 = 32;

/// Returns the maximum number of connections from callers. A further one evicts an idle one.
fn connections_max() -> usize {
    let files = open_files_limit().unwrap_or(u64::MAX);
    let reserved = (files / RESERVED_FILES_DIVISOR)
        .max(RESERVED_FILES_MIN)
        .min(files / 2);
    usize::try_from(files - reserved).unwrap_or(usize::MAX)
}

/// Serves `router` until `closing` is cancelled, then finishes the requests in flight.
///
/// A connection has no timeouts. A local program may keep it for hours, or read a long list of ids
/// as slowly as it uses them.
pub async fn serve(mut listener: impl Listener, router: Router, closing: CancellationToken) {
    let limit = connections_max();
    let connections = Connections::with_limit(limit);
    let mut has_warned = false;
    let tasks = Tasks::default();
    while let Some((stream, _)) = closing.run_until_cancelled(listener.accept()).await {
        if !has_warned && connections.is_full() {
            has_warned = true;
            tracing::warn!(
                limit,
                "closing idle connections, because too many are open; raise the hard limit on open files"
            );
        }
        let Ok(stream) = TrackedStream::admit(stream, &connections, SlowReader::Wait) else {
            continue;
        };
        // Connections without a request are evicted first, so the callers of one burst would evict
        // each other before this thread has read their requests.
        drop(Arc::clone(stream.permit()).mark_busy());
        let router = router.clone();
        let closing = closing.clone();
        tasks.spawn(async move {
            let permit = Arc::clone(stream.permit());
            let respond = |request: Request<WatchedBody<Incoming>>| {
                let busy = Arc::clone(&permit).mark_busy();
                router.clone().call(request).map(|Ok(response)| {
                    drop(busy);
                    response
                })
            };
            if let Err(error) = serve_connection(None, stream, respond, &closing).await {
                tracing::debug!(%error, "client connection closed");
            }
        });
    }
    drop(listener);
    tasks.finish().await;
}

/// Parses the sequence name in the path.
pub async fn sequence_name(parts: &mut Parts) -> Result<SequenceName, Box<Problem>> {
    Ok(routed_name(parts).await?)
}

/// Reads a body within a node's limits on size and time.
pub async fn read_body(headers: &HeaderMap, body: Body) -> Result<Bytes, Box<Problem>> {
    Ok(read(headers, body).await?)
}

/// Parses the value of the `timeout` query parameter.
pub fn parse_timeout(text: String) -> Result<Duration, Box<Problem>> {
    match Timeout::try_from(text) {
        Ok(Timeout(duration)) => Ok(duration),
        Err(reason) => {
            let reason = format!("timeout: {reason}");
            Err(ApiError::InvalidQuery { reason }.into())
        }
    }
}

/// Returns the request's `X-Request-Id` if it is valid.
pub fn request_id(request: &Request) -> Option<&str> {
    RequestId::text_in(request.headers())
}
