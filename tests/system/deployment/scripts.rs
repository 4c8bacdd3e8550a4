//! Tests of `scripts/cluster`, used as the README describes.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use highwater::RangeCount;
use highwater::chaos::{ClaimedPort, ClusterSize, LocalCluster};
use highwater_common::isolation::isolated_command;

use crate::support::client::client_builder;
use crate::support::cluster;
use crate::support::timeouts::STABLE_LEADER;

/// The script must find its nodes whatever the binary is called.
const BINARY: &str = "candidate";

/// Returns a command that runs the script with the test's own cluster file.
fn script_command(directory: &Path, arguments: &[&str]) -> Command {
    let mut command = isolated_command(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/cluster"));
    command
        .args(arguments)
        .env("HIGHWATER_BIN", directory.join(BINARY))
        .env("HIGHWATER_CLUSTER", directory.join("cluster.toml"))
        .env("HIGHWATER_DATA", directory.join("the data"))
        .envs([STABLE_LEADER]);
    command
}

/// Runs a command that must succeed, and returns its standard output.
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {out}{err}");
    out.into_owned()
}

fn script(directory: &Path, arguments: &[&str]) -> String {
    run(&mut script_command(directory, arguments))
}

/// A guard that stops the script's nodes, even if the test fails.
struct StopGuard<'a>(&'a Path);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        let _stopped = script_command(self.0, &["down"]).output();
    }
}

#[tokio::test]
async fn cluster_script_starts_kills_restarts_and_stops_nodes() {
    let directory = tempfile::tempdir().unwrap();
    // This provides only the cluster file and free ports. The script starts the nodes.
    let cluster =
        LocalCluster::create(directory.path(), ClusterSize::Three, cluster::program()).unwrap();
    let binary = directory.path().join(BINARY);
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_highwater"), binary).unwrap();

    script(directory.path(), &["up"]);
    script(directory.path(), &["up"]);
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let client = cluster::client(&cluster);
    let before = client.lease(&sequence, RangeCount::ONE).await.unwrap();
    script(directory.path(), &["kill", "1"]);
    script(directory.path(), &["restart", "1"]);
    let status = script(directory.path(), &["status"]);
    let after = client.lease(&sequence, RangeCount::ONE).await.unwrap();
    script(directory.path(), &["down"]);

    assert!(before.last() < after.first());
    for word in ["leader", "follower"] {
        assert!(status.contains(word), "{status}");
    }
    // The first client may still hold a connection, on which a request has an unknown outcome.
    let impatient = client_builder(cluster.urls()).deadline(Duration::from_secs(5));
    assert_eq!(
        (impatient.build().unwrap())
            .lease(&sequence, RangeCount::ONE)
            .await
            .unwrap_err()
            .outcome(),
        highwater::wire::ProblemOutcome::NotApplied
    );
}

#[test]
fn cluster_script_does_not_initialize_a_node_that_lost_its_directory() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let _cluster = LocalCluster::create(directory, ClusterSize::One, cluster::program()).unwrap();
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_highwater"), directory.join(BINARY)).unwrap();
    let _guard = StopGuard(directory);
    script(directory, &["up"]);
    script(directory, &["down"]);
    std::fs::remove_dir_all(directory.join("the data/cluster/1")).unwrap();

    let output = script_command(directory, &["up"]).output().unwrap();

    let err = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{err}");
    assert!(err.contains("is the data missing?"), "{err}");
}

/// Runs the script, and asserts that it fails with the log of `node`, which cannot bind `address`.
fn assert_reports_taken_port(command: &mut Command, node: u64, address: &str) {
    let output = command.output().unwrap();

    let err = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{err}");
    let exited = format!("scripts/cluster: node {node} exited during startup\n");
    assert!(err.starts_with(&exited), "{err}");
    let cause = format!("{address}: Address already in use");
    assert!(err.contains(&cause), "{err}");
    assert!(!err.contains("is not ready"), "{err}");
}

#[test]
fn cluster_script_reports_the_node_that_exits_during_startup() {
    for node in 1..=3 {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let cluster =
            LocalCluster::create(directory, ClusterSize::Three, cluster::program()).unwrap();
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_highwater"), directory.join(BINARY))
            .unwrap();
        let address = cluster.url(node).unwrap().replace("http://", "");
        let _occupant = TcpListener::bind(&address).unwrap();
        let _guard = StopGuard(directory);

        assert_reports_taken_port(&mut script_command(directory, &["up"]), node, &address);
    }
}

#[test]
fn cluster_script_does_not_mistake_another_cluster_for_its_own() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let cluster = LocalCluster::create(directory, ClusterSize::Three, cluster::program()).unwrap();
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_highwater"), directory.join(BINARY)).unwrap();
    let _guard = StopGuard(directory);
    script(directory, &["up"]);
    // The running node responds to the script while a second node 1 is slow to start.
    let create = format!(
        r#"printf '#!/bin/sh\nsleep 1\nexec "%s" "$@"\n' "$PWD/{BINARY}" > slow && chmod +x slow"#
    );
    run(isolated_command("bash")
        .args(["-c", &create])
        .current_dir(directory));
    let mut restart = script_command(directory, &["restart", "1"]);
    restart
        .env("HIGHWATER_BIN", directory.join("slow"))
        .env("HIGHWATER_DATA", directory.join("other data"));
    // A node binds its peer address first.
    let address = cluster.peer_address(1).unwrap().to_string();

    assert_reports_taken_port(&mut restart, 1, &address);
}

#[test]
fn cluster_script_prefers_the_release_build_then_path_then_the_dev_build() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let _cluster = LocalCluster::create(directory, ClusterSize::Three, cluster::program()).unwrap();
    // The machine may have its own highwater, so PATH gets only the script's tools.
    let link_tools = "mkdir bin debug release && \
        ln -s $(type -P awk basename bash cat curl dirname realpath sort) bin";
    run(isolated_command("bash")
        .args(["-c", link_tools])
        .current_dir(directory));

    for place in ["debug", "bin", "release"] {
        let create = format!(
            "printf '#!/bin/sh\\necho {place}' > {place}/highwater && chmod +x {place}/highwater"
        );
        run(isolated_command("bash")
            .args(["-c", &create])
            .current_dir(directory));

        let output = run(script_command(directory, &["status"])
            .env_remove("HIGHWATER_BIN")
            .env("CARGO_TARGET_DIR", directory)
            .env("PATH", directory.join("bin")));

        assert_eq!(output.lines().last(), Some(place));
    }
}

#[test]
#[ignore = "tests a script for developers: run scripts/test-release"]
fn cluster_script_adds_and_keeps_tokens_and_postgres_listeners() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let _cluster = LocalCluster::create(directory, ClusterSize::Three, cluster::program()).unwrap();
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_highwater"), directory.join(BINARY)).unwrap();
    let claims = ClaimedPort::claim(3).unwrap();
    let listeners: Vec<String> = claims
        .iter()
        .map(|claim| claim.address().to_string())
        .collect();
    let ports = listeners.join(",").replace("127.0.0.1:", "");
    let _guard = StopGuard(directory);
    let shell = |text: &str| {
        run(isolated_command("bash")
            .args(["-c", text])
            .current_dir(directory))
    };
    let line = |output: &str, part: &str| {
        output
            .lines()
            .find(|line| line.contains(part))
            .unwrap()
            .to_owned()
    };
    let all_listen = || {
        listeners
            .iter()
            .all(|address| TcpStream::connect(address).is_ok())
    };
    let plain_export = line(&script(directory, &["up"]), "export ");
    shell(&format!(
        "{plain_export}; ./{BINARY} sequence create p --timeout 40s"
    ));

    let output = run(
        script_command(directory, &["up", "--postgres"]).env("HIGHWATER_POSTGRES_PORTS", ports)
    );

    assert!(all_listen());
    let export = line(&output, "export ");
    assert!(
        export.ends_with(&format!(" HIGHWATER_LISTENER={}", listeners.join(","))),
        "{export}"
    );
    let lease = format!("./{BINARY} lease p 1 --timeout 40s");
    shell(&format!("{export}; {lease}"));
    assert_eq!(shell(&format!("{plain_export}; {lease}; echo $?")), "6\n");
    // The printed program, URLs and token work in a new shell.
    let convert = line(&output, " postgres convert ");
    let shards = format!(" --listener {} shard1 shard2", listeners.join(","));
    shell(
        &convert
            .strip_suffix(&shards)
            .unwrap()
            .replace("postgres convert", "token list"),
    );

    assert!(!script(directory, &["up", "--postgres"]).contains("restarting"));
    script(directory, &["kill", "1"]);
    script(directory, &["restart", "1"]);
    assert!(all_listen());
    assert!(script(directory, &["status"]).contains("leader"));
    script(directory, &["down"]);
    assert_eq!(line(&script(directory, &["up"]), "export "), export);
    assert!(all_listen());
    shell(&format!("{export}; {lease}"));
}
