//! Tests of failing and hung disks. After one failed write or fsync, a node acknowledges nothing
//! more and exits. A hung disk costs the cluster only that replica.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use futures::future::join_all;
use highwater::chaos::{ClusterSize, Connection, DiskAction, DiskFault, LocalCluster};
use highwater::client::{Client, ClientError};
use highwater::wire::ProblemOutcome;
use highwater::{RangeCount, SequenceName};
use tokio::time::timeout;

use crate::support::client::client_builder;
use crate::support::cluster::{
    self, FAST_ELECTIONS, NodeExit, WAIT_TIMEOUT, send, start_cluster, three_nodes_with,
    wait_for_leader_change, wait_for_node_exit, wait_for_readyz, wait_until_replicated,
};
use crate::support::node::wait_until;
use crate::support::preload::FaultInjector;
use crate::support::recorded_load::RecordedLoad;

const EIO: i32 = 5;
const ENOSPC: i32 = 28;
/// The cause and advice in the exit message after `EIO`.
const EIO_MESSAGE: &str = "Input/output error (os error 5); check the disk, then restart the node";

/// The system calls that persist a group of log writes, in order, each with its file.
const PERSIST_STEPS: [(&str, &str); 5] = [
    ("pwrite", "/sled/db"),
    ("sync_file_range", "/sled/db"),
    ("fdatasync", "/sled/db"),
    ("pwrite", "/superblock"),
    ("fdatasync", "/superblock"),
];

/// The deadline for a lease that no node can serve. The other leases must meet it on a busy machine.
const LEASE_DEADLINE: Duration = Duration::from_secs(3);

/// Returns how many times the tests fail each step, each time at a different call.
/// `HIGHWATER_TEST_FAULTS` overrides the default of 1.
fn rounds() -> u32 {
    std::env::var("HIGHWATER_TEST_FAULTS").map_or(1, |text| text.parse().unwrap())
}

fn eio_fault<'a>(call: &'a str, path: &'a str, nth: u32) -> DiskFault<'a> {
    let action = DiskAction::Fail(EIO);
    DiskFault {
        call,
        path,
        nth,
        action,
    }
}

/// Starts a one-node cluster with disk fault injection.
async fn start_single_node(faults: &FaultInjector, directory: &Path) -> LocalCluster {
    start_cluster(directory, ClusterSize::One, faults.program(&[]), &[]).await
}

/// Returns a client for a single node whose failure loses a lease.
fn impatient_client(cluster: &LocalCluster) -> Client {
    let builder = client_builder(cluster.urls());
    builder.deadline(LEASE_DEADLINE).build().unwrap()
}

/// Leases single values until a lease fails, and returns its error. Updates `last` with each value
/// granted.
async fn lease_until_one_fails(
    client: &Client,
    sequence: &SequenceName,
    faults: &FaultInjector,
    what: &str,
    last: &mut u64,
) -> ClientError {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let failed = faults.is_hit();
        match client.lease(sequence, RangeCount::ONE).await {
            Ok(grant) => {
                assert!(!failed, "I3: {} granted after {what} failed", grant.first());
                assert!(*last < grant.first(), "I1, I2");
                *last = grant.last();
            }
            Err(error) => return error,
        }
        assert!(Instant::now() < deadline, "no call hit the injected fault");
    }
}

/// Returns the fsync and fdatasync calls that the node made after the failed call. Deletes the
/// trace.
fn syncs_after_the_failure(calls: &Path) -> Vec<String> {
    let traced = fs::read_to_string(calls).unwrap();
    fs::remove_file(calls).unwrap();
    let lines = traced.lines();
    let after = lines.skip_while(|line| !line.starts_with("failed "));
    let after: Vec<&str> = after.collect();
    assert!(!after.is_empty(), "no call failed in the trace: {traced}");
    let is_sync = |line: &&str| line.starts_with("fsync ") || line.starts_with("fdatasync ");
    after
        .into_iter()
        .filter(is_sync)
        .map(str::to_owned)
        .collect()
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn fault_library_intercepts_writes_and_syncs() {
    let directory = tempfile::tempdir().unwrap();
    let faults = FaultInjector::new(directory.path());
    let (tracing, calls) = faults.tracing();
    let program = faults.program(&tracing.each_ref().map(String::as_str));
    let mut cluster = start_cluster(directory.path(), ClusterSize::One, program, &[]).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    cluster::client(&cluster)
        .lease(&sequence, RangeCount::ONE)
        .await
        .unwrap();
    // A graceful shutdown checkpoints the journal into sled.
    cluster.stop_all(WAIT_TIMEOUT).await.unwrap();

    let node = directory.path().join("node-1");
    let calls = fs::read_to_string(calls).unwrap();
    let calls: BTreeSet<&str> = calls.lines().collect();
    let made = [
        ("write", "/identity.new"),
        ("fsync", "/identity.new"),
        ("fsync", ""),
        ("write", "/superblock.new"),
        ("fsync", "/sled/conf"),
    ];
    for (call, path) in PERSIST_STEPS.into_iter().chain(made) {
        let line = format!("{call} {}{path}", node.display());
        assert!(calls.contains(line.as_str()), "{line}: {calls:#?}");
    }
}

// After a failed fsync, a later successful one proves nothing.
#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn single_node_exits_on_io_error_without_acknowledging() {
    // Each step has its own node, because a failed lease waits for its deadline.
    let steps = PERSIST_STEPS.into_iter().zip(0..);
    join_all(steps.map(|((call, path), step)| assert_exits_on_io_error(call, path, step))).await;
}

/// Fails `call` on `path` once per round. `step` varies which of the calls fails.
async fn assert_exits_on_io_error(call: &str, path: &str, step: u32) {
    let directory = tempfile::tempdir().unwrap();
    let faults = FaultInjector::new(directory.path());
    let (tracing, calls) = faults.tracing();
    let program = faults.program(&tracing.each_ref().map(String::as_str));
    let mut cluster = start_cluster(directory.path(), ClusterSize::One, program, &[]).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let client = impatient_client(&cluster);
    let data_dir = cluster.data_dir(1).unwrap().display().to_string();

    let mut last = 0;
    for round in 1..=rounds() {
        faults.inject(eio_fault(call, path, 1 + (round + step) * 3 % 7));
        let what = format!("{call} {path}");
        let error = lease_until_one_fails(&client, &sequence, &faults, &what, &mut last).await;

        // A checkpoint runs between leases, so its failure can stop the node before the next one.
        let is_journal_write = path == "/superblock";
        let is_unknown = error.outcome() == ProblemOutcome::Unknown;
        assert!(is_unknown || !is_journal_write, "{call} {path}: {error}");
        let gap_max = u64::from(is_unknown);
        faults.wait_until_hit().await;
        let NodeExit {
            code,
            last_line: line,
            ..
        } = wait_for_node_exit(&mut cluster).await;
        assert_eq!(code, Some(1), "{call} {path}: {line}");
        let expected = format!("highwater: disk failure in {data_dir}: {EIO_MESSAGE}");
        assert_eq!(line, expected, "{call} {path}");
        let syncs = syncs_after_the_failure(&calls);
        assert!(
            syncs.is_empty(),
            "syncs after {call} {path} failed: {syncs:?}"
        );

        faults.clear();
        cluster.start_all().unwrap();
        cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
        let after = client.lease(&sequence, RangeCount::ONE).await.unwrap();
        assert!(
            last < after.first() && after.first() <= last + 1 + gap_max,
            "{call} {path}: {} after {last}: only a lease with an unknown outcome may leave a gap",
            after.first()
        );
        last = after.last();
    }
    let log = fs::read_to_string(directory.path().join("node-1.log")).unwrap();
    let lines = log.lines().filter(|line| line.starts_with("highwater: "));
    let ends = usize::try_from(rounds()).unwrap();
    assert_eq!(lines.count(), ends, "one error line per exit: {log}");
}

// The in-flight request is waiting for a leader, with a deadline of 1 minute.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn exit_on_io_error_does_not_wait_for_blocked_request() {
    let directory = tempfile::tempdir().unwrap();
    let faults = FaultInjector::new(directory.path());
    let mut cluster = three_nodes_with(directory.path(), faults.program(&[]), &[]).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let failing = leader % 3 + 1;
    let other = (leader + 1) % 3 + 1;
    let url = cluster.urls().remove(usize::try_from(failing - 1).unwrap());
    let mut waiting = Connection::open(&url).await.unwrap();
    waiting.ask("GET", "/livez", "").await.unwrap();
    let path = format!("/node-{failing}/superblock");
    faults.inject(DiskFault {
        action: DiskAction::FailLate(EIO, 3_000),
        ..eio_fault("fdatasync", &path, 1)
    });

    cluster::create_sequence(&cluster, "p").await;
    faults.wait_until_hit().await;
    cluster.kill(&[leader, other]).await.unwrap();
    let lease = "/v1/sequences/p/leases?timeout=60s";
    waiting.send("POST", lease, "").await.unwrap();
    let ends = wait_for_node_exit(&mut cluster);
    let ended = timeout(Duration::from_secs(30), ends).await;

    let ended = ended.expect("the node exits without waiting for the request");
    assert!(ended.last_line.contains("disk failure in "), "{ended:?}");
}

// The failing disk may be the leader's or a follower's.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn node_exits_on_io_error_and_cluster_stays_available() {
    let directory = tempfile::tempdir().unwrap();
    let faults = FaultInjector::new(directory.path());
    let mut cluster =
        three_nodes_with(directory.path(), faults.program(&[]), &[FAST_ELECTIONS]).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let load = RecordedLoad::start(&cluster, &sequence, 4, directory.path());

    for (number, (call, path)) in (0..rounds()).flat_map(|_| PERSIST_STEPS.into_iter().enumerate())
    {
        load.wait_until_granted(50).await;
        let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
        // Alternate between the leader and a follower.
        let node = if number % 2 == 0 {
            leader
        } else {
            leader % 3 + 1
        };
        let path = format!("/node-{node}{path}");
        faults.inject(DiskFault {
            action: DiskAction::Fail(if number == 4 { ENOSPC } else { EIO }),
            ..eio_fault(call, &path, 2)
        });

        let NodeExit {
            node: ended,
            code,
            last_line: line,
        } = wait_for_node_exit(&mut cluster).await;
        assert_eq!((ended, code), (node, Some(1)), "{call} {path}: {line}");
        let why = if number == 4 { "full" } else { "failure" };
        assert!(
            line.starts_with(&format!(
                "highwater: disk {why} in {}: ",
                cluster.data_dir(node).unwrap().display()
            )),
            "{call} {path}: {line}"
        );
        load.wait_until_granted(50).await;
        faults.clear();
        cluster.start_all().unwrap();
        cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    }

    load.verify(&cluster).await;
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn identity_write_error_is_reported_and_restart_succeeds() {
    let directory = tempfile::tempdir().unwrap();
    let faults = FaultInjector::new(directory.path());
    let mut cluster =
        LocalCluster::create(directory.path(), ClusterSize::One, faults.program(&[])).unwrap();
    let data_dir = cluster.data_dir(1).unwrap().to_owned();

    // The identity file is written three times: when the directory, the cluster and the store are
    // created.
    for (nth, calls) in [
        (1, ["write"].as_slice()),
        (2, &["fsync"]),
        (3, &["write", "fsync"]),
    ] {
        for call in calls {
            faults.inject(eio_fault(call, "/identity.new", nth));
            cluster.start_all().unwrap();

            let NodeExit {
                code,
                last_line: line,
                ..
            } = wait_for_node_exit(&mut cluster).await;
            assert_eq!(code, Some(1));
            assert_eq!(
                line,
                format!(
                    "highwater: cannot write {}/identity: Input/output error (os error 5); check the disk and its mount options",
                    data_dir.display()
                )
            );
            faults.clear();
            cluster.start_all().unwrap();
            cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
            cluster::create_sequence(&cluster, "p").await;
            cluster.stop_all(WAIT_TIMEOUT).await.unwrap();
            fs::remove_dir_all(&data_dir).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn node_exits_on_snapshot_io_error_and_retries_after_restart() {
    let directory = tempfile::tempdir().unwrap();
    let faults = FaultInjector::new(directory.path());
    let mut cluster = start_single_node(&faults, directory.path()).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let snapshots = cluster.data_dir(1).unwrap().join("snapshots");
    cluster.kill(&[1]).await.unwrap();
    cluster.serve_with(&["--snapshot-entries", "500"]);
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    let load = RecordedLoad::start(&cluster, &sequence, 4, directory.path());

    // A snapshot is due after 500 entries. After a failure, it is due immediately on the next
    // start.
    for call in ["write", "fsync"] {
        faults.inject(eio_fault(call, "/snapshots/", 1));
        cluster.start_all().unwrap();
        let ended = wait_for_node_exit(&mut cluster).await;
        assert_eq!(ended.code, Some(1), "{call}: {ended:?}");
        assert!(ended.last_line.ends_with(EIO_MESSAGE), "{call}: {ended:?}");
        assert_eq!(fs::read_dir(&snapshots).unwrap().count(), 0, "{call}");
        faults.clear();
    }

    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    load.wait_until_granted(10).await;
    let has_snapshot = async || fs::read_dir(&snapshots).unwrap().next().is_some();
    wait_until("a snapshot is written", has_snapshot).await;
    load.verify(&cluster).await;
}

// sled 0.34 wakes no waiter when the first write of a batch fails after later writes have
// succeeded.
#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn node_exits_on_write_error_that_sled_does_not_report() {
    let directory = tempfile::tempdir().unwrap();
    let faults = FaultInjector::new(directory.path());
    let mut cluster = start_single_node(&faults, directory.path()).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let client = impatient_client(&cluster);

    let mut last = 0;
    // sled misses the error of the second write.
    for nth in 1..=rounds().max(2) {
        faults.inject(DiskFault {
            action: DiskAction::FailLate(EIO, 500),
            ..eio_fault("pwrite", "/sled/db", nth)
        });
        lease_until_one_fails(&client, &sequence, &faults, "pwrite", &mut last).await;

        let NodeExit {
            code,
            last_line: line,
            ..
        } = wait_for_node_exit(&mut cluster).await;
        assert_eq!(code, Some(1), "{line}");
        assert!(line.contains("Input/output error"), "{line}");
        faults.clear();
        cluster.start_all().unwrap();
        cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn hung_leader_disk_causes_failover() {
    let directory = tempfile::tempdir().unwrap();
    let faults = FaultInjector::new(directory.path());
    let mut cluster =
        three_nodes_with(directory.path(), faults.program(&[]), &[FAST_ELECTIONS]).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let load = RecordedLoad::start(&cluster, &sequence, 2, directory.path());
    load.wait_until_granted(50).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let url = cluster.urls().remove(usize::try_from(leader - 1).unwrap());

    faults.inject(DiskFault {
        action: DiskAction::Hang,
        ..eio_fault("fdatasync", &format!("/node-{leader}/"), 1)
    });
    faults.wait_until_hit().await;
    let relieved = async {
        wait_for_leader_change(&mut cluster, leader).await;
        load.wait_until_granted(20).await;
    };
    timeout(Duration::from_secs(15), relieved)
        .await
        .expect("another node becomes leader and grants ids");
    wait_for_readyz(&url, 503, "disk does not answer\n").await;

    // The disk recovers, and the node resumes without a restart.
    faults.clear();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    load.wait_until_granted(50).await;
    load.verify(&cluster).await;
}

// Under load, the leader's write queue soon fills and it stops sending heartbeats. An idle leader
// would stay leader while its disk hangs, and then go silent when load arrives.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn idle_leader_with_hung_disk_transfers_leadership() {
    let directory = tempfile::tempdir().unwrap();
    let faults = FaultInjector::new(directory.path());
    let mut cluster = three_nodes_with(directory.path(), faults.program(&[]), &[]).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let client = cluster::client(&cluster);
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();

    faults.inject(DiskFault {
        action: DiskAction::Hang,
        ..eio_fault("fdatasync", &format!("/node-{leader}/"), 1)
    });
    // The followers form a quorum without the leader's disk.
    let before = client.lease(&sequence, RangeCount::ONE).await.unwrap();
    faults.wait_until_hit().await;
    wait_for_leader_change(&mut cluster, leader).await;
    let after = client.lease(&sequence, RangeCount::ONE).await.unwrap();

    assert_eq!(after.first(), before.last() + 1);
    faults.clear();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn hung_follower_disk_does_not_block_grants() {
    let directory = tempfile::tempdir().unwrap();
    let faults = FaultInjector::new(directory.path());
    let mut cluster = three_nodes_with(directory.path(), faults.program(&[]), &[]).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let load = RecordedLoad::start(&cluster, &sequence, 4, directory.path());
    load.wait_until_granted(50).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let follower = leader % 3 + 1;
    let url = cluster
        .urls()
        .remove(usize::try_from(follower - 1).unwrap());

    faults.inject(DiskFault {
        action: DiskAction::Hang,
        ..eio_fault("fdatasync", &format!("/node-{follower}/"), 1)
    });
    faults.wait_until_hit().await;
    load.wait_until_granted(200).await;
    wait_for_readyz(&url, 503, "disk does not answer\n").await;
    assert_eq!(cluster.leader(WAIT_TIMEOUT).await.unwrap(), leader);

    faults.clear();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    load.verify(&cluster).await;
}

// SIGTERM works even if the disk never responds.
#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn node_with_hung_disk_is_unready_and_exits_on_sigterm() {
    let directory = tempfile::tempdir().unwrap();
    let faults = FaultInjector::new(directory.path());
    let mut cluster = start_single_node(&faults, directory.path()).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let client = cluster::client(&cluster);
    let before = client.lease(&sequence, RangeCount::ONE).await.unwrap();
    let url = cluster.urls().remove(0);

    faults.inject(DiskFault {
        action: DiskAction::Hang,
        ..eio_fault("fdatasync", "/node-1/", 1)
    });
    let lost = send(
        "POST",
        &format!("{url}/v1/sequences/p/leases?timeout=5s"),
        "",
        &[],
    )
    .await;
    assert_eq!(
        (lost.status, lost.field("outcome").as_str()),
        (504, "unknown")
    );
    wait_for_readyz(&url, 503, "disk does not answer\n").await;
    let ended = cluster.terminate_all(WAIT_TIMEOUT).await.unwrap();

    assert!(ended.iter().all(|status| status.success()), "{ended:?}");
    faults.clear();
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    let after = client.lease(&sequence, RangeCount::ONE).await.unwrap();
    assert!(before.last() < after.first() && after.first() <= before.last() + 2);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn node_blocked_persisting_vote_exits_on_sigterm() {
    let directory = tempfile::tempdir().unwrap();
    let faults = FaultInjector::new(directory.path());
    let mut cluster = three_nodes_with(directory.path(), faults.program(&[]), &[]).await;
    cluster::create_sequence(&cluster, "p").await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    wait_until_replicated(&cluster.urls()[0]).await;

    // The follower's next write is a vote.
    let voter = leader % 3 + 1;
    faults.inject(DiskFault {
        action: DiskAction::Hang,
        ..eio_fault("fdatasync", &format!("/node-{voter}/superblock"), 1)
    });
    cluster.kill(&[leader]).await.unwrap();
    faults.wait_until_hit().await;
    let ended = cluster.terminate(&[voter], Duration::from_secs(30)).await;

    let ended = ended.expect("the node exits without waiting for its disk");
    assert!(ended.iter().all(ExitStatus::success), "{ended:?}");
    faults.clear();
}
