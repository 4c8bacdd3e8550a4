//! Measures the latency of one light client while other clients send the largest legal requests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::bench::{Bench, log_progress, runtime};
use crate::error::BenchError;
use crate::leases::spread_name;
use crate::load::{Fault, Observations, Staggered};
use crate::measurement::{Latencies, rounded, u64_to_f64};
use crate::peers::{self, Highwater, Offer, Setup};
use crate::process::WAIT_TIMEOUT;
use crate::report::data::{Sample, Subject};
use crate::report::fairness::{Background, Fairness, LOAD_FACTOR};
use crate::report::sizing::Listener;
use crate::sequences::create_sequences;

const LIGHT_SEQUENCE: &str = "light";
/// The light client's longest pause before a request.
const THINK_TIME_MAX: Duration = Duration::from_millis(4);
const SCRAPES: usize = 3;

/// Runs all background loads in each round, and alternates their order.
pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let mut cluster = peers::highwater(bench, Setup::Protocols)?;
    let mut servers = peers::start(&mut cluster).await?;
    cluster.create(LIGHT_SEQUENCE, "").await?;
    let keys = Background::Pipeline.ids();
    create_sequences(&cluster.addresses_from(0), spread_name, keys).await?;
    let mut backgrounds = Background::ALL;
    for round in 1..=bench.plan.rounds {
        for background in backgrounds {
            cluster.wait_until_ready(&mut servers).await?;
            let sample = measure(bench, &cluster, background, round).await?;
            log_progress(&format!("{sample:?}"));
            bench.record(Sample::Fairness(sample));
        }
        backgrounds.reverse();
    }
    peers::stop(&cluster, servers).await
}

async fn measure(
    bench: &mut Bench<'_>,
    cluster: &Highwater,
    background: Background,
    round: u32,
) -> Result<Fairness, BenchError> {
    let leader = peers::leader(cluster).await?;
    let term_before = term(cluster).await?;
    let heavy = cluster.background_offer(leader, background);
    let light = || cluster.listener_offer(leader, Listener::Http, LIGHT_SEQUENCE);

    let workers = heavy.start_workers(background.workers()).await?;
    let begun = Instant::now();
    let offer = light();
    let api = cluster.api(leader);
    let warm = bench.plan.warm();
    let time = bench.plan.measured() * LOAD_FACTOR;
    // On the workers' thread, the light client would wait while they parse large responses.
    let thread =
        tokio::task::spawn_blocking(move || runtime()?.block_on(run_light(offer, api, warm, time)));
    let joined = thread.await.map_err(std::io::Error::from);
    let (mut light_seen, scrapes) =
        joined.map_err(BenchError::file("the light client", "run"))??;
    let mut heavy_seen = workers.drain().await;
    let seconds = begun.elapsed().as_secs_f64();

    bench.check(&light(), &mut light_seen.received)?;
    bench.check(&heavy, &mut heavy_seen.received)?;
    let ids = heavy_seen
        .received
        .iter()
        .map(|grant| grant.last - grant.first + 1);
    let latencies = latencies(&light_seen);
    Ok(Fairness {
        round,
        background,
        p99_us: latencies.percentile_us(99),
        max_us: latencies.percentile_us(100),
        metrics_us: scrapes.percentile_us(50),
        ids_per_second: rounded(u64_to_f64(ids.sum()) / seconds),
        elections: term(cluster).await?.saturating_sub(term_before),
        light_faults: light_seen.faults,
        background_faults: heavy_seen.faults,
    })
}

/// Runs the light client for `time`, after the background load has run for `warm`. Then measures
/// the latency of `/metrics` at `api`.
async fn run_light(
    mut offer: Offer,
    api: SocketAddr,
    warm: Duration,
    time: Duration,
) -> Result<(Observations, Latencies), BenchError> {
    offer.source = Arc::new(Staggered(offer.source, THINK_TIME_MAX));
    tokio::time::sleep(warm).await;
    let worker = offer.start_workers(1).await?;
    worker.run_for(time).await;
    let seen = worker.drain().await;
    let mut scrapes = Latencies::default();
    for _ in 0..SCRAPES {
        let begun = Instant::now();
        let response = peers::request_once(api, None, "GET", "/metrics", "").await;
        let failed = || BenchError::worker(Subject::Highwater);
        match response.map_err(failed())? {
            (200, _) => scrapes.add(begun.elapsed()),
            (_, body) => return Err(failed()(Fault::lost(body))),
        }
    }
    Ok((seen, scrapes))
}

/// Returns the latency of every request, including those that failed or never finished.
fn latencies(seen: &Observations) -> Latencies {
    let granted = seen
        .received
        .iter()
        .map(|grant| grant.received_ns - grant.sent_ns);
    let finished = granted.chain(seen.failed_ns.iter().copied());
    let unfinished = seen.in_flight_ns.iter().map(|_| WAIT_TIMEOUT);
    let mut latencies = Latencies::default();
    for time in finished.map(Duration::from_nanos).chain(unfinished) {
        latencies.add(time);
    }
    latencies
}

async fn term(cluster: &Highwater) -> Result<u64, BenchError> {
    let terms = cluster.metric("highwater_term").await?;
    Ok(terms.into_iter().max().unwrap_or_default())
}
