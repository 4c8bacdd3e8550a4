//! Makes a leader give way if it has lost its quorum, or if it cannot commit and the other voters
//! might. `replication` judges the commits, whatever keeps them from advancing.
//!
//! Such a leader pauses its heartbeats, on and off, after about 1 s. A follower that it still reaches
//! can then vote for another node. The leader itself votes only after openraft's lease of about 3 s
//! has expired, which delays an election that needs its vote.
//!
//! A new leader allows its followers twice the duration of its election for the first commit before
//! it expects a quorum.

use std::time::Duration;

use tokio::time::Instant;

use super::{FSYNC_TIME_MAX, VoteState};
use crate::config::Timing;
use crate::consensus::handle::RaftHandle;
use crate::consensus::replication::Commits;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::types::{LogId, NodeId, Vote};

/// How long a node that gave way counts as unfit to lead. Its links may look healthy, so only another
/// attempt shows whether the cause has ended, and each failed attempt stops grants for seconds.
const UNFIT_TIME: Duration = Duration::from_secs(30);

impl RaftHandle {
    /// Returns whether this node expects that it could commit as the leader.
    pub(in crate::consensus) fn is_fit_to_lead(&self) -> bool {
        self.reaches_quorum() && !self.has_given_way()
    }

    /// Returns whether this node has recently given way as a leader that could not commit.
    pub(crate) fn has_given_way(&self) -> bool {
        self.last_stall().within(UNFIT_TIME)
    }
}

/// The reason why a leader has no working quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loss {
    /// No quorum acknowledges its heartbeats.
    Heartbeats,
    /// A quorum acknowledges its heartbeats, but not its entries.
    Entries,
}

/// This node's progress from its candidacy to the time at which it expects a quorum.
#[derive(Debug, Clone, Copy, Default)]
enum Campaign {
    #[default]
    None,
    Running {
        vote: Vote,
        since: Instant,
    },
    Won {
        quorum_due: Instant,
    },
}

impl Campaign {
    fn observe(&mut self, state: &VoteState) {
        let now = Instant::now();
        let is_winner = |vote: Vote| state.is_leader && vote.leader_id() == state.vote.leader_id();
        *self = match *self {
            _ if state.is_election_complete() => Self::None,
            // The voters needed this long for one fsync, and the first commit needs two more.
            Self::Running { vote, since } if is_winner(vote) => Self::Won {
                quorum_due: now + (now - since).min(FSYNC_TIME_MAX * 2) * 2,
            },
            _ if state.is_leader => *self,
            _ if state.vote.is_committed() => Self::None,
            Self::Running { vote, .. } if vote == state.vote => *self,
            _ => Self::Running {
                vote: state.vote,
                since: now,
            },
        };
    }

    /// Returns whether this node has won so recently that its followers may still be writing.
    fn awaits_followers(self) -> bool {
        matches!(self, Self::Won { quorum_due } if Instant::now() < quorum_due)
    }
}

/// A leader's quorum, followed from one check to the next.
#[derive(Debug, Default)]
pub(super) struct QuorumWatch {
    campaign: Campaign,
    /// The commit index at the previous check.
    committed: Option<LogId>,
    /// When this node became a leader without a working quorum, if it is one.
    lost_at: Option<Instant>,
    /// The number of consecutive checks that found `Loss::Entries`.
    stalled_checks: u32,
    pauses_heartbeats: bool,
}

impl QuorumWatch {
    pub(super) fn pauses_heartbeats(&self) -> bool {
        self.pauses_heartbeats
    }

    pub(super) fn observe(&mut self, handle: &RaftHandle, state: &VoteState, timing: Timing) {
        self.campaign.observe(state);
        let loss = self.find_loss(handle, state);
        self.committed = state.committed;
        self.record_stall(handle, loss);
        let Some(loss) = loss else {
            if self.lost_at.is_some() && state.is_leader {
                tracing::debug!("this leader has a working quorum");
            }
            self.lost_at = None;
            self.pauses_heartbeats = false;
            return;
        };
        if self.lost_at.is_none() {
            tracing::debug!(?loss, "this leader has no working quorum");
        }
        let without_quorum = self.lost_at.get_or_insert_with(Instant::now).elapsed();
        let pauses = pauses_heartbeats(without_quorum, timing);
        if pauses == self.pauses_heartbeats {
            return;
        }
        self.pauses_heartbeats = pauses;
        if pauses {
            tracing::debug!(
                ?without_quorum,
                "pausing heartbeats so that followers can elect another leader"
            );
        } else {
            tracing::debug!(?without_quorum, "resuming heartbeats to find a quorum");
        }
    }

    /// Marks this node as unfit to lead if a stall lasts for a second check. The first one may fall
    /// between the return of the heartbeats and that of the entries, as a partition ends.
    fn record_stall(&mut self, handle: &RaftHandle, loss: Option<Loss>) {
        if loss != Some(Loss::Entries) {
            self.stalled_checks = 0;
            return;
        }
        self.stalled_checks = self.stalled_checks.saturating_add(1);
        if self.stalled_checks == 1 {
            return;
        }
        if !handle.has_given_way() {
            let stalled = handle.replication().stalled.into_iter().map(NodeId::get);
            tracing::warn!(
                stalled = ?stalled.collect::<Vec<_>>(),
                "giving up leadership because too few voters acknowledge log entries"
            );
        }
        handle.last_stall().touch();
    }

    fn find_loss(&self, handle: &RaftHandle, state: &VoteState) -> Option<Loss> {
        if !state.is_leader {
            return None;
        }
        // A commit proves a working quorum, even if its heartbeats are late.
        if self.committed != state.committed {
            return None;
        }
        if self.campaign.awaits_followers() {
            return None;
        }
        if !handle.has_leader_contact() {
            return Some(Loss::Heartbeats);
        }
        #[cfg(test)]
        if Bug::StalledLeaderKept.is_injected() {
            return None;
        }
        (handle.replication().commits == Commits::StalledForThisLeader).then_some(Loss::Entries)
    }
}

/// Returns whether a leader that has had no quorum for this long sends no heartbeats. It alternates:
/// a pause lets the followers that it still reaches vote for another node, and the heartbeats in
/// between find a quorum that has returned.
fn pauses_heartbeats(without_quorum: Duration, timing: Timing) -> bool {
    // Longer than a follower waits before it starts an election.
    let period = timing.election_max() * 3;
    without_quorum.as_millis() / period.as_millis().max(1) % 2 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_without_a_quorum_alternates_heartbeats_and_pauses() {
        let pauses = |millis| pauses_heartbeats(Duration::from_millis(millis), Timing::default());

        assert_eq!(
            [0, 719, 720, 1_439, 1_440].map(pauses),
            [false, false, true, true, false]
        );
    }
}
