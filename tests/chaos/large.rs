//! Tests a table with many sequences: grants continue during snapshots, and a node restarts
//! quickly.
//!
//! The default table is small. `scripts/long snapshots` uses a million sequences and prints the
//! cost.

use std::time::{Duration, Instant};

use highwater::chaos::ProcessUse;
use tokio::time::sleep;

use crate::lease_load::{self, LeaseLoad};
use crate::snapshots::{SnapshotFiles, create_sequences};
use crate::support::settings::{program, setting};
use crate::support::stable_leader::with_stable_leader;
use crate::support::timeouts::WAIT_TIMEOUT;
use crate::test_cluster::{TestCluster, wait_until_ready};

/// The default number of sequences. `HIGHWATER_TEST_LARGE_SEQUENCES` overrides it, up to the
/// table's limit minus 1.
const SEQUENCES: usize = 20_000;
/// The default number of entries between snapshots. `HIGHWATER_TEST_LARGE_INTERVAL` overrides it.
const INTERVAL: u64 = 200;
/// The number of snapshots to observe.
const SNAPSHOTS: u64 = 3;
/// The number of concurrent workers.
const WORKERS: usize = 32;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

/// A number of grants and the time they took.
#[derive(Debug, Default)]
struct Rate {
    grants: u64,
    time: Duration,
}

impl Rate {
    fn add(&mut self, grants: u64, time: Duration) {
        self.grants += grants;
        self.time += time;
    }

    fn per_second(&self) -> u64 {
        let millis = u64::try_from(self.time.as_millis()).unwrap().max(1);
        self.grants * 1000 / millis
    }
}

/// Waits for `SNAPSHOTS` snapshots. Returns the grant rates while the leader writes a snapshot and
/// while it does not.
async fn wait_for_snapshots(load: &LeaseLoad, files: &SnapshotFiles) -> (Rate, Rate) {
    let mut saving = Rate::default();
    let mut idle = Rate::default();
    let mut saves = 0;
    let mut saved_before = false;
    let mut granted = load.granted();
    let mut at = Instant::now();
    let deadline = at + WAIT_TIMEOUT * 10;
    while saves < SNAPSHOTS {
        sleep(SAMPLE_INTERVAL).await;
        assert!(
            Instant::now() < deadline,
            "only {saves} snapshots were saved"
        );
        let saves_now = files.has_unfinished();
        let now = Instant::now();
        let granted_now = load.granted();
        let rate = if saved_before { &mut saving } else { &mut idle };
        rate.add(granted_now - granted, now - at);
        if saved_before && !saves_now {
            saves += 1;
        }
        granted = granted_now;
        at = now;
        saved_before = saves_now;
    }
    (saving, idle)
}

/// Prints each node's current and peak memory.
pub(crate) fn print_memory(fixture: &TestCluster) {
    for node in fixture.cluster.ids() {
        let used = ProcessUse::of(fixture.cluster.pid(node).unwrap()).unwrap();
        let now = used.memory >> 20;
        let peak = used.memory_peak >> 20;
        eprintln!("node {node}: {now} MiB, at most {peak} MiB");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn large_table_is_snapshotted_under_load_and_survives_restart() {
    let interval = setting("LARGE_INTERVAL").unwrap_or(INTERVAL).to_string();
    let settings = ["--auto-create", "--snapshot-entries", &interval];
    let mut fixture = TestCluster::with_program(with_stable_leader(program()), &settings).await;
    let sequences = setting("LARGE_SEQUENCES").unwrap_or(SEQUENCES);
    let begun = Instant::now();
    create_sequences(&fixture.url(1), sequences).await;
    eprintln!("{sequences} sequences created in {:?}", begun.elapsed());
    let leader = fixture.leader().await;

    let load = LeaseLoad::start(&[fixture.url(leader)], WORKERS);
    let (saving, idle) = wait_for_snapshots(&load, &SnapshotFiles::of(&fixture, leader)).await;
    let with = saving.per_second();
    let without = idle.per_second();
    eprintln!(
        "grants/s: {with} while saving a snapshot (for {:?}), {without} otherwise",
        saving.time
    );
    print_memory(&fixture);
    let taken = load.stop().await;

    let follower = leader % 3 + 1;
    fixture.cluster.kill(&[follower]).await.unwrap();
    let begun = Instant::now();
    fixture.cluster.start(&[follower]).unwrap();
    wait_until_ready(&fixture.url(follower)).await;
    let restart = begun.elapsed();
    eprintln!("restarted within {restart:?}");
    // Enforce the limit only in scripted runs, because a busy machine is slow.
    if let Some(seconds) = setting("LARGE_RESTART_SECONDS_MAX") {
        assert!(restart <= Duration::from_secs(seconds));
    }
    fixture.check(lease_load::values(&taken)).await;
}
