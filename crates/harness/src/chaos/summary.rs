//! The summary of a chaos run, from its history and its other results.

use std::path::Path;
use std::time::Duration;

use highwater_history::{GapRule, Report};
use serde::Serialize;
use tokio::time::Instant;

use super::context::Finding;
use super::coverage::{Coverage, KindCoverage, Tally};
use super::kind::Kind;
use super::protocol_check::ProtocolTally;
use crate::HarnessError;
use crate::recorded_run::RecordedRun;
use crate::runner::{RunOutcome, RunPaths, run_and_check};
use crate::summary::{RunResult, RunVerdict, rounded_seconds};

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

/// The results of a run other than its history.
#[derive(Debug, Default)]
pub(super) struct Observations {
    pub(super) coverage: Coverage,
    pub(super) tally: Tally,
    pub(super) protocols: Vec<ProtocolTally>,
    pub(super) findings: Vec<Finding>,
    /// Time from lifting the faults to the end of the recovery check. `None` if the run was
    /// aborted.
    pub(super) recovery: Option<Duration>,
}

/// The properties of a run that are known before it starts.
pub(super) struct RunMetadata<'a> {
    pub(super) seed: Option<u64>,
    pub(super) repeat: &'a str,
    pub(super) left_out: &'a [SkippedKind],
    pub(super) paths: &'a RunPaths,
    /// The rule for the history of a run that is not aborted.
    pub(super) gap_rule: GapRule,
}

impl RunMetadata<'_> {
    /// Calls `execute` in the run's directory, checks the history and summarizes the results.
    pub(super) async fn run(
        self,
        execute: impl AsyncFnOnce(
            &Path,
            &mut RecordedRun,
            &mut Observations,
        ) -> Result<(), HarnessError>,
    ) -> RunResult<ChaosSummary> {
        let started = Instant::now();
        let mut observed = Observations::default();
        let execute = async |directory: &Path, recorded: &mut RecordedRun| {
            let result = execute(directory, recorded, &mut observed).await;
            RunOutcome {
                gap_rule: match observed.recovery {
                    Some(_) => self.gap_rule,
                    None => GapRule::Allowed,
                },
                has_findings: !observed.findings.is_empty(),
                failure: result.err(),
            }
        };
        let result = run_and_check(self.paths, "highwater-chaos-", |_| (), execute).await;
        let summary = ChaosSummary {
            verdict: result.summary,
            seed: self.seed,
            repeat: self.repeat.to_owned(),
            grants: result.count(|report| report.grants),
            unknown: result.count(|report| report.unknown),
            overlaps: result.count(|report| report.overlaps),
            order_violations: result.count(|report| report.order_violations),
            gaps: result.count(|report| report.gaps),
            tally: observed.tally,
            protocols: with_http(observed.protocols, result.report.as_ref()),
            faults: observed.coverage.into_kinds(),
            left_out: self.left_out.to_vec(),
            findings: observed.findings.iter().map(ToString::to_string).collect(),
            healing_seconds: observed.recovery.map(rounded_seconds),
            seconds: rounded_seconds(started.elapsed()),
        };
        result.with_summary(summary)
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
