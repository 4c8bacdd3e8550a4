//! Shared test helpers: clusters of real processes, a plain HTTP client, and waits for cluster
//! conditions.

use std::path::Path;
use std::pin::Pin;

use highwater::SequenceName;
use highwater::chaos::{ClusterSize, HarnessError, LocalCluster, Program};
use highwater::client::{Client, Spread};
use highwater::wire::CreateBody;
use rustix::process::Signal;
use serde_json::Value;

use super::client::client_builder;
use super::convergence::wait_until_converged;
use super::node::{wait_for, wait_until};
use super::process::TESTS_PER_CORE;
use super::process::http_client;
use super::settings;
use super::stable_leader::with_stable_leader;
use super::timeouts::CALL_DEADLINE;
pub(crate) use super::timeouts::{POLL_INTERVAL, WAIT_TIMEOUT};
use super::turns::wait_for_turn;
use crate::support::openapi::{accepts_timeout, assert_described};

/// The flag that replaces a node's [stable leader](with_stable_leader) with the default election
/// timeout. It saves seconds in a test that restarts a cluster or waits for a lost quorum. In return,
/// a busy machine may cause an election at any moment, and the test must tolerate that.
pub(crate) const FAST_ELECTIONS: &str = "--election-timeout-ms=120";

/// Returns a test's number of rounds from the environment variable `variable`, or `default` if it
/// is not set.
pub(crate) fn rounds(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap())
}

/// Returns the binary under test, [with a stable leader](with_stable_leader).
pub(crate) fn program() -> Program {
    program_under(&[])
}

/// Returns a [`program`] that runs after these words: environment variables as `NAME=value`, and
/// then a wrapper command, if any.
pub(crate) fn program_under(words: &[&str]) -> Program {
    wait_for_turn(TESTS_PER_CORE);
    let mut arguments: Vec<_> = words.iter().map(Into::into).collect();
    arguments.push(settings::program().path.into());
    settings::with_default_logging(with_stable_leader(Program {
        path: "/usr/bin/env".into(),
        arguments,
    }))
}

/// Starts the nodes of a new cluster, and waits until it is ready.
///
/// Node 1 starts the first election as soon as it runs Raft. If the other nodes do not run it yet, the
/// next election follows only after the election timeout. Node 1 is therefore paused until they do.
pub(crate) async fn bootstrap(cluster: &mut LocalCluster) {
    cluster.start_all().unwrap();
    let others = cluster.ids().split_off(1);
    if !others.is_empty() {
        for node in &others {
            wait_for_log(cluster, *node, "cluster formed").await;
        }
        cluster.signal(1, Signal::STOP).unwrap();
        for node in &others {
            wait_for_log(cluster, *node, "node started").await;
        }
        cluster.thaw(1).unwrap();
    }
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
}

/// Starts a cluster whose nodes run `program` with these flags, and waits until it is ready.
pub(crate) async fn start_cluster(
    directory: &Path,
    size: ClusterSize,
    program: Program,
    flags: &[&str],
) -> LocalCluster {
    let mut cluster = LocalCluster::create(directory, size, program).unwrap();
    cluster.serve_with(flags);
    bootstrap(&mut cluster).await;
    cluster
}

/// Starts a three-node cluster with a stable leader, and waits until it is ready.
pub(crate) async fn three_nodes(directory: &Path) -> LocalCluster {
    three_nodes_with(directory, program(), &[]).await
}

/// Starts a three-node cluster with [`FAST_ELECTIONS`], and waits until it is ready.
pub(crate) async fn three_nodes_with_fast_elections(directory: &Path) -> LocalCluster {
    three_nodes_with(directory, program(), &[FAST_ELECTIONS]).await
}

/// Starts three nodes that run `program` with these flags, and waits until they are ready.
pub(crate) async fn three_nodes_with(
    directory: &Path,
    program: Program,
    flags: &[&str],
) -> LocalCluster {
    start_cluster(directory, ClusterSize::Three, program, flags).await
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
    let builder = client_builder(cluster.urls());
    builder.spread(Spread::RoundRobin).build().unwrap()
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
/// OpenAPI document. The request gets the tests' deadline, unless its URL has a timeout.
pub(crate) async fn send(method: &str, url: &str, body: &str, headers: &[&str]) -> HttpResponse {
    send_unchanged(method, &url_with_deadline(method, url), body, headers).await
}

/// Adds [`CALL_DEADLINE`] to the URL if its route accepts a timeout and it has none.
pub(crate) fn url_with_deadline(method: &str, url: &str) -> String {
    if url.contains("timeout=") || !accepts_timeout(method, url) {
        return url.to_owned();
    }
    let separator = if url.contains('?') { '&' } else { '?' };
    format!("{url}{separator}timeout={}s", CALL_DEADLINE.as_secs())
}

/// Works like [`send`], but adds no timeout to the URL.
pub(crate) async fn send_unchanged(
    method: &str,
    url: &str,
    body: &str,
    headers: &[&str],
) -> HttpResponse {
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
    wait_for(async || {
        let output = send("GET", &format!("{url}/readyz"), "", &[]).await;
        let is_expected = output.status == status && output.text == text;
        is_expected
            .then_some(())
            .ok_or(format!("{url} returned {}", output.text))
    })
    .await;
}

/// Returns the line of the node's metrics that has the index of its last log entry.
pub(crate) async fn last_index(url: &str) -> String {
    let metrics = send("GET", &format!("{url}/metrics"), "", &[]).await.text;
    let mut lines = metrics.lines();
    let line = lines.find(|line| line.starts_with("highwater_log_last_index"));
    line.unwrap().to_owned()
}

/// Starts a request that cannot commit yet, and returns it once it is in the log of the idle leader
/// at `url`. A short deadline would not get it there on a busy machine.
pub(crate) async fn send_until_logged<F: Future>(url: &str, request: F) -> Pin<Box<F>> {
    let before = last_index(url).await;
    let mut request = Box::pin(request);
    let is_logged = async || last_index(url).await != before;
    tokio::select! {
        _ = &mut request => panic!("the request has ended before it could commit"),
        () = wait_until("the request is in the log", is_logged) => {}
    }
    request
}

/// Waits until every member has the last log entry. A grant alone guarantees only two of three.
pub(crate) async fn wait_until_replicated(url: &str) {
    wait_for(async || {
        let shown = send("GET", &format!("{url}/v1/cluster"), "", &[]).await;
        let members = shown.json()["members"].clone();
        let mut members = members.as_array().unwrap().iter();
        let is_replicated = members.all(|member| member["lag"] == 0);
        is_replicated.then_some(()).ok_or(shown.text)
    })
    .await;
}

/// Waits until a node other than `node` is the leader.
pub(crate) async fn wait_for_leader_change(cluster: &mut LocalCluster, node: u64) {
    let has_changed = async || cluster.leader(WAIT_TIMEOUT).await.unwrap() != node;
    wait_until(&format!("node {node} is not the leader"), has_changed).await;
}

/// Waits until a node's log contains `text`.
pub(crate) async fn wait_for_log(cluster: &LocalCluster, node: u64, text: &str) {
    let file = cluster.directory().join(format!("node-{node}.log"));
    wait_for(async || {
        let log = std::fs::read_to_string(&file).unwrap();
        let state = format!("node {node} has not logged {text:?}:\n{log}");
        log.contains(text).then_some(()).ok_or(state)
    })
    .await;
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
    wait_for(async || match cluster.check_alive() {
        Ok(()) => Err("no node has exited".to_owned()),
        Err(HarnessError::Died {
            node,
            status,
            last_line,
            ..
        }) => Ok(NodeExit {
            node,
            code: status.code(),
            last_line,
        }),
        Err(error) => panic!("{error}"),
    })
    .await
}
