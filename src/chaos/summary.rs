//! Result types for `highwater demo` and `highwater chaos`.

use std::fmt;
use std::path::PathBuf;

use serde::Serialize;

use super::HarnessError;
use crate::history::Report;

/// The verdict of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RunVerdict {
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
pub(crate) struct Summary {
    pub(crate) verdict: RunVerdict,
    /// Number of ranges granted.
    pub(crate) grants: u64,
    /// Number of leases with an unknown outcome.
    pub(crate) unknown: u64,
    /// Number of leaders killed.
    pub(crate) leader_kills: u64,
    /// Number of grants that overlap another grant.
    pub(crate) overlaps: u64,
    /// Number of grants below a grant received before their request was sent.
    pub(crate) order_violations: u64,
    /// Number of gaps between grants, explained or not.
    pub(crate) gaps: u64,
    /// Total time, from starting the first process to the verdict.
    pub(crate) seconds: f64,
}

/// The complete result of a run.
#[derive(Debug)]
pub(crate) struct RunResult<S> {
    pub(crate) summary: S,
    /// The checker's report, or `None` if no history could be checked.
    pub(crate) report: Option<Report>,
    /// The failure of the harness itself, if any.
    pub(crate) failure: Option<HarnessError>,
    /// The directory with data, logs and history, if it was kept.
    pub(crate) kept_directory: Option<PathBuf>,
}
