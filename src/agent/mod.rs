//! The local agent: a sidecar that serves ids from a client's buffers to programs in any language
//! on the same machine.
//!
//! [`listener`] accepts a connection, [`cross_site`] rejects cross-site browser requests, and
//! [`request`] parses the request. [`api`] takes ids from the sequence's handle in [`handles`].
//! [`error`] encodes failures, and [`request_id`] echoes the caller's request id. To the cluster,
//! the agent is an ordinary client.

mod api;
mod cross_site;
mod error;
mod handles;
mod listener;
mod request;
mod request_id;

pub(crate) use listener::{AgentError, Listen};

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::middleware::from_fn;
use highwater_client::Client;
use highwater_common::sequence::SequenceName;
use highwater_server::cross_site::WebOrigin;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use handles::Handles;
use listener::Listener;

/// How long shutdown waits for in-flight requests. It equals the default deadline of a call. A
/// caller that has sent only part of a request by then is assumed to have stalled. The remaining
/// connections are then closed.
/// Test: `shutdown_does_not_wait_for_partial_request`.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// An agent with a bound listener.
#[derive(Debug)]
pub(crate) struct Agent {
    listener: Listener,
    handles: Arc<Handles>,
}

impl Agent {
    /// Binds the listener. Does not contact the cluster.
    pub(crate) async fn bind(
        client: Client,
        max_age: Option<Duration>,
        listen: &Listen,
    ) -> Result<Self, AgentError> {
        Ok(Self {
            listener: Listener::bind(listen).await?,
            handles: Arc::new(Handles::new(client, max_age)),
        })
    }

    /// Returns the agent's URL or socket path.
    pub(crate) fn address(&self) -> String {
        self.listener.address()
    }

    /// Serves until `shutdown` resolves, then waits up to `DRAIN_TIMEOUT` for in-flight requests.
    /// Returns the number of unused ids of each sequence.
    pub(crate) async fn run(
        self,
        allowed_origins: Vec<WebOrigin>,
        shutdown: impl Future<Output = ()> + Send + 'static,
    ) -> BTreeMap<SequenceName, u64> {
        let router = api::router(Arc::clone(&self.handles));
        let router = cross_site::with_cross_site_check(router, allowed_origins);
        let router = router.layer(from_fn(request_id::echo));
        let draining = CancellationToken::new();
        let drained = async {
            shutdown.await;
            draining.cancel();
            sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            () = self.listener.serve(router, draining.clone()) => {}
            () = drained => {}
        }
        self.handles.close().await
    }
}
