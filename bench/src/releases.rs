//! Compares this release with the previous one, to distinguish a regression from a slower machine.

use tokio::time::sleep;

use crate::bench::{Bench, LoadSpec};
use crate::error::BenchError;
use crate::failover;
use crate::memory::{IDLE_FACTOR, largest_mib};
use crate::peers::{self, Peer, Setup};
use crate::report::data::{Failure, Sample, WORKERS};
use crate::usage::resident_bytes;

/// The duration of each load, as a multiple of `--secs`.
const LONGER: u32 = 2;
const CRASHES_PER_ROUND: u32 = 3;

/// Measures the throughput, idle memory and failover of both releases.
pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    for round in 1..=bench.plan.rounds {
        compare(bench, round).await?;
    }
    bench.reset_marks();
    let mut releases = Vec::new();
    for setup in [Setup::Http, Setup::Previous] {
        let mut cluster: Box<dyn Peer> = Box::new(peers::highwater(bench, setup)?);
        let servers = peers::start(cluster.as_mut()).await?;
        sleep(bench.plan.measured() * IDLE_FACTOR).await;
        let subject = cluster.main_offer(0).subject;
        let mib = largest_mib(&servers, resident_bytes);
        bench.record(Sample::Idle { subject, mib });
        peers::stop(cluster.as_ref(), servers).await?;
        releases.push((cluster, vec![(Failure::Crash, 1)]));
    }
    failover::run_trials(bench, releases, bench.plan.rounds * CRASHES_PER_ROUND).await
}

/// Alternates between a new cluster of each release.
async fn compare(bench: &mut Bench<'_>, round: u32) -> Result<(), BenchError> {
    bench.reset_marks();
    let mut current = peers::highwater(bench, Setup::Http)?;
    let mut previous = peers::highwater(bench, Setup::Previous)?;
    let (current_servers, previous_servers) =
        tokio::try_join!(peers::start(&mut current), peers::start(&mut previous))?;
    let current_offer = current.main_offer(peers::leader(&current).await?);
    let previous_offer = previous.main_offer(peers::leader(&previous).await?);
    let mut loads = [
        LoadSpec::new(&current_offer, WORKERS, &current_servers),
        LoadSpec::new(&previous_offer, WORKERS, &previous_servers),
    ];
    if round.is_multiple_of(2) {
        loads.reverse();
    }
    bench.loads_in_turns(loads, LONGER, round).await?;
    tokio::try_join!(
        peers::stop(&current, current_servers),
        peers::stop(&previous, previous_servers)
    )?;
    Ok(())
}
