//! The rule for whether a voter is available, which means that it counts toward a quorum, and for
//! which voters the cluster can lose.
//!
//! Nodes and the command line apply this rule to the same facts, so their decisions agree. A voter
//! is available if it responds, its disk is not stalled, it acknowledges entries and it has caught up
//! with the leader. A response alone is not enough, because a node can reply to heartbeats while no
//! entry reaches its disk. A voter with a full disk is available: it stops proposing writes, but
//! still replicates them.
//!
//! A voter whose status reply is *late* has shown no fault, but has not confirmed its state either.
//! A report counts it as available. A decision that relies on the voter does not.

mod verdict;

pub use self::verdict::{judge, quorum_loss};
use crate::wire::{ClusterBody, MemberBody, MemberDisk, MemberRole, PeerConnectionFailureBody};

/// The maximum lag, in entries, of a member that has caught up. It is far above the lag of a busy
/// or distant follower, and takes only a few round trips to replicate. A member with a higher lag
/// is unavailable. The alert `HighwaterFollowerLagging` has the same threshold.
/// Test: `member_is_available_if_it_responds_writes_and_has_caught_up`.
pub const LAG_MAX: u64 = 5_000;

/// The number of the leader's entries that a member lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lag {
    /// The observer has no leader's log to compare the member with.
    Unmeasured,
    /// The member has acknowledged no entry to the current leader.
    Unknown,
    /// The member lacks this many entries.
    Entries(u64),
    /// The member lacks entries that the leader has purged, so it must install a snapshot.
    Snapshot,
    /// The member lacks an entry that has waited for seconds, however few entries it lacks.
    Overdue,
    /// The member has stopped acknowledging the entries that wait for it, however few they are.
    Stalled,
}

impl Lag {
    /// Returns the lag of a member that lacks `missing` entries, if the leader's log holds
    /// `retained` entries.
    pub fn behind_leader(missing: Option<u64>, retained: Option<u64>) -> Self {
        let Some(missing) = missing else {
            return Self::Unknown;
        };
        if retained.is_some_and(|retained| retained < missing) {
            return Self::Snapshot;
        }
        Self::Entries(missing)
    }
}

/// The reason why a member is unavailable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The member did not respond.
    Unreachable,
    /// A write of the member has been pending for several seconds.
    StalledDisk,
    /// The member responds, but has stopped acknowledging entries.
    StalledReplication,
    /// A commit that needs the member would have to wait for earlier entries.
    CatchingUp,
    /// The member is in contact, but its status reply has not arrived in time.
    Late,
}

impl Failure {
    /// Returns a member's failure, or `None` if it is available. `disk` is `None` if the member did
    /// not respond.
    pub fn of(disk: Option<MemberDisk>, lag: Lag) -> Option<Self> {
        let Some(disk) = disk else {
            return Some(Self::Unreachable);
        };
        if disk == MemberDisk::Stuck {
            return Some(Self::StalledDisk);
        }
        match lag {
            Lag::Unmeasured | Lag::Entries(..=LAG_MAX) => None,
            Lag::Stalled => Some(Self::StalledReplication),
            Lag::Unknown | Lag::Entries(_) | Lag::Snapshot | Lag::Overdue => Some(Self::CatchingUp),
        }
    }

    /// Returns the words that follow "node N".
    pub fn text(self) -> &'static str {
        match self {
            Self::Unreachable => "is unreachable",
            Self::StalledDisk => "has a stalled disk",
            Self::StalledReplication => "has stopped acknowledging log entries",
            Self::CatchingUp => "is catching up",
            Self::Late => "has not reported its status in time",
        }
    }
}

/// The members in a node's response, with the faults between them.
#[derive(Debug, Clone, Copy)]
pub struct Members<'a> {
    /// All members, including learners.
    pub list: &'a [MemberBody],
    /// The ids of the members that have stopped acknowledging entries.
    pub stalled: &'a [u64],
    /// The ids of the members that lack an entry which has waited for seconds.
    pub lagging: &'a [u64],
    /// The ids of the members that have not replied in time, but are in contact.
    pub late: &'a [u64],
    /// The running members to which others cannot connect.
    pub failed_connections: &'a [PeerConnectionFailureBody],
}

impl<'a> Members<'a> {
    /// Returns the members of a cluster's status.
    pub fn of(status: &'a ClusterBody) -> Self {
        Self {
            list: &status.members,
            stalled: &status.stalled_members,
            lagging: &status.lagging_members,
            late: &status.late_members,
            failed_connections: &status.peer_connection_failures,
        }
    }

    /// Returns the members of a plain list, which shows only each member's own faults. Use
    /// [`Members::of`] for a result that promises anything to an operator.
    pub fn listed(list: &'a [MemberBody]) -> Self {
        Self {
            list,
            stalled: &[],
            lagging: &[],
            late: &[],
            failed_connections: &[],
        }
    }

    /// Returns the failure of one of these members, or `None` if it is available.
    pub fn failure(self, member: &MemberBody) -> Option<Failure> {
        let is_late = self.late.contains(&member.id);
        // A field that is null shows no failure.
        let is_running = is_late || member.reachable != Some(false);
        let disk = is_running.then(|| member.disk.unwrap_or(MemberDisk::Fit));
        let Some(leader) = self.leader() else {
            return Failure::of(disk, Lag::Unmeasured);
        };
        let lag = if self.stalled.contains(&member.id) {
            Lag::Stalled
        } else if self.lagging.contains(&member.id) {
            Lag::Overdue
        } else if is_late && member.lag.is_none() {
            // The late reply may be that of the leader, which measures the lag.
            Lag::Unmeasured
        } else {
            Lag::behind_leader(member.lag, leader.log_entries)
        };
        Failure::of(disk, lag).or(is_late.then_some(Failure::Late))
    }

    /// Returns the failure of a node, or `None` if it is an available member.
    pub fn failure_of(self, node: u64) -> Option<Failure> {
        let member = self.list.iter().find(|member| member.id == node);
        member.map_or(Some(Failure::Unreachable), |member| self.failure(member))
    }

    /// Returns the voters among these members.
    pub fn voters(self) -> Voters {
        let voters = self.list.iter().filter(|it| it.role != MemberRole::Learner);
        self.as_voters(voters.map(|voter| voter.id))
    }

    /// Returns the voters of a membership in which exactly these nodes vote.
    pub fn as_voters(self, nodes: impl Iterator<Item = u64>) -> Voters {
        let voters: Voters = nodes.map(|id| (id, self.failure_of(id))).collect();
        let failed = self.failed_connections.iter().flat_map(|failure| {
            let sources = failure.unreachable_from.iter();
            sources.map(|from| (*from, failure.node))
        });
        voters.with_connections(self.leader().map(|leader| leader.id), failed)
    }

    fn leader(self) -> Option<&'a MemberBody> {
        self.list.iter().find(|it| it.role == MemberRole::Leader)
    }
}

/// A set of voters, and the connections that fail between them.
#[derive(Debug, Clone)]
pub struct Voters {
    /// Each voter's id and failure.
    failures: Vec<(u64, Option<Failure>)>,
    leader: Option<u64>,
    /// The node that opens each failed connection, and its target.
    failed_connections: Vec<(u64, u64)>,
}

impl FromIterator<(u64, Option<Failure>)> for Voters {
    fn from_iter<I: IntoIterator<Item = (u64, Option<Failure>)>>(voters: I) -> Self {
        Self {
            failures: voters.into_iter().collect(),
            leader: None,
            failed_connections: Vec::new(),
        }
    }
}

impl Voters {
    /// Adds the leader, and the failed connections as pairs of their source and their target.
    fn with_connections(
        self,
        leader: Option<u64>,
        failed: impl Iterator<Item = (u64, u64)>,
    ) -> Self {
        Self {
            leader,
            failed_connections: failed.collect(),
            ..self
        }
    }

    /// Counts the voters whose reply is late as available, as a report does.
    #[must_use]
    pub fn counting_late(mut self) -> Self {
        for (_, failure) in &mut self.failures {
            failure.take_if(|failure| *failure == Failure::Late);
        }
        self
    }

    /// Returns the number of voters.
    pub fn count(&self) -> usize {
        self.failures.len()
    }

    /// Returns the number of voters that form a quorum.
    pub fn quorum(&self) -> usize {
        self.count() / 2 + 1
    }

    /// Returns the number of voters that responded.
    pub fn reachable(&self) -> usize {
        let silent = self.failed_with(Failure::Unreachable).count();
        let late = self.failed_with(Failure::Late).count();
        self.count() - silent - late
    }

    /// Returns the ids of the available voters.
    pub fn available(&self) -> impl Iterator<Item = u64> {
        let available = self
            .failures
            .iter()
            .filter(|(_, failure)| failure.is_none());
        available.map(|(id, _)| *id)
    }

    /// Returns the ids and failures of the unavailable voters.
    pub fn failed(&self) -> impl Iterator<Item = (u64, Failure)> {
        self.failures
            .iter()
            .filter_map(|(id, it)| Some((*id, (*it)?)))
    }

    /// Returns the ids of the voters with this failure.
    pub fn failed_with(&self, failure: Failure) -> impl Iterator<Item = u64> {
        self.failed()
            .filter_map(move |(id, it)| (it == failure).then_some(id))
    }

    /// Returns whether the available voters form a quorum.
    pub fn has_quorum(&self) -> bool {
        self.available().count() >= self.quorum()
    }

    /// Returns how many more voters can fail, whichever they are, or `None` if the quorum is lost.
    pub fn spare(&self) -> Option<usize> {
        let available: Vec<u64> = self.available().collect();
        let most = available.len().checked_sub(self.quorum())?;
        if self.failed_connections.is_empty() {
            return Some(most);
        }
        let is_tolerated = |losses: &usize| {
            let remainders = subsets(&available, available.len() - losses);
            remainders.iter().all(|remaining| self.can_grant(remaining))
        };
        Some((1..=most).take_while(is_tolerated).count())
    }

    /// Returns whether the cluster keeps granting without this node.
    pub fn can_lose(&self, node: u64) -> bool {
        self.can_grant(&Vec::from_iter(self.available().filter(|id| *id != node)))
    }

    /// Returns whether this voter is available, and connected to a quorum of available voters.
    pub fn can_lead(&self, node: u64) -> bool {
        self.can_lead_among(node, &Vec::from_iter(self.available()))
    }

    fn can_lead_among(&self, node: u64, voters: &[u64]) -> bool {
        let connected = voters
            .iter()
            .filter(|other| self.are_connected(node, **other));
        voters.contains(&node) && connected.count() >= self.quorum()
    }

    /// Returns whether these available voters are sure to have a leader that commits.
    fn can_grant(&self, voters: &[u64]) -> bool {
        // The leader keeps its role while it is connected to a quorum.
        if self
            .leader
            .is_some_and(|leader| self.can_lead_among(leader, voters))
        {
            return true;
        }
        // An election needs more. Any voter may have the longest log, and the others cannot win its
        // vote, so all voters of a quorum must be connected to each other.
        let quorums = subsets(voters, self.quorum());
        let is_connected =
            |quorum: &Vec<u64>| quorum.iter().all(|id| self.can_lead_among(*id, quorum));
        quorums.iter().any(is_connected)
    }

    fn are_connected(&self, one: u64, other: u64) -> bool {
        let failed = &self.failed_connections;
        !failed.contains(&(one, other)) && !failed.contains(&(other, one))
    }
}

/// Returns all subsets of this size.
fn subsets(ids: &[u64], size: usize) -> Vec<Vec<u64>> {
    if size == 0 {
        return vec![Vec::new()];
    }
    let Some((first, rest)) = ids.split_first().filter(|_| size <= ids.len()) else {
        return Vec::new();
    };
    let mut all = subsets(rest, size - 1);
    for subset in &mut all {
        subset.push(*first);
    }
    all.extend(subsets(rest, size));
    all
}

#[cfg(test)]
mod tests {
    use super::Failure::{CatchingUp, StalledDisk, StalledReplication, Unreachable};
    use super::*;
    use crate::wire::MemberDisk::{Fit, Full, Stuck};

    #[test]
    fn member_is_available_if_it_responds_writes_and_has_caught_up() {
        for (disk, lag, expected) in [
            (Some(Fit), Lag::Entries(LAG_MAX), None),
            (Some(Fit), Lag::Unmeasured, None),
            (Some(Full), Lag::Entries(0), None),
            (None, Lag::Entries(0), Some(Unreachable)),
            (Some(Stuck), Lag::Entries(0), Some(StalledDisk)),
            (Some(Fit), Lag::Overdue, Some(CatchingUp)),
            (Some(Stuck), Lag::Stalled, Some(StalledDisk)),
            (Some(Fit), Lag::Stalled, Some(StalledReplication)),
            (Some(Fit), Lag::Entries(LAG_MAX + 1), Some(CatchingUp)),
            (
                Some(Fit),
                Lag::behind_leader(None, Some(9)),
                Some(CatchingUp),
            ),
            (Some(Fit), Lag::behind_leader(Some(9), Some(9)), None),
            (
                Some(Fit),
                Lag::behind_leader(Some(9), Some(8)),
                Some(CatchingUp),
            ),
        ] {
            assert_eq!(Failure::of(disk, lag), expected, "{disk:?}, {lag:?}");
        }
    }

    #[test]
    fn only_available_voters_are_spare() {
        let spare = |failures: &[Option<Failure>]| {
            let voters: Voters = (1..).zip(failures.iter().copied()).collect();
            voters.spare()
        };

        assert_eq!(spare(&[None, None, None]), Some(1));
        assert_eq!(spare(&[None, None, Some(CatchingUp)]), Some(0));
        assert_eq!(spare(&[None, Some(StalledDisk), Some(Unreachable)]), None);
        assert_eq!(spare(&[]), None);
    }

    /// Returns this many available voters, of which node 1 leads.
    fn connected_except(count: u64, failed: &[(u64, u64)]) -> Voters {
        let voters: Voters = (1..=count).map(|id| (id, None)).collect();
        voters.with_connections(Some(1), failed.iter().copied())
    }

    #[test]
    fn loss_is_tolerated_only_if_a_connected_quorum_remains() {
        for (count, failed, losable, spare) in [
            (3, &[(2, 3)][..], &[2, 3][..], 0),
            (3, &[(1, 2)], &[1, 2], 0),
            (5, &[(4, 5)], &[1, 2, 3, 4, 5], 1),
            // Without the leader, only node 2 reaches a quorum, and its log may be stale.
            (5, &[(3, 4), (4, 5), (5, 3)], &[2, 3, 4, 5], 0),
        ] {
            let voters = connected_except(count, failed);

            let found: Vec<u64> = (1..=count).filter(|id| voters.can_lose(*id)).collect();

            assert_eq!(found, losable, "{failed:?}");
            assert_eq!(voters.spare(), Some(spare), "{failed:?}");
        }
    }
}
