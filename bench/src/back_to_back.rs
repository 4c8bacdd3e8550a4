//! Runs the parts in which all systems stay up and their loads directly follow each other. The
//! machine's speed changes little between adjacent loads, so their ratios are precise.

use std::time::Duration;

use crate::bench::{Bench, LoadSpec};
use crate::error::BenchError;
use crate::peers::{self, Durability, Offer, Peer, Setup};
use crate::plan::System;
use crate::report::data::{ROUND_TRIP_MS, ROUND_TRIP_WORKERS, Subject, WORKERS};

/// Compares the Redis and PostgreSQL listeners with Redis and PostgreSQL.
pub(crate) async fn protocols(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let mut systems = vec![cluster(bench, Setup::Protocols)?];
    for system in bench.plan.systems(&[System::Redis, System::Postgres]) {
        if system == System::Redis {
            systems.push(Box::new(peers::redis(bench, Durability::Replicated)?));
        }
        systems.push(peers::create(bench, system)?);
    }
    let rounds = bench.plan.rounds;
    let is_measured = |offer: &Offer| offer.subject != Subject::PostgresUpdate;
    run(bench, systems, rounds, &[1, WORKERS], is_measured).await
}

/// Measures latency with a delay between the nodes.
pub(crate) async fn round_trip(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let setup = Setup::Delayed(Duration::from_millis(ROUND_TRIP_MS));
    let systems = vec![cluster(bench, setup)?];
    // The delay dominates, so more rounds would differ little.
    let rounds = bench.plan.rounds.div_ceil(5);
    run(bench, systems, rounds, &ROUND_TRIP_WORKERS, |_| true).await
}

/// Returns whether `offer` is measured with this number of workers. A single worker uses neither
/// pipelines nor the PostgreSQL protocol.
fn applies(offer: &Offer, workers: usize) -> bool {
    workers > 1 || (offer.leases == 1 && !uses_postgres_protocol(offer.subject))
}

fn uses_postgres_protocol(subject: Subject) -> bool {
    use Subject::{PostgresListener, PostgresListenerCached, PostgresNextval};

    [PostgresListener, PostgresListenerCached, PostgresNextval].contains(&subject)
}

fn cluster(bench: &mut Bench<'_>, setup: Setup) -> Result<Box<dyn Peer>, BenchError> {
    Ok(Box::new(peers::highwater(bench, setup)?))
}

async fn run(
    bench: &mut Bench<'_>,
    systems: Vec<Box<dyn Peer>>,
    rounds: u32,
    concurrencies: &[usize],
    is_measured: impl Fn(&Offer) -> bool,
) -> Result<(), BenchError> {
    let mut running = Vec::new();
    for mut peer in systems {
        let servers = peers::start(peer.as_mut()).await?;
        running.push((peer, servers));
    }
    for round in 1..=rounds {
        let mut loads = Vec::new();
        for (peer, servers) in &running {
            let offers = peer.offers(peers::leader(peer.as_ref()).await?);
            let offers = offers.into_iter().filter(&is_measured);
            loads.extend(offers.map(|offer| (offer, servers)));
        }
        // Keep comparable loads together, and alternate their order.
        loads.sort_by_key(|(offer, _)| (uses_postgres_protocol(offer.subject), offer.leases));
        if round.is_multiple_of(2) {
            loads.reverse();
        }
        for workers in concurrencies {
            for (offer, servers) in loads.iter().filter(|(offer, _)| applies(offer, *workers)) {
                let spec = LoadSpec::new(offer, *workers, servers);
                bench.load(spec, round).await?;
            }
        }
    }
    for (peer, servers) in running {
        peers::stop(peer.as_ref(), servers).await?;
    }
    Ok(())
}
