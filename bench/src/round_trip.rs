//! Measures latency with a delay between the nodes.

use std::time::Duration;

use crate::bench::{Bench, LoadSpec};
use crate::error::BenchError;
use crate::peers::{self, Peer as _, Setup};
use crate::report::data::{ROUND_TRIP_MS, ROUND_TRIP_WORKERS};

pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let setup = Setup::Delayed(Duration::from_millis(ROUND_TRIP_MS));
    let mut cluster = peers::highwater(bench, setup)?;
    let servers = peers::start(&mut cluster).await?;
    for round in 1..=bench.plan.rounds {
        for offer in cluster.offers(peers::leader(&cluster).await?) {
            for workers in ROUND_TRIP_WORKERS {
                let spec = LoadSpec::new(&offer, workers, &servers);
                bench.load(spec, bench.plan.measured(), round).await?;
            }
        }
    }
    peers::stop(&cluster, servers).await
}
