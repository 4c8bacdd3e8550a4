//! Tests of `scripts/cluster`, used as the README describes.

use std::path::Path;
use std::process::Command;

use highwater::RangeCount;
use highwater::chaos::{ClusterSize, LocalCluster};

use crate::support::cluster;
use crate::support::timeouts::STABLE_LEADER;

/// The script must find its nodes whatever the binary is called.
const BINARY: &str = "candidate";

/// Runs the script with the test's own cluster file, and returns its standard output.
fn script(directory: &Path, arguments: &[&str]) -> String {
    let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/cluster"))
        .args(arguments)
        .env("HIGHWATER_BIN", directory.join(BINARY))
        .env("HIGHWATER_CLUSTER", directory.join("cluster.toml"))
        .env("HIGHWATER_DATA", directory.join("data"))
        .envs([STABLE_LEADER])
        .output()
        .unwrap();
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {out}{err}");
    out.into_owned()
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
    assert_eq!(
        cluster::client(&cluster)
            .lease(&sequence, RangeCount::ONE)
            .await
            .unwrap_err()
            .outcome(),
        highwater::wire::ProblemOutcome::NotApplied
    );
}
