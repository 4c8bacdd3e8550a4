//! Transfers leadership to a healthy voter if the leader's disk is full or hangs.
//!
//! Raft detects neither fault. A leader with a full disk would reject every request although other
//! nodes have free space. A leader whose disk hangs keeps committing, because its followers form a
//! quorum without it, until its unwritten entries fill its queue. Its core then blocks on the disk
//! and stops sending messages. It blocks immediately if it has to store a vote.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::LeaderTransfer;
use super::transfer::TransferError;
use crate::consensus::handle::Leader;
use crate::consensus::peer::messages::ForwardReply;
use crate::store::DiskState;

/// Interval at which the leader checks its disk if no proposal triggers a check.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a failed transfer. It is short, because an unhealthy voter may recover.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Pause after a successful transfer. If this node is reelected immediately, no other node can win.
const REELECTION_PAUSE: Duration = Duration::from_secs(5);

/// The state shared by the proposer and the disk failover task.
#[derive(Debug, Default)]
pub(super) struct DiskFailover {
    requested: Notify,
    /// Whether a transfer was attempted and this node has not yet been seen to lose leadership or
    /// to have a healthy disk.
    attempted: AtomicBool,
}

impl LeaderTransfer {
    /// Returns the reply to send instead of proposing if the disk is full. That is `NotLeader`,
    /// because another node is about to take over, or `DiskFull` if a transfer has already been
    /// tried.
    pub(crate) fn full_disk_refusal(&self) -> Option<ForwardReply> {
        if !self.disk.is_full() {
            return None;
        }
        if self.disk_failover.attempted.load(Ordering::Acquire) {
            return Some(ForwardReply::DiskFull);
        }
        self.disk_failover.requested.notify_one();
        Some(ForwardReply::NotLeader { leader: None })
    }

    /// Transfers leadership whenever this node is the leader and its disk is unhealthy. Runs until
    /// the node stops.
    pub(crate) async fn transfer_on_disk_fault(&self) {
        let mut last_logged = None;
        loop {
            let next_poll = Instant::now() + POLL_INTERVAL;
            // Check the disk after either a notification or the timeout.
            drop(timeout_at(next_poll, self.disk_failover.requested.notified()).await);
            let state = self.disk.log_state();
            if state == DiskState::Fit || !matches!(self.handle.leader(), Leader::Local(_)) {
                self.disk_failover.attempted.store(false, Ordering::Release);
                last_logged = None;
                continue;
            }
            tracing::debug!(
                disk = ?state,
                "giving up leadership because the local disk is unhealthy"
            );
            // If all disks are slow, this node's write ends while the successor catches up. An
            // election would then only stop grants for several more fsyncs.
            let is_unhealthy = || self.disk.log_state() != DiskState::Fit;
            let result = self.transfer_leader_if(None, is_unhealthy).await;
            if result == Err(TransferError::NotNeeded) {
                continue;
            }
            self.disk_failover.attempted.store(true, Ordering::Release);
            let pause = match result {
                Ok(peer) => {
                    tracing::warn!(%peer, "transferred leadership because the local disk is unhealthy");
                    REELECTION_PAUSE
                }
                Err(error) => {
                    log_failure(&error, &mut last_logged);
                    RETRY_PAUSE
                }
            };
            sleep_until(Instant::now() + pause).await;
        }
    }
}

/// Logs a failed transfer unless the same error was logged last.
fn log_failure(error: &TransferError, last_logged: &mut Option<TransferError>) {
    if last_logged.as_ref() != Some(error) {
        tracing::warn!(%error, "local disk is unhealthy, but leadership transfer failed");
        *last_logged = Some(error.clone());
    }
}
