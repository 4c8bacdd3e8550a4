//! Result types for `highwater demo` and `highwater chaos`.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use highwater_history::Report;
use serde::Serialize;

use crate::HarnessError;

/// The verdict of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RunVerdict {
    /// All guarantees held.
    Holds,
    /// A guarantee was violated.
    Violated,
    /// The run could not start or finish, so it proves nothing about the guarantees.
    HarnessFailure,
}

impl fmt::Display for RunVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Holds => "holds",
            Self::Violated => "violated",
            Self::HarnessFailure => "harness failure",
        })
    }
}

/// The result of a demo, as printed by `--json`.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Summary {
    pub verdict: RunVerdict,
    /// Number of ranges granted.
    pub grants: u64,
    /// Number of leases with an unknown outcome.
    pub unknown: u64,
    /// Number of leaders killed.
    pub leader_kills: u64,
    /// Number of grants that overlap another grant.
    pub overlaps: u64,
    /// Number of grants below a grant received before their request was sent.
    pub order_violations: u64,
    /// Number of gaps between grants, explained or not.
    pub gaps: u64,
    /// Number of those gaps that are in the uncached sequence.
    #[serde(skip)]
    pub uncached_gaps: u64,
    /// Number of those gaps that are in the cached sequence. The rest are in the time-based one.
    #[serde(skip)]
    pub cached_gaps: u64,
    /// Total time, from starting the first process to the verdict.
    pub seconds: f64,
}

/// The complete result of a run.
#[derive(Debug)]
pub struct RunResult<S> {
    pub summary: S,
    /// The checker's report, or `None` if no history could be checked.
    pub report: Option<Report>,
    /// The failure of the harness itself, if any.
    pub failure: Option<HarnessError>,
    /// The directory with data, logs and history, if it was kept.
    pub kept_directory: Option<PathBuf>,
}

impl RunResult<RunVerdict> {
    /// Returns a count of the report, or 0 if there is no report.
    pub(crate) fn count(&self, of: fn(&Report) -> u64) -> u64 {
        self.report.as_ref().map_or(0, of)
    }

    /// Replaces the verdict with a full summary.
    pub(crate) fn with_summary<S>(self, summary: S) -> RunResult<S> {
        RunResult {
            summary,
            report: self.report,
            failure: self.failure,
            kept_directory: self.kept_directory,
        }
    }
}

/// Converts a duration to seconds with one decimal place.
pub(crate) fn rounded_seconds(time: Duration) -> f64 {
    (time.as_secs_f64() * 10.0).round() / 10.0
}
