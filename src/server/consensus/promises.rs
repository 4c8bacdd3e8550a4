//! What the other nodes have promised this one, and a node that does not keep it (I7, I12).
//!
//! A node that granted a vote or acknowledged an entry has it on its disk. So no later process with the same directory can
//! begin with less. One that does was given an older copy of it, or there are two copies: it would vote twice, or be counted
//! for entries that it lacks. Whoever was told more refuses it. So does whoever is connected to another process of that node:
//! of two copies that hold the same, both would vote. What nobody remembers who runs cannot be seen.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openraft::errors::{RPCError, Unreachable};
use openraft::raft::StreamAppendError;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use super::append::AppendResult;
use super::frame::Limits;
use super::handshake::{PeerHello, PeerIdentity, PeerRefusal};
#[cfg(test)]
use crate::planted::Bug;
use crate::server::formats::{LeadershipFormat, LogIdFormat};
use crate::server::store::RECOVERY_ADVICE;
use crate::server::types::{Incarnation, LogId, NodeId, TypeConfig, Vote};

/// What a directory holds of its promises.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DurablePosition {
    /// For whom it voted last.
    vote: Option<LeadershipFormat>,
    /// The last entry.
    last: Option<LogIdFormat>,
}

impl DurablePosition {
    /// By a vote and a log's last entry.
    pub(crate) fn new(vote: Option<Vote>, last: Option<LogId>) -> Self {
        Self {
            vote: vote.map(|vote| (*vote.leader_id()).into()),
            last: last.map(Into::into),
        }
    }

    /// Whether a directory that has promised the other can hold this. Under a newer vote entries may have been truncated by a
    /// leader; under the same one nobody takes back what was acknowledged.
    fn covers(self, other: Self) -> bool {
        other.vote < self.vote || (other.vote == self.vote && other.last <= self.last)
    }
}

impl fmt::Display for DurablePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.vote {
            Some(vote) => write!(f, "vote {vote}")?,
            None => f.write_str("no vote")?,
        }
        match self.last {
            Some(last) => write!(f, ", entries up to {last}", last = LogId::from(last)),
            None => f.write_str(", no entry"),
        }
    }
}

/// For so many times of silence a process that is new has to be refused for another one of its node before it ends: by then
/// nobody is connected any more to one that is gone.
const DUPLICATE_SILENCE_TIMEOUTS: u32 = 4;

/// With what a process began.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BootInfo {
    /// Another number for each process.
    pub(crate) process: u64,
    /// What its directory held.
    pub(crate) position: DurablePosition,
}

/// What all others have promised, and what they say of this node's promises. Clones are the same.
#[derive(Debug, Clone)]
pub(super) struct RollbackGuard {
    peers: Arc<Mutex<BTreeMap<NodeId, PeerState>>>,
    /// Since when a peer has refused this process for another one.
    duplicate_since: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
    rejection: watch::Sender<Option<RejectedByPeer>>,
}

/// A peer's word that this process must not be this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RejectedByPeer {
    /// Its directory is an older copy.
    #[error(
        "node {node} was given an older copy of its data directory, or there are two: it has promised node {reported_by} {promised}, \
         and this copy holds {holds}; {RECOVERY_ADVICE}"
    )]
    RolledBack {
        /// This node.
        node: NodeId,
        /// Whose word.
        reported_by: NodeId,
        /// What the directory has promised that peer.
        promised: DurablePosition,
        /// What it held when this process began.
        holds: DurablePosition,
    },
    /// It is no member any more.
    #[error(
        "node {node} was removed from its cluster, as node {reported_by} says: to have this machine serve again, start it with an empty \
         data directory and --join, and it becomes another node"
    )]
    Removed {
        /// This node.
        node: NodeId,
        /// Whose word: its own where its log says so.
        reported_by: NodeId,
    },
    /// Another process is this node.
    #[error(
        "node {node} runs twice: node {reported_by} is connected to it at {running}, and this process, at {given}, has the same data \
         directory or a copy of it; leave this one stopped, or stop the other one and move its directory here"
    )]
    DuplicateProcess {
        /// This node.
        node: NodeId,
        /// Whose word.
        reported_by: NodeId,
        /// Where the other process is.
        running: SocketAddr,
        /// Where this process is, as that peer sees it.
        given: SocketAddr,
    },
}

#[derive(Debug, Clone, Copy)]
struct PeerState {
    incarnation: Incarnation,
    /// Which was met last.
    process: Option<Process>,
    position: DurablePosition,
    logged_loss: Option<LostEntries>,
}

/// A process of a node. What it holds by now is not compared with what it began with.
#[derive(Debug, Clone, Copy)]
struct Process {
    number: u64,
    at: SocketAddr,
    connections: usize,
}

/// A connection for calls with a process that was met. As long as there is one, no other process of that node is.
#[derive(Debug)]
pub(crate) struct PeerProcessGuard {
    rollback_guard: RollbackGuard,
    peer: PeerIdentity,
    process: u64,
}

impl Drop for PeerProcessGuard {
    fn drop(&mut self) {
        let mut all = self.rollback_guard.lock();
        if let Some(promised) = all.get_mut(&self.peer.node)
            && promised.incarnation == self.peer.incarnation
            && let Some(process) = &mut promised.process
            && process.number == self.process
        {
            process.connections = process.connections.saturating_sub(1);
        }
    }
}

/// A running process that lacks what it acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "node {node} has lost entries: it acknowledged all up to {acknowledged}, and lacks {lacks}. It is sent nothing more. Stop it, \
     and do not start it with this directory again"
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
            duplicate_since: Arc::default(),
            rejection: watch::Sender::new(None),
        }
    }
}

impl RollbackGuard {
    /// Meets a node at this address, which says with what its process began.
    ///
    /// # Errors
    /// [`Refusal::RolledBack`] where its directory has promised more, and [`Refusal::Twice`] where there is a connection to
    /// another process of it.
    pub(super) fn register_process(
        &self,
        peer: PeerIdentity,
        boot_info: BootInfo,
        at: SocketAddr,
    ) -> Result<PeerProcessGuard, PeerRefusal> {
        let mut all = self.lock();
        let promised = peer_state(&mut all, peer);
        let previous = promised.process;
        let process = previous.filter(|process| process.number == boot_info.process);
        let known = process.is_some();
        #[cfg(test)]
        let known = known || Bug::WipedNodeVotes.is_injected();
        if !known {
            promised.admit(peer.node, boot_info.position, at)?;
        }
        promised.process = Some(Process {
            number: boot_info.process,
            at,
            connections: process.map_or(0, |process| process.connections) + 1,
        });
        Ok(PeerProcessGuard {
            rollback_guard: self.clone(),
            peer,
            process: boot_info.process,
        })
    }

    /// It granted a vote.
    pub(super) fn record_vote(&self, peer: PeerIdentity, vote: Vote) {
        peer_state(&mut self.lock(), peer).raise_vote(Some((*vote.leader_id()).into()));
    }

    /// Looks at its answer to an append under this vote. One that shows a loss becomes an error: openraft takes for granted
    /// that there is none, and ends the leader over it.
    pub(super) fn check_append_result(
        &self,
        peer: PeerIdentity,
        vote: Vote,
        result: AppendResult,
    ) -> AppendResult {
        let leadership = LeadershipFormat::from(*vote.leader_id());
        let mut all = self.lock();
        let promised = peer_state(&mut all, peer);
        match &result {
            Ok(Ok(Some(matching))) => {
                promised.raise_vote(Some(leadership));
                promised.acknowledge(leadership, *matching);
            }
            Ok(Err(StreamAppendError::Conflict(prev))) => {
                promised.check_conflict(peer.node, leadership, prev.index())?;
            }
            Ok(Ok(None) | Err(StreamAppendError::HigherVote(_))) | Err(_) => {}
        }
        result
    }

    /// A peer refused this node's call.
    pub(super) fn record_refusal(&self, hello: &PeerHello, refusal: PeerRefusal, limits: Limits) {
        let (own, reported_by) = (hello.from.node, hello.to.node);
        let disowned = match refusal {
            PeerRefusal::RolledBack { node, promised } if node == own => {
                RejectedByPeer::RolledBack {
                    node,
                    reported_by,
                    promised,
                    holds: hello.boot_info.position,
                }
            }
            PeerRefusal::DuplicateProcess {
                node,
                running,
                given,
            } if node == own => {
                let since = *self
                    .duplicate_since()
                    .entry(reported_by)
                    .or_insert_with(Instant::now);
                // A peer takes a moment to see that the process before this one is gone.
                if since.elapsed() < limits.silence * DUPLICATE_SILENCE_TIMEOUTS {
                    return;
                }
                RejectedByPeer::DuplicateProcess {
                    node,
                    reported_by,
                    running,
                    given,
                }
            }
            PeerRefusal::Removed { node } if node == own => {
                RejectedByPeer::Removed { node, reported_by }
            }
            _ => return,
        };
        self.rejection.send_replace(Some(disowned));
    }

    /// A peer took this node's call.
    pub(super) fn record_acceptance(&self, by: NodeId) {
        self.duplicate_since().remove(&by);
    }

    /// Resolves where a peer knows that this process must not be this node.
    pub(super) async fn wait_for_rejection(&self) -> RejectedByPeer {
        let mut own = self.rejection.subscribe();
        loop {
            if let Some(disowned) = *own.borrow_and_update() {
                return disowned;
            }
            // The sender is this very one.
            drop(own.changed().await);
        }
    }

    /// Forgets all but these.
    pub(super) fn retain(&self, keep: impl Fn(&NodeId) -> bool) {
        self.lock().retain(|id, _| keep(id));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerState>> {
        // Nothing panics while it is held.
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn duplicate_since(&self) -> MutexGuard<'_, BTreeMap<NodeId, Instant>> {
        // Nothing panics while it is held.
        self.duplicate_since
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// What this one has promised. Another incarnation has promised nothing.
fn peer_state(all: &mut BTreeMap<NodeId, PeerState>, peer: PeerIdentity) -> &mut PeerState {
    let unknown = PeerState {
        incarnation: peer.incarnation,
        process: None,
        position: DurablePosition::default(),
        logged_loss: None,
    };
    let promised = all.entry(peer.node).or_insert(unknown);
    if promised.incarnation != peer.incarnation {
        *promised = unknown;
    }
    promised
}

impl PeerState {
    /// Whether another process than the one before it may be this node.
    fn admit(
        &mut self,
        node: NodeId,
        holds: DurablePosition,
        at: SocketAddr,
    ) -> Result<(), PeerRefusal> {
        if !holds.covers(self.position) {
            let refusal = PeerRefusal::RolledBack {
                node,
                promised: self.position,
            };
            tracing::error!(peer = %node, error = %refusal, %holds, "peer refused");
            return Err(refusal);
        }
        let running = self.process.filter(|process| 0 < process.connections);
        if let Some(Process { at: running, .. }) = running {
            return Err(PeerRefusal::DuplicateProcess {
                node,
                running,
                given: at,
            });
        }
        // Its last entry may be one that no leader acknowledges.
        self.raise_vote(holds.vote);
        Ok(())
    }

    fn raise_vote(&mut self, vote: Option<LeadershipFormat>) {
        if self.position.vote < vote {
            self.position = DurablePosition { vote, last: None };
        }
    }

    fn acknowledge(&mut self, leadership: LeadershipFormat, matching: LogId) {
        if self.position.vote == Some(leadership) {
            self.position.last = self.position.last.max(Some(matching.into()));
        }
    }

    fn check_conflict(
        &mut self,
        node: NodeId,
        leadership: LeadershipFormat,
        lacks: u64,
    ) -> Result<(), RPCError<TypeConfig>> {
        let acknowledged = match self.position {
            DurablePosition {
                vote: Some(vote),
                last: Some(last),
            } if vote == leadership => LogId::from(last),
            _ => return Ok(()),
        };
        if acknowledged.index() < lacks {
            return Ok(());
        }
        let lost = LostEntries {
            node,
            acknowledged,
            lacks,
        };
        if self.logged_loss.replace(lost) != Some(lost) {
            tracing::error!("{lost}");
        }
        Err(Unreachable::new(&lost).into())
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use openraft::errors::NetworkError;

    use super::*;
    use crate::server::config::Timing;
    use crate::server::consensus::handshake::Purpose;
    use crate::server::consensus::tests::{fixed, id, incarnation, log_id, vote};

    fn conflict(index: u64) -> AppendResult {
        Ok(Err(StreamAppendError::Conflict(log_id(1, 1, index))))
    }

    fn matching(index: u64) -> AppendResult {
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

    /// From node 1.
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
            |result: AppendResult| rollback_guard.check_append_result(node_2(), vote(1, 1), result);

        // It has never acknowledged anything.
        assert_eq!(check(conflict(5)), conflict(5));
        assert_eq!(check(matching(7)), matching(7));
        // An older answer that comes late takes nothing back.
        assert_eq!(check(matching(6)), matching(6));
        assert_eq!(check(conflict(8)), conflict(8));
        let lost = check(conflict(7)).unwrap_err();

        assert!(matches!(lost, RPCError::Unreachable(_)), "{lost:?}");
        let expected = "node 2 has lost entries: it acknowledged all up to T1-N1.7, and lacks 7. It is sent nothing more";
        assert!(lost.to_string().contains(expected), "{lost}");
        let broken: AppendResult = Err(NetworkError::from_string("cut").into());
        assert!(check(broken).is_err());
        assert!(check(conflict(7)).is_err(), "it still has not");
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
        let register_process = |boot_info| {
            rollback_guard
                .register_process(node_2(), boot_info, at(1))
                .map(drop)
        };
        register_process(booted_at(1, vote(1, 1), log_id(1, 1, 3))).unwrap();
        assert!(
            rollback_guard
                .check_append_result(node_2(), vote(1, 1), matching(7))
                .is_ok()
        );

        // The same process connects again: it says with what it began, and has more by now.
        register_process(booted_at(1, vote(1, 1), log_id(1, 1, 3))).unwrap();
        let refused = register_process(booted_at(2, vote(1, 1), log_id(1, 1, 6))).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "node 2 was given an older copy of its data directory: it has promised vote T1-N1, entries up to T1-N1.7"
        );
        register_process(booted_at(3, vote(1, 1), log_id(1, 1, 7))).unwrap();
    }

    #[test]
    fn restart_with_an_older_vote_is_rejected() {
        let rollback_guard = RollbackGuard::default();
        let register_process = |boot_info| {
            rollback_guard
                .register_process(node_2(), boot_info, at(1))
                .map(drop)
        };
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

        // Its new leader had truncated what was not committed, and it ended before it was sent anything else.
        let boot_info = booted_at(1, vote(2, 3), log_id(1, 1, 5));

        rollback_guard
            .register_process(node_2(), boot_info, at(1))
            .unwrap();
    }

    #[test]
    fn unacknowledged_entries_may_be_truncated_between_restarts() {
        let rollback_guard = RollbackGuard::default();
        rollback_guard
            .register_process(node_2(), booted_at(1, vote(2, 3), log_id(1, 1, 9)), at(1))
            .unwrap();

        rollback_guard
            .register_process(node_2(), booted_at(2, vote(2, 3), log_id(1, 1, 5)), at(1))
            .unwrap();
    }

    #[test]
    fn second_process_is_rejected_while_the_first_is_connected() {
        let rollback_guard = RollbackGuard::default();
        let register_process = |process, port| {
            let boot_info = booted_at(process, vote(1, 1), log_id(1, 1, 3));
            rollback_guard.register_process(node_2(), boot_info, at(port))
        };
        let first = register_process(1, 1000).unwrap();
        let second = register_process(1, 1001).unwrap();
        drop(first);

        let refused = register_process(2, 2000).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "node 2 runs already, at 127.0.0.1:1001: the process at 127.0.0.1:2000 has the same data directory or a copy of it"
        );
        drop(second);
        let other = register_process(2, 2000).unwrap();
        // So it goes for the first, too.
        register_process(1, 1002).unwrap_err();
        drop(other);
        register_process(1, 1002).unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn duplicate_rejection_is_fatal_only_after_the_grace_period() {
        let rollback_guard = RollbackGuard::default();
        let (hello, limits) = (hello(), Timing::default().into());
        let refusal = PeerRefusal::DuplicateProcess {
            node: hello.from.node,
            running: at(1000),
            given: at(2000),
        };
        let refused = || rollback_guard.record_refusal(&hello, refusal, limits);
        let rejection = || rollback_guard.wait_for_rejection().now_or_never();

        refused();
        tokio::time::advance(limits.silence * DUPLICATE_SILENCE_TIMEOUTS / 2).await;
        refused();
        assert_eq!(rejection(), None, "the one before may have ended just now");
        rollback_guard.record_acceptance(hello.to.node);
        tokio::time::advance(limits.silence * DUPLICATE_SILENCE_TIMEOUTS / 2).await;
        refused();
        assert_eq!(rejection(), None, "it was taken meanwhile");
        tokio::time::advance(limits.silence * DUPLICATE_SILENCE_TIMEOUTS).await;
        refused();

        let disowned = rejection().unwrap();
        assert_eq!(
            disowned.to_string(),
            "node 1 runs twice: node 2 is connected to it at 127.0.0.1:1000, and this process, at 127.0.0.1:2000, has the \
             same data directory or a copy of it; leave this one stopped, or stop the other one and move its directory here"
        );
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
            .register_process(other, BootInfo::default(), at(1))
            .unwrap();
    }
}
