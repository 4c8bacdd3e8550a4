//! Detects that stalled disks leave the cluster without a quorum that can write.
//!
//! A follower replies to heartbeats while its writes are pending, so the leader keeps its role and
//! every node stays in contact with it. Each node therefore checks the voters itself, after each
//! poll in which a member reports a stalled disk.
//!
//! Invariant: the result never keeps a batch from being proposed, so a wrong one fails no lease.

use std::sync::atomic::{AtomicU32, Ordering};

use tokio::time::Instant;

use super::Monitor;
use crate::consensus::peer::messages::{ClusterView, NodeStatus};
use crate::store::DiskState;
use crate::types::LogId;

/// The number of consecutive polls without a quorum from which a node is not ready. They span at
/// least 2 s, so a write has then been pending for 5 s, the default timeout of a lease. A disk that
/// is only slow completes its write before that, and load balancers must keep its cluster.
const STALLED_POLLS: u32 = 3;

/// The number of consecutive polls in which stalled disks left no quorum.
#[derive(Debug, Default)]
pub(super) struct QuorumStall(AtomicU32);

impl QuorumStall {
    fn extend(&self) {
        let polls = self.0.load(Ordering::Relaxed).saturating_add(1);
        self.0.store(polls, Ordering::Relaxed);
        if polls == STALLED_POLLS {
            tracing::error!("quorum lost: too many voters have a stalled disk or are unavailable");
        }
    }

    fn end(&self) {
        let polls = self.0.swap(0, Ordering::Relaxed);
        if polls >= STALLED_POLLS {
            tracing::info!("stalled disks no longer block the quorum");
        } else if polls > 0 {
            tracing::debug!(polls, "quorum stall ended before it affected readiness");
        }
    }

    fn is_lasting(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= STALLED_POLLS
    }
}

impl Monitor {
    /// Returns whether stalled disks have left the cluster without a quorum for several seconds.
    pub(crate) fn is_quorum_stalled(&self) -> bool {
        self.quorum_stall.is_lasting()
    }

    /// Returns whether this node can send requests to a leader whose quorum can write.
    pub(crate) fn has_working_leader(&self) -> bool {
        self.handle.has_leader_contact()
            && !self.handle.is_leader_unreachable()
            && !self.is_quorum_stalled()
    }

    /// Updates the stall after a poll of the members.
    pub(super) async fn check_quorum_stall(&self, polled: &ClusterView, deadline: Instant) {
        let statuses = || polled.members.values().flat_map(|member| &member.status);
        if !statuses().any(|status| status.disk == DiskState::Stuck) {
            return self.quorum_stall.end();
        }
        // Until an entry waits for the disks, the cluster still serves reads and cached leases.
        if !statuses().any(has_unapplied_entry) {
            return self.quorum_stall.end();
        }
        // Use the leader's view, because it may reach voters that this node does not.
        let voters = self.view(deadline).await.voters();
        if voters.has_quorum() {
            return self.quorum_stall.end();
        }
        if !self.quorum_stall.is_lasting() {
            tracing::debug!(
                available = voters.available().count(),
                quorum = voters.quorum(),
                unavailable = ?voters.failed().collect::<Vec<_>>(),
                "a disk is stalled, and the available voters form no quorum"
            );
        }
        self.quorum_stall.extend();
    }
}

fn has_unapplied_entry(status: &NodeStatus) -> bool {
    let applied = status.applied.map(|applied| LogId::from(applied).index());
    status.last_log_index > applied
}

#[cfg(test)]
mod tests {
    use super::*;

    // An fsync of 4 s counts as stalled for 1 s, which at most 2 polls can see.
    #[test]
    fn repeated_short_stalls_do_not_add_up() {
        let stall = QuorumStall::default();

        for _ in 0..3 {
            stall.extend();
            stall.extend();
            assert!(!stall.is_lasting());
            stall.end();
        }

        for _ in 0..3 {
            stall.extend();
        }
        assert!(stall.is_lasting());
    }
}
