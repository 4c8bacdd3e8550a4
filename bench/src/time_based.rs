//! Compares a time-based sequence with a counter. Each has its own cluster, because one time-based
//! sequence adds the time to every log entry.

use crate::bench::{Bench, LoadSpec};
use crate::error::BenchError;
use crate::failover;
use crate::peers::{self, Peer, Setup};
use crate::report::data::{Failure, WORKERS};

/// The duration of each load, as a multiple of `--secs`.
const LONGER: u32 = 3;

/// Measures throughput in alternating time slices, and then failover in interleaved trials.
pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let mut counter = peers::highwater(bench, Setup::Http)?;
    let mut timed = peers::highwater(bench, Setup::TimeBased)?;
    for round in 1..=bench.plan.rounds * 2 {
        let counter_servers = peers::start(&mut counter).await?;
        let timed_servers = peers::start(&mut timed).await?;
        let counter_offer = counter.main_offer(peers::leader(&counter).await?);
        let timed_offer = timed.main_offer(peers::leader(&timed).await?);
        let mut loads = [
            LoadSpec::new(&counter_offer, WORKERS, &counter_servers),
            LoadSpec::new(&timed_offer, WORKERS, &timed_servers),
        ];
        if round.is_multiple_of(2) {
            loads.reverse();
        }
        bench.loads_in_turns(loads, LONGER, round).await?;
        peers::stop(&counter, counter_servers).await?;
        peers::stop(&timed, timed_servers).await?;
    }
    let clusters: [Box<dyn Peer>; 2] = [Box::new(counter), Box::new(timed)];
    let systems =
        clusters.map(|cluster| (cluster, vec![(Failure::Crash, 1), (Failure::Silence, 3)]));
    failover::run_trials(bench, systems.into()).await
}
