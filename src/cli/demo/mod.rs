//! `highwater demo`: shows on real processes that the guarantees hold. Uses a full-screen display
//! on a terminal, and plain lines otherwise.

mod draw;
mod keys;

use std::io;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use highwater_harness::demo_view::{Remote, remote};
use highwater_harness::{
    ClusterSize, DemoInjection, DemoPlan, RunResult, RunVerdict, Summary, run_demo,
};
use highwater_history::Report;
use serde::Serialize;

use super::args::parse_duration;
use super::error::{CliError, Exit};
use super::output::{Format, Output, Table};
use super::screen::Screen;
use super::verify;
use draw::draw;
use keys::{Action, InputState};

const EXAMPLES: &str = "\
Examples:
  highwater demo
  highwater demo --nodes 5 --duration 1m
  highwater demo --plain             in lines, as without a terminal
  highwater demo --json              ends with one object on standard output
  highwater demo --history run.ndjson && highwater verify run.ndjson
  highwater demo --plant-duplicate   the checker must find it: exit code 10

On a terminal: k kills the leader, s stops it, 1-5 choose a node for k, s and r
(restart), p pauses the demo's own kills, q ends with the verdict, ? helps.

Exit codes: 0 all guarantees held, 10 one did not, 1 the run was not finished";

/// Progress is printed every second to a terminal, and less often to a log.
const PROGRESS_INTERVAL_TERMINAL: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL_LOG: Duration = Duration::from_secs(5);
/// A shorter run would kill no leader.
const DURATION_MIN: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    /// How long workers lease while leaders are killed, 2s or more; on a screen, each key gives 20s more
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = parse_run_duration)]
    duration: Duration,
    /// How many nodes: 3, of which the leader is killed, or 5, of which the leader and one more
    #[arg(long, value_name = "N", default_value = "3", value_parser = parse_size)]
    nodes: ClusterSize,
    /// Keep the history of all leases there, for `highwater verify`
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Record one grant twice, to see the checker find it
    #[arg(long)]
    plant_duplicate: bool,
    /// Tell how it goes in lines, also on a terminal
    #[arg(long)]
    plain: bool,
}

pub(super) fn run(args: Args, output: &Output) -> Result<Exit, CliError> {
    let plan = DemoPlan {
        size: args.nodes,
        duration: args.duration,
        history: args.history,
        injection: if args.plant_duplicate {
            DemoInjection::Duplicate
        } else {
            DemoInjection::Nothing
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
    let interval = if output.is_interactive() {
        PROGRESS_INTERVAL_TERMINAL
    } else {
        PROGRESS_INTERVAL_LOG
    };
    let result = match screen {
        Some(screen) => thread::scope(|threads| {
            threads.spawn(|| run_screen(screen, remote));
            runtime.block_on(run_demo(&plan, console, None))
        }),
        None => runtime.block_on(run_demo(&plan, console, Some((&log, interval)))),
    };
    let (verdict, text) = (result.summary.verdict, text(&result));
    report_result(result, (verdict, text), output)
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
    (verdict, text): (RunVerdict, String),
    output: &Output,
) -> Result<Exit, CliError> {
    if let Some(kept) = &result.kept_directory {
        let kept = kept.display();
        output.note(format_args!("data, logs and history are left in {kept}"));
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

fn text(result: &RunResult<Summary>) -> String {
    let summary = &result.summary;
    let verdict = summary.verdict;
    let table = Table::new()
        .row(["grants", &summary.grants.to_string()])
        .row(["unknown", &summary.unknown.to_string()])
        .row(["leader kills", &summary.leader_kills.to_string()])
        .row(["granted twice (I1)", &summary.overlaps.to_string()])
        .row(["out of order (I2)", &summary.order_violations.to_string()])
        .row(["gaps", &summary.gaps.to_string()])
        .row(["seconds", &summary.seconds.to_string()]);
    format!("{verdict}\n{table}")
}

pub(super) fn parse_size(text: &str) -> Result<ClusterSize, String> {
    match text {
        "3" => Ok(ClusterSize::Three),
        "5" => Ok(ClusterSize::Five),
        _ => Err("use 3 or 5".to_owned()),
    }
}

fn parse_run_duration(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text).map_err(|error| error.to_string())?;
    if duration < DURATION_MIN {
        return Err(format!(
            "{text} is too short to kill a leader: use 2s or more"
        ));
    }
    Ok(duration)
}
