//! `highwater chaos`: injects concurrent faults into a cluster of real processes and checks every
//! guarantee. This module parses the arguments and prints the report.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use highwater_common::sequence::SequenceName;
use highwater_common::shell::quote;
use highwater_harness::{
    ChaosInjection, ChaosPlan, ChaosSummary, ClusterSize, HarnessError, Kind, Need, Protocol,
    RunPaths, RunResult, Schedule, SkippedKind, TargetPlan, run_chaos, run_target,
};

use super::demo::{parse_size, report_result};
use crate::cli::args::{ClientSecurityArgs, parse_duration};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::{Output, Table};
use crate::cli::pin::ClusterPin;

const EXAMPLES: &str = "\
Examples:
  highwater chaos                  Inject all supported faults for a minute
  highwater chaos --seed 7         Use a repeatable fault schedule
  highwater chaos --duration 20s --faults kill-all,isolate,stop,backup
  highwater chaos --nodes 5 --duration 10m --faults all
  highwater chaos --protocols all --faults kill-leader
  highwater chaos --target http://127.0.0.1:7101,http://127.0.0.1:7102
  highwater chaos --json --history run.ndjson

A run continues past --duration until every selected fault has taken effect.
With all faults, that takes up to about a minute on two cores.

Exit codes: 0 all guarantees held, 10 a guarantee was violated, 1 the run did
not finish or a selected fault never took effect, 2 usage error";

/// A shorter run would consist only of startup and shutdown.
const DURATION_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    /// Seed for the fault schedule [default: random]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Minimum time to inject faults, at least 1s
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_run_duration)]
    duration: Duration,
    /// Number of nodes, 3 or 5
    #[arg(long, value_name = "N", default_value = "3", value_parser = parse_size)]
    nodes: ClusterSize,
    /// Faults to inject. The run fails if this machine does not support one of them [default: all
    /// supported faults]
    #[arg(long, value_name = "KIND,…", value_delimiter = ',', value_parser = faults())]
    faults: Vec<FaultSelector>,
    /// Also lease from the same sequences in these protocols [default: only the HTTP API]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = protocol_names())]
    protocols: Vec<String>,
    /// Write the request history to this file, for `highwater verify`
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Create this directory and keep the data, logs and history in it
    #[arg(long, value_name = "DIR")]
    directory: Option<PathBuf>,
    /// Test these existing nodes instead of starting a cluster. You inject the faults yourself
    #[arg(
        long,
        value_name = "URL,…",
        value_delimiter = ',',
        conflicts_with_all = ["seed", "nodes", "faults", "protocols", "plant"]
    )]
    target: Vec<String>,
    /// Sequence to lease from with --target [default: a new one, retired at the end]
    #[arg(long, value_name = "NAME", requires = "target")]
    sequence: Option<SequenceName>,
    #[command(flatten)]
    trust: ClientSecurityArgs,
    #[command(flatten)]
    pin: ClusterPin,
    /// Inject a bug into the harness: idle skips every fault, duplicate records a grant twice,
    /// stall blocks the links during the latency check, closed omits the listeners of --protocols
    #[arg(long, hide = true, value_parser = parse_injection)]
    plant: Option<ChaosInjection>,
}

/// One entry of `--faults`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FaultSelector {
    All,
    One(Kind),
}

pub(in crate::cli) fn run(args: Args, output: &Output) -> Result<Exit, CliError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|source| CliError::Runtime { source })?;
    let log = |line| output.note(line);
    let result = if args.target.is_empty() {
        let plan = plan(args)?;
        output.note(format_args!("seed {}", plan.schedule.seed));
        runtime.block_on(run_chaos(&plan, &log))
    } else {
        runtime.block_on(run_target(&target_plan(args)?, &log))
    };
    let verdict = result.summary.verdict;
    let text = text(&result);
    report_result(result, verdict, text, output)
}

fn plan(args: Args) -> Result<ChaosPlan, CliError> {
    let (kinds, left_out) = choose(&args.faults, args.nodes)?;
    let schedule = Schedule {
        seed: args.seed.unwrap_or_else(rand::random),
        kinds,
        duration: args.duration,
    };
    let mut repeat = repeat(&schedule, args.nodes, &args.faults);
    if !args.protocols.is_empty() {
        repeat.push_str(&format!(" --protocols {}", args.protocols.join(",")));
    }
    let is_selected = |protocol: &Protocol| {
        let mut names = args.protocols.iter();
        names.any(|name| name == "all" || name == protocol.name())
    };
    Ok(ChaosPlan {
        size: args.nodes,
        protocols: Protocol::ALL.into_iter().filter(is_selected).collect(),
        repeat,
        schedule,
        left_out,
        paths: RunPaths {
            history: args.history,
            directory: args.directory,
        },
        injection: args.plant.unwrap_or(ChaosInjection::Nothing),
    })
}

fn target_plan(args: Args) -> Result<TargetPlan, CliError> {
    let mut repeat = format!(
        "highwater chaos --target {} --duration {}ms{}",
        quote(&args.target.join(",")),
        args.duration.as_millis(),
        args.trust.arguments()
    );
    if let Some(id) = &args.pin.cluster_id {
        repeat.push_str(&format!(" --cluster-id {}", quote(id)));
    }
    if let Some(sequence) = &args.sequence {
        repeat.push_str(&format!(" --sequence {sequence}"));
    }
    Ok(TargetPlan {
        urls: args.target,
        client: args.pin.apply(args.trust.client())?,
        sequence: args.sequence,
        duration: args.duration,
        paths: RunPaths {
            history: args.history,
            directory: args.directory,
        },
        repeat,
    })
}

/// Splits the selected fault kinds into available and skipped ones. Fails if an explicitly
/// requested kind is unavailable.
fn choose(
    chosen: &[FaultSelector],
    size: ClusterSize,
) -> Result<(Vec<Kind>, Vec<SkippedKind>), HarnessError> {
    let all = chosen.contains(&FaultSelector::All);
    let mut kinds = Vec::new();
    let mut left_out = Vec::new();
    for kind in Kind::ALL.iter().copied() {
        let named = chosen.contains(&FaultSelector::One(kind));
        if !(named || all || chosen.is_empty()) {
            continue;
        }
        match kind.need().unmet_reason(size) {
            None => kinds.push(kind),
            // `all` skips the kinds that need a larger cluster, but fails on any other missing
            // prerequisite.
            Some(why) if !named && (!all || kind.need() == Need::FiveNodes) => {
                left_out.push(SkippedKind { kind, why });
            }
            Some(why) => {
                let kind = kind.name();
                return Err(HarnessError::NotHere { kind, why });
            }
        }
    }
    Ok((kinds, left_out))
}

fn repeat(schedule: &Schedule, size: ClusterSize, chosen: &[FaultSelector]) -> String {
    let names = chosen.iter().map(|chosen| match chosen {
        FaultSelector::All => "all",
        FaultSelector::One(kind) => kind.name(),
    });
    let names: Vec<&str> = names.collect();
    let mut command = format!(
        "highwater chaos --seed {} --duration {}ms --nodes {}",
        schedule.seed,
        schedule.duration.as_millis(),
        size.nodes()
    );
    if !names.is_empty() {
        command.push_str(" --faults ");
        command.push_str(&names.join(","));
    }
    command
}

fn text(result: &RunResult<ChaosSummary>) -> String {
    let summary = &result.summary;
    let verdict = summary.verdict;
    let mut faults = Table::new().row(["FAULT", "EFFECTIVE", "ATTEMPTS", "ACTION"]);
    for covered in &summary.faults {
        let happened = covered.happened.to_string();
        let tried = covered.tried.to_string();
        faults = faults.row([covered.kind.name(), &happened, &tried, covered.kind.what()]);
    }
    let unexplained = result
        .report
        .as_ref()
        .map_or(0, |report| report.gaps_unexplained);
    let tally = &summary.tally;
    let mut table = Table::new();
    for (what, count) in [
        ("grants", summary.grants),
        ("unknown outcome", summary.unknown),
        ("gaps (expected if cached or time-based)", summary.gaps),
        ("unexplained gaps", unexplained),
        ("duplicates (I1)", summary.overlaps),
        ("out of order (I2)", summary.order_violations),
        ("processes killed", tally.kills),
        ("exits after a disk fault", tally.disk_ends),
        ("network faults", tally.links),
        ("bits flipped", tally.flips),
        ("data directories rejected", tally.refused),
        ("corrupt directories recovered", tally.healed),
        ("nodes joined", tally.joined),
        ("nodes removed", tally.left),
    ] {
        table = table.row([what, &count.to_string()]);
    }
    let mut text = if summary.faults.is_empty() {
        format!("{table}\n")
    } else {
        format!("{faults}\n{table}\n")
    };
    if !summary.protocols.is_empty() {
        let mut protocols = Table::new().row(["PROTOCOL", "GRANTS", "UNKNOWN OUTCOME"]);
        for tally in &summary.protocols {
            let grants = tally.grants.to_string();
            let unknown = tally.unknown.to_string();
            protocols = protocols.row([tally.protocol, &grants, &unknown]);
        }
        text.push_str(&format!("{protocols}\n"));
    }
    for SkippedKind { kind, why } in &summary.left_out {
        text.push_str(&format!("skipped {kind}: {why}\n"));
    }
    for finding in &summary.findings {
        text.push_str(&format!("violation: {finding}\n"));
    }
    if let Some(seconds) = summary.healing_seconds {
        text.push_str(&format!(
            "recovery check finished {seconds} s after the last fault\n"
        ));
    }
    let seconds = summary.seconds;
    let repeat = &summary.repeat;
    format!("{text}to repeat: {repeat}\n{verdict} after {seconds} s\n")
}

/// Returns the parser for `--faults`, with a description of each kind for the help.
fn faults() -> impl TypedValueParser<Value = FaultSelector> {
    let all = PossibleValue::new("all").help("every fault that the cluster size allows");
    let kinds = Kind::ALL.iter();
    let kinds = kinds.map(|kind| PossibleValue::new(kind.name()).help(kind.what()));
    let values = PossibleValuesParser::new(std::iter::once(all).chain(kinds));
    values.map(|name| Kind::from_name(&name).map_or(FaultSelector::All, FaultSelector::One))
}

fn protocol_names() -> PossibleValuesParser {
    PossibleValuesParser::new(std::iter::once("all").chain(Protocol::ALL.map(Protocol::name)))
}

fn parse_injection(text: &str) -> Result<ChaosInjection, String> {
    match text {
        "idle" => Ok(ChaosInjection::Idle),
        "duplicate" => Ok(ChaosInjection::Duplicate),
        "stall" => Ok(ChaosInjection::Stall),
        "closed" => Ok(ChaosInjection::Closed),
        _ => Err("expected idle, duplicate, stall or closed".to_owned()),
    }
}

fn parse_run_duration(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text).map_err(|error| error.to_string())?;
    if duration < DURATION_MIN {
        return Err(format!("{text} is too short: the minimum is 1s"));
    }
    Ok(duration)
}
