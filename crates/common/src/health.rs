//! The rule for whether a voter is available, which means that it counts toward a quorum.
//!
//! Nodes and the command line apply this rule to the same facts, so their decisions agree. A voter
//! is available if it responds, its disk is not stalled and it has caught up with the leader. A
//! response alone is not enough, because a node replies to heartbeats while its writes are pending.
//! A voter with a full disk is available: it stops proposing writes, but still replicates them.

use crate::wire::{MemberBody, MemberDisk, MemberRole};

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
    /// A commit that needs the member would have to wait for earlier entries.
    CatchingUp,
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
            Lag::Unknown | Lag::Entries(_) | Lag::Snapshot => Some(Self::CatchingUp),
        }
    }

    /// Returns the failure of `member`, which is one of `members`.
    pub fn of_member(member: &MemberBody, members: &[MemberBody]) -> Option<Self> {
        // Without a leader, a node of release 0.1.0 reports neither field, so no failure is known.
        let has_responded = member.reachable != Some(false);
        let disk = has_responded.then(|| member.disk.unwrap_or(MemberDisk::Fit));
        let leader = members.iter().find(|it| it.role == MemberRole::Leader);
        let lag = leader.map_or(Lag::Unmeasured, |leader| {
            Lag::behind_leader(member.lag, leader.log_entries)
        });
        Self::of(disk, lag)
    }

    /// Returns the words that follow "node N".
    pub fn text(self) -> &'static str {
        match self {
            Self::Unreachable => "is unreachable",
            Self::StalledDisk => "has a stalled disk",
            Self::CatchingUp => "is catching up",
        }
    }
}

/// A set of voters, each with its id and its failure.
#[derive(Debug, Clone)]
pub struct Voters(Vec<(u64, Option<Failure>)>);

impl FromIterator<(u64, Option<Failure>)> for Voters {
    fn from_iter<I: IntoIterator<Item = (u64, Option<Failure>)>>(voters: I) -> Self {
        Self(voters.into_iter().collect())
    }
}

impl Voters {
    /// Returns the voters among these members.
    pub fn of(members: &[MemberBody]) -> Self {
        let voters = members.iter().filter(|it| it.role != MemberRole::Learner);
        voters
            .map(|voter| (voter.id, Failure::of_member(voter, members)))
            .collect()
    }

    /// Returns the number of voters.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the number of voters that form a quorum.
    pub fn quorum(&self) -> usize {
        self.count() / 2 + 1
    }

    /// Returns the number of voters that responded.
    pub fn reachable(&self) -> usize {
        self.count() - self.failed_with(Failure::Unreachable).count()
    }

    /// Returns the ids of the available voters.
    pub fn available(&self) -> impl Iterator<Item = u64> {
        let available = self.0.iter().filter(|(_, failure)| failure.is_none());
        available.map(|(id, _)| *id)
    }

    /// Returns the ids and failures of the unavailable voters.
    pub fn failed(&self) -> impl Iterator<Item = (u64, Failure)> {
        self.0.iter().filter_map(|(id, it)| Some((*id, (*it)?)))
    }

    /// Returns the ids of the voters with this failure.
    pub fn failed_with(&self, failure: Failure) -> impl Iterator<Item = u64> {
        self.failed()
            .filter_map(move |(id, it)| (it == failure).then_some(id))
    }

    /// Returns how many more voters can fail, or `None` if the quorum is lost.
    pub fn spare(&self) -> Option<usize> {
        self.available().count().checked_sub(self.quorum())
    }

    /// Returns whether the available voters form a quorum.
    pub fn has_quorum(&self) -> bool {
        self.spare().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::Failure::{CatchingUp, StalledDisk, Unreachable};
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
}
