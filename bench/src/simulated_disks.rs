//! Measures Highwater and Redis while each node has its own simulated disk.

use std::time::Duration;

use crate::bench::Bench;
use crate::disk::Disk;
use crate::error::BenchError;
use crate::plan::{Plan, System};
use crate::report::data::{Results, SIMULATED_FACTOR, SIMULATED_FSYNC, Subject, Work};
use crate::{peers, rounds};

const SYSTEMS: [System; 4] = [
    System::Highwater,
    System::Listeners,
    System::ReplicatedRedis,
    System::Redis,
];

pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    // The filesystem in memory may forbid the loading of a library.
    let library = tempfile::tempdir();
    let library = library.map_err(BenchError::file("a temporary directory", "create"))?;
    bench.disk = Disk::simulated(library.path())?;
    let mut systems = Vec::new();
    for system in bench.plan.systems(&SYSTEMS) {
        systems.push(peers::create(bench, system)?);
    }
    for round in 1..=bench.plan.rounds {
        for peer in &mut systems {
            rounds::measure(bench, peer.as_mut(), round, duration).await?;
        }
    }
    check_simulation(bench.results())
}

fn duration(plan: &Plan, work: Work) -> Option<Duration> {
    let is_shown = work.leases == 1 && Subject::ON_SIMULATED_DISKS.contains(&work.subject);
    is_shown.then(|| plan.measured() * SIMULATED_FACTOR)
}

/// Fails if a server has bypassed the library, as a statically linked one does.
fn check_simulation(results: &Results) -> Result<(), BenchError> {
    let fsync_us = SIMULATED_FSYNC.as_secs_f64() * 1e6;
    match results.all_loads().find(|load| load.p50_us < fsync_us) {
        Some(load) => Err(BenchError::NotSimulated {
            subject: load.work.subject,
        }),
        None => Ok(()),
    }
}
