//! One line of a history: a request and its outcome, as the worker observed them.

use highwater_common::sequence::{RangeCount, SequenceName};

/// The format version of lease lines.
pub(crate) const LEASE_VERSION: u64 = 1;
/// The format version of all other lines.
pub(crate) const VERSION: u64 = 2;

/// One request and its outcome, as the worker observed them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// The name of the worker that sent the request.
    pub worker: String,
    /// The node that responded, or the last node tried. `None` if no node was reached.
    pub node: Option<u64>,
    /// The sequence that the request addressed.
    pub sequence: SequenceName,
    /// The time just before the first attempt, in nanoseconds of the machine's `CLOCK_MONOTONIC`.
    pub sent_ns: u64,
    /// The time just after the response arrived or the worker gave up, on the same clock as
    /// `sent_ns`.
    pub received_ns: u64,
    /// The request and its outcome.
    pub operation: Operation,
}

/// A request and its outcome.
///
/// Numbers are stored as received, even if they are inconsistent. Detecting that is the checker's
/// job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// A request for a range of ids.
    Lease {
        /// The number of ids requested.
        count: RangeCount,
        /// The idempotency key, if the request had one.
        key: Option<String>,
        /// The outcome of the request.
        outcome: LeaseOutcome,
    },
    /// A linearizable read of the high-water mark. A failed read carries no information and is not
    /// recorded.
    Read(Mark),
    /// A linearizable read sent after every other request in the history had finished.
    FinalRead(Mark),
    /// A request to raise the high-water mark.
    Advance {
        /// The requested minimum for the mark.
        to: u64,
        /// The outcome of the request.
        outcome: AdvanceOutcome,
    },
}

/// The result of a read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Mark {
    /// The high-water mark, or `None` before the first grant.
    pub high: Option<u64>,
    /// The sequence's first id. Required if `high` is `None`, because grants then start here.
    pub start: Option<u64>,
    /// Whether the sequence was cached or time-based. If so, gaps need no explanation and the mark
    /// may be above later grants.
    pub cached: bool,
}

/// The outcome of a lease, as far as the worker knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseOutcome {
    /// The worker received a range.
    Granted {
        /// The lowest id.
        first: u64,
        /// The highest id.
        last: u64,
        /// The step between consecutive ids.
        increment: u64,
    },
    /// The lease was certainly not applied.
    NotApplied,
    /// The lease may have been applied, or may still be applied.
    Unknown,
}

/// The outcome of an advance, as far as the worker knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdvanceOutcome {
    /// The mark is now at or above the requested value.
    Advanced {
        /// The mark before the advance.
        previous: Option<u64>,
        /// The mark after the advance.
        high: u64,
    },
    /// The advance was certainly not applied.
    NotApplied,
    /// The advance may have been applied, or may still be applied.
    Unknown,
}

impl Line {
    /// Returns the outcome if this line is a lease, and `None` otherwise.
    #[must_use]
    pub fn lease(&self) -> Option<LeaseOutcome> {
        match &self.operation {
            Operation::Lease { outcome, .. } => Some(*outcome),
            Operation::Read(_) | Operation::FinalRead(_) | Operation::Advance { .. } => None,
        }
    }

    /// Returns whether this line is a granted lease.
    #[must_use]
    pub fn is_grant(&self) -> bool {
        matches!(self.lease(), Some(LeaseOutcome::Granted { .. }))
    }
}

/// An error from parsing a history line.
#[derive(Debug, thiserror::Error)]
pub enum LineError {
    /// The text is not a JSON object with the fields that its version requires.
    #[error("this is not a history line of version {LEASE_VERSION} or {VERSION}")]
    Syntax {
        /// The underlying JSON error.
        source: serde_json::Error,
    },
    /// The line has an unsupported format version.
    #[error(
        "history version {found} is not supported: this binary reads leases of version {LEASE_VERSION} and other \
         operations of version {VERSION}"
    )]
    Version {
        /// The version in the line.
        found: String,
    },
    /// A version 2 line has a missing or unknown `op`.
    #[error(
        "op {found} is not valid in version {VERSION}: use read, final_read or advance; a lease has version \
         {LEASE_VERSION} and has no op"
    )]
    Operation {
        /// The `op` in the line.
        found: String,
    },
    /// A granted lease lacks `first`, `last` or `increment`.
    #[error("the outcome is granted, but first, last or increment is missing")]
    RangeMissing,
    /// A lease that was not granted has `first`, `last` or `increment`.
    #[error("first, last and increment are valid only if the outcome is granted")]
    RangeGiven,
    /// A successful advance lacks `previous` or `high`.
    #[error("the outcome is advanced, but previous or high is missing")]
    MarksMissing,
    /// An unsuccessful advance has `previous` or `high`.
    #[error("previous and high are valid only if the outcome is advanced")]
    MarksGiven,
    /// A read has neither a mark nor a `start`.
    #[error("start, the first id of the sequence, is required if high is null")]
    StartMissing,
    /// The receive time is before the send time.
    #[error(
        "received_ns {received_ns} is before sent_ns {sent_ns}: take both from one machine's CLOCK_MONOTONIC"
    )]
    Clock {
        /// The send time.
        sent_ns: u64,
        /// The receive time.
        received_ns: u64,
    },
}

impl LineError {
    pub(crate) fn other_version(found: impl ToString) -> Self {
        Self::Version {
            found: found.to_string(),
        }
    }
}
