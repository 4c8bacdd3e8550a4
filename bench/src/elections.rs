//! Counts the elections of healthy clusters that are short of CPU time. All clusters run at the
//! same time, each under its own load, alongside CPU-bound processes.

use std::iter::zip;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::bench::{Bench, log_progress};
use crate::error::BenchError;
use crate::peers::{self, Highwater, Offer, Peer as _, Setup};
use crate::process::{self, Server, User};
use crate::report::data::{Build, Elections, Sample, WORKERS};

const BUSY_PROCESSES: usize = 2;
/// The grants are checked at this interval, which limits the checker's memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Metrics that all builds export.
pub(crate) const TERM: &str = "highwater_term";
const LEADER_CHANGES: &str = "highwater_leaderships_total";

/// A running cluster and its counts.
struct Cluster {
    highwater: Highwater,
    servers: Vec<Server>,
    offer: Offer,
    terms_before: Vec<u64>,
    changes_before: Vec<u64>,
    grants: u64,
    faults: u64,
}

/// Runs the load for `--election-secs`, and records one sample per build.
pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let mut clusters = Vec::new();
    for build in bench.plan.builds(&[Build::Dist, Build::Previous]) {
        clusters.push(Cluster::start(bench, build).await?);
    }
    let busy = (0..BUSY_PROCESSES).map(|_| {
        let mut command = process::command("sh", User::Own);
        command.args(["-c", "while :; do :; done"]);
        Server::start("busy", &bench.directory, command)
    });
    let mut busy = busy.collect::<Result<Vec<_>, _>>()?;

    let (begun, time) = (
        Instant::now(),
        Duration::from_secs(bench.plan.election_secs),
    );
    while let Some(left) = time.checked_sub(begun.elapsed()) {
        load(bench, &mut clusters, left.min(CHECK_INTERVAL)).await?;
    }
    busy.iter_mut().try_for_each(Server::check_running)?;
    drop(busy);

    for cluster in &clusters {
        let elections = cluster.sample(time).await?;
        log_progress(&format!("{elections:?}"));
        bench.record(Sample::Elections(elections));
    }
    for cluster in clusters {
        peers::stop(&cluster.highwater, cluster.servers).await?;
    }
    Ok(())
}

/// Loads all clusters concurrently for `time`, and checks their grants.
async fn load(
    bench: &mut Bench<'_>,
    clusters: &mut [Cluster],
    time: Duration,
) -> Result<(), BenchError> {
    let mut loads = Vec::new();
    for cluster in clusters.iter() {
        loads.push(cluster.offer.start_workers(WORKERS).await?);
    }
    sleep(time).await;
    for (cluster, workers) in zip(clusters, loads) {
        let mut seen = workers.stop().await;
        cluster.grants += bench.check(&cluster.offer, &mut seen.received)?;
        cluster.faults += seen.faults.values().sum::<u64>();
    }
    Ok(())
}

impl Cluster {
    async fn start(bench: &mut Bench<'_>, build: Build) -> Result<Self, BenchError> {
        let mut highwater = peers::highwater(bench, build, Setup::Http)?;
        let servers = peers::start(&mut highwater).await?;
        let offer = highwater.main_offer(peers::leader(&highwater).await?);
        // After the warm-up, every node has counted the first election.
        bench
            .count_grants(&offer, WORKERS, bench.plan.warm())
            .await?;
        Ok(Self {
            terms_before: highwater.metric(TERM).await?,
            changes_before: highwater.metric(LEADER_CHANGES).await?,
            highwater,
            servers,
            offer,
            grants: 0,
            faults: 0,
        })
    }

    async fn sample(&self, time: Duration) -> Result<Elections, BenchError> {
        Ok(Elections {
            build: self.offer.build,
            seconds: time.as_secs(),
            leader_changes: self.increase(LEADER_CHANGES, &self.changes_before).await?,
            term_increases: self.increase(TERM, &self.terms_before).await?,
            grants: self.grants,
            faults: self.faults,
        })
    }

    /// Returns the largest increase of a metric on any node.
    async fn increase(&self, metric: &str, before: &[u64]) -> Result<u64, BenchError> {
        let nodes = zip(self.highwater.metric(metric).await?, before);
        let increases = nodes.map(|(now, before)| now.saturating_sub(*before));
        Ok(increases.max().unwrap_or_default())
    }
}
