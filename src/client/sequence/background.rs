//! The thread on which ranges are fetched: one for a client, from its first handle on.
//!
//! What waits for values may be any executor's task or a plain thread, and may keep its own runtime busy; the fetching goes on
//! beside it, over connections that no other runtime drives.

use std::future::Future;
use std::io;
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::Duration;

use tokio::runtime::{self, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::interval;

use super::OpenError;
use crate::client::Client;

/// How often it is asked who the members are.
const MEMBER_REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// Runs the client's refills. Ends with the last handle, and the client.
#[derive(Debug)]
pub(in crate::client) struct Background {
    runtime: Handle,
    client: Client,
    /// Its end ends the thread.
    _running: oneshot::Sender<()>,
}

impl Background {
    pub(in crate::client) fn start(client: &Client) -> Result<Arc<Self>, OpenError> {
        let client = client.with_own_connections()?;
        let (running, shutdown) = oneshot::channel::<()>();
        let runtime = spawn_thread(shutdown).map_err(|source| OpenError::Thread { source })?;
        runtime.spawn(refresh_members(client.clone()));
        Ok(Arc::new(Self {
            runtime,
            client,
            _running: running,
        }))
    }

    /// The client whose connections this thread drives.
    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    pub(super) fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime.spawn(work)
    }
}

fn spawn_thread(shutdown: oneshot::Receiver<()>) -> io::Result<Handle> {
    let runtime = runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let handle = runtime.handle().clone();
    let started = Arc::new(Barrier::new(2));
    let running = Arc::clone(&started);
    thread::Builder::new()
        .name("highwater-refill".to_owned())
        .spawn(move || {
            running.wait();
            // Nothing is sent: the other end goes.
            drop(runtime.block_on(shutdown));
        })?;
    // A starting thread holds a lock of the standard library. A child forked at that moment could not start any thread.
    started.wait();
    Ok(handle)
}

/// A cluster's members change while a worker runs.
async fn refresh_members(client: Client) {
    let mut ticks = interval(MEMBER_REFRESH_INTERVAL);
    // The first tick is immediate.
    ticks.tick().await;
    loop {
        // Where nobody tells, those that are known stay.
        if let Err(error) = client.learn_members().await {
            tracing::debug!(%error, "members were not learned");
        }
        ticks.tick().await;
        client.shared().check.repeat_if_provisional();
    }
}
