//! What a supervisor such as systemd is told of this process, where it asks to be (`Type=notify`).
//!
//! A node has started once it needs nothing more of its own machine: it listens, and its store is open, or it waits for the
//! other nodes of a cluster that is not formed yet. Whoever starts one node after the other would otherwise wait for ever.

use std::time::Duration;

use sd_notify::{NotifyState, notify, watchdog_enabled};
use tokio::time::sleep;

/// The shortest time between two signs of life, however few the supervisor gives between them.
const PING_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The node has started; `status` stands beside its name.
pub(super) fn notify_ready(status: &str) {
    send(&[NotifyState::Ready, NotifyState::Status(status)]);
}

/// The node ends, as it was asked to.
pub(super) fn notify_stopping() {
    send(&[NotifyState::Stopping]);
}

/// Shows a watchdog that this process still takes up work, being a task among those that serve requests and peers.
///
/// It says nothing of the disk and of the quorum: where those are missing another process would do no better.
pub(super) async fn ping_watchdog() {
    while let Some(watchdog_timeout) = watchdog_enabled() {
        send(&[NotifyState::Watchdog]);
        sleep((watchdog_timeout / 3).max(PING_INTERVAL_MIN)).await;
    }
}

fn send(state: &[NotifyState<'_>]) {
    if let Err(error) = notify(state) {
        tracing::warn!(%error, "supervisor not told");
    }
}
