//! The summary and verdict of a chaos run.

use std::path::PathBuf;
use std::time::Duration;

use highwater_history::{Report, Verdict};
use serde::Serialize;
use tokio::time::Instant;

use super::coverage::{KindCoverage, Tally};
use super::kind::Kind;
use super::protocol_check::ProtocolTally;
use super::recording::RunRecord;
use crate::summary::{RunResult, RunVerdict};

/// A fault kind that was skipped because it is unavailable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct SkippedKind {
    pub kind: Kind,
    /// The missing prerequisite.
    pub why: &'static str,
}

/// The result of a chaos run, as printed by `--json`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ChaosSummary {
    pub verdict: RunVerdict,
    /// The seed that reproduces the schedule. `None` for a run with `--target`.
    pub(crate) seed: Option<u64>,
    /// The command line that repeats this run.
    pub repeat: String,
    /// Number of ranges granted.
    pub grants: u64,
    /// Number of leases with an unknown outcome.
    pub unknown: u64,
    /// Number of grants that overlap another grant.
    pub overlaps: u64,
    /// Number of grants below a grant received before their request was sent.
    pub order_violations: u64,
    /// Number of gaps between grants, explained or not.
    pub gaps: u64,
    /// Counts of the effects of the faults.
    #[serde(flatten)]
    pub tally: Tally,
    /// The leases of the HTTP API and of each selected protocol. Empty if none was selected.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub protocols: Vec<ProtocolTally>,
    /// The coverage of each selected fault kind.
    pub faults: Vec<KindCoverage>,
    /// Fault kinds that were unavailable.
    pub left_out: Vec<SkippedKind>,
    /// Violations that were detected outside the history.
    pub findings: Vec<String>,
    /// Time from lifting all faults until the cluster had recovered.
    pub healing_seconds: Option<f64>,
    /// Total time, from starting the first process to the verdict.
    pub seconds: f64,
}

/// The parts of the summary that do not come from observing the cluster.
pub(super) struct RunMetadata {
    pub(super) seed: Option<u64>,
    pub(super) repeat: String,
    pub(super) left_out: Vec<SkippedKind>,
    pub(super) kept: Option<PathBuf>,
}

impl RunMetadata {
    /// Builds the result of a run that began at `started`.
    pub(super) fn into_result(
        self,
        recorded: RunRecord,
        started: Instant,
    ) -> RunResult<ChaosSummary> {
        let verdict = verdict(&recorded);
        let (report, observations) = recorded;
        let count = |of: fn(&Report) -> u64| report.as_ref().map_or(0, of);
        let seconds = |time: Duration| (time.as_secs_f64() * 10.0).round() / 10.0;
        let summary = ChaosSummary {
            verdict,
            seed: self.seed,
            repeat: self.repeat,
            grants: count(|report| report.grants),
            unknown: count(|report| report.unknown),
            overlaps: count(|report| report.overlaps),
            order_violations: count(|report| report.order_violations),
            gaps: count(|report| report.gaps),
            tally: observations.tally,
            protocols: with_http(observations.protocols, report.as_ref()),
            faults: observations.coverage.into_kinds(),
            left_out: self.left_out,
            findings: observations
                .findings
                .iter()
                .map(ToString::to_string)
                .collect(),
            healing_seconds: observations
                .recovery
                .map(|recovery| seconds(recovery.duration)),
            seconds: seconds(started.elapsed()),
        };
        RunResult {
            summary,
            report,
            failure: observations.failure,
            kept_directory: self.kept,
        }
    }
}

/// Puts the HTTP API before the other protocols, if there are any. It has all remaining leases.
fn with_http(mut others: Vec<ProtocolTally>, report: Option<&Report>) -> Vec<ProtocolTally> {
    if let Some(report) = report
        && !others.is_empty()
    {
        let sum = |of: fn(&ProtocolTally) -> u64| others.iter().map(of).sum::<u64>();
        let http = ProtocolTally {
            protocol: "http",
            grants: report.grants.saturating_sub(sum(|other| other.grants)),
            unknown: report.unknown.saturating_sub(sum(|other| other.unknown)),
        };
        others.insert(0, http);
    }
    others
}

/// Returns the run's verdict. A violation takes precedence over a harness failure.
pub(super) fn verdict((report, observations): &RunRecord) -> RunVerdict {
    match (report.as_ref().map(Report::verdict), &observations.failure) {
        (Some(Verdict::Violated), _) => RunVerdict::Violated,
        _ if !observations.findings.is_empty() => RunVerdict::Violated,
        (Some(Verdict::Holds), None) => RunVerdict::Holds,
        (Some(Verdict::Holds), Some(_)) | (None, _) => RunVerdict::HarnessFailure,
    }
}
