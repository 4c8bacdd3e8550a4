//! Tests of full disks. A node acknowledges nothing that it cannot store, and grants resume once
//! space is freed.

use std::path::Path;

use highwater::RangeCount;
use highwater::chaos::{ClusterSize, DiskAction, DiskFault, LocalCluster, Program};

use crate::support::cluster::{
    self, WAIT_TIMEOUT, bootstrap, program_under, send, wait_for_leader_change, wait_for_log,
    wait_for_node_exit, wait_for_readyz, wait_until_replicated,
};
use crate::support::examples::{assert_prints, console_examples, read_section};
use crate::support::mounts::{self, SmallDisk};
use crate::support::node::wait_until;
use crate::support::preload::FaultInjector;
use crate::support::recorded_load::RecordedLoad;

const MIB: u64 = 1024 * 1024;
/// Disk size: enough for a node's database, its ballast file and the free-space threshold.
const DISK_MIB: u64 = 96;
/// The nodes' free-space threshold.
const FREE_MIB_MIN: u64 = 24;

/// Number of workers. Together with a name of maximum length, they fill the rest of a sled segment
/// within seconds.
const WORKERS: usize = 32;

fn long_name() -> String {
    "p".repeat(highwater::NAME_LENGTH_MAX)
}

fn free_space_setting(mib: u64) -> String {
    format!("HIGHWATER_DISK_FREE_MIB_MIN={mib}")
}

/// Returns the binary, configured with this free-space threshold.
fn program(free_mib_min: u64) -> Program {
    program_under(&[&free_space_setting(free_mib_min)])
}

/// Starts a cluster in which each node has its own small disk.
async fn start(
    directory: &Path,
    size: ClusterSize,
    program: Program,
) -> (LocalCluster, Vec<SmallDisk>) {
    let mut cluster = LocalCluster::create(directory, size, program).unwrap();
    let mount = |id| SmallDisk::mount(cluster.data_dir(id).unwrap(), DISK_MIB);
    let disks = cluster.ids().into_iter().map(mount).collect();
    bootstrap(&mut cluster).await;
    (cluster, disks)
}

fn for_node<T>(all: &[T], node: u64) -> &T {
    &all[usize::try_from(node - 1).unwrap()]
}

/// Returns the status and body of the node's `/readyz`.
async fn readiness(url: &str) -> (u16, String) {
    let answer = send("GET", &format!("{url}/readyz"), "", &[]).await;
    (answer.status, answer.text)
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_full_disk_transfers_leadership() {
    if !mounts::enter_private_mounts() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (mut cluster, disks) =
        start(directory.path(), ClusterSize::Three, program(FREE_MIB_MIN)).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let load = RecordedLoad::start(&cluster, &sequence, 4, directory.path());
    load.wait_until_granted(50).await;

    // Twice, because the new leader's disk may fill up next.
    for _ in 0..2 {
        let full = cluster.leader(WAIT_TIMEOUT).await.unwrap();
        for_node(&disks, full).fill((FREE_MIB_MIN - 2) * MIB);

        wait_for_leader_change(&mut cluster, full).await;
        load.wait_until_granted(100).await;
        let url = for_node(&cluster.urls(), full).clone();
        wait_for_readyz(&url, 503, "disk full\n").await;
        let read = send("GET", &format!("{url}/v1/sequences/p"), "", &[]).await;
        assert_eq!(read.status, 200, "{}", read.text);

        for_node(&disks, full).clear();
        wait_for_readyz(&url, 200, "ok\n").await;
    }

    // Leadership moves to the one follower that has free space.
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let mut others = cluster.ids();
    others.retain(|id| *id != leader);
    for full in [others[0], leader] {
        for_node(&disks, full).fill((FREE_MIB_MIN - 2) * MIB);
        let url = for_node(&cluster.urls(), full).clone();
        wait_for_readyz(&url, 503, "disk full\n").await;
    }
    wait_for_leader_change(&mut cluster, leader).await;
    assert_eq!(cluster.leader(WAIT_TIMEOUT).await.unwrap(), others[1]);

    load.verify(&cluster).await;
}

// Leases are rejected while the disks are full, and resume automatically once space is freed.
#[tokio::test(flavor = "multi_thread")]
async fn full_cluster_serves_only_reads_until_space_is_freed() {
    if !mounts::enter_private_mounts() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (mut cluster, disks) =
        start(directory.path(), ClusterSize::Three, program(FREE_MIB_MIN)).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let client = cluster::client(&cluster);
    let before = client.lease(&sequence, RangeCount::ONE).await.unwrap();
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();

    // The leader's disk fills last, so that it finds no successor.
    for node in [leader % 3 + 1, (leader + 1) % 3 + 1, leader] {
        for_node(&disks, node).fill((FREE_MIB_MIN - 2) * MIB);
        wait_for_readyz(&cluster.url(node).unwrap(), 503, "disk full\n").await;
    }

    for url in cluster.urls() {
        let refused = assert_lease_rejected(&url).await;
        assert_eq!(refused.field("outcome"), "not_applied");
        assert_eq!(refused.field("retryable"), "true");
        assert_eq!(refused.headers["retry-after"], "1");
        assert_eq!(
            refused.field("detail"),
            "the leader's disk is full, and no node with free space can take over"
        );
        assert_eq!(
            refused.field("hint"),
            "free disk space on the nodes, and leases resume automatically; GET /v1/cluster shows which disks are full"
        );
        let read = send("GET", &format!("{url}/v1/sequences/p"), "", &[]).await;
        assert_eq!((read.status, read.field("high").as_str()), (200, "1"));
    }

    // Free space on one follower is enough for the cluster to resume.
    let other = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    for_node(&disks, other).clear();
    wait_for_leader_change(&mut cluster, leader).await;
    let after = client.lease(&sequence, RangeCount::ONE).await.unwrap();
    assert_eq!(
        after.first(),
        before.last() + 1,
        "rejected leases consume no ids"
    );
    assert_eq!(cluster.leader(WAIT_TIMEOUT).await.unwrap(), other);
}

/// Sends one lease. Its timeout is long, because the node holds it during a leadership transfer.
async fn lease(url: &str) -> cluster::HttpResponse {
    let leases = format!("{url}/v1/sequences/p/leases?timeout=50s");
    send("POST", &leases, "", &[]).await
}

/// Asserts that a lease fails with `disk_full`, and returns the response.
async fn assert_lease_rejected(url: &str) -> cluster::HttpResponse {
    let answer = lease(url).await;
    assert_eq!(answer.status, 503, "{}", answer.text);
    assert_eq!(answer.field("code"), "disk_full", "{}", answer.text);
    answer
}

#[track_caller]
fn assert_disk_full_message(line: &str, data_dir: &Path) {
    let problem = format!("highwater: disk full in {}: ", data_dir.display());
    let advice = "; free disk space, then restart the node";
    assert!(
        line.starts_with(&problem) && line.ends_with(advice),
        "{line}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_free_inodes_warns_and_postpones_its_snapshot() {
    if !mounts::enter_private_mounts() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let program = program_under(&[&free_space_setting(0), "HIGHWATER_SNAPSHOT_ENTRIES=100"]);
    let (mut cluster, disks) = start(directory.path(), ClusterSize::One, program).await;
    let data_dir = cluster.data_dir(1).unwrap().to_owned();
    let url = cluster.urls().remove(0);
    let status = async || {
        send("GET", &format!("{url}/v1/cluster"), "", &[])
            .await
            .json()
    };
    let has_warning = async || status().await["host_warnings"][0]["source"] == "inodes";
    let has_snapshot = async || status().await["members"][0]["snapshot_index"].as_u64() > Some(50);
    cluster::create_sequence(&cluster, "p").await;
    wait_until("the ballast exists", async || {
        data_dir.join("ballast").exists()
    })
    .await;

    disks[0].limit_inodes(disks[0].used_inodes());

    for _ in 0..250 {
        assert_eq!(lease(&url).await.status, 201);
    }
    wait_until("the node warns", has_warning).await;
    assert!(!has_snapshot().await);

    // A few free inodes are enough.
    disks[0].limit_inodes(disks[0].used_inodes() + 3);
    wait_until("the node has a snapshot", has_snapshot).await;
    wait_until("the warning ends", async || !has_warning().await).await;

    cluster.kill(&[1]).await.unwrap();
    disks[0].limit_inodes(disks[0].used_inodes());
    cluster.start_all().unwrap();
    wait_for_log(&cluster, 1, "waiting for free inodes before starting").await;
    // The file system now reports 0 inodes in total, as btrfs does.
    disks[0].limit_inodes(0);
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    wait_until("the warning ends", async || !has_warning().await).await;
}

// The node restarts while the disk is still full, and needs no repair afterward.
#[tokio::test(flavor = "multi_thread")]
async fn node_exits_on_enospc_and_restarts_without_repair() {
    if !mounts::enter_private_mounts() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    // No threshold, so the node keeps writing until the disk is completely full.
    let (mut cluster, disks) = start(directory.path(), ClusterSize::One, program(0)).await;
    let sequence = cluster::create_sequence(&cluster, &long_name()).await;
    let load = RecordedLoad::start(&cluster, &sequence, WORKERS, directory.path());
    load.wait_until_granted(100).await;
    let data_dir = cluster.data_dir(1).unwrap().to_owned();
    assert!(data_dir.join("ballast").exists());

    disks[0].fill_completely();
    let ended = wait_for_node_exit(&mut cluster).await;
    assert_eq!(ended.code, Some(1), "{ended:?}");
    assert_disk_full_message(&ended.last_line, &data_dir);

    // Deleting the ballast frees enough space to start and to serve until that space is used up.
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    assert!(!data_dir.join("ballast").exists());
    load.wait_until_granted(10).await;
    disks[0].fill_completely();
    let ended = wait_for_node_exit(&mut cluster).await;
    assert_eq!(ended.code, Some(1), "{ended:?}");
    assert_disk_full_message(&ended.last_line, &data_dir);

    // Now the ballast is gone. The node waits for free space and then serves.
    cluster.start_all().unwrap();
    wait_for_log(&cluster, 1, "waiting for free disk space before starting").await;
    let url = cluster.urls().remove(0);
    assert_eq!(readiness(&url).await, (503, "starting\n".to_owned()));
    disks[0].clear();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    load.wait_until_granted(100).await;
    // The node recreates its ballast.
    wait_until("the ballast exists", async || {
        data_dir.join("ballast").exists()
    })
    .await;

    load.verify(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_exits_on_enospc_and_rejoins_under_load() {
    if !mounts::enter_private_mounts() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (mut cluster, disks) =
        start(directory.path(), ClusterSize::Three, program(FREE_MIB_MIN)).await;
    let sequence = cluster::create_sequence(&cluster, &long_name()).await;
    let load = RecordedLoad::start(&cluster, &sequence, WORKERS, directory.path());
    load.wait_until_granted(50).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let follower = cluster.ids().into_iter().find(|id| *id != leader).unwrap();

    for_node(&disks, follower).fill_completely();
    let ended = wait_for_node_exit(&mut cluster).await;
    assert_eq!((ended.node, ended.code), (follower, Some(1)), "{ended:?}");
    assert_disk_full_message(&ended.last_line, cluster.data_dir(follower).unwrap());
    load.wait_until_granted(100).await;

    cluster.start_all().unwrap();
    for_node(&disks, follower).clear();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    load.wait_until_granted(100).await;
    load.verify(&cluster).await;
}

/// Returns the term and the leader, as this node sees them.
async fn leadership(url: &str) -> (String, String) {
    let shown = send("GET", &format!("{url}/v1/cluster"), "", &[]).await;
    (shown.field("term"), shown.field("leader"))
}

// If the target does not complete a leadership transfer, the old leader can still grant and there
// is no election.
#[tokio::test(flavor = "multi_thread")]
async fn leader_keeps_leading_after_failed_transfer() {
    if !mounts::enter_private_mounts() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let faults = FaultInjector::new(directory.path());
    let program = faults.program(&[&free_space_setting(FREE_MIB_MIN)]);
    let (mut cluster, disks) = start(directory.path(), ClusterSize::Three, program).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let client = cluster::client(&cluster);
    client.lease(&sequence, RangeCount::ONE).await.unwrap();
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let url = for_node(&cluster.urls(), leader).clone();
    let before = leadership(&url).await;
    // After this, a follower's next write is a vote.
    wait_until_replicated(&url).await;

    // One follower cannot persist a vote, which no node knows yet. The other follower's disk is
    // full, like the leader's.
    let hung = leader % 3 + 1;
    let full = (leader + 1) % 3 + 1;
    faults.inject(DiskFault {
        call: "fdatasync",
        path: &format!("/node-{hung}/superblock"),
        nth: 1,
        action: DiskAction::Hang,
    });
    for node in [full, leader] {
        for_node(&disks, node).fill((FREE_MIB_MIN - 2) * MIB);
        wait_for_readyz(&cluster.url(node).unwrap(), 503, "disk full\n").await;
    }
    assert_lease_rejected(&url).await;
    faults.wait_until_hit().await;
    let in_vain = format!("the leadership transfer to node {hung} did not complete within");
    wait_for_log(&cluster, leader, &in_vain).await;

    for_node(&disks, leader).clear();
    wait_for_readyz(&url, 200, "ok\n").await;
    let answer = lease(&url).await;
    assert_eq!(answer.status, 201, "{}", answer.text);
    assert_eq!(leadership(&url).await, before);
    faults.clear();
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_full_page_examples_print_documented_output() {
    if !mounts::enter_private_mounts() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let (cluster, disks) = start(path, ClusterSize::One, program(FREE_MIB_MIN)).await;
    let sequence = cluster::create_sequence(&cluster, "photos").await;
    let client = cluster::client(&cluster);
    client.lease(&sequence, RangeCount::ONE).await.unwrap();
    std::fs::create_dir(path.join("data")).unwrap();
    std::os::unix::fs::symlink(cluster.data_dir(1).unwrap(), path.join("data/1")).unwrap();
    let url = cluster.urls().remove(0);
    disks[0].fill((FREE_MIB_MIN - 2) * MIB);
    wait_for_readyz(&url, 503, "disk full\n").await;

    let examples = console_examples(read_section("docs/operate/troubleshoot.md", "Disk full"));

    assert_eq!(examples.len(), 4, "number of commands on the page");
    for (command, output) in examples {
        let command = command.replace("http://127.0.0.1:7101", &url);
        assert_prints(path, &url, &command, &output);
    }
}
