//! Tests of the documented nginx configuration with a node that does not respond.

use std::fs;

use highwater::chaos::ClaimedPort;
use highwater::client::Client;

use super::{Proxy, documented};
use crate::support::cli::highwater;
use crate::support::cluster::WAIT_TIMEOUT;
use crate::support::node::{Node, wait_until};

#[tokio::test]
#[ignore = "needs nginx and HAProxy: run scripts/test-release"]
async fn nginx_counts_a_frozen_node_as_failed_before_the_client_abandons_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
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
    let node = Node::start(&directory.path().join("node.log"), arguments);
    node.wait_until_logged("node started", 1).await;
    // The kernel accepts connections for this socket, as it does for a frozen process.
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let frozen_address = frozen.local_addr().unwrap().to_string();
    let upstreams = [&address, &address, &frozen_address].map(|at| format!("http://{at}"));
    let site = documented("nginx", &upstreams).replace("proxy_pass http:", "proxy_pass https:");
    let nginx = Proxy::nginx_with_site(directory.path(), &site).await;
    let client = Client::builder().nodes([nginx.url()]);
    let client = client.deadline(WAIT_TIMEOUT).build().unwrap();

    wait_until("nginx reports the frozen node", async || {
        client.cluster().await.unwrap();
        let log = fs::read_to_string(path("error.log")).unwrap();
        let mut failures = log
            .lines()
            .filter(|line| line.contains("upstream timed out"));
        failures.any(|line| line.contains(&frozen_address))
    })
    .await;
}
