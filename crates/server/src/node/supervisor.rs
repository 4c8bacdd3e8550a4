//! Notifications to a service manager such as systemd (`Type=notify`), if it has asked for them.
//!
//! A node reports readiness once it needs nothing more from its own machine: it is listening, and
//! either its store is open or it is waiting for the other nodes of a cluster that has not formed
//! yet. Otherwise, starting the nodes one at a time would block forever.

use std::time::Duration;

use sd_notify::{NotifyState, notify, watchdog_enabled};
use tokio::time::sleep;

/// The minimum interval between watchdog pings, however short the watchdog's timeout is.
const PING_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The time that a shutdown may take after the drain delay. It equals the unit's `TimeoutStopSec`.
const STOP_ALLOWANCE: Duration = Duration::from_secs(30);

/// Reports what the node is waiting for before it can start.
pub(super) fn notify_status(status: &str) {
    send(&[NotifyState::Status(status)]);
}

/// Asks the service manager to add the drain delay to its stop timeout.
pub(super) fn extend_stop_timeout(delay: Duration) {
    let micros = delay.saturating_add(STOP_ALLOWANCE).as_micros();
    let micros = u32::try_from(micros).unwrap_or(u32::MAX);
    send(&[NotifyState::ExtendTimeoutUsec(micros)]);
}

/// Reports that the node has started. The service manager displays `status` next to the service's
/// name.
pub(super) fn notify_ready(status: &str) {
    send(&[NotifyState::Ready, NotifyState::Status(status)]);
}

/// Reports that a restart would fail again. The unit's `ExecStopPost` tests for this exact text.
pub(super) fn notify_removed() {
    notify_status("removed from its cluster");
}

/// Reports that a graceful shutdown has begun.
pub(super) fn notify_stopping() {
    send(&[NotifyState::Stopping]);
}

/// Pings the watchdog periodically. The task shares the runtime with those that serve clients and
/// peers, so a ping shows that the runtime is making progress.
///
/// Pings do not depend on the disk or the quorum, because a restart would fix neither.
pub(super) async fn ping_watchdog() {
    while let Some(watchdog_timeout) = watchdog_enabled() {
        send(&[NotifyState::Watchdog]);
        sleep((watchdog_timeout / 3).max(PING_INTERVAL_MIN)).await;
    }
}

fn send(state: &[NotifyState<'_>]) {
    if let Err(error) = notify(state) {
        tracing::warn!(%error, "cannot notify the service manager");
    }
}
