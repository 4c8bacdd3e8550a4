//! A soak test that sends many leases through real node processes while they snapshot and purge
//! their logs. It checks every value. Memory, disk and log size must level off, all nodes must
//! reach the same state, and a restart must be fast.
//!
//! The default run is short. `scripts/long soak` runs 10 million grants or a given time against
//! an optimized binary.

mod load;
mod samples;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use highwater::SequenceName;
use highwater::chaos::{ClusterSize, Connection, LocalCluster};
use highwater::wire::{ClusterBody, GrantBody, Number, SequenceBody, SequencesBody};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::load::{Length, Load};
use self::samples::{NodeSample, Sample, levels_off, series, snapshots, table};
use crate::support::client::client_builder;
use crate::support::settings::{program, setting};
use crate::support::timeouts::CALL_DEADLINE;
use crate::support::wait::wait_until;
use crate::test_cluster::wait_for_convergence;

/// A timeout longer than any single step takes on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Grants in a short run. `HIGHWATER_TEST_SOAK_GRANTS` overrides it.
const GRANTS: u64 = 60_000;
/// The snapshot interval of a short run, small enough that every node takes several snapshots.
const SNAPSHOT_ENTRIES: u64 = 500;
/// The numbers of workers that send single leases and batched leases.
const SINGLE_WORKERS: usize = 6;
const BATCH_WORKERS: usize = 3;
/// The number of sequences that the workers share.
const SEQUENCES: usize = 64;
/// Samples per run, evenly spaced over its length.
const SAMPLES: u64 = 60;
/// The minimum number of snapshots needed to check that resource usage levels off.
const LEVEL_SNAPSHOTS_MIN: usize = 6;

/// Resource limits per node, for a run of any length. A short run writes too little to reach those
/// of the disk and the log.
const MEMORY_MAX: u64 = 384 * 1024 * 1024;
const DISK_MAX: u64 = 768 * 1024 * 1024;
/// A snapshot is due after 10,000 entries or at most 8 MiB, and 1,000 entries are kept. The
/// limits also allow for entries appended while a snapshot is written.
const LOG_ENTRIES_MAX: u64 = 16_000;
const LOG_BYTES_MAX: u64 = 160 * 1024 * 1024;

async fn request(url: &str, method: &str, path: &str) -> (u16, Vec<u8>) {
    let path = format!("{path}?timeout={}s", CALL_DEADLINE.as_secs());
    let asked = async {
        let mut connection = Connection::open(url).await.unwrap();
        connection.ask(method, &path, "").await.unwrap()
    };
    let answer = timeout(WAIT_TIMEOUT, asked).await.unwrap();
    (answer.status, answer.body)
}

/// Returns all sequences without their time-dependent fields.
async fn sequences(url: &str) -> Vec<SequenceBody> {
    let (status, body) = request(url, "GET", "/v1/sequences").await;
    assert_eq!(status, 200, "{}", String::from_utf8_lossy(&body));
    let listed: SequencesBody = serde_json::from_slice(&body).unwrap();
    let timeless = listed.sequences.into_iter().map(|sequence| SequenceBody {
        ids_per_second: None,
        exhausted_in_seconds: None,
        ..sequence
    });
    timeless.collect()
}

async fn shown(url: &str) -> ClusterBody {
    let (status, body) = request(url, "GET", "/v1/cluster").await;
    assert_eq!(status, 200, "{}", String::from_utf8_lossy(&body));
    serde_json::from_slice(&body).unwrap()
}

/// Samples the nodes until the load finishes.
async fn wait_and_sample(cluster: &mut LocalCluster, load: &Load) -> Vec<Sample> {
    let begun = Instant::now();
    let url = cluster.urls().remove(0);
    let mut samples = Vec::new();
    while !load.is_done() {
        while !load.has_completed(samples.len() as u64, SAMPLES) && !load.is_done() {
            cluster.check_alive().unwrap();
            sleep(POLL_INTERVAL).await;
        }
        let shown = shown(&url).await;
        // Member statistics are unavailable while there is no leader.
        if shown
            .members
            .iter()
            .all(|member| member.log_bytes.is_some())
        {
            samples.push(Sample::of(cluster, &shown, begun.elapsed(), load.grants()));
        }
    }
    samples
}

/// Runs the load and returns the samples.
async fn run(cluster: &mut LocalCluster, load: &Arc<Load>) -> Vec<Sample> {
    let mut workers = JoinSet::new();
    for number in 0..SINGLE_WORKERS {
        workers.spawn(Arc::clone(load).lease_singles(number));
    }
    for number in 0..BATCH_WORKERS {
        workers.spawn(Arc::clone(load).lease_batches(number));
    }
    let failed = async {
        while let Some(ended) = workers.join_next().await {
            ended.unwrap().unwrap();
        }
    };
    let (samples, ()) = tokio::join!(wait_and_sample(cluster, load), failed);
    samples
}

/// Checks that the high-water marks cover all grants, and that requests with unknown outcomes
/// explain all gaps.
async fn check_marks(url: &str, load: &Load) {
    let mut missing = 0;
    for (name, (granted, gaps)) in load.granted() {
        let (status, body) = request(url, "GET", &format!("/v1/sequences/{name}")).await;
        assert_eq!(status, 200);
        let sequence: SequenceBody = serde_json::from_slice(&body).unwrap();
        let high = sequence.high.and_then(Number::get).unwrap_or(0);
        assert!(granted <= high, "I3: {name} fell to {high} from {granted}");
        missing += gaps + high - granted;
    }
    let unknown = load.unknown();
    assert!(
        missing <= unknown,
        "{missing} ids are missing, and {unknown} have an unknown outcome"
    );
}

/// Waits until no node's log is longer than 2 snapshot intervals of a short run.
async fn wait_until_purged(url: &str) {
    let is_short = |entries| entries <= 2 * SNAPSHOT_ENTRIES;
    wait_until("every log is purged", async || {
        let mut members = shown(url).await.members.into_iter();
        members.all(|member| member.log_entries.is_some_and(is_short))
    })
    .await;
}

/// Shuts down all nodes gracefully and restarts them. Returns the time until they are ready.
async fn restart(cluster: &mut LocalCluster) -> Duration {
    let ended = cluster.terminate_all(WAIT_TIMEOUT).await.unwrap();
    assert!(ended.iter().all(|status| status.success()), "{ended:?}");
    let begun = Instant::now();
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    begun.elapsed()
}

/// Checks that the next value of each sequence directly follows its high-water mark.
async fn check_continuation(url: &str, load: &Load) {
    for name in load.granted().into_keys() {
        let (_, before) = request(url, "GET", &format!("/v1/sequences/{name}")).await;
        let before: SequenceBody = serde_json::from_slice(&before).unwrap();
        let (status, body) = request(url, "POST", &format!("/v1/sequences/{name}/leases")).await;
        assert_eq!(status, 201, "{}", String::from_utf8_lossy(&body));
        let grant: GrantBody = serde_json::from_slice(&body).unwrap();
        load.check(&grant).unwrap();
        let high = before.high.and_then(Number::get).unwrap_or(0);
        assert_eq!(grant.first.get(), Some(high + 1), "{name} has a gap");
    }
}

fn check_resource_usage(samples: &[Sample]) {
    for node in 0..samples[0].nodes.len() {
        let of = |what: fn(&NodeSample) -> u64| series(samples, node, what);
        let limits: [(&str, Vec<u64>, u64); 4] = [
            ("memory", of(|node| node.used.memory), MEMORY_MAX),
            ("disk", of(|node| node.disk), DISK_MAX),
            ("log entries", of(|node| node.log_entries), LOG_ENTRIES_MAX),
            ("log bytes", of(|node| node.log_bytes), LOG_BYTES_MAX),
        ];
        for (what, values, limit) in limits {
            let most = values.iter().copied().max().unwrap_or_default();
            let node = node + 1;
            assert!(
                most <= limit,
                "{what} of node {node}: {most}, limit {limit}"
            );
            if snapshots(samples, node - 1) >= LEVEL_SNAPSHOTS_MIN {
                levels_off(&format!("{what} of node {node}"), &values).unwrap();
            }
        }
    }
}

struct Outcome<'a> {
    load: &'a Load,
    samples: &'a [Sample],
    seconds: f64,
    state_hash: String,
    restart: Duration,
}

impl Outcome<'_> {
    fn text(&self) -> String {
        let last = self.samples.last().unwrap();
        let load = self.load;
        let grants = self.load.grants();
        #[expect(
            clippy::cast_precision_loss,
            reason = "an approximate rate for display"
        )]
        let rate = grants as f64 / self.seconds;
        let each = |of: &dyn Fn(usize) -> String| {
            let nodes: Vec<_> = (0..last.nodes.len()).map(of).collect();
            nodes.join(" / ")
        };
        let amplification = |at: usize| format!("{:.1}", last.nodes[at].write_amplification());
        let written = |at: usize| (last.nodes[at].used.written >> 20).to_string();
        let appended = |at: usize| (last.nodes[at].appended >> 20).to_string();
        let peak = |at: usize| (last.nodes[at].used.memory_peak >> 20).to_string();
        format!(
            "{grants} grants ({} single leases) in {:.1} s, {rate:.0} per second\n\
             all ids unique, all high-water marks match; {} ids with unknown outcome, {} requests rejected and retried\n\
             state hash of all nodes: {}\n\
             snapshots: {}; restart of all nodes: ready after {:.2} s\n\
             written to disk by each process: {} MiB, for {} MiB of log records: write amplification {}\n\
             memory peak: {} MiB\n\n{}",
            load.singles(),
            self.seconds,
            load.unknown(),
            load.refused(),
            self.state_hash,
            each(&|at| snapshots(self.samples, at).to_string()),
            self.restart.as_secs_f64(),
            each(&written),
            each(&appended),
            each(&amplification),
            each(&peak),
            table(self.samples, 20),
        )
    }

    fn json(&self) -> String {
        let last = self.samples.last().unwrap();
        let amplification = last.nodes.iter().map(NodeSample::write_amplification);
        json!({
            "grants": self.load.grants(),
            "singles": self.load.singles(),
            "unknown": self.load.unknown(),
            "refused": self.load.refused(),
            "seconds": self.seconds,
            "state_hash": self.state_hash,
            "restart_seconds": self.restart.as_secs_f64(),
            "write_amplification": amplification.collect::<Vec<_>>(),
            "samples": samples::to_json(self.samples),
        })
        .to_string()
    }

    /// Writes the summary files, if the script configured a path.
    fn write(&self) {
        if let Some(path) = setting::<PathBuf>("SOAK_SUMMARY") {
            std::fs::write(path.with_extension("txt"), self.text()).unwrap();
            std::fs::write(path.with_extension("json"), self.json()).unwrap();
        }
    }
}

// Guards against logs that are never purged, and against unbounded memory and disk growth
// (databendlabs/openraft#1273).
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn memory_disk_and_log_level_off_and_every_value_is_granted_once() {
    let minutes = setting("SOAK_MINUTES").map(Length::Minutes);
    let asked = minutes.or(setting("SOAK_GRANTS").map(Length::Grants));
    let length = asked.unwrap_or(Length::Grants(GRANTS));
    let directory = tempfile::tempdir().unwrap();
    let mut cluster =
        LocalCluster::create(directory.path(), ClusterSize::Three, program()).unwrap();
    if asked.is_none() {
        cluster.serve_with(&["--snapshot-entries", &SNAPSHOT_ENTRIES.to_string()]);
    }
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    let url = cluster.urls().remove(0);
    let client = client_builder([&url]).build().unwrap();
    let names = (0..SEQUENCES).map(|number| format!("soak.sequence-{number:02}"));
    let names: Vec<SequenceName> = names.map(|name| name.parse().unwrap()).collect();
    for name in &names {
        assert_eq!(
            request(&url, "PUT", &format!("/v1/sequences/{name}"))
                .await
                .0,
            201
        );
    }
    let load = Arc::new(Load::new(cluster.urls(), names, length));
    let begun = Instant::now();

    let samples = run(&mut cluster, &load).await;

    let seconds = begun.elapsed().as_secs_f64();
    wait_for_convergence(&client, WAIT_TIMEOUT).await;
    if asked.is_none() {
        wait_until_purged(&url).await;
    }
    check_marks(&url, &load).await;
    let before = sequences(&url).await;
    let restart = restart(&mut cluster).await;
    let outcome = Outcome {
        load: &load,
        samples: &samples,
        seconds,
        state_hash: wait_for_convergence(&client, WAIT_TIMEOUT).await,
        restart,
    };
    outcome.write();
    // Compare only the sequences: each start opens a session, which changes the state hash.
    let after = sequences(&url).await;
    assert!(after == before, "a restart changed the sequences");
    check_continuation(&url, &load).await;
    wait_for_convergence(&client, WAIT_TIMEOUT).await;
    check_resource_usage(&samples);
    for node in 0..3 {
        assert!(snapshots(&samples, node) > 0, "too short for a snapshot");
    }
    if let Some(limit) = setting::<f64>("SOAK_RESTART_SECONDS_MAX") {
        let took = restart.as_secs_f64();
        assert!(took <= limit, "ready after {took} s, the limit is {limit}");
    }
}
