//! `highwater demo`: shows on real processes that the guarantees hold. Uses a full-screen display
//! on a terminal, and plain lines otherwise.

mod draw;
mod keys;
mod summary;

use std::io;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use highwater_harness::demo_view::{Remote, remote};
use highwater_harness::{ClusterSize, DemoInjection, DemoPlan, RunResult, RunVerdict, run_demo};
use highwater_history::Report;
use serde::Serialize;

use super::verify;
use crate::cli::args::parse_duration;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::{Format, Output};
use crate::cli::screen::Screen;
use draw::draw;
use keys::{Action, InputState};

const EXAMPLES: &str = "\
Examples:
  highwater demo
  highwater demo --nodes 5 --duration 1m
  highwater demo --plain             Print progress line by line
  highwater demo --json              Print the summary as one JSON object
  highwater demo --history run.ndjson && highwater verify run.ndjson
  highwater demo --plant-duplicate   Watch the checker detect a duplicate

Keys: k kills the leader, s stops it gracefully, r restarts nodes, 1-5 select
a node, p pauses the automatic kills, q quits with a verdict, ? shows help.
A key press keeps the demo running for at least 20 more seconds.

Exit codes: 0 all guarantees held, 10 a guarantee was violated, 1 the run did
not finish";

/// Progress is printed every second to a terminal, and less often to a log.
const PROGRESS_INTERVAL_TERMINAL: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL_LOG: Duration = Duration::from_secs(5);
/// A shorter run would kill no leader.
const DURATION_MIN: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    /// Time to run the workload, at least 2s
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = parse_run_duration)]
    duration: Duration,
    /// Number of nodes, 3 or 5. With 5, a follower is killed along with the leader
    #[arg(long, value_name = "N", default_value = "3", value_parser = parse_size)]
    nodes: ClusterSize,
    /// Write the request history to this file, for `highwater verify`
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Record one grant twice to show that the checker detects it
    #[arg(long)]
    plant_duplicate: bool,
    /// Print progress line by line, the default without a terminal
    #[arg(long)]
    plain: bool,
}

pub(in crate::cli) fn run(args: Args, output: &Output) -> Result<Exit, CliError> {
    let plan = DemoPlan {
        size: args.nodes,
        duration: args.duration,
        history: args.history,
        injection: if args.plant_duplicate {
            DemoInjection::Duplicate
        } else {
            DemoInjection::Nothing
        },
        progress_interval: if output.is_interactive() {
            PROGRESS_INTERVAL_TERMINAL
        } else {
            PROGRESS_INTERVAL_LOG
        },
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|source| CliError::Runtime { source })?;
    let entered = runtime.enter();
    // Install the signal handlers before entering raw mode, so that a signal cannot leave the
    // terminal in that mode.
    let (console, remote) = remote();
    drop(entered);
    let screen = match (args.plain, output.format()) {
        (false, Format::Text) => Screen::enter(),
        (true, _) | (_, Format::Json) => None,
    };
    let log = |line| output.note(line);
    let result = match screen {
        Some(screen) => thread::scope(|threads| {
            threads.spawn(|| run_screen(screen, remote));
            runtime.block_on(run_demo(&plan, console, None))
        }),
        None => runtime.block_on(run_demo(&plan, console, Some(&log))),
    };
    let verdict = result.summary.verdict;
    let text = summary::text(&result);
    report_result(result, verdict, text, output)
}

/// Displays the run and forwards key presses to it until it ends.
fn run_screen(screen: Screen, mut remote: Remote) {
    // Abort if the terminal fails, because the user could no longer end the run.
    if event_loop(screen, &mut remote).is_err() {
        remote.abort();
    }
}

fn event_loop(mut screen: Screen, remote: &mut Remote) -> io::Result<()> {
    let mut input = InputState::default();
    while let Some(view) = remote.view() {
        let nodes = u64::try_from(view.nodes.len()).unwrap_or(u64::MAX);
        screen.draw(|frame, colours| draw(frame, &view, input, colours))?;
        for key in screen.keys()? {
            match input.press(key, nodes) {
                Action::Send(command) => remote.send(command),
                Action::Quit => remote.request_finish(),
            }
        }
    }
    Ok(())
}

/// Prints the result of a run and maps its verdict to an exit code.
pub(super) fn report_result<S: Serialize>(
    result: RunResult<S>,
    verdict: RunVerdict,
    text: String,
    output: &Output,
) -> Result<Exit, CliError> {
    if let Some(kept) = &result.kept_directory {
        let kept = kept.display();
        output.note(format_args!("data, logs and history were kept in {kept}"));
    }
    print_violations(result.report.as_ref(), output);
    output.data(text, &result.summary)?;
    match (verdict, result.failure) {
        (RunVerdict::Violated, _) => Ok(Exit::VerificationFailed),
        (RunVerdict::HarnessFailure, Some(failure)) => Err(failure.into()),
        (RunVerdict::HarnessFailure, None) => Ok(Exit::Internal),
        (RunVerdict::Holds, _) => Ok(Exit::Ok),
    }
}

/// Prints the details of any violations to standard error. The summary has only their counts.
fn print_violations(report: Option<&Report>, output: &Output) {
    let Some(report) = report else { return };
    if !report.violations.is_empty() {
        output.note(verify::text(report).trim_end());
    }
}

pub(super) fn parse_size(text: &str) -> Result<ClusterSize, String> {
    match text {
        "3" => Ok(ClusterSize::Three),
        "5" => Ok(ClusterSize::Five),
        _ => Err("the number of nodes must be 3 or 5".to_owned()),
    }
}

fn parse_run_duration(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text).map_err(|error| error.to_string())?;
    if duration < DURATION_MIN {
        return Err(format!(
            "{text} is too short to kill a leader: the minimum is 2s"
        ));
    }
    Ok(duration)
}
