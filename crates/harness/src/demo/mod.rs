//! The engine of `highwater demo`. It starts a local cluster, runs workers against all nodes, kills
//! leaders, and runs the checker on the recorded history.
//!
//! The demo needs no input. A user interface can watch and control it through the channels that
//! [`view::remote`] creates.

mod nemesis;
mod nodes;
mod online_checker;
mod reporter;
mod run;
mod stats;
pub mod view;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use highwater_history::{Checker, GapRule, Report, Source, Verdict};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::HarnessError;
use crate::cluster::ClusterSize;
use crate::recorder::Recorder;
use crate::summary::{RunResult, RunVerdict, Summary};
use reporter::{LineSink, Reporter};
use run::{Controls, Run};
use stats::Stats;
use view::{Console, Phase};

pub(crate) use run::duplicate_of;

/// The configuration of a demo run.
#[derive(Debug, Clone)]
pub struct DemoPlan {
    /// The cluster size. With 3 nodes the demo kills the leader. With 5 it kills the leader and one
    /// follower.
    pub size: ClusterSize,
    /// How long workers lease while leaders are killed.
    pub duration: Duration,
    /// The history file. Defaults to a file in the run's temporary directory.
    pub history: Option<PathBuf>,
    /// A violation to inject, for the checker to detect.
    pub injection: DemoInjection,
}

/// A violation injected into the history to show that the checker detects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DemoInjection {
    /// No violation.
    Nothing,
    /// Records one grant a second time, under another worker's name.
    Duplicate,
}

/// Runs the demo and returns its verdict. Publishes progress to `console`, and to `lines` if given.
pub async fn run_demo(
    plan: &DemoPlan,
    console: Console,
    lines: Option<LineSink<'_>>,
) -> RunResult<Summary> {
    let started = Instant::now();
    let reporter = Reporter::new(lines, console.views);
    let controls = Controls {
        commands: console.commands,
        finish: console.finish,
    };
    let (abort, interrupted) = (console.abort, console.interrupted);
    let aborted = async move {
        tokio::select! {
            () = interrupted => {}
            () = abort.cancelled() => {}
        }
    };
    let directory = tempfile::Builder::new()
        .prefix("highwater-demo-")
        .tempdir()
        .map_err(|source| HarnessError::File {
            path: std::env::temp_dir(),
            action: "write",
            source,
        });
    let (outcome, kept) = match directory {
        Err(error) => ((None, Some(error)), None),
        Ok(directory) => {
            let setup = (plan, directory.path());
            let outcome = record(setup, &reporter, controls, aborted).await;
            let passed =
                matches!(&outcome, (Some(report), None) if report.verdict() == Verdict::Holds);
            // Dropping the directory deletes it. Keep it after a failed run, for debugging.
            let kept = (!passed).then(|| directory.keep());
            (outcome, kept)
        }
    };
    let (report, failure) = outcome;
    let verdict = match (report.as_ref().map(Report::verdict), &failure) {
        (Some(Verdict::Violated), _) => RunVerdict::Violated,
        (Some(Verdict::Holds), None) => RunVerdict::Holds,
        (Some(Verdict::Holds), Some(_)) | (None, _) => RunVerdict::HarnessFailure,
    };
    let count = |of: fn(&Report) -> u64| report.as_ref().map_or(0, of);
    let view = reporter.view().clone();
    let summary = Summary {
        verdict,
        grants: count(|report| report.grants),
        unknown: count(|report| report.unknown),
        leader_kills: view.leader_kills,
        overlaps: count(|report| report.overlaps),
        order_violations: count(|report| report.order_violations),
        gaps: count(|report| report.gaps),
        uncached_gaps: view.uncached_gaps,
        seconds: (started.elapsed().as_secs_f64() * 10.0).round() / 10.0,
    };
    RunResult {
        summary,
        report,
        failure,
        kept_directory: kept,
    }
}

/// Records the history and checks it, even if the run was aborted.
async fn record(
    setup: (&DemoPlan, &Path),
    reporter: &Reporter<'_>,
    controls: Controls,
    aborted: impl Future<Output = ()>,
) -> (Option<Report>, Option<HarnessError>) {
    let (plan, directory) = setup;
    let in_directory = || directory.join("history.ndjson");
    let path = plan.history.clone().unwrap_or_else(in_directory);
    let (recorder, lines) = match Recorder::create(&path) {
        Ok(created) => created,
        Err(error) => return (None, Some(error)),
    };
    let run = Run::new(setup, reporter, (recorder.progress(), lines));
    let stats = Arc::clone(&run.stats);
    let observer = Arc::clone(&stats);
    let mut recording = JoinSet::new();
    recording.spawn(recorder.run_with_observer(move |line| lock_stats(&observer).observe(line)));
    let result = tokio::select! {
        result = run.execute(controls) => result,
        () = aborted => Err(HarnessError::Interrupted),
    };
    // Drop the last sender so that the recorder finishes.
    drop(run);
    reporter.update_view(|view| view.phase = Phase::Checking);
    let Some(Ok(recorded)) = recording.join_next().await else {
        return (None, result.err());
    };
    if let Err(error) = recorded {
        return (None, Some(error));
    }
    reporter.update_view(|view| view.uncached_gaps = lock_stats(&stats).uncached_gaps());
    let (gap_rule, failure) = match result {
        Ok(()) => (GapRule::MustBeExplained, None),
        // In-flight leases were not recorded, so they would show up as unexplained gaps.
        Err(error) => (GapRule::Allowed, Some(error)),
    };
    match Checker::new(gap_rule).source(Source::file(&path)).check() {
        Ok(report) => (Some(report), failure),
        Err(error) => (None, failure.or(Some(error.into()))),
    }
}

/// Locks the statistics. Ignores poisoning, because a panic exits the process.
fn lock_stats(stats: &Mutex<Stats>) -> std::sync::MutexGuard<'_, Stats> {
    stats.lock().ignore_poison()
}
