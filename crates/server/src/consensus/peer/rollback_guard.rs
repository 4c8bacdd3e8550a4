//! Detects a peer whose data directory was rolled back (no regression of vote or log, I7).
//!
//! A node grants a vote or acknowledges an entry only after making it durable, so no later process
//! with the same directory can start with less. A process that does was given an older copy of the
//! directory, or there are two copies. It could vote twice, or count toward a quorum for entries
//! that it lacks. Any node that received the higher acknowledgment therefore rejects it.
//!
//! This file has both ends of that rejection:
//!
//! 1. A member that kept its data records what each peer acknowledges, and checks each new process
//!    of that peer against the record. See `PeerState`.
//! 2. A process that a member rejects as rolled back, as a copy or as removed must exit. See
//!    `RollbackGuard::record_refusal`.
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
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::AppendError;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, error};

use super::append::StreamItem;
use super::frame::Limits;
use super::messages::{BootInfo, DurablePosition, PeerHello, PeerIdentity, PeerRefusal};
use crate::formats::LeadershipFormat;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::store::RECOVERY_ADVICE;
use crate::types::{Incarnation, LogId, NodeId, TypeConfig, Vote};

/// The number of silence timeouts for which a peer must keep rejecting this process as a duplicate
/// before it exits. By then every connection to a dead predecessor has timed out.
/// Test: `duplicate_rejection_is_fatal_only_after_the_grace_period`.
const DUPLICATE_SILENCE_TIMEOUTS: u32 = 4;

/// The record of what each peer has acknowledged, and of the peers' rejections of this process.
/// Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct RollbackGuard {
    peers: Arc<Mutex<BTreeMap<NodeId, PeerState>>>,
    /// The peers that reject this process as a duplicate.
    duplicate_timers: Arc<Mutex<BTreeMap<NodeId, DuplicateTimer>>>,
    rejection: watch::Sender<Option<RejectedByPeer>>,
}

/// The time for which one peer is known to have rejected this process as a duplicate.
#[derive(Debug, Clone, Copy)]
struct DuplicateTimer {
    total: Duration,
    last_rejection: Instant,
}

/// The reason why this process must stop acting as this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RejectedByPeer {
    /// The data directory is an older copy.
    #[error(
        "node {node} is using an older copy of its data directory, or two copies are in use: \
         node {reported_by} saw it acknowledge {promised}, but this copy has {holds}; \
         {RECOVERY_ADVICE}"
    )]
    RolledBack {
        /// This node.
        node: NodeId,
        /// The peer that rejected this node.
        reported_by: NodeId,
        /// The position that this node had acknowledged to that peer.
        promised: DurablePosition,
        /// The position of the directory when this process started.
        holds: DurablePosition,
    },
    /// The data directory is a copy from the time when this node was the only voter.
    #[error(
        "node {node} is using an older copy of its data directory: in this copy it is the only \
         voter, but node {reported_by} at {at} has a later membership; if that node has joined a \
         copy of this cluster, stop it and restart this node; otherwise {RECOVERY_ADVICE}"
    )]
    Outgrown {
        /// This node.
        node: NodeId,
        /// The peer that has the later membership.
        reported_by: NodeId,
        /// The address of that peer, which this node may not have on record.
        at: SocketAddr,
    },
    /// The node has been removed from the cluster.
    #[error(
        "node {node} was removed from its cluster (reported by node {reported_by}): check with \
         highwater member list, and restart this node if it is still a member; otherwise, to reuse \
         this machine, start it with an empty data directory and --join, which gives it a new \
         node id"
    )]
    Removed {
        /// This node.
        node: NodeId,
        /// The peer that reported the removal, or this node if its own log records it.
        reported_by: NodeId,
    },
    /// Another process is running as this node.
    #[error(
        "node {node} is running twice: node {reported_by} is connected to it at {running}, and \
         this process at {given} uses the same data directory or a copy of it; leave this \
         process stopped, or stop the other one and move its data directory here"
    )]
    DuplicateProcess {
        /// This node.
        node: NodeId,
        /// The peer that rejected this process.
        reported_by: NodeId,
        /// The address of the other process.
        running: SocketAddr,
        /// The address of this process, as seen by that peer.
        given: SocketAddr,
    },
}

/// The record of what one data directory of a peer has acknowledged to this node.
#[derive(Debug, Clone, Copy)]
struct PeerState {
    incarnation: Incarnation,
    /// The process that this node dialed most recently.
    process: Option<u64>,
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

impl Default for RollbackGuard {
    fn default() -> Self {
        Self {
            peers: Arc::default(),
            duplicate_timers: Arc::default(),
            rejection: watch::Sender::new(None),
        }
    }
}

// The member's end: this node detects that a peer was rolled back.
impl RollbackGuard {
    /// Fails with [`PeerRefusal::RolledBack`] if a peer's process started with less than the node
    /// has acknowledged. Records nothing, because a process that dials this node may be a copy.
    pub(crate) fn check_process(
        &self,
        peer: PeerIdentity,
        boot_info: BootInfo,
    ) -> Result<(), PeerRefusal> {
        // Without a record, a rolled-back node looks like a lagging one.
        let Some(state) = self.lock().get(&peer.node).copied() else {
            return Ok(());
        };
        // The record is about another data directory. The handshake checks incarnations.
        if state.incarnation != peer.incarnation {
            return Ok(());
        }
        state.check_process(peer.node, boot_info)
    }

    /// Checks a process that this node has dialed, and records it as the peer's current one.
    pub(super) fn register_process(
        &self,
        peer: PeerIdentity,
        boot_info: BootInfo,
    ) -> Result<(), PeerRefusal> {
        let mut all = self.lock();
        let state = peer_state(&mut all, peer);
        state.check_process(peer.node, boot_info)?;
        state.process = Some(boot_info.process);
        // Record only the vote. The last entry may never have been acknowledged to a leader, and
        // may still be truncated.
        state.raise_vote(boot_info.position.vote);
        Ok(())
    }

    /// Records that the peer granted a vote.
    pub(super) fn record_vote(&self, peer: PeerIdentity, vote: Vote) {
        let leadership = LeadershipFormat::from(*vote.leader_id());
        peer_state(&mut self.lock(), peer).raise_vote(Some(leadership));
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
        let state = peer_state(&mut all, peer);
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

/// Returns the peer's state. A new incarnation starts with no acknowledgments.
fn peer_state(all: &mut BTreeMap<NodeId, PeerState>, peer: PeerIdentity) -> &mut PeerState {
    let empty = PeerState {
        incarnation: peer.incarnation,
        process: None,
        promised: DurablePosition::default(),
        logged_loss: None,
    };
    let state = all.entry(peer.node).or_insert(empty);
    if state.incarnation != peer.incarnation {
        *state = empty;
    }
    state
}

impl PeerState {
    /// Fails if a process of the peer started from an earlier state of its disk.
    ///
    /// The check uses the position at startup. The position at connection time could be less than
    /// what the process has since acknowledged on another connection.
    fn check_process(&self, node: NodeId, boot_info: BootInfo) -> Result<(), PeerRefusal> {
        // This process has passed the check, and its acknowledgments have since moved past its
        // position at startup.
        if self.process == Some(boot_info.process) {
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

// The rejected end: this process learns from a member that it must exit.
impl RollbackGuard {
    /// Handles the refusal that ended this node's handshake, and signals if this process must exit.
    pub(super) fn record_refusal(&self, hello: &PeerHello, refusal: PeerRefusal, limits: Limits) {
        let own = hello.from.node;
        let reported_by = hello.to.node;
        match refusal {
            // A rolled-back node exits immediately, because it could vote twice.
            PeerRefusal::RolledBack { node, promised } if node == own => {
                self.reject(RejectedByPeer::RolledBack {
                    node,
                    reported_by,
                    promised,
                    holds: hello.boot_info.position,
                });
            }
            // A copy exits, and the member continues.
            PeerRefusal::DuplicateProcess {
                node,
                running,
                given,
            } if node == own => {
                // A restarted member looks like a copy until the peer notices that the previous
                // process is gone.
                let grace_period = limits.silence * DUPLICATE_SILENCE_TIMEOUTS;
                let rejected_for = self.add_duplicate_rejection(reported_by, limits);
                if rejected_for < grace_period {
                    debug!(
                        peer = %reported_by,
                        %running,
                        ?rejected_for,
                        ?grace_period,
                        "retrying, because a peer is connected to another process of this node"
                    );
                    return;
                }
                self.reject(RejectedByPeer::DuplicateProcess {
                    node,
                    reported_by,
                    running,
                    given,
                });
            }
            // A removed node exits immediately, because its id is never used again.
            PeerRefusal::Removed { node } if node == own => {
                self.reject(RejectedByPeer::Removed { node, reported_by });
            }
            // The refusal is about the peer, is temporary, or may come from a wrong address. The
            // link keeps dialing.
            _ => {}
        }
    }

    /// Records that a peer accepted this node's handshake, so it no longer takes this process for a
    /// copy.
    pub(super) fn record_acceptance(&self, by: NodeId) {
        let timer = self.duplicate_timers().remove(&by);
        if timer.is_some() {
            debug!(peer = %by, "peer no longer takes this process for a copy");
        }
    }

    /// Signals that this process must exit.
    pub(crate) fn reject(&self, reason: RejectedByPeer) {
        debug!(%reason, "this process must exit");
        self.rejection.send_replace(Some(reason));
    }

    /// Resolves when a peer reports that this process must stop acting as this node.
    pub(crate) async fn wait_for_rejection(&self) -> RejectedByPeer {
        let mut rejections = self.rejection.subscribe();
        loop {
            if let Some(rejection) = *rejections.borrow_and_update() {
                return rejection;
            }
            // `self` holds the sender, so the channel never closes.
            drop(rejections.changed().await);
        }
    }

    /// Records a peer's rejection of this process as a duplicate, and returns the total time for
    /// which it has rejected it.
    fn add_duplicate_rejection(&self, peer: NodeId, limits: Limits) -> Duration {
        let now = Instant::now();
        let mut timers = self.duplicate_timers();
        let timer = timers.entry(peer).or_insert(DuplicateTimer {
            total: Duration::ZERO,
            last_rejection: now,
        });
        // A long interval means a partition or a paused process, during which the peer rejected
        // nothing. It still counts in part, so that a copy on a slow link exits too.
        let interval = now.duration_since(timer.last_rejection);
        timer.total += interval.min(limits.silence);
        timer.last_rejection = now;
        timer.total
    }

    fn duplicate_timers(&self) -> MutexGuard<'_, BTreeMap<NodeId, DuplicateTimer>> {
        // No code panics while holding this lock.
        self.duplicate_timers.lock().ignore_poison()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use openraft::errors::NetworkError;

    use super::*;
    use crate::config::Timing;
    use crate::consensus::peer::messages::Purpose;
    use crate::consensus::tests::{fixed, id, incarnation, log_id, vote};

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

    fn at(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    /// Returns a handshake from node 1 to node 2.
    fn hello() -> PeerHello {
        PeerHello {
            purpose: Purpose::Calls,
            cluster: fixed(0xc1),
            from: PeerIdentity {
                node: id(1),
                incarnation: incarnation(1),
            },
            to: node_2(),
            boot_info: BootInfo::default(),
        }
    }

    fn booted_at(process: u64, vote: Vote, last: LogId) -> BootInfo {
        BootInfo {
            process,
            position: DurablePosition::new(Some(vote), Some(last)),
        }
    }

    #[test]
    fn peer_that_lost_acknowledged_entries_is_unreachable_but_lagging_peer_is_not() {
        let rollback_guard = RollbackGuard::default();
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
        let rollback_guard = RollbackGuard::default();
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
        let rollback_guard = RollbackGuard::default();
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
        let rollback_guard = RollbackGuard::default();
        let register_process = |boot_info| rollback_guard.register_process(node_2(), boot_info);
        rollback_guard.record_vote(node_2(), vote(4, 3));

        register_process(booted_at(1, vote(3, 1), log_id(1, 1, 90))).unwrap_err();
        register_process(booted_at(2, vote(4, 3), log_id(1, 1, 3))).unwrap();
    }

    #[test]
    fn restart_with_a_shorter_log_is_accepted_under_a_newer_vote() {
        let rollback_guard = RollbackGuard::default();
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
        let rollback_guard = RollbackGuard::default();
        rollback_guard
            .register_process(node_2(), booted_at(1, vote(2, 3), log_id(1, 1, 9)))
            .unwrap();

        rollback_guard
            .register_process(node_2(), booted_at(2, vote(2, 3), log_id(1, 1, 5)))
            .unwrap();
    }

    #[test]
    fn process_that_only_dialed_this_node_leaves_no_record() {
        let rollback_guard = RollbackGuard::default();
        let member = booted_at(1, vote(1, 1), log_id(1, 1, 3));
        rollback_guard.register_process(node_2(), member).unwrap();
        rollback_guard.record_vote(node_2(), vote(2, 1));

        let copy = booted_at(2, vote(9, 2), log_id(9, 2, 90));
        rollback_guard.check_process(node_2(), copy).unwrap();

        rollback_guard.check_process(node_2(), member).unwrap();
        let restarted = booted_at(3, vote(2, 1), log_id(1, 1, 3));
        rollback_guard.check_process(node_2(), restarted).unwrap();
    }

    /// Rejects the process as a duplicate after each of these intervals, which are in silence
    /// timeouts. Returns the reason why it must exit, if there is one.
    async fn reject_as_duplicate(
        rollback_guard: &RollbackGuard,
        intervals: &[u32],
    ) -> Option<RejectedByPeer> {
        let hello = hello();
        let limits: Limits = Timing::default().into();
        let refusal = PeerRefusal::DuplicateProcess {
            node: hello.from.node,
            running: at(1000),
            given: at(2000),
        };
        for &interval in intervals {
            tokio::time::advance(limits.silence * interval).await;
            rollback_guard.record_refusal(&hello, refusal, limits);
        }
        rollback_guard.wait_for_rejection().now_or_never()
    }

    #[tokio::test(start_paused = true)]
    async fn partition_between_duplicate_rejections_does_not_end_the_grace_period() {
        let guard = RollbackGuard::default();

        assert_eq!(reject_as_duplicate(&guard, &[0, 1, 100]).await, None);
        // A copy exits even if all its attempts are slow.
        assert!(reject_as_duplicate(&guard, &[100, 100]).await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn duplicate_rejection_is_fatal_only_after_the_grace_period() {
        let guard = RollbackGuard::default();

        let early = reject_as_duplicate(&guard, &[0, 1, 1, 1]).await;
        assert_eq!(
            early, None,
            "the previous process may have only just exited"
        );
        guard.record_acceptance(hello().to.node);
        let again = reject_as_duplicate(&guard, &[1, 1, 1, 1]).await;
        assert_eq!(again, None, "an accepted connection must reset the timer");

        let disowned = reject_as_duplicate(&guard, &[1]).await.unwrap();
        assert_eq!(
            disowned.to_string(),
            "node 1 is running twice: node 2 is connected to it at 127.0.0.1:1000, and this \
             process at 127.0.0.1:2000 uses the same data directory or a copy of it; leave this \
             process stopped, or stop the other one and move its data directory here"
        );
    }

    #[test]
    fn only_a_rollback_or_removal_of_this_node_is_immediately_fatal() {
        let promised = DurablePosition::default();
        let known = incarnation(5);
        let given = incarnation(1);
        let remote = fixed(0xc2);
        let local = fixed(0xc1);
        for (refusal, is_fatal) in [
            (
                PeerRefusal::RolledBack {
                    node: id(1),
                    promised,
                },
                true,
            ),
            (
                PeerRefusal::RolledBack {
                    node: id(2),
                    promised,
                },
                false,
            ),
            (PeerRefusal::Removed { node: id(1) }, true),
            (PeerRefusal::Removed { node: id(2) }, false),
            (
                PeerRefusal::OtherIncarnation {
                    node: id(1),
                    known,
                    given,
                },
                false,
            ),
            (PeerRefusal::OtherCluster { remote, local }, false),
            (PeerRefusal::SameNode { node: id(1) }, false),
        ] {
            let rollback_guard = RollbackGuard::default();

            rollback_guard.record_refusal(&hello(), refusal, Timing::default().into());

            let rejection = rollback_guard.wait_for_rejection().now_or_never();
            assert_eq!(rejection.is_some(), is_fatal, "{refusal}");
        }
    }

    #[test]
    fn new_incarnation_starts_without_acknowledgments() {
        let rollback_guard = RollbackGuard::default();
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
