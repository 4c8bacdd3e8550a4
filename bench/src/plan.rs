//! Command-line arguments.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};

/// Benchmark Highwater against hardware limits and other id generators
#[derive(Debug, Parser)]
#[command(name = "scripts/bench", bin_name = "scripts/bench")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) verb: BenchCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Run the benchmarks and print the results
    Run(Plan),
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
    /// Path of the highwater binary to measure
    #[arg(long, value_name = "FILE")]
    pub(crate) program: PathBuf,
    /// Systems to measure [default: all]
    #[arg(long, value_name = "SYSTEM,…", value_delimiter = ',')]
    only: Vec<System>,
    /// Benchmarks to run [default: all, or `load` with --only]
    #[arg(long, value_name = "PART,…", value_delimiter = ',')]
    parts: Vec<Part>,
    /// Number of interleaved rounds
    #[arg(long, value_name = "N", default_value_t = 5)]
    pub(crate) rounds: u32,
    /// Duration of each measurement
    #[arg(long, value_name = "SECONDS", default_value_t = 1.0)]
    secs: f64,
    /// Warm-up before each measurement, in milliseconds
    #[arg(long, value_name = "N", default_value_t = 300)]
    pub(crate) warm_ms: u64,
    /// Numbers of concurrent workers, each with one request in flight
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_values_t = [1, 16, 64, 256, 1024])]
    pub(crate) conc: Vec<usize>,
    /// Failover trials per signal; other systems run 25% as many
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub(crate) losses: u32,
    /// Number of sequences in the largest cluster
    #[arg(long, value_name = "N", default_value_t = 1_000_000)]
    pub(crate) sequences: u32,
    /// Path of the tsoracle binary
    #[arg(long, value_name = "FILE", default_value = "tsoracle")]
    pub(crate) tsoracle: PathBuf,
    /// Write benchmarks.json to this directory and regenerate its pages and plot
    #[arg(long, value_name = "DIR")]
    pub(crate) docs: Option<PathBuf>,
}

/// A system to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum System {
    /// A 3-node Highwater cluster
    Ours,
    /// The disk, the loopback network and an in-memory HTTP handler
    Limits,
    Tsoracle,
    Etcd,
    Redis,
    Postgres,
    Mariadb,
}

/// A benchmark to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Throughput, latency and cost per grant
    Load,
    /// Highwater's throughput with many sequences
    Sequences,
    /// Ids served from the client library's buffer
    Library,
    /// Recovery time after the leader stops
    Failover,
}

impl Plan {
    /// Returns the systems to measure, in order. Systems that are compared with each other are
    /// adjacent.
    pub(crate) fn systems(&self) -> impl Iterator<Item = System> {
        let who = System::value_variants().iter().copied();
        who.filter(|who| self.only.is_empty() || self.only.contains(who))
    }

    pub(crate) fn includes(&self, part: Part) -> bool {
        match (&self.parts[..], self.only.is_empty()) {
            ([], true) => true,
            ([], false) => part == Part::Load,
            (parts, _) => parts.contains(&part),
        }
    }

    pub(crate) fn warm(&self) -> Duration {
        Duration::from_millis(self.warm_ms)
    }

    pub(crate) fn measured(&self) -> Duration {
        Duration::try_from_secs_f64(self.secs).unwrap_or_default()
    }

    pub(crate) fn measured_ms(&self) -> u64 {
        u64::try_from(self.measured().as_millis()).unwrap_or(u64::MAX)
    }
}
