//! Tests peer identity (I12). A cloned or wiped node is rejected and reports why, while the other
//! nodes stay available.

use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use highwater::chaos::{ClaimedPort, Connection};
use highwater_common::isolation::isolated_command;
use tokio::process::Command;
use tokio::time::timeout;

use crate::lease_load::{self, LeaseLoad};
use crate::support::files::copy_tree;
use crate::support::settings::program;
use crate::support::timeouts::WAIT_TIMEOUT;
use crate::test_cluster::{TestCluster, wait_until_ready};

/// Starts a second process with this node id on other ports. Waits for it to exit and returns its
/// last line of output.
async fn run_duplicate_node(fixture: &TestCluster, node: u64, data_dir: &Path) -> String {
    let ports = ClaimedPort::claim(2).unwrap();
    let address = |at: usize| ports[at].address().to_string();
    let serve = Command::from(isolated_command(program().path))
        .args(["serve", "--node", &node.to_string(), "--cluster"])
        .arg(fixture.cluster.directory().join("cluster.toml"))
        .args(["--listen", &address(0), "--peer-listen", &address(1)])
        .args(["--require-init=false", "--data-dir"])
        .arg(data_dir)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = timeout(WAIT_TIMEOUT, serve)
        .await
        .expect("the node must exit");
    let output = output.unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    stderr.lines().last().unwrap().to_owned()
}

/// Starts fresh copies of a running node until one has the node's latest vote and log. That copy is
/// rejected as a duplicate, not as a rollback.
async fn wait_until_clone_is_detected(fixture: &mut TestCluster, original: u64) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let directory = tempfile::tempdir().unwrap();
        let copied = directory.path().join("copy");
        fixture
            .cluster
            .freeze(original, WAIT_TIMEOUT)
            .await
            .unwrap();
        copy_tree(fixture.cluster.data_dir(original).unwrap(), &copied);
        fixture.cluster.thaw(original).unwrap();
        fixture.all_ready().await;

        let reported = run_duplicate_node(fixture, original, &copied).await;

        if reported.contains(&format!("node {original} is running twice: node ")) {
            return;
        }
        // The node may have acknowledged another entry since the copy was made.
        let older = "is using an older copy of its data directory, or two copies are in use";
        assert!(reported.contains(older), "{reported}");
        assert!(Instant::now() < deadline, "{reported}");
    }
}

// With a cloned volume or machine image, both copies could vote, and each could form a majority
// with a different node.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn clone_of_running_node_is_rejected_and_exits() {
    let mut fixture = TestCluster::new().await;
    let original = fixture.leader().await % 3 + 1;
    let load = LeaseLoad::start(&fixture.cluster.urls(), 2);
    load.wait_until_granted(50).await;
    let mut values = lease_load::values(&load.stop().await);
    fixture.wait_for_convergence().await;

    wait_until_clone_is_detected(&mut fixture, original).await;

    let load = LeaseLoad::start(&fixture.cluster.urls(), 2);
    load.wait_until_granted(50).await;
    fixture.cluster.check_alive().unwrap();
    values.extend(lease_load::values(&load.stop().await));
    fixture.check(values).await;
}

// A node with an empty data directory reuses the id of the leader, then that of a follower.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn empty_directory_with_id_of_running_node_is_rejected() {
    let mut fixture = TestCluster::new().await;
    let load = LeaseLoad::start(&fixture.cluster.urls(), 2);
    for node in [fixture.leader().await, fixture.leader().await % 3 + 1] {
        let directory = tempfile::tempdir().unwrap();

        let reported = run_duplicate_node(&fixture, node, &directory.path().join("new")).await;

        let expected = format!("node {node} has lost its data: node ");
        assert!(reported.contains(&expected), "{reported}");
        let both = [
            "has it on record as incarnation ",
            "this data directory is incarnation ",
        ];
        assert!(
            both.iter().all(|text| reported.contains(text)),
            "{reported}"
        );
    }
    load.wait_until_granted(50).await;
    fixture.cluster.check_alive().unwrap();

    let taken = load.stop().await;
    fixture.check(lease_load::values(&taken)).await;
}

// Two of three nodes acknowledged some entries. One of them loses its data while the other is down.
// The wiped node must not form a majority with the third node, which never had the entries.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn wiped_node_forms_no_majority_with_lagging_node() {
    let mut fixture = TestCluster::with_elections().await;
    let lagging = fixture.leader().await % 3 + 1;
    let forgets = lagging % 3 + 1;
    let away = forgets % 3 + 1;
    fixture.cluster.kill(&[lagging]).await.unwrap();
    let load = LeaseLoad::start(&fixture.cluster.urls_without(lagging), 2);
    load.wait_until_granted(50).await;
    let mut values = lease_load::values(&load.stop().await);
    fixture.cluster.kill(&[forgets, away]).await.unwrap();
    std::fs::remove_dir_all(fixture.cluster.data_dir(forgets).unwrap()).unwrap();

    fixture.cluster.start(&[forgets, lagging]).unwrap();
    let output = fixture.wait_for_exit().await;
    let asked = async {
        let mut connection = Connection::open(&fixture.url(lagging)).await.unwrap();
        let path = "/v1/sequences/p/leases?timeout=1s";
        connection.ask("POST", path, "").await.unwrap()
    };
    let answer = asked.await;

    let expected = format!("node {forgets} has lost its data: node ");
    assert!(output.contains(&expected), "{output}");
    let body = String::from_utf8_lossy(&answer.body);
    assert_eq!(answer.status, 503, "{body}");
    // The cluster recovers once the node that has the entries returns.
    fixture.cluster.start(&[away]).unwrap();
    for node in [away, lagging] {
        wait_until_ready(&fixture.url(node)).await;
    }
    let load = LeaseLoad::start(&[fixture.url(away), fixture.url(lagging)], 1);
    load.wait_until_granted(50).await;
    values.extend(lease_load::values(&load.stop().await));
    fixture.check_values(values).await;
}
