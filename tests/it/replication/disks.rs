//! Tests that a voter with a hung disk does not count toward a quorum, and that a slow one does.
//! That holds for an idle cluster too.

use highwater::chaos::{DiskAction, DiskFault, LocalCluster};
use tempfile::TempDir;

use crate::support::cli::highwater;
use crate::support::cluster::{
    self, HttpResponse, WAIT_TIMEOUT, send, wait_for_readyz, wait_until_replicated,
};
use crate::support::node::wait_until;
use crate::support::preload::FaultInjector;

const EIO: i32 = 5;
const EACCES: i32 = 13;
const ENOSPC: i32 = 28;
const NO_QUORUM: &str = "no quorum: too few voters can write to their disks\n";

/// A cluster with the sequence `p`, whose faults affect all nodes except the leader.
struct Fixture {
    cluster: LocalCluster,
    faults: FaultInjector,
    leader: u64,
    url: String,
    _directory: TempDir,
}

impl Fixture {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let faults = FaultInjector::new(directory.path());
        let mut cluster = cluster::three_nodes(directory.path()).await;
        let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
        let url = cluster.url(leader).unwrap();
        cluster.start_by(faults.program(&[]));
        for follower in cluster.ids().into_iter().filter(|id| *id != leader) {
            cluster.terminate(&[follower], WAIT_TIMEOUT).await.unwrap();
            cluster.start(&[follower]).unwrap();
            cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
        }
        cluster::create_sequence(&cluster, "p").await;
        wait_until_replicated(&url).await;
        Self {
            cluster,
            faults,
            leader,
            url,
            _directory: directory,
        }
    }

    fn followers(&self) -> [u64; 2] {
        [self.leader % 3 + 1, (self.leader + 1) % 3 + 1]
    }

    fn inject(&self, path: &str, action: DiskAction) {
        self.faults.inject(DiskFault {
            call: "fdatasync",
            path,
            nth: 1,
            action,
        });
    }

    async fn lease(&self, timeout: &str) -> HttpResponse {
        let url = format!("{}/v1/sequences/p/leases?timeout={timeout}", self.url);
        send("POST", &url, "", &[]).await
    }

    /// Runs a command against the leader. Returns its exit code and both of its outputs.
    fn run(&self, command: &str) -> (i32, String) {
        let arguments: Vec<&str> = command.split(' ').chain(["--url", &self.url]).collect();
        let output = highwater(&arguments);
        (output.exit, output.out + &output.err)
    }

    /// Hangs the disk of one follower, and waits until the leader reports it.
    async fn stall(&self, follower: u64) {
        self.inject(&format!("/node-{follower}/"), DiskAction::Hang);
        assert_eq!(self.lease("30s").await.status, 201);
        self.wait_for_stalled_disk().await;
    }

    async fn wait_for_stalled_disk(&self) {
        let is_reported = async || {
            let (_, text) = self.run("status --check");
            text.contains("stalled disk")
        };
        wait_until("the disk is reported as stalled", is_reported).await;
    }
}

async fn has_ready_gauge(url: &str) -> bool {
    let accept = ["accept: application/openmetrics-text"];
    let metrics = send("GET", &format!("{url}/metrics"), "", &accept).await;
    metrics.text.contains("\nhighwater_ready 1")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn no_node_is_ready_while_hung_disks_block_the_quorum() {
    let mut fixture = Fixture::start().await;

    fixture.inject("/node-", DiskAction::Hang);
    assert_ne!(fixture.lease("3s").await.status, 201);

    wait_for_readyz(&fixture.url, 503, NO_QUORUM).await;
    for url in fixture.cluster.urls() {
        wait_until("highwater_ready is 0", async || {
            !has_ready_gauge(&url).await
        })
        .await;
    }
    assert_eq!(fixture.run("status --check").0, 8);

    fixture.faults.clear();
    fixture.cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    assert!(has_ready_gauge(&fixture.url).await);
    assert_eq!(fixture.lease("30s").await.status, 201);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn slow_followers_keep_the_leader_ready_and_granting() {
    let fixture = Fixture::start().await;
    // Each fsync is reported as stalled for its last second.
    fixture.inject("/node-", DiskAction::Slow(4_000));

    let leases = async {
        for _ in 0..3 {
            let lease = fixture.lease("30s").await;
            assert_eq!(lease.status, 201, "{}", lease.text);
        }
    };
    let readyz = format!("{}/readyz", fixture.url);
    let probes = async {
        loop {
            assert_eq!(send("GET", &readyz, "", &[]).await.text, "ok\n");
            tokio::time::sleep(cluster::POLL_INTERVAL * 10).await;
        }
    };
    tokio::select! {
        () = leases => {}
        () = probes => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn stalled_voter_cannot_be_relied_on_but_can_be_removed() {
    let fixture = Fixture::start().await;
    let [hung, healthy] = fixture.followers();
    fixture.stall(hung).await;

    for command in [
        format!("member demote {healthy}"),
        format!("member remove {}", fixture.leader),
    ] {
        let (exit, text) = fixture.run(&command);
        assert_eq!(exit, 4, "{command}: {text}");
        let names_voter = text.contains(&format!("the unavailable voters ({hung})"));
        assert!(names_voter, "{command}: {text}");
    }
    wait_for_readyz(&fixture.url, 200, "ok\n").await;

    let (exit, text) = fixture.run(&format!("member remove {hung}"));
    assert_eq!(exit, 0, "{text}");
    assert_eq!(fixture.lease("30s").await.status, 201);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn idle_cluster_rejects_a_demotion_that_would_need_a_hung_disk() {
    let fixture = Fixture::start().await;
    let [hung, healthy] = fixture.followers();
    let demote = format!("member demote {healthy}");

    // The log's files keep working, so no write of a request can reveal the fault.
    fixture.inject(&format!("/node-{hung}/ballast"), DiskAction::Hang);
    fixture.wait_for_stalled_disk().await;

    let (exit, text) = fixture.run(&demote);
    assert_eq!(exit, 4, "{text}");
    assert_ne!(fixture.run(&format!("status --can-stop {healthy}")).0, 0);

    fixture.faults.clear();
    assert_eq!(fixture.run("wait --members 3 --timeout 1m").0, 0);
    let (exit, text) = fixture.run(&demote);
    assert_eq!(exit, 0, "{text}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn idle_node_exits_if_its_disk_fails_but_not_if_it_is_full_or_denies_the_probe() {
    let mut fixture = Fixture::start().await;
    let [follower, _] = fixture.followers();
    let path = format!("/node-{follower}/ballast");

    // The second probe shows that the node has survived the first.
    for _ in 0..2 {
        fixture.inject(&path, DiskAction::Fail(ENOSPC));
        fixture.faults.wait_until_hit().await;
    }
    fixture.inject(&path, DiskAction::Fail(EACCES));
    cluster::wait_for_log(&fixture.cluster, follower, "cannot detect a hung disk").await;
    assert_eq!(fixture.run("status --check").0, 0);

    fixture.inject(&path, DiskAction::Fail(EIO));
    let exit = cluster::wait_for_node_exit(&mut fixture.cluster).await;
    assert!(exit.last_line.contains("disk failure in "), "{exit:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn lease_does_not_wait_for_a_pending_probe() {
    let mut fixture = Fixture::start().await;
    let [stopped, probed] = fixture.followers();
    fixture.cluster.kill(&[stopped]).await.unwrap();

    fixture.inject(&format!("/node-{probed}/ballast"), DiskAction::Hang);
    fixture.faults.wait_until_hit().await;

    assert_eq!(fixture.lease("30s").await.status, 201);
    fixture.faults.clear();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn wait_and_can_stop_agree_on_a_voter_that_has_not_acknowledged_the_leader() {
    let fixture = Fixture::start().await;
    let [late, successor] = fixture.followers();
    let can_stop = format!("status --can-stop {successor}");

    // The voter responds, but cannot store its vote for the new leader.
    fixture.inject(&format!("/node-{late}/"), DiskAction::Hang);
    let (exit, text) = fixture.run(&format!("cluster transfer-leader --to {successor}"));
    assert_eq!(exit, 0, "{text}");
    assert_ne!(fixture.run("wait --members 3 --timeout 2s").0, 0);
    assert_ne!(fixture.run(&can_stop).0, 0);

    fixture.faults.clear();
    assert_eq!(fixture.run("wait --members 3 --timeout 1m").0, 0);
    let (exit, text) = fixture.run(&can_stop);
    assert_eq!(exit, 0, "{text}");
}
