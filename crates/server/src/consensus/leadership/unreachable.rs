//! Transfers leadership if too few voters are connected to the leader.
//!
//! A firewall can block the connections to the leader, and allow those that the leader opens. Its
//! heartbeats then prevent an election, although its followers cannot forward requests to it.
//! Heartbeats also pass where full-size packets do not, until the first large entry stops all
//! commits.
//!
//! The leader decides, not its followers. A transfer waits for the successor's log, whereas a
//! candidate would race with the leader's appends. And if no voter is connected to a quorum, the
//! leader stays and keeps serving its own clients.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::LeaderTransfer;
use super::transfer::TransferError;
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
        let mut has_logged_failure = false;
        loop {
            if !self.stays_unreachable().await {
                has_logged_failure = false;
                sleep(POLL_INTERVAL).await;
                continue;
            }
            tracing::debug!(
                linked = ?self.handle.peers().linked(),
                "giving up leadership because too few voters can connect to this node"
            );
            match self
                .transfer_leader_if(None, || self.is_unreachable())
                .await
            {
                // A successor that cannot connect to this node takes over without its knowledge.
                Ok(peer) | Err(TransferError::NoNewLeader { to: peer, .. }) => tracing::warn!(
                    %peer,
                    "asked another node to lead because too few voters can connect to this one"
                ),
                Err(TransferError::NotNeeded | TransferError::NotLeader) => {}
                Err(_) if has_logged_failure => {}
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "too few voters can connect to this leader, but leadership transfer failed"
                    );
                    has_logged_failure = true;
                }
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
        if !self.handle.has_leader_contact() {
            return false;
        }
        !self.handle.is_connected_to_quorum()
    }
}
