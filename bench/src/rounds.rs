//! Measures throughput, latency and cost. Each round starts every system in turn, measures it at
//! each concurrency and stops it. Only the system under test is running, and a temporary slowdown
//! of the machine affects all systems.

use std::time::Duration;

use clap::ValueEnum as _;

use crate::bench::{Bench, LoadSpec, log_progress};
use crate::error::BenchError;
use crate::limits;
use crate::peers::{self, Peer};
use crate::plan::{Plan, System};
use crate::report::data::{LimitKind, Sample, Subject, WORKERS, Work};

/// The machine's limits need less measurement time than a load.
const LIMIT_TIME_MAX: Duration = Duration::from_millis(300);

/// Measures all systems in turn, once per round. A system that fails is left out of later rounds.
pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let mut systems = Vec::new();
    for system in bench.plan.systems(System::value_variants()) {
        let created = peers::create(bench, system);
        systems.extend(bench.record_failure(created).map(|peer| (system, peer)));
    }
    for round in 1..=bench.plan.rounds {
        for (system, mut peer) in std::mem::take(&mut systems) {
            if system == System::Limits {
                limits(bench, round)?;
            }
            let measured = measure(bench, peer.as_mut(), round, duration).await;
            systems.extend(bench.record_failure(measured).map(|()| (system, peer)));
        }
    }
    Ok(())
}

fn limits(bench: &mut Bench<'_>, round: u32) -> Result<(), BenchError> {
    for kind in LimitKind::ALL {
        let time = bench.plan.measured().min(LIMIT_TIME_MAX);
        let limit = limits::measure(kind, &bench.directory, time, round)?;
        log_progress(&format!(
            "round {round} · {} · {:.0}/s · p50 {:.3} ms · p99 {:.3} ms",
            kind.title(),
            limit.per_second,
            limit.p50_us / 1000.0,
            limit.p99_us / 1000.0
        ));
        bench.record(Sample::Limit(limit));
    }
    Ok(())
}

/// Starts a system, measures each load for which `duration` returns a time, and stops it.
pub(crate) async fn measure(
    bench: &mut Bench<'_>,
    peer: &mut dyn Peer,
    round: u32,
    duration: fn(&Plan, Work) -> Option<Duration>,
) -> Result<(), BenchError> {
    let servers = peers::start(peer).await?;
    for offer in &peer.offers(peers::leader(peer).await?) {
        let concurrencies = bench.plan.conc.iter();
        for workers in concurrencies.filter(|workers| offer.workers.contains(workers)) {
            let spec = LoadSpec::new(offer, *workers, &servers);
            if let Some(time) = duration(bench.plan, spec.work) {
                bench.load(spec, time, round).await?;
            }
        }
    }
    peers::stop(peer, servers).await
}

/// Returns how long to measure `work`, or `None` if no table shows it.
fn duration(plan: &Plan, work: Work) -> Option<Duration> {
    if work.leases > 1 {
        // Multi-leases appear only in the capacity table, which uses the production configuration.
        let is_shown = work.workers == WORKERS && work.subject != Subject::Highwater;
        return is_shown.then(|| plan.measured());
    }
    if Subject::HEADLINE_PAIRS
        .as_flattened()
        .contains(&work.subject)
    {
        return Some(plan.headline());
    }
    Some(plan.measured())
}
