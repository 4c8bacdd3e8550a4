//! Tests the client library's sequence handles while leaders are killed: no errors, no duplicates,
//! and increasing values for each worker.
//!
//! `HIGHWATER_TEST_HANDLES_SECONDS` sets the duration. `HIGHWATER_TEST_HANDLES_WAITS` limits how
//! often workers may find their buffers empty once ranges have reached full size.
//! `scripts/failover` runs for 2 minutes and allows no such waits.

use std::time::Duration;

use highwater::client::{Client, NextError, Sequence};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::support::settings::setting;
use crate::support::timeouts::WAIT_TIMEOUT;
use crate::test_cluster::TestCluster;

const WORKERS: usize = 64;
/// The interval at which each worker takes a value.
const TAKE_INTERVAL: Duration = Duration::from_millis(2);
/// The interval between leader kills.
const KILL_INTERVAL: Duration = Duration::from_secs(5);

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
    let seconds = setting("HANDLES_SECONDS").unwrap_or(12);
    let mut fixture = TestCluster::new().await;
    let mut kills = 0;
    let stop = CancellationToken::new();
    let mut workers = JoinSet::new();
    for _ in 0..WORKERS {
        let client = Client::builder().nodes(fixture.cluster.urls()).build();
        let photos = client.unwrap().sequence("p").unwrap();
        workers.spawn(work(photos, stop.clone()));
    }

    let until = Instant::now() + Duration::from_secs(seconds);
    let mut next = Instant::now() + KILL_INTERVAL / 2;
    while next < until {
        sleep_until(next).await;
        let leader = fixture.leader().await;
        fixture.cluster.kill(&[leader]).await.unwrap();
        kills += 1;
        fixture.cluster.leader(WAIT_TIMEOUT).await.unwrap();
        fixture.cluster.start_all().unwrap();
        fixture.cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
        next = (next + KILL_INTERVAL).max(Instant::now());
    }
    stop.cancel();

    let (mut all, mut growing, mut grown) = (Vec::new(), 0, 0);
    while let Some(got) = workers.join_next().await {
        let got = got.unwrap().expect("no worker gets an error");
        let rises = got.ids.is_sorted_by(|one, next| one < next);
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
    let allowed = setting("HANDLES_WAITS").unwrap_or(u64::MAX);
    assert!(grown <= allowed, "an outage was noticed {grown} times");
}
