//! The agent: a worker's neighbour on its own machine, which gives values out of a client's buffers to programs of any language.
//!
//! A call's way: [`listener`] takes it, [`api`] understands it and asks the handle of its sequence, [`error`] says why not.
//! It knows the cluster as any worker does.

mod api;
mod cross_site;
mod error;
mod handles;
mod listener;

pub(crate) use listener::{AgentError, Listen};

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::browsers::WebOrigin;
use crate::client::Client;
use crate::sequence::SequenceName;
use handles::Handles;
use listener::Listener;

/// How long an agent that is told to end serves on what was begun: as long as a call takes by default. Who has sent half a
/// request by then never sends the rest.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// An agent that listens.
#[derive(Debug)]
pub(crate) struct Agent {
    listener: Listener,
    handles: Arc<Handles>,
}

impl Agent {
    /// Listens, and knows nothing of the cluster yet.
    pub(crate) async fn bind(client: Client, listen: &Listen) -> Result<Self, AgentError> {
        Ok(Self {
            listener: Listener::bind(listen).await?,
            handles: Arc::new(Handles::new(client)),
        })
    }

    /// Where it is reached: a URL, or a socket's path.
    pub(crate) fn address(&self) -> String {
        self.listener.address()
    }

    /// Serves until it is told to end, and for a while what was begun. How many values of each sequence are nobody's then.
    pub(crate) async fn run(
        self,
        allowed_origins: Vec<WebOrigin>,
        shutdown: impl Future<Output = ()> + Send + 'static,
    ) -> Result<BTreeMap<SequenceName, u64>, AgentError> {
        let router = api::router(Arc::clone(&self.handles));
        let router = cross_site::with_cross_site_check(router, allowed_origins);
        let draining = CancellationToken::new();
        let drained = async {
            shutdown.await;
            draining.cancel();
            sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            served = self.listener.serve(router, draining.clone().cancelled_owned()) => served?,
            () = drained => {}
        }
        Ok(self.handles.close().await)
    }
}
