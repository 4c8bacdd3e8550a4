//! Measures the memory that a node needs for sequences, idempotency keys and idle connections.

use std::time::Duration;

use tokio::time::sleep;

use crate::bench::{Bench, log_progress};
use crate::error::BenchError;
use crate::leases::{HttpSource, RequestKind};
use crate::measurement::{mebibytes, rounded, u64_to_f64};
use crate::memory::largest_mib;
use crate::peers::{self, CACHED_SEQUENCE, Durability, Highwater, Offer, SEQUENCE, Setup};
use crate::plan::System;
use crate::pool::{Pool, raise_file_limit};
use crate::process::Server;
use crate::report::data::{BATCH_LEASES, Sample, Subject, WORKERS};
use crate::report::sizing::{Footprint, Listener, Sizing, Stage};
use crate::sequences::create_sequences;
use crate::usage::{peak_resident_bytes, resident_bytes};

/// The time for a node to release the memory that it no longer needs.
const IDLE_TIME: Duration = Duration::from_secs(3);
/// The duration of a load without keys, as a multiple of `--secs`.
const LOAD_FACTOR: u32 = 5;
const KEY_WORKERS: usize = 256;
/// The interval at which memory is read while keys are added.
const KEY_INTERVAL: Duration = Duration::from_millis(250);
/// The time limit for adding keys. It is below the time after which a key expires.
const KEY_TIME_MAX: Duration = Duration::from_secs(240);
/// The connections that are opened first, to exclude a listener's fixed cost.
const WARM_CONNECTIONS: u16 = 256;
const LISTENERS: [Listener; 6] = [
    Listener::Http,
    Listener::Redis,
    Listener::Mysql,
    Listener::Postgres,
    Listener::Leaf,
    Listener::TinyId,
];

/// Runs each measurement on a new cluster, so that none reuses memory that another has freed.
pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    raise_file_limit()?;
    let measured = measure_sequences(bench).await;
    bench.record_failure(measured);
    let measured = measure_keys(bench).await;
    bench.record_failure(measured);
    for listener in LISTENERS {
        let measured = measure_connections(bench, listener).await;
        bench.record_failure(measured);
    }
    Ok(())
}

/// Returns a name of the length that a per-tenant counter has.
fn name(number: u32) -> String {
    format!("tenant:{number:06}:orders")
}

fn record(bench: &mut Bench<'_>, sample: Sizing) {
    log_progress(&format!("{sample:?}"));
    bench.record(Sample::Sizing(sample));
}

/// Measures a large table, first alone and then with keys and connections.
async fn measure_sequences(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let sequences = bench.plan.sequences;
    if !bench.plan.systems(&[System::Redis]).is_empty() {
        let mut redis = peers::redis(bench, Durability::Default)?;
        let servers = peers::start(&mut redis).await?;
        let created = redis.create_keys(name, sequences).await;
        created.map_err(BenchError::worker(Subject::Redis))?;
        let footprint = footprint(Stage::Redis, &servers, sequences);
        record(bench, Sizing::Node(footprint));
        peers::stop(&redis, servers).await?;
    }

    let mut cluster = Cluster::start(bench, sequences).await?;
    sleep(IDLE_TIME).await;
    record(bench, Sizing::Node(cluster.footprint(Stage::Created)));
    peers::stop(&cluster.highwater, cluster.servers).await?;
    cluster.servers = peers::start(&mut cluster.highwater).await?;
    sleep(IDLE_TIME).await;
    record(bench, Sizing::Node(cluster.footprint(Stage::Restarted)));
    let spread = cluster.offer(RequestKind::Spread(name, sequences));
    cluster.load(bench, &spread).await?;

    let leader = peers::leader(&cluster.highwater).await?;
    let mut pools = LISTENERS.map(|listener| cluster.pool(leader, listener));
    let listeners = u16::try_from(pools.len()).unwrap_or(1);
    let pool_size = bench.plan.connections / listeners;
    for pool in &mut pools {
        pool.grow(bench, pool_size).await?;
    }
    cluster.add_keys(bench, bench.plan.keys).await?;
    let combined = Footprint {
        connections: pool_size * listeners,
        ..cluster.footprint(Stage::Keyed)
    };
    for pool in pools {
        pool.close(bench).await?;
    }
    record(bench, Sizing::Node(combined));
    peers::stop(&cluster.highwater, cluster.servers).await
}

/// Measures the slope of memory over keys, after a warm-up that fills the log and its caches.
async fn measure_keys(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let mut cluster = Cluster::start(bench, 1).await?;
    // Single leases would take much longer to fill the log.
    let batches = Offer {
        counter: SEQUENCE,
        ..cluster.offer(RequestKind::Several(SEQUENCE, BATCH_LEASES))
    };
    cluster.load(bench, &batches).await?;
    cluster.add_keys(bench, bench.plan.keys / 4).await?;
    let from = cluster.keys;
    // A slope needs two points, even if the warm-up has passed `--keys`.
    let points = cluster
        .add_keys(bench, bench.plan.keys.max(from + 1))
        .await?;
    let bytes = rounded(slope(&points) * f64::from(1 << 20));
    let count = cluster.keys - from;
    record(bench, Sizing::Node(cluster.footprint(Stage::Keyed)));
    record(bench, Sizing::Key { count, bytes });
    peers::stop(&cluster.highwater, cluster.servers).await
}

async fn measure_connections(bench: &mut Bench<'_>, listener: Listener) -> Result<(), BenchError> {
    let cluster = Cluster::start(bench, 0).await?;
    let leader = peers::leader(&cluster.highwater).await?;
    let pid = cluster.servers.get(leader).map(Server::pid);
    let read_kib = || mebibytes(pid.map_or(0, resident_bytes)) * 1024.0;
    let mut pool = cluster.pool(leader, listener);
    pool.grow(bench, WARM_CONNECTIONS).await?;
    sleep(IDLE_TIME / 2).await;
    let before = read_kib();
    let count = bench.plan.connections;
    pool.grow(bench, count).await?;
    sleep(IDLE_TIME).await;
    let kib = rounded((read_kib() - before) / f64::from(count));
    pool.close(bench).await?;
    record(
        bench,
        Sizing::Connection {
            listener,
            count,
            kib,
        },
    );
    peers::stop(&cluster.highwater, cluster.servers).await
}

/// A running cluster and the size of its table.
struct Cluster {
    highwater: Highwater,
    servers: Vec<Server>,
    sequences: u32,
    keys: u64,
}

impl Cluster {
    async fn start(bench: &mut Bench<'_>, sequences: u32) -> Result<Self, BenchError> {
        bench.reset_marks();
        let mut highwater = peers::highwater(bench, Setup::Protocols)?;
        let servers = peers::start(&mut highwater).await?;
        create_sequences(&highwater.addresses_from(0), name, sequences).await?;
        Ok(Self {
            highwater,
            servers,
            sequences,
            keys: 0,
        })
    }

    fn footprint(&self, stage: Stage) -> Footprint {
        Footprint {
            keys: self.keys,
            ..footprint(stage, &self.servers, self.sequences)
        }
    }

    /// Returns an empty pool. It leases from the cached sequence, so that the log does not grow.
    fn pool(&self, node: usize, listener: Listener) -> Pool {
        Pool::new(
            self.highwater
                .listener_offer(node, listener, CACHED_SEQUENCE),
        )
    }

    fn offer(&self, kind: RequestKind) -> Offer {
        let source = HttpSource::new(self.highwater.addresses_from(0), kind);
        Offer::new(Subject::Highwater, "tenants", source)
    }

    /// Runs a load without keys, and records the memory at its end.
    async fn load(&self, bench: &mut Bench<'_>, offer: &Offer) -> Result<(), BenchError> {
        let time = bench.plan.measured() * LOAD_FACTOR;
        bench.count_grants(offer, WORKERS, time).await?;
        record(bench, Sizing::Node(self.footprint(Stage::Loaded)));
        Ok(())
    }

    /// Sends keyed leases until the nodes hold at least `total` keys. Returns the number of keys and
    /// the memory in MiB at each interval.
    async fn add_keys(
        &mut self,
        bench: &mut Bench<'_>,
        total: u64,
    ) -> Result<Vec<(f64, f64)>, BenchError> {
        let offer = self.offer(RequestKind::Keyed(name, self.sequences));
        let workers = offer.start_workers(KEY_WORKERS).await?;
        let point = |keys| (u64_to_f64(keys), largest_mib(&self.servers, resident_bytes));
        let mut points = vec![point(self.keys)];
        while self.keys < total {
            if Duration::from_nanos(workers.now_ns()) > KEY_TIME_MAX {
                return Err(BenchError::TooFewKeys { keys: self.keys });
            }
            sleep(KEY_INTERVAL).await;
            let keys = self.highwater.metric("highwater_request_keys").await?;
            self.keys = keys.into_iter().max().unwrap_or_default();
            points.push(point(self.keys));
        }
        bench.check(&offer, &mut workers.drain().await.received)?;
        Ok(points)
    }
}

fn footprint(stage: Stage, servers: &[Server], sequences: u32) -> Footprint {
    Footprint {
        stage,
        sequences,
        keys: 0,
        connections: 0,
        mib: largest_mib(servers, resident_bytes),
        peak_mib: largest_mib(servers, peak_resident_bytes),
    }
}

/// Returns the slope of the least-squares line. At least two points must differ in x.
fn slope(points: &[(f64, f64)]) -> f64 {
    let sum = |term: fn(f64, f64) -> f64| points.iter().map(|&(x, y)| term(x, y)).sum::<f64>();
    let count = sum(|_, _| 1.0);
    let xs = sum(|x, _| x);
    let ys = sum(|_, y| y);
    (count * sum(|x, y| x * y) - xs * ys) / (count * sum(|x, _| x * x) - xs * xs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slope_excludes_the_fixed_cost() {
        assert_eq!(slope(&[(1.0, 53.0), (2.0, 60.0), (3.0, 59.0)]), 3.0);
    }
}
