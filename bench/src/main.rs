//! Benchmarks Highwater against the machine's limits and against other id generators, all on one
//! machine, and generates the benchmark pages. `scripts/bench` installs missing dependencies,
//! builds Highwater and this program, and runs it.
//!
//! A run has four parts: [`rounds`], [`sequences`], [`library`] and [`failover`]. Each part starts
//! servers ([`peers`], [`process`]), sends requests ([`load`]), verifies every grant ([`checker`])
//! and records samples. [`report`] turns the samples into tables and a plot.

mod bench;
mod checker;
mod docs;
mod error;
mod failover;
mod http;
mod leases;
mod library;
mod limits;
mod load;
mod machine;
mod measurement;
mod peers;
mod plan;
mod process;
mod report;
mod rounds;
mod sequences;
mod usage;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use clap::Parser as _;

use bench::{Bench, log_progress};
use error::BenchError;
use plan::{Arguments, BenchCommand, Part, Plan, System};
use report::data::Run;

fn main() -> ExitCode {
    let done = match Arguments::parse().verb {
        BenchCommand::Run(plan) => measured(&plan),
        BenchCommand::Page { docs } => docs::regenerate(&docs),
        BenchCommand::Handler { listen } => handler(listen),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let mut cause: Option<&dyn std::error::Error> = Some(&error);
            while let Some(error) = cause {
                log_progress(&error.to_string());
                cause = error.source();
            }
            ExitCode::FAILURE
        }
    }
}

/// Runs the benchmark and writes its results. All workers share one thread, which leaves most of a
/// small machine to the servers.
fn measured(plan: &Plan) -> Result<(), BenchError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(BenchError::file("the async runtime", "start"))?;
    let directory =
        tempfile::tempdir().map_err(BenchError::file("a temporary directory", "create"))?;
    let run = runtime.block_on(run(plan, directory.path()));
    let run = run.inspect_err(|_| {
        let kept = directory.keep();
        log_progress(&format!("logs and data are kept in {}", kept.display()));
    })?;
    let written = std::io::stdout().write_all(report::tables(&run).as_bytes());
    written.map_err(BenchError::file("standard output", "write"))?;
    match &plan.docs {
        Some(docs) => docs::write(docs, &run),
        None => Ok(()),
    }
}

async fn run(plan: &Plan, directory: &Path) -> Result<Run, BenchError> {
    let mut versions = BTreeMap::new();
    let mut all = Vec::new();
    for who in plan.systems() {
        log_progress(&format!("preparing {who:?}"));
        all.push((who, peers::make(who, plan, directory, &mut versions)?));
    }
    let about = machine::about(plan, directory, versions)?;
    let mut bench = Bench::new(directory, plan.warm(), plan.measured());
    if plan.includes(Part::Load) {
        rounds::run(&mut bench, plan, &mut all).await?;
        rounds::back_to_back(&mut bench, plan, &mut all).await?;
    }
    if plan.includes(Part::Sequences) && plan.systems().any(|who| who == System::Ours) {
        sequences::run(&mut bench, plan).await?;
    }
    if plan.includes(Part::Library) && plan.systems().any(|who| who == System::Ours) {
        library::run(&mut bench, plan).await?;
    }
    if plan.includes(Part::Failover) {
        for (who, peer) in all.iter_mut().filter(|(_, peer)| 1 < peer.nodes()) {
            let losses = match who {
                System::Ours => plan.losses,
                _ => plan.losses.div_ceil(4),
            };
            failover::run(&mut bench, peer.as_mut(), losses).await?;
        }
    }
    Ok(Run {
        about,
        verified: bench.verified,
        samples: bench.samples,
    })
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
