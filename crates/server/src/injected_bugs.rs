//! Injected bugs, which show that the tests can detect real ones. An environment variable enables
//! one bug per process. The module and the bugs exist only in test builds.

use std::sync::LazyLock;

/// The environment variable that names the bug to inject.
pub(crate) const INJECTED_BUG_VARIABLE: &str = "HIGHWATER_TEST_INJECTED_BUG";

static ACTIVE_BUG: LazyLock<Option<Bug>> = LazyLock::new(|| {
    let name = std::env::var(INJECTED_BUG_VARIABLE).ok()?;
    let found = Bug::ALL.into_iter().find(|bug| bug.name() == name);
    Some(found.unwrap_or_else(|| panic!("unknown injected bug {name:?}")))
});

/// A bug that can be injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A grant leaves the high-water mark one value too low.
    RangeEnd,
    /// The leader responds to a proposal before it is committed.
    ReplyBeforeCommit,
    /// A batch whose response was lost is retried under a new number.
    BatchRenumbered,
    /// Snapshots omit sessions.
    SessionsNotInSnapshot,
    /// Idempotency keys expire after 500 ms.
    KeyForgotten,
    /// A vote is granted before it is durable.
    VoteNotSynced,
    /// A log truncation starts before it is recorded in the superblock.
    TruncateNotSynced,
    /// A node that lost its store creates a new one, and its peers do not detect the loss.
    WipedNodeVotes,
    /// State time is read from the node's wall clock.
    StateTimeFromClock,
    /// The batches of an entry are applied in hash map order.
    HashOrder,
    /// A read is served without confirming leadership.
    ReadWithoutLeaderCheck,
    /// A request that was sent, and whose outcome is unknown, is reported as not applied.
    UnknownReportedAsRejected,
    /// A lost peer connection is not reopened.
    LinkNotReopened,
    /// The queue of waiting requests has no limit.
    QueueUnbounded,
    /// A leadership check joins the round that is already in progress.
    LeaderCheckTooEarly,
    /// A re-elected leader reuses the windows of its previous term, and accepts a leadership check
    /// from any term.
    WindowsKept,
    /// A reservation that completes late opens a window in the current term.
    LateReservation,
    /// An advance does not close the sequence's window.
    WindowOpenAfterAdvance,
    /// Values taken for a lease whose leadership check failed are granted again.
    UnconfirmedValuesReused,
    /// A delayed acknowledgement of an earlier append confirms leadership.
    StaleAcknowledgement,
    /// Nodes do not compare their committed histories.
    HistoryNotCompared,
    /// A process is accepted as a member although it is not at that member's address.
    CopyAccepted,
    /// The leader uses its own wall clock as the cluster time.
    LeaderClockTrusted,
    /// An entry without a time grants from the mark of a time-based sequence.
    GrantWithoutClock,
    /// A leader that cannot commit keeps sending heartbeats as long as a quorum acknowledges them.
    StalledLeaderKept,
    /// A node that has voted supports another election without waiting for the voters' disks.
    SlowElectionInterrupted,
    /// A node that waits for an election does not measure its disk again.
    DiskNotMeasured,
    /// A leader reports the mark as the position while a deposed leader can still use its window.
    DeposedLeaderIgnored,
    /// A leader keeps its role although too few voters can connect to it.
    UnreachableLeaderKept,
    /// A node that could not commit as the leader campaigns as early as any other.
    UnfitCandidateFirst,
}

impl Bug {
    pub(crate) const ALL: [Self; 30] = [
        Self::RangeEnd,
        Self::ReplyBeforeCommit,
        Self::BatchRenumbered,
        Self::SessionsNotInSnapshot,
        Self::KeyForgotten,
        Self::VoteNotSynced,
        Self::TruncateNotSynced,
        Self::WipedNodeVotes,
        Self::StateTimeFromClock,
        Self::HashOrder,
        Self::ReadWithoutLeaderCheck,
        Self::UnknownReportedAsRejected,
        Self::LinkNotReopened,
        Self::QueueUnbounded,
        Self::LeaderCheckTooEarly,
        Self::WindowsKept,
        Self::LateReservation,
        Self::WindowOpenAfterAdvance,
        Self::UnconfirmedValuesReused,
        Self::StaleAcknowledgement,
        Self::HistoryNotCompared,
        Self::CopyAccepted,
        Self::LeaderClockTrusted,
        Self::GrantWithoutClock,
        Self::StalledLeaderKept,
        Self::SlowElectionInterrupted,
        Self::DiskNotMeasured,
        Self::DeposedLeaderIgnored,
        Self::UnreachableLeaderKept,
        Self::UnfitCandidateFirst,
    ];

    /// Returns the name that selects this bug in the environment variable.
    pub(crate) fn name(self) -> String {
        format!("{self:?}")
    }

    /// Returns whether this bug is enabled in this process.
    pub(crate) fn is_injected(self) -> bool {
        *ACTIVE_BUG == Some(self)
    }
}
