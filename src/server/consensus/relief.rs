//! A leader whose disk is full or does not answer is relieved: it hands over to a voter that is better off.
//!
//! Both are faults that Raft does not see. A full leader would refuse every request although others have room. One whose
//! disk hangs goes on committing, because its followers are a quorum without it, until what it has not written fills its
//! queue; then its core waits for the disk and says nothing any more, as at once where it has to store a vote.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::transfer::TransferError;
use super::{Consensus, ForwardReply, Leader};
use crate::server::store::DiskState;

/// How often a leader looks at its disk where no proposal makes it.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a hand-over in vain: whoever was unfit is asked again soon.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause after one that succeeded: should this node be elected again at once, then because nobody else can be.
const REELECTION_PAUSE: Duration = Duration::from_secs(5);

/// What the proposer and the one who relieves tell each other.
#[derive(Debug, Clone, Default)]
pub(super) struct DiskFailover {
    requested: Arc<Notify>,
    /// The last attempt to hand over changed nothing, and the disk is as it was.
    attempted: Arc<AtomicBool>,
}

impl Consensus {
    /// What a leader answers instead of proposing, if its disk is full: that another will lead in a moment, or, where
    /// none can, that the disk is full.
    pub(super) fn full_disk_refusal(&self) -> Option<ForwardReply> {
        if !self.disk.is_full() {
            return None;
        }
        if self.disk_failover.attempted.load(Ordering::Acquire) {
            return Some(ForwardReply::DiskFull);
        }
        self.disk_failover.requested.notify_one();
        Some(ForwardReply::NotLeader { leader: None })
    }

    /// Hands leadership over whenever this node has it and its disk is not fit for it, as long as the node runs.
    pub(crate) async fn transfer_on_disk_fault(self) {
        let mut last_logged = None;
        loop {
            let next_poll = Instant::now() + POLL_INTERVAL;
            // Elapsed: it is time to look anyway.
            drop(timeout_at(next_poll, self.disk_failover.requested.notified()).await);
            let state = self.disk.state();
            if state == DiskState::Fit || !matches!(self.leader(), Leader::Local(_)) {
                self.disk_failover.attempted.store(false, Ordering::Release);
                last_logged = None;
                continue;
            }
            let result = self.transfer_leader(None).await;
            self.disk_failover.attempted.store(true, Ordering::Release);
            let pause = match result {
                Ok(peer) => {
                    tracing::warn!(%peer, "leadership handed over because of this node's disk");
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

/// Says why leadership stays here, once for each reason.
fn log_failure(error: &TransferError, last_logged: &mut Option<TransferError>) {
    if last_logged.as_ref() != Some(error) {
        tracing::warn!(%error, "leadership not handed over in spite of this node's disk");
        *last_logged = Some(error.clone());
    }
}
