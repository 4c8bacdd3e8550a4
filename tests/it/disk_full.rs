//! Full disks: nothing is promised that cannot be kept, and what was refused is served again once there is room.

use std::path::Path;
use std::time::Instant;

use highwater::RangeCount;
use highwater::chaos::{ClusterSize, DiskAction, DiskFault, LocalCluster, Program};
use highwater::wire::ProblemOutcome;

use crate::load::Load;
use crate::mounts::{self, SmallDisk};
use crate::pages::{assert_prints, console_examples};
use crate::preload::FaultInjector;
use crate::world::{
    self, POLL_INTERVAL, WAIT_TIMEOUT, send, wait_for_leader_change, wait_for_node_exit,
    wait_for_readyz, wait_until_replicated,
};

const MIB: u64 = 1024 * 1024;
/// Room for a node's database, its ballast and the floor.
const DISK_MIB: u64 = 96;
/// The floor of these nodes: in MiB.
const FREE_MIB_MIN: u64 = 24;

/// What fills the last of a segment in a few seconds: many workers, and a name as long as can be.
const WORKERS: usize = 32;

fn long_name() -> String {
    "p".repeat(highwater::NAME_LENGTH_MAX)
}

fn free_space_setting(mib: u64) -> String {
    format!("HIGHWATER_DISK_FREE_MIB_MIN={mib}")
}

/// The program, told this floor.
fn program(free_mib_min: u64) -> Program {
    let arguments = [
        free_space_setting(free_mib_min),
        env!("CARGO_BIN_EXE_highwater").to_owned(),
    ];
    Program {
        path: "/usr/bin/env".into(),
        arguments: arguments.map(Into::into).to_vec(),
    }
}

/// A cluster of which each node has a small disk of its own, running.
async fn start(
    directory: &Path,
    size: ClusterSize,
    program: Program,
) -> (LocalCluster, Vec<SmallDisk>) {
    let mut cluster = LocalCluster::create(directory, size, program).unwrap();
    let mount = |id| SmallDisk::mount(cluster.data_dir(id).unwrap(), DISK_MIB);
    let disks = cluster.ids().into_iter().map(mount).collect();
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    (cluster, disks)
}

fn for_node<T>(all: &[T], node: u64) -> &T {
    &all[usize::try_from(node - 1).unwrap()]
}

/// What the node says of itself.
async fn readiness(url: &str) -> (u16, String) {
    let answer = send("GET", &format!("{url}/readyz"), "", &[]).await;
    (answer.status, answer.text)
}

async fn wait_until_logged(directory: &Path, node: u64, text: &str) {
    let log = directory.join(format!("node-{node}.log"));
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !std::fs::read_to_string(&log).unwrap().contains(text) {
        assert!(Instant::now() < deadline, "never logged: {text}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_full_disk_transfers_leadership() {
    if !mounts::enter_private_mounts("disk_full::leader_with_full_disk_transfers_leadership") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (mut cluster, disks) =
        start(directory.path(), ClusterSize::Three, program(FREE_MIB_MIN)).await;
    let sequence = world::create_sequence(&cluster, "p").await;
    let load = Load::start(&cluster, &sequence, 4, directory.path());
    load.wait_until_granted(50).await;

    // Twice, because the second leader's disk may be the one that is filled next.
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

    // Of the others it goes to the one that has room.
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

// ArcadeData/arcadedb#5345, baidu/braft#200: a full disk refuses, and is forgotten once there is room.
#[tokio::test(flavor = "multi_thread")]
async fn full_cluster_serves_only_reads_until_space_is_freed() {
    if !mounts::enter_private_mounts(
        "disk_full::full_cluster_serves_only_reads_until_space_is_freed",
    ) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (mut cluster, disks) =
        start(directory.path(), ClusterSize::Three, program(FREE_MIB_MIN)).await;
    let sequence = world::create_sequence(&cluster, "p").await;
    let client = world::client(&cluster);
    let before = client.lease(&sequence, RangeCount::ONE).await.unwrap();
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();

    for disk in &disks {
        disk.fill((FREE_MIB_MIN - 2) * MIB);
    }
    for url in cluster.urls() {
        wait_for_readyz(&url, 503, "disk full\n").await;
        let refused = wait_for_disk_full_error(&url).await;
        assert_eq!(refused.field("outcome"), "not_applied");
        assert_eq!(refused.field("retryable"), "true");
        assert_eq!(refused.headers["retry-after"], "1");
        assert_eq!(
            refused.field("detail"),
            "the leader's disk is full, and no node with room can lead"
        );
        assert_eq!(
            refused.field("hint"),
            "free space on the nodes' disks: grants resume by themselves"
        );
        let read = send("GET", &format!("{url}/v1/sequences/p"), "", &[]).await;
        assert_eq!((read.status, read.field("high").as_str()), (200, "1"));
    }

    // Room for one that does not lead is room for the cluster.
    let other = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    for_node(&disks, other).clear();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let after = loop {
        match client.lease(&sequence, RangeCount::ONE).await {
            Ok(grant) => break grant,
            Err(error) => assert_eq!(error.outcome(), ProblemOutcome::NotApplied, "{error}"),
        }
        assert!(Instant::now() < deadline, "room at a follower is not used");
    };
    assert_eq!(
        after.first(),
        before.last() + 1,
        "the refused leases used up nothing"
    );
    assert_eq!(cluster.leader(WAIT_TIMEOUT).await.unwrap(), other);
}

/// The first refusal that is for the disk: those before it may still wait for another leader.
async fn wait_for_disk_full_error(url: &str) -> world::HttpResponse {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let leases = format!("{url}/v1/sequences/p/leases?timeout=2s");
    loop {
        let answer = send("POST", &leases, "", &[]).await;
        assert_eq!(answer.status, 503, "{}", answer.text);
        if answer.field("code") == "disk_full" {
            return answer;
        }
        assert!(Instant::now() < deadline, "{}", answer.text);
    }
}

// tikv/raft-engine#344, databendlabs/databend#18988: starts on the disk that is still full, and needs no repair after it.
#[tokio::test(flavor = "multi_thread")]
async fn node_exits_on_enospc_and_restarts_without_repair() {
    if !mounts::enter_private_mounts("disk_full::node_exits_on_enospc_and_restarts_without_repair")
    {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    // Without a floor, so that only the last byte counts.
    let (mut cluster, disks) = start(directory.path(), ClusterSize::One, program(0)).await;
    let sequence = world::create_sequence(&cluster, &long_name()).await;
    let load = Load::start(&cluster, &sequence, WORKERS, directory.path());
    load.wait_until_granted(100).await;
    let data_dir = cluster.data_dir(1).unwrap().to_owned();
    let full = format!(
        "highwater: the disk of {} is full: free some, then start the node again: ",
        data_dir.display()
    );
    assert!(data_dir.join("ballast").exists());

    disks[0].fill_completely();
    let ended = wait_for_node_exit(&mut cluster).await;
    assert_eq!(ended.code, Some(1), "{ended:?}");
    assert!(ended.last_line.starts_with(&full), "{ended:?}");

    // The ballast makes room for a start, and for as much as fits into it.
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    assert!(!data_dir.join("ballast").exists());
    load.wait_until_granted(10).await;
    disks[0].fill_completely();
    let ended = wait_for_node_exit(&mut cluster).await;
    assert_eq!(ended.code, Some(1), "{ended:?}");
    assert!(ended.last_line.starts_with(&full), "{ended:?}");

    // Now there is none left. The node waits for room, and then serves.
    cluster.start_all().unwrap();
    wait_until_logged(
        directory.path(),
        1,
        "no room for a start: the node waits for it",
    )
    .await;
    let url = cluster.urls().remove(0);
    assert_eq!(readiness(&url).await, (503, "starting\n".to_owned()));
    disks[0].clear();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    load.wait_until_granted(100).await;
    // And is prepared for the next time.
    wait_until_exists(&data_dir.join("ballast")).await;

    load.verify(&cluster).await;
}

async fn wait_until_exists(path: &Path) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !path.exists() {
        assert!(Instant::now() < deadline, "{} is not made", path.display());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_exits_on_enospc_and_rejoins_under_load() {
    if !mounts::enter_private_mounts("disk_full::follower_exits_on_enospc_and_rejoins_under_load") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (mut cluster, disks) =
        start(directory.path(), ClusterSize::Three, program(FREE_MIB_MIN)).await;
    let sequence = world::create_sequence(&cluster, &long_name()).await;
    let load = Load::start(&cluster, &sequence, WORKERS, directory.path());
    load.wait_until_granted(50).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let follower = cluster.ids().into_iter().find(|id| *id != leader).unwrap();

    for_node(&disks, follower).fill_completely();
    let ended = wait_for_node_exit(&mut cluster).await;
    assert_eq!((ended.node, ended.code), (follower, Some(1)), "{ended:?}");
    assert!(
        ended
            .last_line
            .contains(" is full: free some, then start the node again: "),
        "{ended:?}"
    );
    load.wait_until_granted(100).await;

    cluster.start_all().unwrap();
    for_node(&disks, follower).clear();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    load.wait_until_granted(100).await;
    load.verify(&cluster).await;
}

/// The term and the leader in it, as this node sees them.
async fn leadership(url: &str) -> (String, String) {
    let shown = send("GET", &format!("{url}/v1/cluster"), "", &[]).await;
    (shown.field("term"), shown.field("leader"))
}

// A hand-over that the chosen node does not carry out leaves a leader that can grant, and no election.
#[tokio::test(flavor = "multi_thread")]
async fn leader_keeps_leading_after_failed_transfer() {
    if !mounts::enter_private_mounts("disk_full::leader_keeps_leading_after_failed_transfer") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let faults = FaultInjector::new(directory.path());
    let program = faults.program(&[&free_space_setting(FREE_MIB_MIN)]);
    let (mut cluster, disks) = start(directory.path(), ClusterSize::Three, program).await;
    let sequence = world::create_sequence(&cluster, "p").await;
    let client = world::client(&cluster);
    client.lease(&sequence, RangeCount::ONE).await.unwrap();
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let url = for_node(&cluster.urls(), leader).clone();
    let before = leadership(&url).await;
    // Then the next thing that a follower has to store is a vote.
    wait_until_replicated(&url).await;

    // One follower cannot store a vote, and nobody knows yet; the other one's disk is full as well.
    let (hung, full) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    faults.inject(DiskFault {
        call: "fdatasync",
        path: &format!("/node-{hung}/"),
        nth: 1,
        action: DiskAction::Hang,
    });
    for_node(&disks, full).fill((FREE_MIB_MIN - 2) * MIB);
    for_node(&disks, leader).fill((FREE_MIB_MIN - 2) * MIB);
    wait_for_disk_full_error(&url).await;
    faults.wait_until_hit().await;
    let in_vain = format!("node {hung} was asked to lead, and nobody else led within");
    wait_until_logged(directory.path(), leader, &in_vain).await;

    for_node(&disks, leader).clear();
    let leases = format!("{url}/v1/sequences/p/leases");
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let answer = send("POST", &leases, "", &[]).await;
        if answer.status == 201 {
            break;
        }
        assert!(Instant::now() < deadline, "it has room: {}", answer.text);
    }
    assert_eq!(leadership(&url).await, before);
    faults.clear();
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_full_page_examples_print_documented_output() {
    if !mounts::enter_private_mounts("disk_full::disk_full_page_examples_print_documented_output") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let (cluster, disks) = start(path, ClusterSize::One, program(FREE_MIB_MIN)).await;
    let sequence = world::create_sequence(&cluster, "photos").await;
    let client = world::client(&cluster);
    client.lease(&sequence, RangeCount::ONE).await.unwrap();
    std::fs::create_dir(path.join("data")).unwrap();
    std::os::unix::fs::symlink(cluster.data_dir(1).unwrap(), path.join("data/1")).unwrap();
    let url = cluster.urls().remove(0);
    disks[0].fill((FREE_MIB_MIN - 2) * MIB);
    wait_for_readyz(&url, 503, "disk full\n").await;

    let examples = console_examples(include_str!("../../docs/disk-full.md"));

    assert_eq!(examples.len(), 7, "the page has its commands");
    for (command, output) in examples {
        let command = command.replace("http://127.0.0.1:7101", &url);
        assert_prints(path, &url, &command, &output);
    }
}
