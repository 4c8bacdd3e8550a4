//! Judges the members, and the leader's own commits, by the entries that are acknowledged.
//!
//! Heartbeats prove too little. A member replies to them while its disk hangs, or while its network
//! loses every large packet. The leader therefore watches two kinds of position, and calls one
//! *stalled* if it does not move while entries wait: each member's last acknowledged entry, and the
//! commit index.
//!
//! A slow member is not stalled as long as it acknowledges anything or receives a snapshot. It is
//! *lagging* while it lacks an entry that has waited for as long as a stall takes.
//!
//! Invariant: these facts decide readiness, status and the choice of a leader. No guarantee of
//! safety depends on them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::sleep;

use super::handle::RaftHandle;
use super::peer::messages::{Connectivity, NodeStatus};
use crate::store::DiskState;
use crate::types::{Leadership, NodeId};

/// The interval between checks. Counting checks instead of time keeps a paused leader from blaming
/// its followers.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The number of intervals after which a position is stalled. They span 5 s, the default timeout of
/// a lease, so a quorum that is only slow still counts as working.
const STALL_INTERVALS: u32 = 10;
/// The number of intervals for a member to which a link is down. The cause is then known, and the
/// wait only covers a reconnection.
const UNLINKED_STALL_INTERVALS: u32 = 2;
/// The fsync time from which a member's disk may explain a stall. An entry can wait for earlier
/// writes and for a checkpoint before its own fsync.
const SLOW_FSYNC: Duration = Duration::from_secs(1);

/// The log positions in Raft's metrics at the leader. `None` is an empty log, or a member that has
/// acknowledged nothing to this leader.
#[derive(Debug, Clone)]
struct Positions {
    leadership: Leadership,
    last: Option<u64>,
    committed: Option<u64>,
    /// The last durable entry of each member, including the leader.
    matched: BTreeMap<NodeId, Option<u64>>,
}

/// A position, and the number of consecutive checks that found it unchanged while entries waited.
#[derive(Debug, Clone, Copy, Default)]
struct Standstill {
    position: Option<u64>,
    checks: u32,
}

impl Standstill {
    fn after_check(self, position: Option<u64>, last: Option<u64>) -> Self {
        let checks = if position >= last {
            0
        } else if position == self.position {
            self.checks.saturating_add(1)
        } else {
            1
        };
        Self { position, checks }
    }

    /// Returns whether it has lasted this many intervals, and has not ended since the last check.
    fn has_lasted(self, intervals: u32, position: Option<u64>) -> bool {
        self.checks > intervals && self.position == position
    }
}

/// The standstills under one leadership.
#[derive(Debug, Default)]
struct Standstills {
    leadership: Option<Leadership>,
    commit: Standstill,
    members: BTreeMap<NodeId, Standstill>,
    /// The end of the log at the latest checks, oldest first. They span `STALL_INTERVALS`.
    log_ends: VecDeque<u64>,
}

impl Standstills {
    /// Updates the standstills. Those of the `excused` members start again.
    fn check(&mut self, now: &Positions, excused: &BTreeSet<NodeId>) {
        if self.leadership != Some(now.leadership) {
            *self = Self {
                leadership: Some(now.leadership),
                ..Self::default()
            };
        }
        self.commit = self.commit.after_check(now.committed, now.last);
        let members = now.matched.iter();
        let members = members.filter(|(id, _)| !excused.contains(id));
        let members = members.map(|(id, matched)| {
            let before = self.members.get(id).copied().unwrap_or_default();
            (*id, before.after_check(*matched, now.last))
        });
        self.members = members.collect();
        if self.overdue_entry().is_some() {
            self.log_ends.pop_front();
        }
        self.log_ends.extend(now.last);
    }

    /// Returns the end that the log had `STALL_INTERVALS` ago, if this leadership is that old.
    fn overdue_entry(&self) -> Option<u64> {
        let checks = u32::try_from(self.log_ends.len()).unwrap_or(u32::MAX);
        self.log_ends
            .front()
            .copied()
            .filter(|_| checks > STALL_INTERVALS)
    }

    fn lagging_members(&self, now: &Positions) -> BTreeSet<NodeId> {
        let overdue = self.overdue_entry();
        let lagging = now
            .matched
            .iter()
            .filter(|(_, matched)| **matched < overdue);
        lagging.map(|(id, _)| *id).collect()
    }

    fn stalled_members(&self, now: &Positions, unlinked: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let stalled = now.matched.iter().filter(|(id, matched)| {
            let intervals = if unlinked.contains(id) {
                UNLINKED_STALL_INTERVALS
            } else {
                STALL_INTERVALS
            };
            let standstill = self.members.get(id);
            standstill.is_some_and(|standstill| standstill.has_lasted(intervals, **matched))
        });
        stalled.map(|(id, _)| *id).collect()
    }
}

/// The state of a member's disk in the latest poll.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DiskSpeed {
    Normal,
    Slow,
    Stalled,
}

/// The observations from which a node judges replication.
#[derive(Debug, Default)]
pub(super) struct ReplicationWatch {
    standstills: Mutex<Standstills>,
    disks: Mutex<BTreeMap<NodeId, DiskSpeed>>,
    /// The members to which each member could not connect in the latest poll, if it replied.
    unreachable_from: Mutex<BTreeMap<NodeId, BTreeSet<NodeId>>>,
}

impl ReplicationWatch {
    /// Records the disks of the members that replied to a poll.
    pub(super) fn record_poll<'a>(&self, polled: impl Iterator<Item = (NodeId, &'a NodeStatus)>) {
        let speed = |status: &NodeStatus| {
            let fsync = Duration::from_micros(status.load.sync_us.unwrap_or(0));
            match status.disk {
                DiskState::Stuck => DiskSpeed::Stalled,
                _ if fsync >= SLOW_FSYNC => DiskSpeed::Slow,
                _ => DiskSpeed::Normal,
            }
        };
        *self.disks.lock().ignore_poison() = polled.map(|(id, it)| (id, speed(it))).collect();
    }

    /// Records the connections of the members that replied to a poll.
    pub(super) fn record_connections(&self, reports: &[(NodeId, Connectivity)]) {
        let reports = reports.iter().map(|(id, it)| (*id, it.unreachable.clone()));
        *self.unreachable_from.lock().ignore_poison() = reports.collect();
    }

    /// Returns the members that reported a stalled disk in the latest poll.
    pub(super) fn stalled_disks(&self) -> BTreeSet<NodeId> {
        self.select_disks(|speed| speed == DiskSpeed::Stalled)
    }

    fn select_disks(&self, condition: impl Fn(DiskSpeed) -> bool) -> BTreeSet<NodeId> {
        let disks = self.disks.lock().ignore_poison();
        let selected = disks.iter().filter(|(_, speed)| condition(**speed));
        selected.map(|(id, _)| *id).collect()
    }

    fn standstills(&self) -> MutexGuard<'_, Standstills> {
        self.standstills.lock().ignore_poison()
    }
}

/// The leader's knowledge of the other members while its commits are stalled.
#[derive(Debug)]
struct Evidence {
    stalled: BTreeSet<NodeId>,
    slow_disks: BTreeSet<NodeId>,
    /// The members that the leader can call.
    reachable: BTreeSet<NodeId>,
    /// The members to which each member cannot connect, if it has reported them.
    unreachable_from: BTreeMap<NodeId, BTreeSet<NodeId>>,
}

impl Evidence {
    /// Returns the members that might acknowledge the entries of another leader.
    fn members_that_may_commit(&self, now: &Positions) -> BTreeSet<NodeId> {
        let members = now.matched.keys().copied();
        members.filter(|id| self.may_commit(*id, now)).collect()
    }

    fn may_commit(&self, id: NodeId, now: &Positions) -> bool {
        // A quorum that included the leader would elect it again, because its log is the longest.
        if id == now.leadership.node_id {
            return false;
        }
        // Another leader would have to wait for the same disk.
        if self.slow_disks.contains(&id) {
            return false;
        }
        // The member is catching up, and another leader would restart its snapshot.
        if now.matched.get(&id) < Some(&now.last) && !self.stalled.contains(&id) {
            return false;
        }
        !self.is_down(id)
    }

    /// Returns whether neither the leader nor any member that it reaches can connect to this
    /// member. The leader's own connections cannot tell a crash from a partition or a firewall.
    fn is_down(&self, id: NodeId) -> bool {
        if self.reachable.contains(&id) {
            return false;
        }
        let confirms = |witness| {
            let report = self.unreachable_from.get(witness);
            report.is_some_and(|unreachable| unreachable.contains(&id))
        };
        !self.reachable.is_empty() && self.reachable.iter().all(confirms)
    }
}

/// The leader's judgment of its replication. A node that does not lead has the default.
#[derive(Debug, Default)]
pub(super) struct Replication {
    /// The members that have stopped acknowledging the entries that wait for them.
    pub(super) stalled: BTreeSet<NodeId>,
    /// The members that lack an entry which has waited for seconds.
    pub(super) lagging: BTreeSet<NodeId>,
    pub(super) commits: Commits,
}

/// The state of the leader's commits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Commits {
    /// The log is idle, or its entries have not waited for long.
    #[default]
    Working,
    /// Every quorum of the other voters needs one that is down, has a slow disk or is catching up.
    /// Another leader would have to wait for that voter too.
    StalledForAnyLeader,
    /// The other voters may form a quorum that works.
    StalledForThisLeader,
}

impl RaftHandle {
    /// Checks the positions whenever this node is the leader, and the paths to the peers whenever
    /// its entries wait for a commit. Runs until the node stops.
    pub(super) async fn watch_replication(self: Arc<Self>) {
        let mut down = BTreeSet::new();
        let mut applied = Standstill::default();
        loop {
            sleep(CHECK_INTERVAL).await;
            applied = self.check_applied(applied);
            // If large packets are lost, each candidate must know its paths before the election.
            if applied.checks > 1 {
                self.peers().request_path_checks();
            }
            let reachability = self.peers().reachability().into_iter();
            let down_now = reachability.filter_map(|(id, is_up)| (!is_up).then_some(id));
            let was_down = mem::replace(&mut down, down_now.collect());
            let Some(positions) = self.positions() else {
                continue;
            };
            // A transfer over a failed path makes no progress, although it has not timed out yet.
            let receiving = &self.peers().receiving_snapshot() & &self.peers().linked();
            // A member that has just returned has had no time to acknowledge anything.
            let returned = &was_down - &down;
            let mut standstills = self.replication_watch().standstills();
            standstills.check(&positions, &(&receiving | &returned));
        }
    }

    /// Updates the standstill of the last entry that this node has applied.
    fn check_applied(&self, applied: Standstill) -> Standstill {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let position = metrics.last_applied.map(|entry| entry.index());
        applied.after_check(position, metrics.last_log_index)
    }

    /// Judges the members and the commits.
    pub(super) fn replication(&self) -> Replication {
        let Some(now) = self.positions() else {
            return Replication::default();
        };
        let unlinked = self.peers().unlinked();
        let standstills = self.replication_watch().standstills();
        if standstills.leadership != Some(now.leadership) {
            return Replication::default();
        }
        let stalled = standstills.stalled_members(&now, &unlinked);
        let mut lagging = standstills.lagging_members(&now);
        // The leader has every entry, even if its disk is behind.
        lagging.remove(&self.node());
        let commit = standstills.commit;
        drop(standstills);
        let commits = self.judge_commits(&now, commit, &stalled);
        Replication {
            stalled,
            lagging,
            commits,
        }
    }

    fn judge_commits(
        &self,
        now: &Positions,
        commit: Standstill,
        stalled: &BTreeSet<NodeId>,
    ) -> Commits {
        let members = || now.matched.keys().copied();
        // If the stalled members leave no quorum, there is nothing more to wait for.
        let intervals = if self.is_quorum(&members().filter(|id| !stalled.contains(id)).collect()) {
            STALL_INTERVALS
        } else {
            UNLINKED_STALL_INTERVALS
        };
        if !commit.has_lasted(intervals, now.committed) {
            return Commits::Working;
        }
        let watch = self.replication_watch();
        let evidence = Evidence {
            stalled: stalled.clone(),
            slow_disks: watch.select_disks(|speed| speed != DiskSpeed::Normal),
            reachable: self.peers().reachable(),
            unreachable_from: watch.unreachable_from.lock().ignore_poison().clone(),
        };
        if self.is_quorum(&evidence.members_that_may_commit(now)) {
            Commits::StalledForThisLeader
        } else {
            Commits::StalledForAnyLeader
        }
    }

    /// Returns the positions, or `None` if this node is not the leader.
    fn positions(&self) -> Option<Positions> {
        let leadership = self.leadership()?;
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref()?.iter();
        let matched = matched.map(|(id, matched)| (*id, matched.map(|entry| entry.index())));
        Some(Positions {
            leadership,
            last: metrics.last_log_index,
            committed: metrics.cluster_committed.map(|entry| entry.index()),
            matched: matched.collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId as _;

    use super::*;
    use crate::consensus::handle::is_quorum;

    const FOLLOWER: u64 = 2;

    fn positions(term: u64, matched: u64, last: u64) -> Positions {
        Positions {
            leadership: Leadership::new(term, NodeId::from(1)),
            last: Some(last),
            committed: Some(last),
            matched: [(FOLLOWER.into(), Some(matched))].into(),
        }
    }

    /// Returns the number of the first of 30 checks after which the follower is stalled.
    fn first_stall(
        at_check: impl Fn(u64) -> Positions,
        unlinked: &[u64],
        receiving_snapshot: &[u64],
    ) -> Option<u64> {
        let set = |ids: &[u64]| ids.iter().copied().map(NodeId::from).collect();
        let mut standstills = Standstills::default();
        (1..=30).find(|check| {
            let now = at_check(*check);
            standstills.check(&now, &set(receiving_snapshot));
            !standstills.stalled_members(&now, &set(unlinked)).is_empty()
        })
    }

    #[test]
    fn member_is_stalled_if_it_acknowledges_nothing_while_entries_wait() {
        let one_behind = |_| positions(1, 7, 8);

        assert_eq!(first_stall(one_behind, &[], &[]), Some(11));
        assert_eq!(first_stall(one_behind, &[FOLLOWER], &[]), Some(3));
    }

    #[test]
    fn idle_slow_and_snapshot_receiving_members_are_not_stalled() {
        let idle = |_| positions(1, 7, 7);
        let slow = |check| positions(1, check / 10, 100);
        let far_behind = |_| positions(1, 7, 100_000);

        assert_eq!(first_stall(idle, &[FOLLOWER], &[]), None);
        assert_eq!(first_stall(slow, &[], &[]), None);
        assert_eq!(first_stall(far_behind, &[], &[FOLLOWER]), None);
    }

    #[test]
    fn member_is_lagging_while_it_lacks_an_entry_from_5_seconds_ago() {
        let is_lagging = |checks_behind: u64| {
            let mut standstills = Standstills::default();
            let at_check = |check: u64| positions(1, check.saturating_sub(checks_behind), check);
            for check in 1..=30 {
                standstills.check(&at_check(check), &BTreeSet::new());
            }
            !standstills.lagging_members(&at_check(30)).is_empty()
        };

        assert_eq!([0, 10, 11].map(is_lagging), [false, false, true]);
    }

    /// The state of a follower while the leader's commits are stalled.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Follower {
        Healthy,
        /// It is healthy, but has not reported its connections.
        Unreported,
        SlowDisk,
        CatchingUp,
        /// It replies to calls, but the leader's entries do not reach it.
        LosingEntries,
        /// The other followers can connect to it, but the leader cannot.
        Partitioned,
        /// Its process has exited, or its machine is gone.
        Dead,
    }

    /// Returns whether these followers might form a working quorum without their leader.
    fn may_replace_leader(followers: &[Follower]) -> bool {
        use Follower::*;
        let numbered = || (2..).map(NodeId::from).zip(followers);
        let those = |states: &[Follower]| -> BTreeSet<NodeId> {
            let selected = numbered().filter(|(_, state)| states.contains(state));
            selected.map(|(id, _)| id).collect()
        };
        let up_to_date = those(&[Healthy, Unreported]);
        let matched = numbered().map(|(id, _)| (id, Some(7 + u64::from(up_to_date.contains(&id)))));
        let now = Positions {
            matched: matched.chain([(1.into(), Some(8))]).collect(),
            ..positions(1, 7, 8)
        };
        let reporting = those(&[Healthy, SlowDisk, CatchingUp, LosingEntries]);
        let evidence = Evidence {
            stalled: those(&[SlowDisk, LosingEntries, Partitioned, Dead]),
            slow_disks: those(&[SlowDisk]),
            reachable: &reporting | &those(&[Unreported]),
            unreachable_from: reporting.iter().map(|id| (*id, those(&[Dead]))).collect(),
        };
        let voters = now.matched.keys().copied().collect();
        is_quorum(&evidence.members_that_may_commit(&now), &[voters])
    }

    #[test]
    fn stalled_leader_gives_way_only_if_the_other_voters_might_commit() {
        use Follower::*;
        let stays: [&[Follower]; 8] = [
            &[SlowDisk, SlowDisk],
            &[CatchingUp, Partitioned],
            &[SlowDisk, Dead],
            &[LosingEntries, Dead],
            &[SlowDisk, SlowDisk, SlowDisk, Healthy],
            &[SlowDisk, Healthy, Dead, Dead],
            &[CatchingUp, Healthy, Dead, Dead],
            &[SlowDisk, Healthy, Partitioned, Dead],
        ];
        let gives_way: [&[Follower]; 6] = [
            &[LosingEntries, LosingEntries],
            &[Healthy, Partitioned],
            &[Partitioned, Partitioned],
            &[SlowDisk, Healthy, Partitioned, Partitioned],
            &[LosingEntries, LosingEntries, Healthy, Dead],
            // The follower without a report may reach the other two.
            &[SlowDisk, Unreported, Dead, Dead],
        ];

        for followers in stays {
            assert!(!may_replace_leader(followers), "{followers:?}");
        }
        for followers in gives_way {
            assert!(may_replace_leader(followers), "{followers:?}");
        }
    }

    #[test]
    fn new_leadership_restarts_the_wait() {
        let reelected = |check| positions(if check <= 5 { 1 } else { 2 }, 7, 8);

        assert_eq!(first_stall(reelected, &[], &[]), Some(16));
    }

    #[test]
    fn acknowledgment_ends_a_stall_before_the_next_check() {
        let mut standstills = Standstills::default();
        let none = BTreeSet::new();
        for _ in 0..=STALL_INTERVALS {
            standstills.check(&positions(1, 7, 9), &none);
        }

        let stalled = |matched| standstills.stalled_members(&positions(1, matched, 9), &none);

        assert_eq!([7, 8].map(|matched| stalled(matched).len()), [1, 0]);
    }
}
