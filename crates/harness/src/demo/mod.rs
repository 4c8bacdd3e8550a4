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
use highwater_history::{GapRule, Line};
use tokio::time::Instant;

use crate::HarnessError;
use crate::cluster::ClusterSize;
use crate::recorded_run::RecordedRun;
use crate::runner::{RunOutcome, RunPaths, run_and_check};
use crate::summary::{RunResult, Summary, rounded_seconds};
use reporter::{LineSink, Reporter};
use run::{Controls, Run};
use stats::Stats;
use view::{Console, Phase};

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
    /// The time between progress lines in plain mode.
    pub progress_interval: Duration,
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
    let abort = console.abort;
    let interrupted = console.interrupted;
    let aborted = async move {
        tokio::select! {
            () = interrupted => {}
            () = abort.cancelled() => {}
        }
    };
    let paths = RunPaths {
        history: plan.history.clone(),
        directory: None,
    };
    let stats = Arc::new(Mutex::new(Stats::new(run::workers())));
    let observed = Arc::clone(&stats);
    let observe = move |line: &Line| lock_stats(&observed).observe(line);
    let execute = async |directory: &Path, recorded: &mut RecordedRun| {
        let run = Run {
            plan,
            reporter: &reporter,
            recorded,
            stats: &stats,
        };
        let result = tokio::select! {
            result = run.execute(directory, controls) => result,
            () = aborted => Err(HarnessError::Interrupted),
        };
        reporter.update_view(|view| view.phase = Phase::Checking);
        RunOutcome {
            gap_rule: match result {
                Ok(()) => GapRule::MustBeExplained,
                Err(_) => GapRule::Allowed,
            },
            has_findings: false,
            failure: result.err(),
        }
    };
    let result = run_and_check(&paths, "highwater-demo-", observe, execute).await;
    let gaps = |counter| lock_stats(&stats).gaps(counter);
    let summary = Summary {
        verdict: result.summary,
        grants: result.count(|report| report.grants),
        unknown: result.count(|report| report.unknown),
        leader_kills: reporter.view().leader_kills,
        overlaps: result.count(|report| report.overlaps),
        order_violations: result.count(|report| report.order_violations),
        gaps: result.count(|report| report.gaps),
        uncached_gaps: gaps(run::UNCACHED),
        cached_gaps: gaps(run::CACHED),
        seconds: rounded_seconds(started.elapsed()),
    };
    result.with_summary(summary)
}

/// Locks the statistics. Ignores poisoning, because a panic exits the process.
fn lock_stats(stats: &Mutex<Stats>) -> std::sync::MutexGuard<'_, Stats> {
    stats.lock().ignore_poison()
}
