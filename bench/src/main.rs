//! Benchmarks Highwater against the machine's limits and against other id generators, all on one
//! machine, and generates the benchmark pages. `scripts/bench` installs missing dependencies,
//! builds Highwater and this program, and runs it.
//!
//! A run consists of independent parts, which [`measure`] lists. Each part starts servers
//! ([`peers`], [`process`]), sends requests ([`load`]), verifies every grant ([`checker`]) and
//! records samples. [`report`] turns the samples into tables and a plot.

mod bench;
mod checker;
mod clients;
mod delay;
mod disk;
mod docs;
mod error;
mod failover;
mod fairness;
mod http;
mod leases;
mod limits;
mod load;
mod machine;
mod measurement;
mod memory;
mod peers;
mod plan;
mod pool;
mod process;
mod releases;
mod report;
mod round_trip;
mod rounds;
mod sequences;
mod shards;
mod simulated_disks;
mod sizing;
mod usage;

use std::io::Write as _;
use std::process::ExitCode;

use clap::Parser as _;

use bench::{Bench, log_progress};
use error::BenchError;
use plan::{Arguments, BenchCommand, Plan};
use report::data::{Part, Run};

fn main() -> ExitCode {
    let done = match Arguments::parse().command {
        BenchCommand::Run(plan) => run(&plan),
        BenchCommand::Page { docs } => docs::regenerate(&docs),
        BenchCommand::Handler { listen } => handler(listen),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log_progress(&error.with_causes());
            ExitCode::FAILURE
        }
    }
}

/// Runs the parts, and saves the results after each. A part that fails does not stop the others.
///
/// All workers share one thread, which leaves most of a small machine to the servers.
fn run(plan: &Plan) -> Result<(), BenchError> {
    let runtime = bench::runtime()?;
    if let Some(docs) = &plan.docs {
        // Report an invalid data file or page before the measurements, not after them.
        docs::update(docs, &Run::default())?;
    }
    let mut run = Run::default();
    let mut failed = Vec::new();
    // Data is deleted only at the end, because that can stall the disk.
    let mut directories = Vec::new();
    for &part in plan.parts() {
        log_progress(&format!("part: {}", part.name()));
        let parent = match part {
            Part::SimulatedDisks => disk::MEMORY.into(),
            _ => std::env::temp_dir(),
        };
        let directory = tempfile::tempdir_in(&parent);
        let directory = directory.map_err(BenchError::file(parent, "create a directory in"))?;
        let mut bench = Bench::new(plan, directory.path())?;
        let measured = runtime.block_on(measure(part, &mut bench));
        bench.record_failure(measured);
        let results = bench.finish();
        if results.failures.is_empty() {
            directories.push(directory);
        } else {
            let kept = directory.keep();
            log_progress(&format!("logs and data are kept in {}", kept.display()));
            failed.push(part.name());
        }
        // In a partial run, a part that measured nothing keeps its stored results.
        if plan.is_full() || !results.samples.is_empty() {
            run.parts.insert(part, results);
        }
        match &plan.docs {
            Some(docs) if plan.is_full() => docs::replace(docs, &run)?,
            Some(docs) => docs::update(docs, &run)?,
            None => {}
        }
    }
    let text = [report::tables(&run), report::previous_release(&run)].concat();
    let written = std::io::stdout().write_all(text.as_bytes());
    written.map_err(BenchError::file("standard output", "write"))?;
    if failed.is_empty() {
        Ok(())
    } else {
        Err(BenchError::Incomplete { parts: failed })
    }
}

async fn measure(part: Part, bench: &mut Bench<'_>) -> Result<(), BenchError> {
    match part {
        Part::Load => rounds::run(bench).await,
        Part::Releases => releases::run(bench).await,
        Part::RoundTrip => round_trip::run(bench).await,
        Part::SimulatedDisks => simulated_disks::run(bench).await,
        Part::Failover => failover::run(bench).await,
        Part::Memory => memory::run(bench).await,
        Part::Sizing => sizing::run(bench).await,
        Part::Fairness => fairness::run(bench).await,
        Part::Clients => clients::run(bench).await,
        Part::Shards => shards::run(bench).await,
        Part::Sequences => sequences::run(bench).await,
    }
}

/// Runs the baseline handler with one thread per CPU, like a typical server.
fn handler(listen: std::net::SocketAddr) -> Result<(), BenchError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(BenchError::file("the async runtime", "start"))?;
    let served = runtime.block_on(limits::serve_counter(listen));
    served.map_err(BenchError::file(listen.to_string(), "listen on"))
}
