//! Tests the responses of a former leader whose disk hangs. It cannot store its vote for the
//! successor, so its own Raft state never changes again.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use highwater::chaos::{DiskAction, DiskFault, LocalCluster};
use highwater_common::isolation::isolated_command;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::cli::{CliOutput, highwater};
use crate::support::cluster::{
    self, WAIT_TIMEOUT, send, three_nodes_with, wait_for_readyz, wait_until_replicated,
};
use crate::support::node::wait_until;
use crate::support::preload::FaultInjector;

/// An idle cluster with the sequence `p` and the cached sequence `c`, whose first leader has a hung disk.
struct Fixture {
    cluster: LocalCluster,
    faults: FaultInjector,
    hung: u64,
    hung_url: String,
    _directory: TempDir,
}

impl Fixture {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let faults = FaultInjector::new(directory.path());
        let mut cluster = three_nodes_with(directory.path(), faults.program(&[]), &[]).await;
        cluster::create_sequence(&cluster, "p").await;
        let hung = cluster.leader(WAIT_TIMEOUT).await.unwrap();
        let hung_url = cluster.url(hung).unwrap();
        let cached = format!("{hung_url}/v1/sequences/c");
        assert_eq!(
            send("PUT", &cached, r#"{"cache":9}"#, &[]).await.status,
            201
        );
        assert_eq!(lease_cached(&hung_url).await, 1);
        wait_until_replicated(&hung_url).await;
        faults.inject(DiskFault {
            call: "fdatasync",
            path: &format!("/node-{hung}/"),
            nth: 1,
            action: DiskAction::Hang,
        });
        Self {
            cluster,
            faults,
            hung,
            hung_url,
            _directory: directory,
        }
    }

    /// Returns the URLs of all nodes, starting with the hung one.
    fn urls(&self) -> String {
        let others = self.cluster.urls_without(self.hung).join(",");
        format!("{},{others}", self.hung_url)
    }

    fn succeed(&self, command: &str) -> String {
        let output = run(&self.urls(), command);
        assert_eq!(output.exit, 0, "{command}: {}", output.err);
        output.out
    }

    /// Sends a write, which makes the hung node transfer leadership.
    async fn depose(&self) {
        let healthy_url = self.cluster.url(self.hung % 3 + 1).unwrap();
        let lease = format!("{healthy_url}/v1/sequences/p/leases?timeout=30s");
        assert_eq!(send("POST", &lease, "", &[]).await.status, 201);
        self.wait_for_leader(|leader| leader != self.hung).await;
    }

    async fn wait_for_stalled_disk(&self) {
        let problem = format!("node {} has a stalled disk", self.hung);
        let is_reported = async || run(&self.urls(), "status --check").out.contains(&problem);
        wait_until("the disk is reported as stalled", is_reported).await;
    }

    /// Waits until the hung node reports a leader that is `wanted`.
    async fn wait_for_leader(&self, wanted: impl Fn(u64) -> bool) {
        let is_reported = async || {
            let leader = status(&self.hung_url).await["leader"].as_u64();
            leader.is_some_and(&wanted)
        };
        wait_until("the hung node reports the new leader", is_reported).await;
    }
}

fn run(urls: &str, command: &str) -> CliOutput {
    let arguments: Vec<&str> = command.split(' ').chain(["--url", urls]).collect();
    highwater(&arguments)
}

/// Leases one id of `c`. Without an idempotency key, that needs no write.
async fn lease_cached(url: &str) -> Value {
    let url = format!("{url}/v1/sequences/c/leases");
    send("POST", &url, "", &[]).await.json()["first"].clone()
}

async fn status(url: &str) -> Value {
    let url = format!("{url}/v1/cluster");
    send("GET", &url, "", &[]).await.json()
}

fn first_sample_of_top(urls: &str) -> Value {
    let mut top = isolated_command(env!("CARGO_BIN_EXE_highwater"))
        .args(["top", "--json", "--url", urls])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let line = BufReader::new(top.stdout.take().unwrap()).lines().next();
    top.kill().unwrap();
    top.wait().unwrap();
    serde_json::from_str(&line.unwrap().unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn commands_report_the_real_state_through_a_former_leader_with_a_hung_disk() {
    let mut fixture = Fixture::start().await;
    let hung = fixture.hung;
    let healthy = hung % 3 + 1;
    let healthy_url = fixture.cluster.url(healthy).unwrap();

    fixture.depose().await;

    fixture.succeed("wait --ready --timeout 1m");
    fixture.succeed(&format!("status --can-stop {hung}"));
    let can_stop = run(&fixture.urls(), &format!("status --can-stop {healthy}"));
    assert_eq!(can_stop.exit, 8, "{}", can_stop.out);
    let metrics = send("GET", &format!("{}/metrics", fixture.hung_url), "", &[]).await;
    assert!(metrics.text.contains("\nhighwater_leads 0"));

    // The hung node has no entry about this sequence, or about node 4.
    fixture.succeed("sequence create later --timeout 30s");
    let read = format!("{}/v1/sequences/later?timeout=1s", fixture.hung_url);
    let is_rejected = async || send("GET", &read, "", &[]).await.field("code") == "disk_stuck";
    wait_until("the hung node rejects a read", is_rejected).await;
    let lease = format!("{}/v1/sequences/c/leases?timeout=30s", fixture.hung_url);
    let cached = send("POST", &lease, "", &[]).await;
    assert_eq!(cached.field("code"), "disk_stuck");
    let shows_sequence = async || {
        let sample = first_sample_of_top(&fixture.urls());
        sample["sequences"].to_string().contains("later")
    };
    wait_until("top shows the new sequence", shows_sequence).await;
    assert_eq!(fixture.cluster.join(WAIT_TIMEOUT).await.unwrap(), 4);
    fixture.succeed("member add --timeout 1m");
    fixture.succeed("cluster transfer-leader --to 4 --timeout 1m");
    fixture.wait_for_leader(|leader| leader == 4).await;

    fixture.succeed(&format!("member remove {hung} --timeout 1m"));
    let members = status(&healthy_url).await["members"].clone();
    assert_eq!(members.as_array().unwrap().len(), 3, "{members}");
    fixture.faults.clear();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn stall_of_all_idle_disks_keeps_the_leader_its_window_and_every_node_ready() {
    let fixture = Fixture::start().await;
    fixture.faults.inject(DiskFault {
        call: "fdatasync",
        path: "/node-",
        nth: 1,
        action: DiskAction::Hang,
    });
    let has_no_quorum = async || run(&fixture.urls(), "status --check").exit == 8;
    wait_until("the stalled disks are reported", has_no_quorum).await;

    // Longer than a node takes to become unready if an entry waits for the disks.
    let stall = tokio::time::sleep(Duration::from_secs(6));
    let probes = async {
        loop {
            for url in fixture.cluster.urls() {
                let ready = send("GET", &format!("{url}/readyz"), "", &[]).await;
                assert_eq!(ready.text, "ok\n");
            }
            tokio::time::sleep(cluster::POLL_INTERVAL * 10).await;
        }
    };
    tokio::select! {
        () = stall => {}
        () = probes => {}
    }

    assert_eq!(lease_cached(&fixture.hung_url).await, 2);
    assert_eq!(status(&fixture.hung_url).await["leader"], fixture.hung);
    fixture.faults.clear();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn idle_leader_keeps_its_window_through_a_stall_of_its_disk() {
    let fixture = Fixture::start().await;
    fixture.wait_for_stalled_disk().await;

    wait_for_readyz(&fixture.hung_url, 200, "ok\n").await;
    fixture.faults.clear();
    fixture.succeed("wait --members 3 --timeout 1m");

    assert_eq!(lease_cached(&fixture.hung_url).await, 2);
}

/// Follows the runbook of `HighwaterDiskStuck` in a cluster that serves no requests.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn idle_leader_with_a_hung_disk_can_be_replaced_although_it_is_listed_first() {
    let mut fixture = Fixture::start().await;
    let hung = fixture.hung;
    fixture.wait_for_stalled_disk().await;

    assert_eq!(fixture.cluster.join(WAIT_TIMEOUT).await.unwrap(), 4);
    let replaced = fixture.succeed(&format!("member replace {hung} --timeout 1m"));

    let expected = format!("node {hung} is not a member, and node 4 is a voter");
    assert!(replaced.starts_with(&expected), "{replaced}");
    fixture.faults.clear();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn node_with_a_hung_disk_still_diagnoses_a_lost_quorum() {
    let mut fixture = Fixture::start().await;
    let hung = fixture.hung;
    fixture.depose().await;
    wait_for_readyz(&fixture.hung_url, 503, "disk does not answer\n").await;
    let others = [hung % 3 + 1, (hung + 1) % 3 + 1];

    fixture.cluster.kill(&others).await.unwrap();

    let check = run(&fixture.urls(), "status --check");
    assert_eq!(check.exit, 8, "{}", check.err);
    let unreachable = others.map(|node| format!("node {node} is unreachable"));
    let stalled = format!("node {hung} has a stalled disk");
    for problem in unreachable.iter().chain([&stalled]) {
        assert!(check.out.contains(problem), "{}", check.out);
    }
    fixture.faults.clear();
}
