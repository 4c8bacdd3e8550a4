//! The background thread that runs refills. Each client has one, started with its first handle.
//!
//! A caller that waits for ids may be a task on any executor or a plain thread, and it may block
//! its own runtime. Refills therefore run on a separate runtime with its own connections.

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

/// The interval between refreshes of the member list.
const MEMBER_REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// The runtime for a client's refills. Its thread exits once the client and all handles are
/// dropped.
#[derive(Debug)]
pub(crate) struct Background {
    runtime: Handle,
    client: Client,
    /// Dropping this sender stops the thread.
    _running: oneshot::Sender<()>,
}

impl Background {
    pub(crate) fn start(client: &Client) -> Result<Arc<Self>, OpenError> {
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

    /// Returns the client whose connections this thread drives.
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
            // Nothing is ever sent. The receiver completes when the sender is dropped.
            drop(runtime.block_on(shutdown));
        })?;
    // A starting thread holds a lock of the standard library. A child forked at that moment could
    // not start any thread.
    started.wait();
    Ok(handle)
}

/// Refreshes the member list periodically, because membership can change while a worker runs.
async fn refresh_members(client: Client) {
    let mut ticks = interval(MEMBER_REFRESH_INTERVAL);
    // The first tick is immediate.
    ticks.tick().await;
    loop {
        // On failure, keep the known addresses.
        if let Err(error) = client.learn_members().await {
            tracing::debug!(target: crate::types::LOG_TARGET, %error, "cannot refresh the member list");
        }
        ticks.tick().await;
        client.shared().check.repeat_if_provisional();
    }
}
