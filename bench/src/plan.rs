//! Command-line arguments.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::PossibleValue;
use clap::{Parser, Subcommand, ValueEnum};

use crate::report::data::Part;

/// The duration of a headline load, as a multiple of `--secs`.
const HEADLINE_FACTOR: u32 = 10;

/// Benchmark Highwater against hardware limits and other id generators
#[derive(Debug, Parser)]
#[command(name = "scripts/bench", bin_name = "scripts/bench")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: BenchCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Run the benchmarks and print the results
    Run(Box<Plan>),
    /// Regenerate the pages and the plot from benchmarks.json
    Page {
        /// Directory that contains benchmarks.json and the pages
        docs: PathBuf,
    },
    /// Serve the baseline: an axum handler that increments an in-memory counter
    #[command(hide = true)]
    Handler { listen: std::net::SocketAddr },
}

/// The options of a run.
#[derive(Debug, clap::Args)]
pub(crate) struct Plan {
    /// The highwater binary to measure: the dist build
    #[arg(long, value_name = "FILE")]
    pub(crate) dist: PathBuf,
    /// The Cargo profile of that binary, if it is not dist; the page states it
    #[arg(long, value_name = "PROFILE")]
    pub(crate) build: Option<String>,
    /// The dist build of the previous release, for the `releases` part
    #[arg(long, value_name = "FILE")]
    pub(crate) previous: Option<PathBuf>,
    /// Systems to measure; parts other than `load` always include Highwater [default: all]
    #[arg(long, value_name = "SYSTEM,…", value_delimiter = ',')]
    only: Vec<System>,
    /// Parts to run [default: all, or `load` with --only]
    #[arg(long, value_name = "PART,…", value_delimiter = ',')]
    parts: Vec<Part>,
    /// Number of interleaved rounds
    #[arg(long, value_name = "N", default_value_t = 3)]
    pub(crate) rounds: u32,
    /// Duration of an ordinary load; a headline load lasts 10 times as long
    #[arg(long, value_name = "SECONDS", default_value_t = 1.0)]
    secs: f64,
    /// Warm-up before each measurement, in milliseconds
    #[arg(long, value_name = "N", default_value_t = 200)]
    pub(crate) warm_ms: u64,
    /// Numbers of concurrent workers in the `load` part
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_values_t = [1, 64])]
    pub(crate) conc: Vec<usize>,
    /// Failover trials with SIGKILL; other signals and systems run fewer
    #[arg(long, value_name = "N", default_value_t = 15)]
    pub(crate) trials: u32,
    /// Number of grants before memory is measured
    #[arg(long, value_name = "N", default_value_t = 10_000_000)]
    pub(crate) grants: u64,
    /// Number of sequences in the largest cluster
    #[arg(long, value_name = "N", default_value_t = 1_000_000)]
    pub(crate) sequences: u32,
    /// Number of idempotency keys in the `sizing` part
    #[arg(long, value_name = "N", default_value_t = 400_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=900_000))]
    pub(crate) keys: u64,
    /// Number of idle connections in the `sizing` part
    #[arg(long, value_name = "N", default_value_t = 3_000)]
    #[arg(value_parser = clap::value_parser!(u16).range(6..=7_500))]
    pub(crate) connections: u16,
    /// Path of the tsoracle binary
    #[arg(long, value_name = "FILE", default_value = "tsoracle")]
    pub(crate) tsoracle: PathBuf,
    /// Save each part to benchmarks.json in this directory, and regenerate the pages and the plot;
    /// with --parts or --only, the file keeps its other parts
    #[arg(long, value_name = "DIR")]
    pub(crate) docs: Option<PathBuf>,
}

/// A system to measure. A round follows this order, which keeps compared systems close in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum System {
    /// A 3-node Highwater cluster
    Highwater,
    /// The same with TLS, a token, the peer secret and the grant log
    Production,
    Etcd,
    Tsoracle,
    /// The disk, the loopback network and an in-memory HTTP handler
    Limits,
    /// A Redis primary with 2 replicas
    ReplicatedRedis,
    Redis,
    /// Highwater's Redis and PostgreSQL listeners
    Listeners,
    Postgres,
    Mariadb,
}

impl ValueEnum for Part {
    fn value_variants<'a>() -> &'a [Self] {
        &Self::ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(PossibleValue::new(self.name()))
    }
}

impl Plan {
    /// Returns the parts to run, in order.
    pub(crate) fn parts(&self) -> &[Part] {
        match (&self.parts[..], &self.only[..]) {
            ([], []) => &Part::ALL,
            ([], _) => &[Part::Load],
            (parts, _) => parts,
        }
    }

    /// Returns whether the run measures all parts and all systems.
    pub(crate) fn is_full(&self) -> bool {
        self.parts.is_empty() && self.only.is_empty()
    }

    /// Returns those of `systems` that `--only` selects.
    pub(crate) fn systems(&self, systems: &[System]) -> Vec<System> {
        let is_selected = |system: &System| self.only.is_empty() || self.only.contains(system);
        systems.iter().copied().filter(is_selected).collect()
    }

    pub(crate) fn warm(&self) -> Duration {
        Duration::from_millis(self.warm_ms)
    }

    pub(crate) fn measured(&self) -> Duration {
        Duration::try_from_secs_f64(self.secs).unwrap_or_default()
    }

    /// Returns the duration of the loads behind the README's figures and the first comparison.
    pub(crate) fn headline(&self) -> Duration {
        self.measured() * HEADLINE_FACTOR
    }

    pub(crate) fn measured_ms(&self) -> u64 {
        u64::try_from(self.measured().as_millis()).unwrap_or(u64::MAX)
    }
}
