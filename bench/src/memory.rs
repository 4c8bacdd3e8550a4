//! Measures the resident memory of a node, idle and after a load, and its idle wakeups.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::bench::{Bench, log_progress};
use crate::error::BenchError;
use crate::measurement::{mebibytes, rounded, u64_to_f64};
use crate::peers::{self, Peer, Setup};
use crate::plan::System;
use crate::process::Server;
use crate::report::data::{Memory, Sample, WORKERS};
use crate::usage::{context_switches, peak_resident_bytes, resident_bytes};

/// The workers that send multi-lease requests.
const BATCH_WORKERS: usize = 16;
/// The time limit for reaching the number of grants.
const BATCH_TIME_MAX: Duration = Duration::from_secs(120);
/// Durations as multiples of `--secs`: each of the two idle periods, and the final load.
pub(crate) const IDLE_FACTOR: u32 = 3;
const SINGLE_LEASES_FACTOR: u32 = 5;

/// Measures one system at a time. Other systems cannot reach the number of grants in a reasonable
/// time, so they get only single leases, for twice as long.
pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let single_time = bench.plan.measured() * SINGLE_LEASES_FACTOR;
    let mut cluster = peers::highwater(bench, Setup::Http)?;
    let measured = measure(bench, &mut cluster, single_time).await;
    bench.record_failure(measured);
    for system in bench.plan.systems(&[System::Etcd, System::Tsoracle]) {
        let mut peer = peers::create(bench, system)?;
        let measured = measure(bench, peer.as_mut(), single_time * 2).await;
        bench.record_failure(measured);
    }
    Ok(())
}

/// Loads a new cluster with multi-lease requests if it has them, and then with single leases for
/// `single_time`.
async fn measure(
    bench: &mut Bench<'_>,
    peer: &mut dyn Peer,
    single_time: Duration,
) -> Result<(), BenchError> {
    let servers = peers::start(peer).await?;
    let leader = peers::leader(peer).await?;
    let single = peer.main_offer(leader);
    let idle_time = bench.plan.measured() * IDLE_FACTOR;
    sleep(idle_time).await;
    let wakeups_per_second = wakeups_per_second(&servers, idle_time).await;
    let idle_mib = largest_mib(&servers, resident_bytes);

    let begun = Instant::now();
    let mut grants = 0;
    if let Some(batch) = peer.offers(leader).iter().find(|offer| offer.leases > 1) {
        // Short loads limit the number of grants that the checker holds in memory.
        while grants < bench.plan.grants && begun.elapsed() < BATCH_TIME_MAX {
            let time = Duration::from_secs(1);
            grants += bench.count_grants(batch, BATCH_WORKERS, time).await?;
        }
    }
    grants += bench.count_grants(&single, WORKERS, single_time).await?;
    let time = begun.elapsed();

    let memory = Memory {
        subject: single.subject,
        idle_mib,
        wakeups_per_second,
        loaded_mib: largest_mib(&servers, resident_bytes),
        peak_mib: largest_mib(&servers, peak_resident_bytes),
        grants,
        seconds: rounded(time.as_secs_f64()),
    };
    log_progress(&format!("{memory:?}"));
    peers::stop(peer, servers).await?;
    bench.record(Sample::Memory(memory));
    Ok(())
}

/// Returns the highest memory figure among the nodes.
pub(crate) fn largest_mib(servers: &[Server], bytes: fn(u32) -> u64) -> f64 {
    let sizes = servers.iter().map(|server| bytes(server.pid()));
    mebibytes(sizes.max().unwrap_or_default())
}

/// Returns the highest rate of context switches among the nodes.
async fn wakeups_per_second(servers: &[Server], time: Duration) -> f64 {
    let read = |server: &Server| context_switches(server.pid());
    let before: Vec<_> = servers.iter().map(read).collect();
    sleep(time).await;
    let nodes = servers.iter().zip(&before);
    let switches = nodes.map(|(server, before)| read(server).since(before));
    rounded(u64_to_f64(switches.max().unwrap_or_default()) / time.as_secs_f64())
}
