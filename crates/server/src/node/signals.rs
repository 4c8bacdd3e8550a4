//! A node's responses to signals: the first phase of a graceful shutdown, and a reload.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{Node, supervisor};
use crate::consensus::Consensus;
use crate::telemetry::events::{Event, Events};
use crate::types::NodeId;

/// The phase of a graceful shutdown in which the node still serves requests.
pub(super) struct Drain {
    id: Arc<OnceLock<NodeId>>,
    stopping: CancellationToken,
    events: Events,
    delay: Duration,
}

impl Drain {
    /// Reports the shutdown in the log, at `/readyz`, and to the service manager.
    pub(super) fn begin(&self) {
        tracing::info!("stopping");
        supervisor::notify_stopping();
        self.stopping.cancel();
        if let Some(node) = self.id.get() {
            self.events.publish(Event::Draining { node: node.get() });
        }
    }

    /// Transfers leadership and waits for the drain delay, so that load balancers see the failing
    /// health check before the listeners close. Does nothing if there is no delay.
    pub(super) async fn wait(&self, consensus: &Consensus) {
        if self.delay.is_zero() {
            return;
        }
        let delay_ms = u64::try_from(self.delay.as_millis()).unwrap_or(u64::MAX);
        tracing::info!(delay_ms, "serving until the drain delay has passed");
        supervisor::extend_stop_timeout(self.delay);
        join(consensus.transfer.resign(), sleep(self.delay)).await;
    }
}

impl Node {
    pub(super) fn drain(&self) -> Drain {
        Drain {
            id: Arc::clone(&self.id),
            stopping: self.stopping.clone(),
            events: self.events.clone(),
            delay: self.config.drain_delay,
        }
    }

    /// Reopens the audit log and the grant log at each reload request.
    pub(super) fn reopen_logs_on(&self, mut reloads: watch::Receiver<()>) {
        let audit = self.audit.clone();
        let grant_log = self.grant_log.clone();
        self.tasks.spawn(async move {
            while reloads.changed().await.is_ok() {
                audit.reopen();
                grant_log.reopen();
                tracing::info!("reloading certificates and reopening logs");
            }
        });
    }
}
