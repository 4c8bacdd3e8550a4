//! Tests of the documented nginx configuration with nodes that do not respond.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use highwater::chaos::ClaimedPort;
use highwater::client::Client;
use rustix::process::Signal;

use super::{Proxy, documented};
use crate::support::cli::highwater;
use crate::support::cluster::WAIT_TIMEOUT;
use crate::support::node::{Node, wait_until};
use crate::support::process::http_client;

/// Starts a node with TLS, and returns its API port. Only a TLS handshake makes a connection to a
/// frozen node time out.
async fn start_node(directory: &Path) -> (Node, ClaimedPort) {
    let path = |name: &str| directory.join(name).display().to_string();
    assert_eq!(highwater(&["cert", "ca", "--dir", &path("")]).exit, 0);
    let issue = ["cert", "node", "127.0.0.1", "--name", "tls", "--dir"];
    assert_eq!(highwater(&[&issue[..], &[&path("")]].concat()).exit, 0);
    let port = ClaimedPort::claim(1).unwrap().remove(0);
    let address = port.address().to_string();
    let arguments = [
        ["--data-dir", &path("data")],
        ["--listen", &address],
        ["--peer-listen", "127.0.0.1:0"],
        ["--tls-cert", &path("tls.crt")],
        ["--tls-key", &path("tls.key")],
    ];
    let arguments = [&["serve"], arguments.as_flattened()].concat();
    let node = Node::start(&directory.join("node.log"), arguments);
    node.wait_until_logged("node started", 1).await;
    (node, port)
}

async fn start_nginx(directory: &Path, nodes: [SocketAddr; 3]) -> Proxy {
    let urls = nodes.map(|address| format!("http://{address}"));
    let site = documented("nginx", &urls).replace("proxy_pass http:", "proxy_pass https:");
    Proxy::nginx_with_site(directory, &site).await
}

#[tokio::test]
#[ignore = "needs nginx and HAProxy: run scripts/test-release"]
async fn nginx_forwards_the_first_request_after_every_node_has_timed_out() {
    let directory = tempfile::tempdir().unwrap();
    let (node, port) = start_node(directory.path()).await;
    let nginx = start_nginx(directory.path(), [port.address(); 3]).await;
    let url = format!("{}/v1/cluster", nginx.url());
    let status = async || http_client().get(&url).send().await.unwrap().status();
    node.signal(Signal::STOP);
    wait_until("nginx has tried every node", async || {
        status().await.is_server_error()
    })
    .await;

    node.signal(Signal::CONT);

    assert_eq!(status().await, 200);
}

#[tokio::test]
#[ignore = "needs nginx and HAProxy: run scripts/test-release"]
async fn nginx_counts_a_frozen_node_as_failed_before_the_client_abandons_it() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, port) = start_node(directory.path()).await;
    // The kernel accepts connections for this socket, as it does for a frozen process.
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let frozen_address = frozen.local_addr().unwrap();
    let nodes = [port.address(), port.address(), frozen_address];
    let nginx = start_nginx(directory.path(), nodes).await;
    let client = Client::builder().nodes([nginx.url()]);
    let client = client.deadline(WAIT_TIMEOUT).build().unwrap();

    wait_until("nginx reports the frozen node", async || {
        client.cluster().await.unwrap();
        let log = fs::read_to_string(directory.path().join("error.log")).unwrap();
        let mut failures = log
            .lines()
            .filter(|line| line.contains("upstream timed out"));
        failures.any(|line| line.contains(&frozen_address.to_string()))
    })
    .await;
}
