//! Tests of `--join` with an unsuitable target. The node logs the problem promptly and keeps
//! waiting, because the target may change.

use std::path::Path;
use std::{fs, io};

use highwater::chaos::ClaimedPort;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::support::backup::{back_up_directory, run_restore};
use crate::support::cluster::{WAIT_TIMEOUT, send};
use crate::support::node::{
    Node, lease_photos, serve_args, serve_args_on_ports, start_on_ports, wait_until,
    wait_until_ready, with_args,
};

/// Responds to any input with `bytes`, and keeps the connection open.
async fn serve_fixed_response(listener: TcpListener, bytes: Vec<u8>) {
    let mut open = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        open.spawn(respond(stream, bytes.clone()));
    }
}

async fn respond(mut stream: TcpStream, bytes: Vec<u8>) -> io::Result<()> {
    let mut read = [0; 4096];
    while stream.read(&mut read).await? > 0 {
        stream.write_all(&bytes).await?;
    }
    Ok(())
}

/// Encodes an HTTP response with this status and body.
fn http(status: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\n\r\n{body}").into_bytes()
}

/// Encodes the first frame of a node that speaks this peer protocol version.
fn handshake_frame(version: u16) -> Vec<u8> {
    let body = [&b"highwatr"[..], &version.to_le_bytes(), &[0; 8]].concat();
    let length = u32::try_from(body.len()).unwrap().to_be_bytes();
    [&length[..], &body].concat()
}

/// Starts a stub server that responds with `bytes`, and returns its address.
async fn start_stub(servers: &mut JoinSet<()>, bytes: Vec<u8>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    servers.spawn(serve_fixed_response(listener, bytes));
    address
}

/// Starts a node with `--join address`.
fn start_joiner(directory: &Path, name: &str, address: &str) -> Node {
    let arguments = with_args(serve_args(&directory.join(name)), &["--join", address]);
    Node::start(&directory.join(format!("{name}.log")), arguments)
}

/// Starts a one-node cluster and returns the node, its URL and the cluster id.
async fn start_single_node(directory: &Path, name: &str) -> (Node, String, String) {
    let log = directory.join(format!("{name}.log"));
    let node = Node::start(&log, serve_args(&directory.join(name)));
    let url = wait_until_ready(&directory.join(name)).await;
    let shown = send("GET", &format!("{url}/v1/cluster"), "", &[]).await;
    (node, url, shown.field("cluster"))
}

#[tokio::test]
async fn joiner_logs_why_target_is_not_a_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let mut servers = JoinSet::new();
    let page = start_stub(&mut servers, http("404 Not Found", "<html>")).await;
    let mute = start_stub(&mut servers, Vec::new()).await;
    let ports = ClaimedPort::claim(2).unwrap();
    let _other = start_on_ports(&ports, &path.join("other.log"), &path.join("other"));
    let peer = ports[1].address().to_string();
    wait_until_ready(&path.join("other")).await;

    let waiting = [
        (
            start_joiner(path, "page", &page),
            "returned HTTP 404, but not a Highwater response",
        ),
        (start_joiner(path, "mute", &mute), "did not respond in time"),
        (
            start_joiner(path, "peer", &peer),
            "dropped the connection: ",
        ),
    ];

    for (node, expected) in &waiting {
        let line = "waiting for the cluster to admit this node";
        node.wait_until_logged(line, 1).await;
        assert!(node.log().contains(expected), "{}", node.log());
    }
    for (node, _) in waiting {
        assert!(node.terminate().await.success());
    }
}

// The node id is assigned over HTTP, before any peer frame is exchanged. The mismatch shows only
// when the leader dials the admitted node.
#[tokio::test]
async fn joiner_logs_peer_protocol_mismatch() {
    let directory = tempfile::tempdir().unwrap();
    let mut servers = JoinSet::new();
    let closed = ClaimedPort::claim(1).unwrap();
    for (name, version) in [("older", 1), ("newer", 60_000)] {
        let member = json!({
            "id": 1,
            "incarnation": format!("{:032x}", 1),
            "api": closed[0].address(),
            "peer": closed[0].address(),
        });
        let cluster = format!("{:032x}", 7);
        let admitted = json!({ "id": 2, "cluster": cluster, "members": [member] });
        let api = start_stub(&mut servers, http("200 OK", &admitted.to_string())).await;
        let node = start_joiner(directory.path(), name, &api);
        let ready = directory.path().join(name).join("ready.json");
        wait_until("the node has an id", async || ready.exists()).await;
        let ready: Value = serde_json::from_slice(&fs::read(ready).unwrap()).unwrap();

        let mut leader = TcpStream::connect(ready["peer"].as_str().unwrap())
            .await
            .unwrap();
        leader.write_all(&handshake_frame(version)).await.unwrap();

        let line = format!("peer protocol mismatch (remote {version}, local ");
        node.wait_until_logged(&line, 1).await;
        let way_out = ": run the same version of highwater on both nodes";
        assert!(node.log().contains(way_out), "{}", node.log());
        assert!(node.terminate().await.success());
    }
}

#[tokio::test]
async fn member_restarts_and_warns_when_join_names_another_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let (_own, own_url, own) = start_single_node(path, "own").await;
    let (_other, other_url, _) = start_single_node(path, "other").await;
    let ports = ClaimedPort::claim(2).unwrap();
    let join = |url: &str| {
        let arguments = serve_args_on_ports(&ports, &path.join("2"));
        Node::start(&path.join("2.log"), with_args(arguments, &["--join", url]))
    };
    let member = join(&own_url);
    wait_until_ready(&path.join("2")).await;
    assert!(member.terminate().await.success());

    let member = join(&other_url);

    let warning = "ignoring a listed host that runs another cluster";
    wait_until(warning, async || member.log().contains(warning)).await;
    let url = wait_until_ready(&path.join("2")).await;
    assert_eq!(lease_photos(&[url]).await.cluster(), own);
    assert!(member.terminate().await.success());
}

#[tokio::test]
async fn old_member_exits_only_if_the_restored_cluster_has_the_address_of_a_member() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let ports = ClaimedPort::claim(2).unwrap();
    let first = start_on_ports(&ports, &path.join("first.log"), &path.join("first"));
    let first_url = wait_until_ready(&path.join("first")).await;
    let member = start_joiner(path, "2", &first_url);
    wait_until_ready(&path.join("2")).await;
    assert!(member.terminate().await.success());
    assert!(first.terminate().await.success());
    let backup = path.join("backup");
    back_up_directory(&path.join("first"), &backup);
    run_restore(&backup, &path.join("restored"), &["--no-advance"]);

    let (elsewhere, url, new) = start_single_node(path, "restored").await;
    let member = start_joiner(path, "2", &url);
    let warning = "ignoring a listed host that runs another cluster";
    wait_until(warning, async || member.log().contains(warning)).await;
    assert!(member.terminate().await.success());
    elsewhere.terminate().await;

    let _in_place = start_on_ports(&ports, &path.join("restored.log"), &path.join("restored"));
    let error = start_joiner(path, "2", &first_url)
        .wait_until_failed()
        .await;
    let expected = format!("{} runs the restored cluster {new}", ports[0].address());
    assert!(error.contains(&expected), "{error}");
}

#[tokio::test]
async fn node_without_an_id_closes_peer_connections() {
    for mode in [&[][..], &["--auto-join"]] {
        let directory = tempfile::tempdir().unwrap();
        let ports = ClaimedPort::claim(3).unwrap();
        let arguments = serve_args_on_ports(&ports, &directory.path().join("data"));
        let arguments = with_args(arguments, &["--join", &ports[2].address().to_string()]);
        let node = Node::start(&directory.path().join("log"), with_args(arguments, mode));
        wait_until("the node waits", async || {
            node.log().contains("waiting for")
        })
        .await;

        let mut peer = TcpStream::connect(ports[1].address()).await.unwrap();

        let read = tokio::time::timeout(WAIT_TIMEOUT, peer.read_u8()).await;
        assert_eq!(
            read.unwrap().unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
    }
}
