//! Notifications to a service manager such as systemd (`Type=notify`), if it has asked for them.
//!
//! A node reports readiness once it needs nothing more from its own machine: it is listening, and
//! either its store is open or it is waiting for the other nodes of a cluster that has not formed
//! yet. Otherwise, starting the nodes one at a time would block forever.
//!
//! A notification blocks while the service manager does not read its socket, so a thread sends them.

use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use sd_notify::{NotifyState, notify, watchdog_enabled};
use tokio::time::sleep;

use crate::host;
use crate::telemetry::output_queue::{OutputQueue, Priority};

/// Maximum size of the queued notifications. Further pings and status texts are dropped.
/// Test: `full_queue_drops_entries_and_reports_one_gap`.
const QUEUE_BYTES_MAX: usize = 4 * 1024;

static QUEUE: OutputQueue = OutputQueue::new(QUEUE_BYTES_MAX);
/// Whether the queue has a thread. The first notification starts it, if there is a service manager.
static IS_QUEUED: LazyLock<bool> = LazyLock::new(|| {
    std::env::var_os("NOTIFY_SOCKET").is_some() && QUEUE.start("notify", deliver, drop).is_ok()
});

/// The minimum interval between watchdog pings, however short the watchdog's timeout is.
const PING_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The time that a shutdown may take after the drain delay. It equals the unit's `TimeoutStopSec`.
const STOP_ALLOWANCE: Duration = Duration::from_secs(30);

/// Reports what the node is waiting for before it can start.
pub(super) fn notify_status(status: &str) {
    send(Priority::Droppable, &[NotifyState::Status(status)]);
}

/// Asks the service manager to add the drain delay to its stop timeout.
pub(super) fn extend_stop_timeout(delay: Duration) {
    let micros = delay.saturating_add(STOP_ALLOWANCE).as_micros();
    let micros = u32::try_from(micros).unwrap_or(u32::MAX);
    send(
        Priority::Essential,
        &[NotifyState::ExtendTimeoutUsec(micros)],
    );
}

/// Reports that the node has started. The service manager displays `status` next to the service's
/// name.
pub(super) fn notify_ready(status: &str) {
    send(
        Priority::Essential,
        &[NotifyState::Ready, NotifyState::Status(status)],
    );
}

/// Reports that a restart would fail again. The unit's `ExecStopPost` tests for this exact text.
pub(super) fn notify_removed() {
    let status = NotifyState::Status("removed from its cluster");
    send(Priority::Essential, &[status]);
}

/// Reports that a graceful shutdown has begun.
pub(super) fn notify_stopping() {
    send(Priority::Essential, &[NotifyState::Stopping]);
}

/// Pings the watchdog periodically. The task shares the runtime with those that serve clients and
/// peers, so a ping shows that the runtime is making progress.
///
/// Pings do not depend on the disk or the quorum, because a restart would fix neither.
pub(super) async fn ping_watchdog() {
    while let Some(watchdog_timeout) = watchdog_enabled() {
        send(Priority::Droppable, &[NotifyState::Watchdog]);
        sleep((watchdog_timeout / 3).max(PING_INTERVAL_MIN)).await;
    }
}

/// Returns a check for `Warnings::watch`, which finds a service manager that has stalled.
pub(super) fn stall_check() -> impl FnMut() -> Option<String> {
    QUEUE.stall_check("its service manager does not read notifications; check systemd")
}

/// Waits a limited time until the queued notifications are sent.
pub(super) async fn flush() {
    if *IS_QUEUED {
        // This fails only after a panic, and then the process exits.
        drop(host::blocking(|| QUEUE.flush()).await);
    }
}

fn send(priority: Priority, states: &[NotifyState<'_>]) {
    let lines: Vec<String> = states.iter().map(ToString::to_string).collect();
    let text = lines.join("\n").into_bytes();
    if *IS_QUEUED {
        return QUEUE.push(priority, text);
    }
    // `deliver` logs its error.
    drop(deliver(&text));
}

fn deliver(text: &[u8]) -> io::Result<()> {
    let delivered = notify(&[NotifyState::Custom(&String::from_utf8_lossy(text))]);
    delivered.inspect_err(|error| tracing::warn!(%error, "cannot notify the service manager"))
}
