//! Detects a peer whose data directory was rolled back (no regression of vote or log, I7).
//!
//! A node grants a vote or acknowledges an entry only after making it durable, so no later process
//! with the same directory can start with less. A process that does was given an older copy of the
//! directory, or there are two copies. It could vote twice, or count toward a quorum for entries
//! that it lacks. Any node that received the higher acknowledgment therefore rejects it.
//!
//! A member that kept its data records what each peer acknowledges, and checks each new process of
//! that peer against the record. The `rejection` module makes the rejected process exit.
//!
//! The records are kept in memory only. If no running node remembers the acknowledgment, the node
//! is accepted as a lagging one and catches up.
//!
//! The other rules of "Rollbacks and copies" in docs/reference/recovery.md are in these modules:
//!
//! | Rule | Module |
//! |---|---|
//! | No leader is elected that lacks a committed entry | `consensus::history` |
//! | A node from the time when it was the only voter exits | `consensus::history` |
//! | That node first waits for a member to connect | `foreign_dials::redial_time` |
//! | All nodes stop with a history conflict | `consensus::history` |
//! | The grant log shows a lost grant | `consensus::grant_check` |
//! | A copy cannot act as a member that is at its address | `occupant` |

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use highwater_common::sync::IgnorePoison as _;
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::AppendError;
use tracing::{debug, error};

use super::append::StreamItem;
use super::messages::{BootInfo, DurablePosition, PeerIdentity, PeerRefusal};
use crate::formats::LeadershipFormat;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::types::{Incarnation, LogId, NodeId, TypeConfig, Vote};

/// The record of what each peer has acknowledged. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct RollbackGuard {
    peers: Arc<Mutex<BTreeMap<NodeId, PeerState>>>,
}

/// The record of what one data directory of a peer has acknowledged to this node.
#[derive(Debug, Clone, Copy)]
struct PeerState {
    incarnation: Incarnation,
    /// The process that this node dialed most recently.
    process: u64,
    /// The highest acknowledged vote, and the last entry that was acknowledged under that vote.
    promised: DurablePosition,
    /// The loss that was logged last. The leader keeps retrying, and finds the same loss each time.
    logged_loss: Option<LostEntries>,
}

/// An error for a running peer that lacks entries that it has acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "node {node} has lost log entries: it acknowledged entries up to {acknowledged}, but is \
     missing {lacks}. Replication to it has stopped. Stop the node, and do not restart it with \
     this data directory"
)]
struct LostEntries {
    node: NodeId,
    acknowledged: LogId,
    lacks: u64,
}

impl RollbackGuard {
    /// Fails with [`PeerRefusal::RolledBack`] if a peer's process started with less than the node
    /// has acknowledged. Records nothing, because a process that dials this node may be a copy.
    pub(crate) fn check_process(
        &self,
        peer: PeerIdentity,
        boot_info: BootInfo,
    ) -> Result<(), PeerRefusal> {
        let mut all = self.lock();
        // Without a record, a rolled-back node looks like a lagging one.
        let Some(state) = peer_state(&mut all, peer) else {
            return Ok(());
        };
        state.check_process(peer.node, boot_info)
    }

    /// Checks a process that this node has dialed, and records it as the peer's current one.
    pub(super) fn register_process(
        &self,
        peer: PeerIdentity,
        boot_info: BootInfo,
    ) -> Result<(), PeerRefusal> {
        let mut all = self.lock();
        let mut state = PeerState {
            incarnation: peer.incarnation,
            process: boot_info.process,
            promised: DurablePosition::default(),
            logged_loss: None,
        };
        if let Some(known) = peer_state(&mut all, peer) {
            known.check_process(peer.node, boot_info)?;
            state = PeerState {
                process: boot_info.process,
                ..*known
            };
        }
        // Record only the vote. The last entry may never have been acknowledged to a leader, and
        // may still be truncated.
        state.raise_vote(boot_info.position.vote);
        all.insert(peer.node, state);
        Ok(())
    }

    /// Records that the peer granted a vote.
    pub(super) fn record_vote(&self, peer: PeerIdentity, vote: Vote) {
        let leadership = LeadershipFormat::from(*vote.leader_id());
        if let Some(state) = peer_state(&mut self.lock(), peer) {
            state.raise_vote(Some(leadership));
        }
    }

    /// Records the peer's reply to an append sent under `vote`.
    ///
    /// A follower that lacks entries it acknowledged is reported to openraft as unreachable.
    /// openraft would otherwise stop the leader, and then each successor. Its `allow_log_reversion`
    /// option would silently resend the entries.
    pub(super) fn check_append_result(
        &self,
        peer: PeerIdentity,
        vote: Vote,
        result: StreamItem,
    ) -> StreamItem {
        let leadership = LeadershipFormat::from(*vote.leader_id());
        let mut all = self.lock();
        // A reply can follow the peer's removal. A new record would lack the process that sent it, and
        // would then take that process for a rolled-back one.
        let Some(state) = peer_state(&mut all, peer) else {
            return result;
        };
        match &result {
            // The peer has made the vote durable, and its log up to `matching`.
            Ok(Ok(Some(matching))) => {
                state.raise_vote(Some(leadership));
                state.acknowledge(leadership, *matching);
            }
            // The peer lacks the entry before the append. It is lagging, or has lost that entry.
            Ok(Err(AppendError::Conflict { log_id: prev, .. })) => {
                state.check_missing_entry(peer.node, leadership, prev.index())?;
            }
            // These replies say nothing about an entry.
            Ok(Ok(None) | Err(AppendError::HigherVote(_))) | Err(_) => {}
        }
        result
    }

    /// Forgets the peers for which `keep` returns false.
    pub(super) fn retain(&self, keep: impl Fn(&NodeId) -> bool) {
        self.lock().retain(|id, _| keep(id));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerState>> {
        // No code panics while holding this lock.
        self.peers.lock().ignore_poison()
    }
}

/// Returns the record of the peer's data directory, which exists once this node has dialed it.
fn peer_state(all: &mut BTreeMap<NodeId, PeerState>, peer: PeerIdentity) -> Option<&mut PeerState> {
    // A record can be about another data directory. The handshake checks incarnations.
    all.get_mut(&peer.node)
        .filter(|state| state.incarnation == peer.incarnation)
}

impl PeerState {
    /// Fails if a process of the peer started from an earlier state of its disk.
    ///
    /// The check uses the position at startup. The position at connection time could be less than
    /// what the process has since acknowledged on another connection.
    fn check_process(&self, node: NodeId, boot_info: BootInfo) -> Result<(), PeerRefusal> {
        // This process has passed the check, and its acknowledgments have since moved past its
        // position at startup.
        if self.process == boot_info.process {
            return Ok(());
        }
        #[cfg(test)]
        if Bug::WipedNodeVotes.is_injected() {
            return Ok(());
        }
        let holds = boot_info.position;
        let promised = self.promised;
        // The peer has lost nothing that this node relies on. If it lags, it catches up.
        if holds.covers(promised) {
            debug!(
                peer = %node,
                process = boot_info.process,
                %holds,
                %promised,
                "new process of a peer shows no rollback"
            );
            return Ok(());
        }
        let refusal = PeerRefusal::RolledBack { node, promised };
        error!(peer = %node, error = %refusal, %holds, "peer rejected");
        Err(refusal)
    }

    /// Fails if the running peer has acknowledged the entry that it now lacks, at index `lacks`.
    fn check_missing_entry(
        &mut self,
        node: NodeId,
        leadership: LeadershipFormat,
        lacks: u64,
    ) -> Result<(), RPCError<TypeConfig>> {
        // Entries that were acknowledged under another vote may have been truncated since.
        if self.promised.vote != Some(leadership) {
            return Ok(());
        }
        // The peer has acknowledged no entry to this leader, so it cannot have lost one.
        let Some(acknowledged) = self.promised.last.map(LogId::from) else {
            return Ok(());
        };
        // The peer is only lagging, and catches up.
        if acknowledged.index() < lacks {
            return Ok(());
        }
        let lost = LostEntries {
            node,
            acknowledged,
            lacks,
        };
        if self.logged_loss != Some(lost) {
            self.logged_loss = Some(lost);
            error!("{lost}");
        }
        Err(Unreachable::new(&lost).into())
    }

    /// Records that the peer has made `vote` durable.
    fn raise_vote(&mut self, vote: Option<LeadershipFormat>) {
        // The vote is on record already, or a delayed reply carries an older one.
        if vote <= self.promised.vote {
            return;
        }
        // The new leader may truncate the entries that were acknowledged under the previous vote.
        self.raise_to(DurablePosition { vote, last: None });
    }

    /// Records that the peer has made its log durable up to `matching`, under `leadership`.
    fn acknowledge(&mut self, leadership: LeadershipFormat, matching: LogId) {
        // The peer has since voted for a later leader, which may truncate these entries.
        if self.promised.vote != Some(leadership) {
            return;
        }
        // A delayed reply must not lower the record.
        let last = self.promised.last.max(Some(matching.into()));
        self.raise_to(DurablePosition {
            vote: Some(leadership),
            last,
        });
    }

    fn raise_to(&mut self, position: DurablePosition) {
        debug_assert!(
            position.covers(self.promised),
            "the record of a peer's acknowledgments never falls"
        );
        self.promised = position;
    }
}

#[cfg(test)]
mod tests {
    use openraft::errors::NetworkError;

    use super::*;
    use crate::consensus::tests::{id, incarnation, log_id, vote};

    fn conflict(index: u64) -> StreamItem {
        Ok(Err(AppendError::Conflict {
            log_id: log_id(1, 1, index),
            hint: None,
        }))
    }

    fn matching(index: u64) -> StreamItem {
        Ok(Ok(Some(log_id(1, 1, index))))
    }

    fn node_2() -> PeerIdentity {
        PeerIdentity {
            node: id(2),
            incarnation: incarnation(2),
        }
    }

    fn booted_at(process: u64, vote: Vote, last: LogId) -> BootInfo {
        BootInfo {
            process,
            position: DurablePosition::new(Some(vote), Some(last)),
        }
    }

    /// Returns a guard that has dialed an empty node 2.
    fn connected() -> RollbackGuard {
        let rollback_guard = RollbackGuard::default();
        let boot_info = BootInfo {
            process: 0,
            position: DurablePosition::default(),
        };
        rollback_guard
            .register_process(node_2(), boot_info)
            .unwrap();
        rollback_guard
    }

    #[test]
    fn reply_after_the_removal_of_a_peer_does_not_make_it_look_rolled_back() {
        let rollback_guard = connected();
        let running = booted_at(1, vote(1, 1), log_id(1, 1, 3));
        rollback_guard.register_process(node_2(), running).unwrap();

        rollback_guard.retain(|_| false);
        rollback_guard
            .check_append_result(node_2(), vote(1, 1), matching(7))
            .unwrap()
            .unwrap();

        rollback_guard.check_process(node_2(), running).unwrap();
    }

    #[test]
    fn peer_that_lost_acknowledged_entries_is_unreachable_but_lagging_peer_is_not() {
        let rollback_guard = connected();
        let check =
            |result: StreamItem| rollback_guard.check_append_result(node_2(), vote(1, 1), result);

        // The peer has not acknowledged anything yet.
        assert_eq!(check(conflict(5)), conflict(5));
        assert_eq!(check(matching(7)), matching(7));
        // A delayed, older reply does not lower the acknowledged position.
        assert_eq!(check(matching(6)), matching(6));
        assert_eq!(check(conflict(8)), conflict(8));
        let lost = check(conflict(7)).unwrap_err();

        assert!(matches!(lost, RPCError::Unreachable(_)), "{lost:?}");
        let expected = "node 2 has lost log entries: it acknowledged entries up to T1-N1.7, but is missing \
             7. Replication to it has stopped";
        assert!(lost.to_string().contains(expected), "{lost}");
        let broken: StreamItem = Err(NetworkError::from_string("cut").into());
        assert!(check(broken).is_err());
        assert!(check(conflict(7)).is_err(), "the entry is still missing");
    }

    #[test]
    fn acknowledged_entries_may_be_truncated_under_a_newer_vote() {
        let rollback_guard = connected();
        assert!(
            rollback_guard
                .check_append_result(node_2(), vote(1, 1), matching(7))
                .is_ok()
        );

        let later = rollback_guard.check_append_result(node_2(), vote(2, 1), conflict(5));

        assert_eq!(later, conflict(5));
    }

    #[test]
    fn restart_without_acknowledged_entries_is_rejected() {
        let rollback_guard = connected();
        let register_process = |boot_info| rollback_guard.register_process(node_2(), boot_info);
        register_process(booted_at(1, vote(1, 1), log_id(1, 1, 3))).unwrap();
        assert!(
            rollback_guard
                .check_append_result(node_2(), vote(1, 1), matching(7))
                .is_ok()
        );

        // The same process reconnects. It still reports its startup position, although it has
        // advanced since.
        register_process(booted_at(1, vote(1, 1), log_id(1, 1, 3))).unwrap();
        let refused = register_process(booted_at(2, vote(1, 1), log_id(1, 1, 6))).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "node 2 is using an older copy of its data directory: it previously acknowledged \
             vote T1-N1, entries up to T1-N1.7"
        );
        register_process(booted_at(3, vote(1, 1), log_id(1, 1, 7))).unwrap();
    }

    #[test]
    fn restart_with_an_older_vote_is_rejected() {
        let rollback_guard = connected();
        let register_process = |boot_info| rollback_guard.register_process(node_2(), boot_info);
        rollback_guard.record_vote(node_2(), vote(4, 3));

        register_process(booted_at(1, vote(3, 1), log_id(1, 1, 90))).unwrap_err();
        register_process(booted_at(2, vote(4, 3), log_id(1, 1, 3))).unwrap();
    }

    #[test]
    fn restart_with_a_shorter_log_is_accepted_under_a_newer_vote() {
        let rollback_guard = connected();
        assert!(
            rollback_guard
                .check_append_result(node_2(), vote(1, 1), matching(7))
                .is_ok()
        );

        // The new leader truncated uncommitted entries, and the process exited before it received
        // any others.
        let boot_info = booted_at(1, vote(2, 3), log_id(1, 1, 5));

        rollback_guard
            .register_process(node_2(), boot_info)
            .unwrap();
    }

    #[test]
    fn unacknowledged_entries_may_be_truncated_between_restarts() {
        let rollback_guard = connected();
        rollback_guard
            .register_process(node_2(), booted_at(1, vote(2, 3), log_id(1, 1, 9)))
            .unwrap();

        rollback_guard
            .register_process(node_2(), booted_at(2, vote(2, 3), log_id(1, 1, 5)))
            .unwrap();
    }

    #[test]
    fn process_that_only_dialed_this_node_leaves_no_record() {
        let rollback_guard = connected();
        let member = booted_at(1, vote(1, 1), log_id(1, 1, 3));
        rollback_guard.register_process(node_2(), member).unwrap();
        rollback_guard.record_vote(node_2(), vote(2, 1));

        let copy = booted_at(2, vote(9, 2), log_id(9, 2, 90));
        rollback_guard.check_process(node_2(), copy).unwrap();

        rollback_guard.check_process(node_2(), member).unwrap();
        let restarted = booted_at(3, vote(2, 1), log_id(1, 1, 3));
        rollback_guard.check_process(node_2(), restarted).unwrap();
    }

    #[test]
    fn new_incarnation_starts_without_acknowledgments() {
        let rollback_guard = connected();
        assert!(
            rollback_guard
                .check_append_result(node_2(), vote(9, 1), matching(7))
                .is_ok()
        );
        let other = PeerIdentity {
            incarnation: incarnation(5),
            ..node_2()
        };

        rollback_guard
            .register_process(other, BootInfo::default())
            .unwrap();
    }
}
