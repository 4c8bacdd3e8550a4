//! The demo: a cluster of real processes, workers on all nodes, leaders killed, and the checker over all that was seen.
//!
//! It goes by itself, and whoever follows on a screen can take part: [`view::remote`] makes what leads there.

mod beats;
mod figures;
mod glance;
mod nodes;
mod run;
mod telling;
pub(crate) mod view;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use super::HarnessError;
use super::cluster::ClusterSize;
use super::recorder::Recorder;
use super::summary::{RunResult, RunVerdict, Summary};
use crate::history::{Checker, GapRule, Report, Source, Verdict};
use figures::Stats;
use run::{Controls, Run};
use telling::{LineSink, Reporter};
use view::{Console, Phase};

pub(super) use run::duplicate_of;

/// What the demo is to do.
#[derive(Debug, Clone)]
pub(crate) struct DemoPlan {
    /// How many nodes. Of three the leader is killed, of five the leader and one more.
    pub(crate) size: ClusterSize,
    /// How long workers lease and leaders are killed.
    pub(crate) duration: Duration,
    /// Where the history is kept; in the run's directory, removed with it, where none is named.
    pub(crate) history: Option<PathBuf>,
    /// A fault for the checker to find.
    pub(crate) injection: DemoInjection,
}

/// A fault that is planted into the history, to see the checker find it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DemoInjection {
    /// None.
    Nothing,
    /// One grant that is recorded a second time, for another worker.
    Duplicate,
}

/// Runs the demo to its verdict. Who follows it looks through the other end of the console, or reads lines.
pub(crate) async fn run_demo(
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
            action: "written",
            source,
        });
    let (outcome, kept) = match directory {
        Err(error) => ((None, Some(error)), None),
        Ok(directory) => {
            let setup = (plan, directory.path());
            let outcome = record(setup, &reporter, controls, aborted).await;
            let passed =
                matches!(&outcome, (Some(report), None) if report.verdict() == Verdict::Holds);
            // Removed when it is dropped; of a run that went wrong it is all there is to look at.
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
    let summary = Summary {
        verdict,
        grants: count(|report| report.grants),
        unknown: count(|report| report.unknown),
        leader_kills: reporter.view().leader_kills,
        overlaps: count(|report| report.overlaps),
        order_violations: count(|report| report.order_violations),
        gaps: count(|report| report.gaps),
        seconds: (started.elapsed().as_secs_f64() * 10.0).round() / 10.0,
    };
    RunResult {
        summary,
        report,
        failure,
        kept_directory: kept,
    }
}

/// Makes the history and judges it, also where the run broke off.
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
    let mut recording = JoinSet::new();
    recording.spawn(recorder.run_with_observer(move |line| lock_stats(&stats).observe(line)));
    let result = tokio::select! {
        result = run.execute(controls) => result,
        () = aborted => Err(HarnessError::Interrupted),
    };
    // The last sender: the recorder ends.
    drop(run);
    reporter.update_view(|view| view.phase = Phase::Checking);
    let Some(Ok(recorded)) = recording.join_next().await else {
        return (None, result.err());
    };
    if let Err(error) = recorded {
        return (None, Some(error));
    }
    let (gap_rule, failure) = match result {
        Ok(()) => (GapRule::MustBeExplained, None),
        // Leases under way were not recorded: they would be gaps without an explanation.
        Err(error) => (GapRule::Allowed, Some(error)),
    };
    match Checker::new(gap_rule).source(Source::file(&path)).check() {
        Ok(report) => (Some(report), failure),
        Err(error) => (None, failure.or(Some(error.into()))),
    }
}

/// A panic with the figures locked ends the process.
fn lock_stats(stats: &Mutex<Stats>) -> std::sync::MutexGuard<'_, Stats> {
    stats.lock().unwrap_or_else(PoisonError::into_inner)
}
