//! Counts the elections of a healthy cluster that serves a load alongside CPU-bound processes.

use std::iter::zip;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::bench::{Bench, log_progress};
use crate::error::BenchError;
use crate::peers::{self, Highwater, Peer as _, Setup};
use crate::process::{self, Server, User};
use crate::report::data::{Elections, Sample, WORKERS};

const BUSY_PROCESSES: usize = 2;
/// The grants are checked at this interval, which limits the checker's memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
pub(crate) const TERM: &str = "highwater_term";
const LEADER_CHANGES: &str = "highwater_leaderships_total";

/// Runs the load for `--election-secs`, and records one sample.
pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let mut cluster = peers::highwater(bench, Setup::Http)?;
    let servers = peers::start(&mut cluster).await?;
    let offer = cluster.main_offer(peers::leader(&cluster).await?);
    // After the warm-up, every node has counted the first election.
    bench
        .count_grants(&offer, WORKERS, bench.plan.warm())
        .await?;
    let terms = cluster.metric(TERM).await?;
    let changes = cluster.metric(LEADER_CHANGES).await?;
    let busy = (0..BUSY_PROCESSES).map(|_| {
        let mut command = process::command("sh", User::Own);
        command.args(["-c", "while :; do :; done"]);
        Server::start("busy", &bench.directory, command)
    });
    let mut busy = busy.collect::<Result<Vec<_>, _>>()?;

    let (begun, seconds) = (Instant::now(), bench.plan.election_secs);
    let (mut grants, mut faults) = (0, 0);
    while let Some(left) = Duration::from_secs(seconds).checked_sub(begun.elapsed()) {
        let workers = offer.start_workers(WORKERS).await?;
        sleep(left.min(CHECK_INTERVAL)).await;
        let mut seen = workers.stop().await;
        grants += bench.check(&offer, &mut seen.received)?;
        faults += seen.faults.values().sum::<u64>();
    }
    busy.iter_mut().try_for_each(Server::check_running)?;
    drop(busy);

    let elections = Elections {
        seconds,
        leader_changes: increase(&cluster, LEADER_CHANGES, &changes).await?,
        term_increases: increase(&cluster, TERM, &terms).await?,
        grants,
        faults,
    };
    log_progress(&format!("{elections:?}"));
    bench.record(Sample::Elections(elections));
    peers::stop(&cluster, servers).await
}

/// Returns the largest increase of a metric on any node.
async fn increase(cluster: &Highwater, metric: &str, before: &[u64]) -> Result<u64, BenchError> {
    let nodes = zip(cluster.metric(metric).await?, before);
    let increases = nodes.map(|(now, before)| now.saturating_sub(*before));
    Ok(increases.max().unwrap_or_default())
}
