//! Tests the client library's sequence handles while leaders are killed: no errors, no duplicates,
//! and increasing values for each worker.
//!
//! The default run kills leaders while ranges are small, so that refills are frequent, and does not
//! limit waits. `HIGHWATER_TEST_HANDLES_SECONDS` sets the duration of a long run.
//! `HIGHWATER_TEST_HANDLES_WAITS` limits how often its workers may find their buffers empty once
//! ranges have reached full size. `scripts/long failover` runs for 2 minutes and allows no such waits.

use std::time::Duration;

use highwater::client::{NextError, Sequence};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::support::client::client_builder;
use crate::support::settings::setting;
use crate::support::timeouts::WAIT_TIMEOUT;
use crate::test_cluster::TestCluster;

const WORKERS: usize = 64;
/// The interval at which each worker takes a value.
const TAKE_INTERVAL: Duration = Duration::from_millis(2);
/// The number of leader kills in the default run, and the seconds between them.
const SHORT_RUN: (u64, u64) = (2, 3);
/// The seconds between leader kills in a long run.
const LONG_KILL_INTERVAL: u64 = 5;

/// The time by which ranges have doubled from 100 values to 10 seconds' worth.
const GROWN_AFTER: Duration = Duration::from_secs(15);

/// One worker's ids, and how often it found its buffer empty.
#[derive(Default)]
struct WorkerResult {
    ids: Vec<u64>,
    waits_growing: u64,
    waits_grown: u64,
}

async fn work(photos: Sequence, stop: CancellationToken) -> Result<WorkerResult, NextError> {
    let mut got = WorkerResult::default();
    let grown_at = Instant::now() + GROWN_AFTER;
    let mut ticks = interval(TAKE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    while !stop.is_cancelled() {
        ticks.tick().await;
        let id = match photos.try_next_id() {
            Some(id) => id,
            None => {
                let is_grown = grown_at <= Instant::now();
                got.waits_growing += u64::from(!is_grown);
                got.waits_grown += u64::from(is_grown);
                photos.next_id().await?
            }
        };
        got.ids.push(id);
    }
    photos.close().await;
    Ok(got)
}

#[tokio::test(flavor = "multi_thread")]
async fn handles_return_unique_increasing_ids_across_leader_kills() {
    let (kills, kill_interval) = match setting::<u64>("HANDLES_SECONDS") {
        Some(seconds) => (seconds.div_ceil(LONG_KILL_INTERVAL), LONG_KILL_INTERVAL),
        None => SHORT_RUN,
    };
    let kill_interval = Duration::from_secs(kill_interval);
    let mut fixture = TestCluster::with_elections().await;
    let stop = CancellationToken::new();
    let mut workers = JoinSet::new();
    for _ in 0..WORKERS {
        let client = client_builder(fixture.cluster.urls()).build();
        let photos = client.unwrap().sequence("p").unwrap();
        workers.spawn(work(photos, stop.clone()));
    }

    let started = Instant::now();
    let mut next = started + kill_interval / 2;
    for _ in 0..kills {
        sleep_until(next).await;
        let leader = fixture.leader().await;
        fixture.cluster.kill(&[leader]).await.unwrap();
        fixture.cluster.leader(WAIT_TIMEOUT).await.unwrap();
        fixture.cluster.start_all().unwrap();
        fixture.cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
        next = (next + kill_interval).max(Instant::now());
    }
    stop.cancel();
    let has_grown = started.elapsed() > GROWN_AFTER;

    let mut all = Vec::new();
    let mut growing = 0;
    let mut grown = 0;
    while let Some(got) = workers.join_next().await {
        let got = got.unwrap().expect("no worker gets an error");
        let rises = got.ids.is_sorted_by(|one, next| one < next);
        assert!(!got.ids.is_empty(), "each worker must get ids");
        assert!(rises, "each worker's ids must increase");
        growing += got.waits_growing;
        grown += got.waits_grown;
        all.extend(got.ids);
    }
    let count = all.len();
    all.sort_unstable();
    all.dedup();
    assert_eq!(
        all.len(),
        count,
        "{} ids were handed out twice",
        count - all.len()
    );
    println!(
        "{count} ids to {WORKERS} workers, {kills} leaders killed, {growing} waits while ranges grew and {grown} later"
    );
    if let Some(allowed) = setting::<u64>("HANDLES_WAITS") {
        assert!(has_grown, "the run ended before ranges reached full size");
        assert!(grown <= allowed, "an outage was noticed {grown} times");
    }
}
