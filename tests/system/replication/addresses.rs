//! Tests advertised addresses, and host names that resolve late. Tests that need wildcards or fixed
//! ports run in a private network.

use std::fs;
use std::path::Path;
use std::process::Command;

use futures::{StreamExt as _, stream};
use highwater::client::{Client, DEADLINE_MAX};
use serde_json::{Value, json};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use crate::support::cluster::{FAST_ELECTIONS, send};
use crate::support::namespaces::{enter, enter_private_network};
use crate::support::node::{
    Node, highwater_command, lease_photos, os_args, run_to_exit, serve_args, wait_until,
    wait_until_ready, with_args,
};
use crate::support::process::http_client;

const FIRST: &str = "http://127.0.0.1:7101";

/// Runs a command whose arguments are separated by single spaces.
pub(super) fn run(words: &str) {
    let (program, arguments) = words.split_once(' ').unwrap();
    let status = Command::new(program).args(arguments.split(' ')).status();
    assert!(status.unwrap().success(), "{words}");
}

/// Starts node `id`, listening on `host` at ports 7100 + `id` and 7200 + `id`.
fn start(root: &Path, id: u16, host: &str, more: &[&str]) -> Node {
    let api = format!("{host}:710{id}");
    let peer = format!("{host}:720{id}");
    let mut arguments = os_args(&["serve", "--insecure", "--listen", &api]);
    arguments.extend(os_args(&["--peer-listen", &peer, "--data-dir"]));
    arguments.push(root.join(id.to_string()).into());
    if host != "127.0.0.1" {
        // A new node waits for old peers for 12 election timeouts, except on loopback.
        arguments.push(FAST_ELECTIONS.into());
    }
    Node::start(&root.join(format!("{id}.log")), with_args(arguments, more))
}

async fn wait_for_node(root: &Path, id: u16) -> String {
    wait_until_ready(&root.join(id.to_string())).await
}

/// Starts node `id` on loopback, joining through node 1.
fn join(root: &Path, id: u16, more: &[&str]) -> Node {
    let arguments = [&["--join", FIRST][..], more].concat();
    start(root, id, "127.0.0.1", &arguments)
}

/// Starts node 1, and adds nodes 2 and 3 as voters.
async fn start_three_voters(root: &Path) -> (Node, [Node; 2]) {
    let first = start(root, 1, "127.0.0.1", &[]);
    let add_voter = async |id| {
        let node = join(root, id, &[]);
        wait_for_node(root, id).await;
        let add = highwater_command(["member", "add", "--url", FIRST]);
        assert!(run_to_exit(add).await.status.success());
        node
    };
    (first, [add_voter(2).await, add_voter(3).await])
}

/// Waits until the node at `url` reports these addresses for member `id`.
async fn wait_for_member(url: &str, id: u64, api: &str, peer: &str) {
    let what = format!("node {id} is recorded at {api} and {peer}");
    wait_until(&what, async || {
        let Ok(response) = http_client().get(format!("{url}/v1/cluster")).send().await else {
            return false;
        };
        let status: Value = response.json().await.unwrap();
        let mut members = status["members"].as_array().into_iter().flatten();
        members.any(|member| member["id"] == id && member["api"] == api && member["peer"] == peer)
    })
    .await;
}

#[tokio::test]
async fn wildcard_listeners_are_recorded_under_reachable_addresses() {
    if !enter_private_network() {
        return;
    }
    run("ip address add 10.9.0.1/32 dev lo");
    let guard = tempfile::tempdir().unwrap();
    let root = guard.path();
    let _first = start(root, 1, "0.0.0.0", &[]);
    wait_for_member(FIRST, 1, "127.0.0.1:7101", "127.0.0.1:7201").await;

    let join = ["--join", "10.9.0.1:7101"];
    let second = start(root, 2, "0", &join);
    wait_for_member(FIRST, 2, "10.9.0.1:7102", "10.9.0.1:7202").await;
    wait_for_member(FIRST, 1, "10.9.0.1:7101", "10.9.0.1:7201").await;

    run("ip address add 10.9.0.2/32 dev lo");
    assert!(second.terminate().await.success());
    let flags = [
        "--advertise",
        "node-2.test:443",
        "--peer-advertise",
        "10.9.0.2:7202",
    ];
    let second = start(root, 2, "0.0.0.0", &[&join[..], &flags].concat());
    wait_for_member(FIRST, 2, "node-2.test:443", "10.9.0.2:7202").await;

    assert!(second.terminate().await.success());
    let second = start(root, 2, "0.0.0.0", &join);
    // The node logs this after it has chosen the addresses to keep.
    let warning = "recorded address has a different port";
    second.wait_until_logged(warning, 1).await;
    lease_photos(&[wait_for_node(root, 2).await]).await;
    wait_for_member(FIRST, 2, "node-2.test:443", "10.9.0.2:7202").await;
    assert!(!second.log().contains("announced"), "{}", second.log());
}

#[tokio::test]
async fn loopback_listener_cannot_join_other_machines() {
    if !enter_private_network() {
        return;
    }
    let guard = tempfile::tempdir().unwrap();
    let root = guard.path();
    let join = ["--join", "10.9.0.1:7101"];

    let arguments = with_args(serve_args(&root.join("3")), &join);
    let output = run_to_exit(highwater_command(arguments)).await;

    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("cannot reach this node at 127."), "{error}");
    assert_eq!(output.status.code(), Some(2));

    let tunnel = [&join[..], &["--peer-advertise", "127.0.0.1:7202"]].concat();
    let second = start(root, 2, "127.0.0.1", &tunnel);
    second.wait_until_logged("waiting for the cluster", 1).await;
    second.kill().await;

    // The rejected directory can join once the cluster is on this machine.
    run("ip address add 10.9.0.1/32 dev lo");
    let _first = start(root, 1, "10.9.0.1", &[]);
    let _third = start(root, 3, "127.0.0.1", &join);
    wait_for_node(root, 3).await;
}

#[tokio::test]
async fn wildcard_in_the_cluster_file_is_not_recorded() {
    if !enter_private_network() {
        return;
    }
    let guard = tempfile::tempdir().unwrap();
    let root = guard.path();
    let file = root.join("cluster.toml");
    let node = |id| format!("[[node]]\nid = {id}\napi = '0.0.0.0:710{id}'\npeer = '0:720{id}'\n");
    fs::write(
        &file,
        format!("[cluster]\nname = 'a'\n{}{}", node(1), node(2)),
    )
    .unwrap();
    let file = file.to_str().unwrap();

    let first = start(root, 1, "0.0.0.0", &["--cluster", file, "--node", "1"]);
    let flags = [
        "--cluster",
        file,
        "--node",
        "2",
        "--advertise",
        "node-2.test:443",
    ];
    let _second = start(root, 2, "0.0.0.0", &flags);

    wait_for_member(FIRST, 1, "127.0.0.1:7101", "127.0.0.1:7201").await;
    wait_for_member(FIRST, 2, "node-2.test:443", "127.0.0.1:7202").await;
    assert!(first.log().contains("a wildcard identifies no machine"));
}

// The voters never receive the entries with their wrong addresses, so their own logs look correct.
#[tokio::test]
async fn restart_repairs_a_quorum_of_wrong_addresses() {
    if !enter_private_network() {
        return;
    }
    let guard = tempfile::tempdir().unwrap();
    let root = guard.path();
    let (_first, [second, third]) = start_three_voters(root).await;
    second.kill().await;
    let second = join(root, 2, &["--peer-advertise", "127.0.0.1:7302"]);
    wait_for_member(FIRST, 2, "127.0.0.1:7102", "127.0.0.1:7302").await;
    third.kill().await;
    let third = join(root, 3, &["--peer-advertise", "127.0.0.1:7303"]);
    // The quorum is lost now, so the second wrong address may never be recorded.
    wait_until("node 3 has a peer", async || {
        third.log().contains("peer connected")
    })
    .await;

    second.kill().await;
    third.kill().await;
    let _nodes = [join(root, 2, &[]), join(root, 3, &[])];

    wait_for_member(FIRST, 2, "127.0.0.1:7102", "127.0.0.1:7202").await;
    wait_for_member(FIRST, 3, "127.0.0.1:7103", "127.0.0.1:7203").await;
    lease_photos(&[wait_for_node(root, 3).await]).await;
}

/// Forwards the listener's connections to `target`. Dropping the future closes all of them.
async fn forward(listener: TcpListener, target: &str) {
    let accepted = stream::repeat(()).then(|()| listener.accept());
    let forwarding = accepted.for_each_concurrent(None, async |accepted| {
        if let Ok(mut outgoing) = TcpStream::connect(target).await {
            let (mut incoming, _) = accepted.unwrap();
            drop(copy_bidirectional(&mut incoming, &mut outgoing).await);
        }
    });
    forwarding.await;
}

async fn wait_until_not_ready(url: &str) {
    wait_until("the node is not ready", async || {
        send("GET", &format!("{url}/readyz"), "", &[]).await.status == 503
    })
    .await;
}

// Node 3 hears from the leader right after its restart, so it does not announce its address then.
#[tokio::test]
async fn leader_drops_an_address_that_an_exited_process_announced() {
    if !enter_private_network() {
        return;
    }
    let guard = tempfile::tempdir().unwrap();
    let root = guard.path();
    let (_first, others) = start_three_voters(root).await;
    for node in others {
        node.kill().await;
    }
    // Without a quorum, node 1 dials the announced address but cannot record it.
    wait_until_not_ready(FIRST).await;
    let announced = TcpListener::bind("127.0.0.1:7303").await.unwrap();
    let third = join(root, 3, &["--peer-advertise", "127.0.0.1:7303"]);
    announced.accept().await.unwrap();
    third.kill().await;

    // The announced address works at first, and then stops working.
    let _third = join(root, 3, &[]);
    tokio::select! {
        () = forward(announced, "127.0.0.1:7203") => unreachable!(),
        _url = wait_for_node(root, 3) => {}
    }

    // Node 2 is still down, so a commit needs node 3.
    let client = Client::builder().nodes([FIRST]).deadline(DEADLINE_MAX);
    let client = client.build().unwrap();
    let name = "photos".parse().unwrap();
    let created = client.create_sequence(&name, &Default::default()).await;
    assert!(created.is_ok(), "{created:?}");
}

#[tokio::test]
async fn restart_repairs_a_learner_that_was_never_reached() {
    if !enter_private_network() {
        return;
    }
    let guard = tempfile::tempdir().unwrap();
    let root = guard.path();
    let _first = start(root, 1, "127.0.0.1", &[]);
    let wrong = ["--join", FIRST, "--peer-advertise", "127.0.0.1:7302"];
    let second = start(root, 2, "127.0.0.1", &wrong);
    wait_for_member(FIRST, 2, "127.0.0.1:7102", "127.0.0.1:7302").await;
    second.wait_until_logged("node started", 1).await;
    second.kill().await;

    let _second = start(root, 2, "127.0.0.1", &["--join", FIRST]);

    lease_photos(&[wait_for_node(root, 2).await]).await;
    wait_for_member(FIRST, 2, "127.0.0.1:7102", "127.0.0.1:7202").await;
}

/// Addresses that must not enter the membership, each with part of its error.
const UNUSABLE: [(&str, &str); 15] = [
    ("0.0.0.0:7", "a wildcard"),
    ("0:7", "a wildcard"),
    ("0x0.00:7", "a wildcard"),
    ("*:7", "a wildcard"),
    ("[::]:7", "a wildcard"),
    (":::7", "a wildcard"),
    ("[0:0::0]:7", "a wildcard"),
    ("[::ffff:0.0.0.0]:7", "a wildcard"),
    ("::1:7", "needs brackets"),
    ("node:0", "port 0"),
    ("http://node:7", "is a URL"),
    ("user@node:7", "not a valid name"),
    ("[node]:7", "not a valid name"),
    ("10.0.0.256:7", "not a valid name"),
    ("224.0.0.1:7", "not a valid name"),
];

#[tokio::test]
async fn unusable_advertised_address_is_rejected() {
    for flag in ["--advertise", "--peer-advertise"] {
        for (address, problem) in UNUSABLE {
            let output = run_to_exit(highwater_command(["config", flag, address])).await;

            let stderr = String::from_utf8(output.stderr).unwrap();
            assert_eq!(output.status.code(), Some(2), "{address}: {stderr}");
            assert!(
                stderr.contains(flag) && stderr.contains(problem),
                "{stderr}"
            );
        }
        for address in ["node_1.example.:7", "10.0.0.1:7", "[fd00::1]:7", "0a:7"] {
            let output = run_to_exit(highwater_command(["config", flag, address])).await;
            assert!(output.status.success(), "{address}");
        }
    }
}

#[tokio::test]
async fn join_request_with_an_unusable_address_is_rejected() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = guard.path().join("data");
    let _node = Node::start(&guard.path().join("log"), serve_args(&data_dir));
    let url = format!("{}/v1/cluster/members", wait_until_ready(&data_dir).await);

    for (address, problem) in UNUSABLE {
        for (api, peer) in [(address, "127.0.0.1:7"), ("127.0.0.1:7", address)] {
            let body = json!({"incarnation": "7".repeat(32), "api": api, "peer": peer, "feature_level_max": 5});

            let response = send("POST", &url, &body.to_string(), &[]).await;

            assert_eq!(response.status, 400, "{}", response.text);
            assert!(response.text.contains(problem), "{}", response.text);
        }
    }
}

#[tokio::test]
async fn node_waits_for_its_name_and_address_until_stopped() {
    // Private mounts and a private network.
    if !enter("-mn") {
        return;
    }
    let guard = tempfile::tempdir().unwrap();
    let root = guard.path();
    run("ip link set lo up");
    for (name, text) in [("hosts", ""), ("nsswitch.conf", "hosts: files\n")] {
        fs::write(root.join(name), text).unwrap();
        run(&format!(
            "mount --bind {}/{name} /etc/{name}",
            root.display()
        ));
    }
    let node = start(root, 1, "node.test", &[]);
    let stopped = start(root, 2, "node.test", &[]);

    stopped
        .wait_until_logged("cannot resolve node.test:7202", 1)
        .await;
    assert!(stopped.terminate().await.success());
    assert!(!root.join("2").exists());
    let check = highwater_command(["config", "--listen", "node.test:7101"]);
    assert_eq!(run_to_exit(check).await.status.code(), Some(1));

    node.wait_until_logged("cannot resolve node.test:7201", 1)
        .await;
    // The name has a stale address at first.
    fs::write(root.join("hosts"), "10.9.0.9 node.test\n").unwrap();
    node.wait_until_logged("assign the address to this machine", 1)
        .await;
    fs::write(root.join("hosts"), "10.9.0.1 node.test\n").unwrap();
    run("ip address add 10.9.0.1/32 dev lo");

    let url = wait_for_node(root, 1).await;
    wait_for_member(&url, 1, "node.test:7101", "node.test:7201").await;
}
