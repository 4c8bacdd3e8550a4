//! Transfers leadership if too few voters can connect to the leader.
//!
//! A firewall can block the connections to the leader, and allow those that the leader opens. Its
//! heartbeats then prevent an election, although its followers cannot forward requests to it.
//!
//! The leader decides, not its followers. A transfer waits for the successor's log, whereas a
//! candidate would race with the leader's appends. And if no voter is connected to a quorum, the
//! leader stays and keeps serving its own clients.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::LeaderTransfer;
#[cfg(test)]
use crate::injected_bugs::Bug;

/// The interval between checks of the leader's connections.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl LeaderTransfer {
    /// Transfers leadership whenever this node is the leader and has been unreachable for a while.
    /// Runs until the node stops.
    pub(crate) async fn transfer_when_unreachable(&self) {
        #[cfg(test)]
        if Bug::UnreachableLeaderKept.is_injected() {
            return;
        }
        let mut last_logged = None;
        loop {
            if !self.stays_unreachable().await {
                last_logged = None;
                sleep(POLL_INTERVAL).await;
                continue;
            }
            tracing::debug!(
                reached = ?self.handle.peers().reachable(),
                "giving up leadership because too few voters can connect to this node"
            );
            let result = self
                .transfer_leader_if(None, || self.is_unreachable())
                .await;
            // The successor may be unable to connect to this node too, so the result can be an
            // error although it has taken over.
            if self.handle.leadership().is_none() {
                tracing::warn!(
                    "gave up leadership because too few voters can connect to this node"
                );
            } else if let Err(error) = result
                && self.is_unreachable()
                && last_logged.as_ref() != Some(&error)
            {
                tracing::warn!(%error, "too few voters can connect to this leader, but leadership transfer failed");
                last_logged = Some(error);
            }
        }
    }

    /// Returns whether this leader is unreachable for longer than a follower needs to reconnect.
    async fn stays_unreachable(&self) -> bool {
        let until = Instant::now() + self.handle.peers().limits().silence;
        while self.is_unreachable() {
            if Instant::now() >= until {
                return true;
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    }

    fn is_unreachable(&self) -> bool {
        if self.handle.leadership().is_none() {
            return false;
        }
        // The followers replace a leader whose heartbeats reach no quorum.
        if !self.handle.reaches_quorum() {
            return false;
        }
        !self.handle.is_connected_to_quorum()
    }
}
