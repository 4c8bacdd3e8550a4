//! Compares the production configuration and the previous release with the plain configuration.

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

/// Measures the throughput of each setup, and then the idle memory and failover of both releases.
pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let setups = [Setup::Secured, Setup::Production, Setup::Previous];
    // Each pair is recorded as its own round, because ratios are taken per round.
    for (setup, round) in (0..bench.plan.rounds).flat_map(|_| setups).zip(1..) {
        compare(bench, setup, round).await?;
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

/// Alternates a new cluster with a new plain one. With more than 2 clusters, each would be paused
/// for long enough to start an election.
async fn compare(bench: &mut Bench<'_>, setup: Setup, round: u32) -> Result<(), BenchError> {
    bench.reset_marks();
    let mut plain = peers::highwater(bench, Setup::Http)?;
    let mut other = peers::highwater(bench, setup)?;
    let (plain_servers, other_servers) =
        tokio::try_join!(peers::start(&mut plain), peers::start(&mut other))?;
    let plain_offer = plain.main_offer(peers::leader(&plain).await?);
    let other_offer = other.main_offer(peers::leader(&other).await?);
    let mut loads = [
        LoadSpec::new(&plain_offer, WORKERS, &plain_servers),
        LoadSpec::new(&other_offer, WORKERS, &other_servers),
    ];
    if round.is_multiple_of(2) {
        loads.reverse();
    }
    bench.loads_in_turns(loads, LONGER, round).await?;
    tokio::try_join!(
        peers::stop(&plain, plain_servers),
        peers::stop(&other, other_servers)
    )?;
    Ok(())
}
