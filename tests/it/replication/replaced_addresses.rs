//! Tests that a joining node does not dial the addresses in the old memberships that it replays.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::path::Path;

use highwater::chaos::ClaimedPort;

use crate::support::backup::{back_up_directory, run_restore};
use crate::support::cluster::{send, wait_until_replicated};
use crate::support::node::{
    Node, lease_photos, populated_data_dir, serve_args, serve_args_on_ports, start_on_ports,
    wait_until, wait_until_ready, with_args,
};

/// More entries than one append carries, so that a joining node sees the preceding membership.
const ENTRIES_BETWEEN_CHANGES: usize = 150;

/// Joins a node to the cluster at `url`, and asserts that nothing has connected to `replaced` by the
/// time that the node has the whole log.
async fn assert_joins_without_dialing(directory: &Path, url: &str, replaced: &TcpListener) {
    let data_dir = directory.join("joiner");
    let arguments = with_args(serve_args(&data_dir), &["--join", url]);
    let joiner = Node::start(&directory.join("joiner.log"), arguments);
    lease_photos(&[wait_until_ready(&data_dir).await]).await;
    wait_until_replicated(url).await;

    replaced.set_nonblocking(true).unwrap();
    let dial = replaced.accept().map(drop).map_err(|error| error.kind());
    assert_eq!(dial, Err(ErrorKind::WouldBlock), "{}", joiner.log());
}

async fn extend_log(url: &str) {
    let leases = format!("{url}/v1/sequences/photos/leases");
    for _ in 0..ENTRIES_BETWEEN_CHANGES {
        let response = send("POST", &leases, "", &[]).await;
        assert_eq!(response.status, 201, "{response:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn joiner_does_not_dial_the_unused_address_of_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let backup = path.join("backup");
    back_up_directory(&populated_data_dir(path, "old").await, &backup);
    let unused = TcpListener::bind("127.0.0.1:0").unwrap();
    let peer = unused.local_addr().unwrap().to_string();
    let ports = ClaimedPort::claim(1).unwrap();
    let api = ports[0].address().to_string();
    let data_dir = path.join("restored");
    let flags = ["--no-advance", "--listen", &api, "--peer-listen", &peer];
    let output = run_restore(&backup, &data_dir, &flags);
    assert_eq!(output.exit, 0, "{}", output.err);

    // With an ephemeral peer port, the node is ready before it has recorded its addresses.
    let _restored = Node::start(&path.join("restored.log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;

    assert_joins_without_dialing(path, &url, &unused).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn joiner_does_not_dial_the_former_address_of_a_moved_node() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let data_dir = path.join("first");
    let ports = ClaimedPort::claim(2).unwrap();
    let first = start_on_ports(&ports, &path.join("first.log"), &data_dir);
    let urls = [wait_until_ready(&data_dir).await];
    lease_photos(&urls).await;
    extend_log(&urls[0]).await;
    assert!(first.terminate().await.success());

    let former = TcpListener::bind(ports[1].address()).unwrap();
    let _moved = Node::start(&path.join("moved.log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;

    assert_joins_without_dialing(path, &url, &former).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn joiner_does_not_dial_a_removed_node() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let _first = Node::start(&path.join("first.log"), serve_args(&path.join("first")));
    let url = wait_until_ready(&path.join("first")).await;
    let ports = ClaimedPort::claim(2).unwrap();
    let arguments = serve_args_on_ports(&ports, &path.join("second"));
    let arguments = with_args(arguments, &["--join", &url]);
    let second = Node::start(&path.join("second.log"), arguments);
    lease_photos(&[wait_until_ready(&path.join("second")).await]).await;
    second.kill().await;
    extend_log(&url).await;

    let member = format!("{url}/v1/cluster/members/2");
    let is_removed = async || send("DELETE", &member, "", &[]).await.status == 200;
    wait_until("node 2 is removed", is_removed).await;
    extend_log(&url).await;
    let removed = TcpListener::bind(ports[1].address()).unwrap();

    assert_joins_without_dialing(path, &url, &removed).await;
}
