//! Shared test helpers: clusters of real processes, a plain HTTP client, and waits for cluster
//! conditions.

use std::path::Path;

use highwater::SequenceName;
use highwater::chaos::{ClusterSize, HarnessError, LocalCluster, Program};
use highwater::client::{Client, ClientBuilder};
use highwater::wire::CreateBody;
use serde_json::Value;

use super::convergence::wait_until_converged;
use super::process::http_client;
pub(crate) use super::settings::program;
pub(crate) use super::stable_leader::with_stable_leader;
pub(crate) use super::timeouts::{POLL_INTERVAL, WAIT_TIMEOUT};
use crate::http::openapi::assert_described;

/// Returns a test's number of rounds from the environment variable `variable`, or `default` if it
/// is not set.
pub(crate) fn rounds(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap())
}

/// Starts a three-node cluster in `directory` and waits until it is ready. On a busy machine, its
/// leader may change at any time.
pub(crate) async fn three_nodes(directory: &Path) -> LocalCluster {
    three_nodes_with(directory, program()).await
}

/// Starts a three-node cluster [with a stable leader](with_stable_leader), and waits until it is
/// ready.
pub(crate) async fn three_stable_nodes(directory: &Path) -> LocalCluster {
    three_nodes_with(directory, with_stable_leader(program())).await
}

/// Starts a three-node cluster that runs `program`, and waits until it is ready.
pub(crate) async fn three_nodes_with(directory: &Path, program: Program) -> LocalCluster {
    let mut cluster = LocalCluster::create(directory, ClusterSize::Three, program).unwrap();
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    cluster
}

/// Returns a follower's URL. A request to a follower covers both forwarding and the leader's path.
pub(crate) async fn follower_url(cluster: &mut LocalCluster) -> String {
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let at = usize::try_from(leader % 3).unwrap();
    cluster.urls().remove(at)
}

/// Waits until all nodes have the same applied index. Asserts that their state hashes match (I8,
/// determinism), and returns the hash.
pub(crate) async fn wait_for_convergence(url: &str) -> String {
    let url = format!("{url}/v1/cluster");
    let status =
        || async { serde_json::from_value(send("GET", &url, "", &[]).await.json()).unwrap() };
    wait_until_converged(WAIT_TIMEOUT, status).await.hash
}

/// Returns a client that uses all nodes round-robin.
pub(crate) fn client(cluster: &LocalCluster) -> Client {
    client_builder(cluster).build().unwrap()
}

/// Returns a [`client`] whose deadline allows for a burst of requests on a busy machine.
pub(crate) fn patient_client(cluster: &LocalCluster) -> Client {
    client_builder(cluster)
        .deadline(WAIT_TIMEOUT)
        .build()
        .unwrap()
}

fn client_builder(cluster: &LocalCluster) -> ClientBuilder {
    let builder = Client::builder().nodes(cluster.urls());
    builder.spread(highwater::client::Spread::RoundRobin)
}

/// Creates a sequence with default settings and returns its name.
pub(crate) async fn create_sequence(cluster: &LocalCluster, name: &str) -> SequenceName {
    let name: SequenceName = name.parse().unwrap();
    client(cluster)
        .create_sequence(&name, &CreateBody::default())
        .await
        .unwrap();
    name
}

/// A fully read HTTP response.
#[derive(Debug)]
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    pub(crate) headers: reqwest::header::HeaderMap,
    pub(crate) text: String,
}

impl HttpResponse {
    /// Parses the body as JSON.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {}", self.text))
    }

    /// Returns a field of the JSON body as text.
    pub(crate) fn field(&self, name: &str) -> String {
        match &self.json()[name] {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        }
    }
}

/// Sends a request, with each header given as `name: value`. Checks the response against the
/// OpenAPI document.
pub(crate) async fn send(method: &str, url: &str, body: &str, headers: &[&str]) -> HttpResponse {
    let mut request = http_client()
        .request(method.parse().unwrap(), url)
        .body(body.to_owned());
    for header in headers {
        let (name, value) = header.split_once(": ").unwrap();
        request = request.header(name, value);
    }
    let answer = request.send().await.unwrap();
    let answer = HttpResponse {
        status: answer.status().as_u16(),
        headers: answer.headers().clone(),
        text: answer.text().await.unwrap(),
    };
    assert_described(method, url, &answer);
    answer
}

/// Waits until the node's `/readyz` returns this status and body.
pub(crate) async fn wait_for_readyz(url: &str, status: u16, text: &str) {
    let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
    loop {
        let output = send("GET", &format!("{url}/readyz"), "", &[]).await;
        if (output.status, output.text.as_str()) == (status, text) {
            return;
        }
        assert!(
            std::time::Instant::now() < deadline,
            "{url} returned {}",
            output.text
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until every member has the last log entry. A grant alone guarantees only two of three.
pub(crate) async fn wait_until_replicated(url: &str) {
    let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
    loop {
        let shown = send("GET", &format!("{url}/v1/cluster"), "", &[]).await;
        let members = shown.json()["members"].clone();
        let mut members = members.as_array().unwrap().iter();
        if members.all(|member| member["lag"] == 0) {
            return;
        }
        assert!(std::time::Instant::now() < deadline, "{}", shown.text);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until a node other than `node` is the leader.
pub(crate) async fn wait_for_leader_change(cluster: &mut LocalCluster, node: u64) {
    let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
    while cluster.leader(WAIT_TIMEOUT).await.unwrap() == node {
        assert!(
            std::time::Instant::now() < deadline,
            "node {node} is still the leader"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The exit of a node that the test did not kill.
#[derive(Debug)]
pub(crate) struct NodeExit {
    pub(crate) node: u64,
    pub(crate) code: Option<i32>,
    pub(crate) last_line: String,
}

/// Waits until any node exits without being killed by the harness.
pub(crate) async fn wait_for_node_exit(cluster: &mut LocalCluster) -> NodeExit {
    let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
    loop {
        match cluster.check_alive() {
            Ok(()) => {}
            Err(HarnessError::Died {
                node,
                status,
                last_line,
                ..
            }) => {
                return NodeExit {
                    node,
                    code: status.code(),
                    last_line,
                };
            }
            Err(error) => panic!("{error}"),
        }
        assert!(std::time::Instant::now() < deadline, "no node has exited");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
