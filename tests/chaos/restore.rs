//! Checks one history that spans a cluster under load and the cluster restored from its backup.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Stdio;

use highwater::wire::Number;
use highwater_common::isolation::isolated_command;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::support::client::client_builder;
use crate::support::recorded_load::RecordedLoad;
use crate::support::settings::program;
use crate::support::timeouts::WAIT_TIMEOUT;
use crate::support::wait::wait_until;
use crate::test_cluster::{TestCluster, p};

/// Returns a command that runs the binary with these arguments.
fn highwater<S: AsRef<OsStr>>(arguments: &[S]) -> Command {
    let mut command = Command::from(isolated_command(program().path));
    command.args(arguments).kill_on_drop(true);
    command
}

/// Runs a subcommand and asserts that it succeeds.
async fn run(arguments: &[&str]) {
    let output = timeout(WAIT_TIMEOUT, highwater(arguments).output()).await;
    let output = output.unwrap().unwrap();
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {err}");
}

/// Starts a single-node cluster and returns its process and URL.
async fn wait_for_node(data_dir: &Path) -> (Child, String) {
    let mut command = highwater(&["serve", "--listen", "127.0.0.1:0"]);
    command.args(["--peer-listen", "127.0.0.1:0", "--data-dir"]);
    let command = command.arg(data_dir).stderr(Stdio::null());
    let node = command.spawn().unwrap();
    let file = data_dir.join("ready.json");
    wait_until("the restored node starts", async || file.exists()).await;
    let ready: serde_json::Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    (node, format!("http://{}", ready["api"].as_str().unwrap()))
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn restored_cluster_grants_no_duplicates() {
    let mut fixture = TestCluster::new().await;
    let watched = RecordedLoad::at_each(&fixture, 2);
    watched.wait_until_granted(200).await;
    let file = fixture.directory.path().join("p.backup");
    let data_dir = fixture.directory.path().join("restored");
    let file = file.to_str().unwrap();
    let target = data_dir.to_str().unwrap();

    // Take the backup under load, from a node that is killed shortly afterwards.
    run(&["backup", file, "--timeout=60s", "--url", &fixture.url(2)]).await;
    watched.wait_until_granted(200).await;
    fixture.cluster.kill(&[2]).await.unwrap();
    watched.wait_until_granted(200).await;
    watched.stop_workers().await;
    // The operator knows the highest id that was ever stored.
    let floor = format!("p={}", fixture.high().await);
    fixture.cluster.kill(&[1, 3]).await.unwrap();
    let choices = ["--floor", &floor, "--old-cluster-is-stopped"];
    run(&[&["restore", file, "--data-dir", target], &choices[..]].concat()).await;
    let (_node, url) = wait_for_node(&data_dir).await;
    for number in 0..4 {
        watched.add(format!("after-{number}"), 1, std::slice::from_ref(&url));
    }
    watched.wait_until_granted(400).await;
    watched.stop_workers().await;

    let client = client_builder([url]).build().unwrap();
    let high = client.show_sequence(&p()).await.unwrap().high;
    watched.check(high.and_then(Number::get).unwrap()).await;
}
