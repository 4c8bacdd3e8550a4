//! `highwater bench`: measures the throughput and latency of a running cluster, and checks every
//! grant for uniqueness and ordering.

use std::io;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;

use highwater_client::{Client, ClientError, OpenError};
use highwater_common::sequence::{RangeCount, SequenceName};
use highwater_common::wire::{CreateBody, ProblemCode};

use crate::bench::{
    ArrivalKind, Comparison, LoadMode, LoadPlan, LoadReport, LoadResult, Progress, Rate, Source,
    Verdict, run_load,
};
use crate::cli::args::{Connect, parse_count, parse_duration};
use crate::cli::error::{CliError, Exit};
use crate::cli::input;
use crate::cli::output::{Output, Table};

/// The maximum size of the report that `--compare` reads.
const BASELINE_BYTES_MAX: u64 = 16 * 1024 * 1024;

const EXAMPLES: &str = "\
Examples:
  highwater bench load --create          closed loop, 8 clients, 10 seconds
  highwater bench load --clients 64 --count 100
  highwater bench load --rate 2000       open loop, 2000 leases per second
  highwater bench load --rate 2000 --arrivals poisson
  highwater bench load --buffered --rate 50000
  highwater bench load --json > before.json
  highwater bench load --compare before.json --fail-below 0.9

The benchmark consumes ids, so use a dedicated sequence (`load` above).

In a closed loop, each client sends a request as soon as its previous one
returns. In an open loop, requests follow a schedule and latency is measured
from the scheduled time, so it includes queueing while the cluster stalls.

Every grant is checked. It must not overlap another grant, and it must be above
all ids received before it was requested (with --buffered, by the same client).

--compare prints a ratio for each metric. A ratio above 1 means that this run
has higher throughput or lower latency.

Exit codes: 0 success, 10 a check failed or a ratio is below --fail-below. If no
lease succeeded, the exit code is that of the last error.";

/// Maximum number of clients. Each has its own connections.
const CLIENTS_MAX: u16 = 1_024;
const CLIENTS_CLOSED_DEFAULT: u16 = 8;
/// Enough that most open-loop requests find an idle client.
const CLIENTS_OPEN_DEFAULT: u16 = 64;

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    /// Sequence to lease from
    #[arg(value_name = "NAME")]
    sequence: SequenceName,
    /// Create the sequence with default settings if it does not exist
    #[arg(long)]
    create: bool,
    /// Number of concurrent clients, each with its own connections [default: 8, or 64 with --rate]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(CLIENTS_MAX)))]
    clients: Option<u16>,
    /// Target leases per second (open loop) [default: as fast as possible (closed loop)]
    #[arg(long, value_name = "R", value_parser = parse_rate)]
    rate: Option<Rate>,
    /// Spacing of open-loop requests: even, or random as from many independent workers
    #[arg(
        long,
        value_name = "KIND",
        default_value = "constant",
        requires = "rate"
    )]
    arrivals: ArrivalKind,
    /// Number of ids per lease
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse_count)]
    count: RangeCount,
    /// Take ids from each client's buffer, as workers do, instead of leasing for every request
    #[arg(long, conflicts_with = "count")]
    buffered: bool,
    /// Duration of the measurement
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    duration: Duration,
    /// Duration of the warm-up, which is not measured
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_duration)]
    warmup: Duration,
    /// Compare the results with the --json output of an earlier run
    #[arg(long, value_name = "FILE")]
    compare: Option<PathBuf>,
    /// Exit with code 10 if any comparison ratio is below this value
    #[arg(long, value_name = "RATIO", requires = "compare")]
    fail_below: Option<f64>,
    #[command(flatten)]
    connect: Connect,
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let baseline = args.compare.as_deref().map(read_baseline).transpose()?;
    let clients = args.connect.clients(args.clients())?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|source| CliError::Runtime { source })?;
    let about = args.connect.for_sequence(&args.sequence);
    let increment = runtime
        .block_on(args.prepare_sequence(clients.first()))
        .map_err(about)?;
    let sources = clients
        .into_iter()
        .map(|client| args.source(client, increment));
    let sources = sources.collect::<Result<Vec<Source>, CliError>>()?;
    let on_progress = |progress| output.progress(progress_line(progress));
    let LoadResult {
        report: mut figures,
        last_error,
    } = runtime.block_on(run_load(&args.plan(), sources, &on_progress));
    output.progress("");
    let is_correct = figures.verdict == Verdict::Holds;
    if let Some(error) = last_error.filter(|_| is_correct && figures.grants == 0) {
        return Err(CliError::for_sequence(&args.sequence)(error));
    }
    figures.compared = args.compare.as_ref().zip(baseline).map(|(path, baseline)| {
        let name = path.display().to_string();
        figures.compare_with(&baseline, name)
    });
    output.data(text(&figures), &figures)?;
    let worst = figures.compared.as_ref().and_then(Comparison::worst);
    let is_worse = args
        .fail_below
        .zip(worst)
        .is_some_and(|(limit, worst)| worst < limit);
    Ok(if is_correct && !is_worse {
        Exit::Ok
    } else {
        Exit::VerificationFailed
    })
}

impl Args {
    fn clients(&self) -> usize {
        let default = match self.rate {
            Some(_) => CLIENTS_OPEN_DEFAULT,
            None => CLIENTS_CLOSED_DEFAULT,
        };
        self.clients.unwrap_or(default).into()
    }

    fn plan(&self) -> LoadPlan {
        LoadPlan {
            sequence: self.sequence.clone(),
            count: self.count,
            buffered: self.buffered,
            mode: self
                .rate
                .map_or(LoadMode::Closed, |rate| LoadMode::Open(rate, self.arrivals)),
            warmup: self.warmup,
            duration: self.duration,
            grace_period: self.connect.timeout(),
        }
    }

    fn source(&self, client: Client, increment: NonZeroU64) -> Result<Source, CliError> {
        if !self.buffered {
            return Ok(Source::Leases(client, self.sequence.clone(), self.count));
        }
        Source::buffered(&client, &self.sequence, increment).map_err(|error| match error {
            OpenError::Build(source) => source.into(),
            OpenError::Thread { source } => CliError::Runtime { source },
            other => CliError::usage(&other.to_string()),
        })
    }

    /// Checks that the sequence exists before the load starts, creating it if requested. Returns
    /// its increment.
    async fn prepare_sequence(&self, client: Option<&Client>) -> Result<NonZeroU64, ClientError> {
        let Some(client) = client else {
            return Ok(NonZeroU64::MIN);
        };
        let found = match client.show_sequence(&self.sequence).await {
            Err(ClientError::Refused { problem })
                if self.create
                    && ProblemCode::of(&problem) == Some(ProblemCode::UnknownSequence) =>
            {
                let settings = CreateBody::default();
                let created = client.create_sequence(&self.sequence, &settings);
                created.await.map(|created| created.sequence)
            }
            result => result,
        };
        let increment = found?.increment.get().and_then(NonZeroU64::new);
        Ok(increment.unwrap_or(NonZeroU64::MIN))
    }
}

/// Reads the results of an earlier run.
fn read_baseline(path: &Path) -> Result<LoadReport, CliError> {
    let text = input::read_text(path, BASELINE_BYTES_MAX)?;
    serde_json::from_str(&text).map_err(|error| CliError::Read {
        name: input::display_name(path),
        source: io::Error::other(format!(
            "it is not the output of highwater bench --json: {error}"
        )),
    })
}

/// Formats one progress line.
fn progress_line(progress: Progress) -> String {
    let Progress {
        elapsed,
        grants,
        errors,
        p50_us,
        p99_us,
    } = progress;
    let p50 = millis(p50_us);
    let p99 = millis(p99_us);
    let seconds = elapsed.as_secs();
    format!("{seconds:>4} s  {grants} grants, p50 {p50}, p99 {p99}, {errors} errors")
}

fn text(figures: &LoadReport) -> String {
    let latency = figures.latency_us;
    let mut rows = vec![
        ("grants", figures.grants.to_string()),
        ("grants/s", format!("{:.1}", figures.grants_per_second)),
        ("ids/s", format!("{:.1}", figures.ids_per_second)),
        ("p50", millis(latency.p50)),
        ("p90", millis(latency.p90)),
        ("p99", millis(latency.p99)),
        ("p99.9", millis(latency.p99_9)),
        ("max", millis(latency.max)),
    ];
    if figures.rate.is_some() {
        rows.push(("late", figures.late.to_string()));
        rows.push(("never sent", figures.unsent.to_string()));
    }
    if let Some(unused) = figures.unused {
        rows.push(("unused ids", unused.to_string()));
    }
    for (code, count) in &figures.errors {
        rows.push((code, count.to_string()));
    }
    rows.extend([
        ("duplicates (I1)", figures.duplicates.to_string()),
        ("out of order (I2)", figures.order_violations.to_string()),
        ("seconds", format!("{:.1}", figures.seconds)),
    ]);
    let table = rows.iter().fold(Table::new(), |table, (what, value)| {
        table.row([*what, value.as_str()])
    });
    let verdict = match figures.verdict {
        Verdict::Holds => "holds",
        Verdict::Violated => "violated",
    };
    let mut text = format!("{verdict}\n{table}");
    if let Some(violation) = &figures.violation {
        text.push_str(&format!("{violation}\n"));
    }
    if let Some(compared) = &figures.compared {
        text.push_str(&comparison(compared));
    }
    text
}

fn comparison(compared: &Comparison) -> String {
    let Comparison {
        file,
        ratios,
        differs,
    } = compared;
    let table = ratios.iter().fold(Table::new(), |table, (figure, ratio)| {
        table.row([*figure, &format!("{ratio:.2}")])
    });
    let unlike = match &differs[..] {
        [] => String::new(),
        differs => format!("; load settings differ: {}", differs.join(", ")),
    };
    format!("\ncompared with {file} (above 1 is better){unlike}\n{table}")
}

fn millis(micros: u64) -> String {
    format!("{}.{:03} ms", micros / 1_000, micros % 1_000)
}

fn parse_rate(text: &str) -> Result<Rate, String> {
    let rate = text.parse().ok().and_then(Rate::new);
    rate.ok_or_else(|| format!("{text:?} is not a valid rate: use 1 to 1000000 leases per second"))
}
