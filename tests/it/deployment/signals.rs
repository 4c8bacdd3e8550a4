//! Tests the drain delay and the signals that a node handles.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rustix::process::Signal;

use crate::support::cluster::{
    WAIT_TIMEOUT, program, send, three_nodes_with, wait_for_leader_change, wait_for_node_exit,
    wait_for_readyz,
};
use crate::support::node::{
    Node, lease_photos, serve_args, wait_until, wait_until_ready, with_args,
};

/// Starts a single node in `root` and returns it with its URL.
async fn start(root: &Path, flags: &[&str]) -> (Node, String) {
    let data_dir = root.join("data");
    let node = Node::start(&root.join("log"), with_args(serve_args(&data_dir), flags));
    (node, wait_until_ready(&data_dir).await)
}

#[tokio::test]
async fn draining_leader_transfers_leadership_and_grants_until_a_second_signal() {
    let guard = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with(guard.path(), program(), &["--drain-delay", "1h"]).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let urls = [cluster.url(leader).unwrap()];
    lease_photos(&urls).await;

    cluster.signal(leader, Signal::TERM).unwrap();

    wait_for_readyz(&urls[0], 503, "draining\n").await;
    wait_for_leader_change(&mut cluster, leader).await;
    for _ in 0..10 {
        let url = format!("{}/v1/sequences/photos/leases", urls[0]);
        let response = send("POST", &url, "", &[]).await;
        assert_eq!(response.status, 201, "{}", response.text);
    }
    wait_for_readyz(&urls[0], 503, "draining\n").await;
    cluster.signal(leader, Signal::TERM).unwrap();
    let exit = wait_for_node_exit(&mut cluster).await;
    assert_eq!((exit.node, exit.code), (leader, Some(0)), "{exit:?}");
}

#[tokio::test]
async fn node_exits_after_the_drain_delay() {
    let guard = tempfile::tempdir().unwrap();
    let (node, _) = start(guard.path(), &["--drain-delay", "50ms"]).await;

    assert!(node.terminate().await.success());
}

#[tokio::test]
async fn fatal_error_ends_the_drain_delay() {
    let guard = tempfile::tempdir().unwrap();
    let (node, url) = start(guard.path(), &["--drain-delay", "1h"]).await;
    node.signal(Signal::TERM);
    wait_for_readyz(&url, 503, "draining\n").await;

    fs::remove_dir_all(guard.path().join("data")).unwrap();

    node.wait_until_failed().await;
}

#[tokio::test]
async fn sighup_reopens_rotated_logs() {
    let guard = tempfile::tempdir().unwrap();
    let audit = guard.path().join("audit");
    let grants = guard.path().join("grants");
    let audit_flag = audit.to_str().unwrap();
    let grant_flag = grants.to_str().unwrap();
    let flags = ["--audit-log", audit_flag, "--grant-log", grant_flag];
    let (node, url) = start(guard.path(), &flags).await;
    let urls = [url];
    let read = |path: &Path| fs::read_to_string(path).unwrap();
    lease_photos(&urls).await;
    wait_until("the grant is logged", async || !read(&grants).is_empty()).await;

    for log in [&audit, &grants] {
        fs::rename(log, log.with_extension("old")).unwrap();
    }
    node.signal(Signal::HUP);

    wait_until("the logs are open", async || {
        audit.exists() && grants.exists()
    })
    .await;
    lease_photos(&urls).await;
    assert!(node.terminate().await.success());
    assert!(read(&grants.with_extension("old")).contains(r#""first":1,"#));
    assert_eq!(read(&grants).lines().count(), 1);
    assert!(read(&grants).contains(r#""first":4,"#));
    assert!(read(&audit).contains(r#""event":"stopped""#));
}

#[tokio::test]
async fn sighup_reloads_secrets_and_reports_a_lasting_error_again() {
    let guard = tempfile::tempdir().unwrap();
    let secret = guard.path().join("secret");
    let write = |text: &str| {
        let new = secret.with_extension("new");
        fs::write(&new, text).unwrap();
        fs::set_permissions(&new, Permissions::from_mode(0o600)).unwrap();
        fs::rename(&new, &secret).unwrap();
    };
    write(&"a".repeat(32));
    let flags = ["--cluster-secret-file", secret.to_str().unwrap()];
    let (node, _) = start(guard.path(), &flags).await;
    write("too short");
    node.wait_until_logged("reload failed", 1).await;

    node.signal(Signal::HUP);

    node.wait_until_logged("reload failed", 2).await;
    write(&"b".repeat(32));
    node.signal(Signal::HUP);
    node.wait_until_logged("secret reloaded", 1).await;
    assert!(node.terminate().await.success());
}
