//! Tests of `highwater agent`, which serves ids to local programs from a buffer, even during a
//! cluster outage.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::net::UnixListener;
use std::path::Path;

use highwater::chaos::{ClusterSize, LocalCluster};
use highwater_common::isolation::isolated_command;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::tempdir;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::time::timeout;

use crate::support::agent::Agent;
use crate::support::backup::{run_restore, take_backup};
use crate::support::cluster::{
    HttpResponse, WAIT_TIMEOUT, client, create_sequence, program, send, send_unchanged,
    start_cluster,
};
use crate::support::node::{
    assert_fails_with, highwater_command, run_to_exit, usage_failure, wait_for, wait_until,
};
use crate::support::openapi::{AGENT_DOCUMENT, assert_described_in};
use crate::support::process::wrapped_command;

const TEXT: &[&str] = &["accept: text/plain"];

impl Agent {
    /// Starts an agent for `cluster` on a free port.
    async fn for_cluster(cluster: &LocalCluster) -> Self {
        Self::start(&cluster.urls(), &["--listen", "127.0.0.1:0"]).await
    }

    /// Sends a request, and checks the response against the agent's OpenAPI document.
    async fn send(&self, method: &str, path: &str, body: &str, headers: &[&str]) -> HttpResponse {
        let url = format!("{}{path}", self.address);
        // The agent has its own deadline, which a timeout in the URL would replace.
        let response = send_unchanged(method, &url, body, headers).await;
        assert_described_in(&AGENT_DOCUMENT, method, &url, &response);
        response
    }

    async fn post(&self, path: &str, body: &str, headers: &[&str]) -> HttpResponse {
        let path = format!("/v1/sequences/{path}");
        self.send("POST", &path, body, headers).await
    }

    /// Takes `count` ids of `sequence`.
    async fn next(&self, sequence: &str, count: u32) -> Vec<u64> {
        let path = format!("{sequence}/next?count={count}");
        let answer = self.post(&path, "", TEXT).await;
        assert_eq!(answer.status, 200, "{}", answer.text);
        answer.text.lines().map(|id| id.parse().unwrap()).collect()
    }

    async fn ready(&self) -> HttpResponse {
        self.send("GET", "/readyz", "", &[]).await
    }

    /// Sends SIGTERM and returns the agent's standard error and exit code.
    async fn stop(mut self) -> (String, Option<i32>) {
        let pid = i32::try_from(self.child.id().unwrap()).unwrap();
        kill_process(Pid::from_raw(pid).unwrap(), Signal::TERM).unwrap();
        let mut output = String::new();
        let mut errors = self.child.stderr.take().unwrap();
        errors.read_to_string(&mut output).await.unwrap();
        let ended = timeout(WAIT_TIMEOUT, self.child.wait()).await;
        (output, ended.expect("the agent must exit").unwrap().code())
    }
}

/// Starts a one-node cluster and creates the sequence `p`.
async fn one_node(directory: &Path) -> LocalCluster {
    let cluster = start_cluster(directory, ClusterSize::One, program(), &[]).await;
    create_sequence(&cluster, "p").await;
    cluster
}

#[tokio::test]
async fn ids_become_strings_with_the_first_range_after_a_widening() {
    let directory = tempdir().unwrap();
    let cluster = one_node(directory.path()).await;
    let agent = Agent::for_cluster(&cluster).await;
    let sequence = format!("{}/v1/sequences/p", cluster.urls()[0]);
    let start = highwater::NUMBER_SAFE_MAX - 149;
    let advance = json!({"to": start - 1}).to_string();
    send("POST", &format!("{sequence}/advance"), &advance, &[]).await;
    assert_eq!(agent.next("p", 1).await, [start]);

    let widen = format!("{sequence}?allow_string_ids=true");
    send("PATCH", &widen, r#"{"column":"int8"}"#, &[]).await;

    let buffered = agent.post("p/next", "", &[]).await;
    assert_eq!(buffered.json()["ids"], json!([start + 1]));
    let later = agent.post("p/next?count=200", "", &[]).await;
    let expected: Vec<String> = (2..202).map(|step| (start + step).to_string()).collect();
    assert_eq!(later.json()["ids"], json!(expected));
}

#[tokio::test]
async fn serves_requested_count_as_text_or_json() {
    let directory = tempdir().unwrap();
    let cluster = one_node(directory.path()).await;
    let agent = Agent::for_cluster(&cluster).await;

    assert_eq!(agent.post("p/next", "", TEXT).await.text, "1\n");
    assert_eq!(agent.post("p/next?count=2", "", TEXT).await.text, "2\n3\n");
    let answer = agent.post("p/next", r#"{"count":2}"#, &[]).await;
    assert_eq!(answer.json(), json!({"sequence": "p", "ids": [4, 5]}));
    let live = send("GET", &format!("{}/livez", agent.address), "", &[]).await;
    assert_eq!((live.status, live.text.as_str()), (200, "ok\n"));
    let ready = agent.ready().await;
    let remaining = json!([{"sequence": "p", "remaining": 95}]);
    let expected = json!({"ready": true, "cluster_reachable": true, "sequences": remaining});
    assert_eq!((ready.status, ready.json()), (200, expected));

    let (output, code) = agent.stop().await;
    assert_eq!(
        (output.as_str(), code),
        ("95 ids of p are unused\n", Some(0))
    );
}

#[tokio::test]
async fn agents_with_zero_max_age_return_ids_in_request_order() {
    let directory = tempdir().unwrap();
    let cluster = one_node(directory.path()).await;
    let arguments = ["--listen", "127.0.0.1:0", "--max-age", "0s"];
    let one = Agent::start(&cluster.urls(), &arguments).await;
    let other = Agent::start(&cluster.urls(), &arguments).await;

    assert_eq!(one.next("p", 2).await, [1, 2]);
    assert_eq!(other.next("p", 1).await, [3]);
    assert_eq!(one.next("p", 1).await, [4]);
}

#[tokio::test]
async fn readiness_reports_how_long_the_buffer_lasts_once_a_rate_is_known() {
    let directory = tempdir().unwrap();
    let cluster = one_node(directory.path()).await;
    let agent = Agent::for_cluster(&cluster).await;

    // The second range is sized by the rate.
    agent.next("p", 101).await;

    let ready = agent.ready().await.json();
    assert!(
        ready["sequences"][0]["remaining_seconds"].is_u64(),
        "{ready}"
    );
}

#[tokio::test]
async fn shutdown_does_not_wait_for_partial_request() {
    let directory = tempdir().unwrap();
    let cluster = one_node(directory.path()).await;
    let agent = Agent::for_cluster(&cluster).await;
    assert_eq!(agent.next("p", 1).await, [1]);
    let address = agent.address.trim_start_matches("http://");
    let mut half = TcpStream::connect(address).await.unwrap();
    half.write_all(b"POST /v1/sequences/p/next HTTP/1.1\r\ncontent-length: 10\r\n\r\n{")
        .await
        .unwrap();
    // A response to this later request shows that the agent has accepted the connection above.
    assert_eq!(agent.next("p", 1).await, [2]);

    let (output, code) = agent.stop().await;

    assert_eq!(
        (output.as_str(), code),
        ("98 ids of p are unused\n", Some(0))
    );
}

/// Sends a request on an open connection, and returns whether the agent responds.
async fn responds(connection: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> bool {
    let request = b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n";
    // The agent may have closed the connection.
    connection.write_all(request).await.ok();
    let read = timeout(WAIT_TIMEOUT, connection.read(&mut [0; 4096])).await;
    read.expect("the agent must respond or disconnect")
        .is_ok_and(|bytes| bytes > 0)
}

#[tokio::test]
async fn idle_connections_are_evicted_only_near_the_hard_limit_on_open_files() {
    let directory = tempdir().unwrap();
    let cluster = one_node(directory.path()).await;
    let script = "ulimit -Sn 40; ulimit -Hn 120; exec \"$@\"";
    let wrapper = ["sh", "-c", script, "sh"].map(str::to_owned);
    let url = &cluster.urls()[0];
    let arguments = ["agent", "--listen", "127.0.0.1:0", "--url", url];
    let agent = Agent::run(wrapped_command(&wrapper, arguments)).await;
    let address = agent.address.trim_start_matches("http://");
    let mut idle = Vec::new();

    for count in 1..=150 {
        let mut connection = TcpStream::connect(address).await.unwrap();
        assert!(responds(&mut connection).await, "connection {count}");
        idle.push(connection);
        if count == 80 {
            assert!(responds(&mut idle[0]).await);
        }
    }

    // This first call also needs a connection to the cluster.
    assert_eq!(agent.next("p", 1).await, [1]);
    assert!(!responds(&mut idle[1]).await);
    assert!(responds(&mut idle[149]).await);
    let (log, _) = agent.stop().await;
    assert_eq!(log.matches("closing idle connections").count(), 1, "{log}");
}

#[tokio::test]
async fn new_connections_evict_idle_ones_and_not_each_other() {
    let directory = tempdir().unwrap();
    let cluster = one_node(directory.path()).await;
    let wrapper = ["sh", "-c", "ulimit -n 64; exec \"$@\"", "sh"].map(str::to_owned);
    let url = &cluster.urls()[0];
    let arguments = ["agent", "--listen", "127.0.0.1:0", "--url", url];
    let agent = Agent::run(wrapped_command(&wrapper, arguments)).await;
    let address = agent.address.trim_start_matches("http://");
    let mut idle = Vec::new();
    for _ in 0..40 {
        let mut connection = TcpStream::connect(address).await.unwrap();
        assert!(responds(&mut connection).await);
        idle.push(connection);
    }

    let mut first = TcpStream::connect(address).await.unwrap();
    let mut second = TcpStream::connect(address).await.unwrap();

    assert!(responds(&mut second).await);
    assert!(responds(&mut first).await);
    assert!(!responds(&mut idle[0]).await);
}

#[tokio::test]
async fn slow_reader_of_a_long_response_is_not_evicted() {
    let directory = tempdir().unwrap();
    let cluster = one_node(directory.path()).await;
    let socket = directory.path().join("agent.sock");
    let wrapper = ["sh", "-c", "ulimit -n 64; exec \"$@\"", "sh"].map(str::to_owned);
    let url = &cluster.urls()[0];
    let arguments = [
        "agent",
        "--socket",
        socket.to_str().unwrap(),
        "--timeout",
        "60s",
        "--url",
        url,
    ];
    let _agent = Agent::run(wrapped_command(&wrapper, arguments)).await;
    let mut reader = UnixStream::connect(&socket).await.unwrap();
    let request = b"POST /v1/sequences/p/next?count=100000 HTTP/1.0\r\naccept: text/plain\r\n\r\n";
    reader.write_all(request).await.unwrap();
    timeout(WAIT_TIMEOUT, reader.read_u8())
        .await
        .unwrap()
        .unwrap();

    let mut others = Vec::new();
    for _ in 0..64 {
        let mut other = UnixStream::connect(&socket).await.unwrap();
        assert!(responds(&mut other).await);
        others.push(other);
    }

    let mut rest = String::new();
    timeout(WAIT_TIMEOUT, reader.read_to_string(&mut rest))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(rest.lines().last(), Some("100000"));
}

#[tokio::test]
async fn ids_are_strings_when_max_value_exceeds_2_pow_53() {
    let directory = tempdir().unwrap();
    let cluster = one_node(directory.path()).await;
    let url = format!("{}/v1/sequences/large", cluster.urls()[0]);
    let created = send("PUT", &url, r#"{"max_value":"18446744073709551615"}"#, &[]).await;
    assert_eq!(created.status, 201, "{}", created.text);
    let agent = Agent::for_cluster(&cluster).await;

    let answer = agent.post("large/next", "", &[]).await;

    assert_eq!(answer.json()["ids"], json!(["1"]));
}

#[tokio::test]
async fn lease_is_forwarded_with_idempotency_key() {
    let directory = tempdir().unwrap();
    let cluster = one_node(directory.path()).await;
    let agent = Agent::for_cluster(&cluster).await;
    let keyed = ["idempotency-key: order-17", TEXT[0]];

    let first = agent.post("p/leases?count=3", "", &keyed).await;
    let again = agent.post("p/leases", r#"{"count":3}"#, &keyed).await;
    let other = agent.post("p/leases", "", &[]).await;

    assert_eq!((first.status, first.text.as_str()), (201, "1 3\n"));
    assert_eq!(again.text, "1 3\n");
    assert_eq!(other.json()["first"], 4);
    assert_eq!(other.json()["epoch"], 1, "{}", other.text);
}

/// Leases to compare: the path under `/v1/sequences`, the body, the headers and a node's status.
#[rustfmt::skip]
const COMPARED_LEASES: &[(&str, &str, &[&str], u16)] = &[
    ("p/leases", "", &[], 201),
    ("p/leases?count=3&timeout=60s", "", TEXT, 201),
    ("p/leases?timeout=30000ms", r#"{"count":"2"}"#, &["x-request-id: r-1"], 201),
    ("p/leases?count=2", "", &["idempotency-key: k"], 201),
    ("p/leases?count=2", "", &["idempotency-key: k"], 201),
    ("p/leases?count=2", "", &["idempotency-key: k", "accept: text/plain"], 201),
    ("p/leases?count=3", "", &["idempotency-key: k"], 422),
    ("%70/leases", "{}", &["accept: text/html"], 201),
    ("wide/leases?count=2", "", &[], 201),
    ("short/leases?count=6", "", &[], 409),
    ("retired/leases", "", &[], 410),
    ("missing/leases", "", &["x-request-id: r-2"], 404),
    ("a%20b/leases", "", &[], 400),
    ("%ff/leases", "", &[], 400),
    ("p/leases?timeout=9ms", "", &["x-request-id: r-3"], 400),
    ("p/leases?timeout=61s", "", &[], 400),
    ("p/leases?timeout=5", "", &[], 400),
    ("p/leases?timeout=", "", &[], 400),
    ("p/leases", "", &["sec-fetch-site: cross-site", "x-request-id: r-4"], 403),
];

/// Returns the parts of a response that must be equal at a node and at the agent.
fn comparable(response: &HttpResponse) -> Value {
    let mut ignored = vec!["date", "content-length"];
    if response.status != 201 {
        // An error of the agent does not name a node.
        ignored.push("highwater-node");
    }
    let headers: BTreeSet<_> = (response.headers.iter())
        .filter(|(name, _)| !ignored.contains(&name.as_str()))
        .map(|(name, value)| format!("{name}: {value:?}"))
        .collect();
    let mut body = serde_json::from_str(&response.text).unwrap_or_else(|_| json!(response.text));
    if let Value::Object(fields) = &mut body {
        let mut varying = vec!["cluster", "term", "index"];
        if !response.headers.contains_key("x-request-id") {
            varying.push("request_id");
        }
        for name in varying {
            fields.entry(name).and_modify(|value| *value = Value::Null);
        }
    }
    json!({"status": response.status, "headers": headers, "body": body})
}

#[tokio::test]
async fn lease_responses_equal_those_of_a_node() {
    let directories = [(); 2].map(|()| tempdir().unwrap());
    let (direct, behind_agent) = tokio::join!(
        one_node(directories[0].path()),
        one_node(directories[1].path())
    );
    let node = direct.urls().remove(0);
    let other = behind_agent.urls().remove(0);
    for url in [&node, &other] {
        for (method, name, body) in [
            ("PUT", "wide", r#"{"column":"int8"}"#),
            ("PUT", "short", r#"{"max_value":5}"#),
            ("PUT", "retired", ""),
            ("DELETE", "retired", ""),
        ] {
            send(method, &format!("{url}/v1/sequences/{name}"), body, &[]).await;
        }
    }
    let agent = Agent::spawn(["agent", "--listen", "127.0.0.1:0", "--url", &other]).await;
    let long = "x".repeat(64 * 1024 + 1);
    let too_large: (&str, &str, &[&str], u16) = ("p/leases", &long, &[], 413);
    let mut replays = 0;

    for (path, body, headers, status) in COMPARED_LEASES.iter().copied().chain([too_large]) {
        let url = format!("{node}/v1/sequences/{path}");
        let expected = send("POST", &url, body, headers).await;
        let actual = agent.post(path, body, headers).await;

        let request = format!("{path} {headers:?} {body:.40}");
        assert_eq!(expected.status, status, "{request}: {}", expected.text);
        assert_eq!(comparable(&actual), comparable(&expected), "{request}");
        replays += usize::from(actual.headers.contains_key("idempotency-replayed"));
    }
    assert_eq!(replays, 2);
}

/// Leases that a node rejects, with the status and error code of the agent of release 0.1.0.
#[rustfmt::skip]
const MALFORMED_LEASES: &[(&str, &str, &[&str], u16, &str)] = &[
    ("p/leases", "{}", &["content-type: application/octet-stream"], 201, ""),
    ("p/leases?count=%2B1", "", &[], 201, ""),
    ("p/leases", "[5]", &[], 201, ""),
    ("p/leases?cuont=1", "", &[], 400, "invalid_count"),
    ("p/leases?count=0", "", &[], 400, "invalid_count"),
    ("p/leases?count=1", r#"{"count":1}"#, &[], 400, "invalid_count"),
    ("p/leases", r#"{"number":1}"#, &[], 400, "invalid_body"),
    ("p/leases", "count=5", &[], 400, "invalid_body"),
    ("p/leases", "", &["idempotency-key: \u{e4}"], 400, "invalid_key"),
];

#[tokio::test]
async fn empty_quoted_key_is_rejected() {
    let directory = tempdir().unwrap();
    let cluster = one_node(directory.path()).await;
    let agent = Agent::for_cluster(&cluster).await;

    let response = agent.post("p/leases", "", &["idempotency-key: \"\""]).await;

    assert_eq!(response.status, 400);
    assert_eq!(response.json()["code"], "invalid_key");
}

#[tokio::test]
async fn malformed_leases_keep_the_responses_of_the_first_release() {
    let directory = tempdir().unwrap();
    let cluster = one_node(directory.path()).await;
    let agent = Agent::for_cluster(&cluster).await;

    for (path, body, headers, status, code) in MALFORMED_LEASES {
        let response = agent.post(path, body, headers).await;

        let json = response.json();
        let actual = (response.status, json["code"].as_str().unwrap_or_default());
        assert_eq!(actual, (*status, *code), "{path} {body} {headers:?}");
    }
}

#[tokio::test]
async fn short_timeout_parameter_replaces_the_deadline() {
    let directory = tempdir().unwrap();
    let mut cluster = one_node(directory.path()).await;
    let url = cluster.urls().remove(0);
    let arguments = ["agent", "--listen", "127.0.0.1:0", "--timeout", "60s"];
    let agent = Agent::spawn(arguments.into_iter().chain(["--url", &url])).await;
    cluster.kill(&[1]).await.unwrap();

    for (path, detail) in [
        ("p/leases?timeout=70ms", " in 70ms "),
        ("p/leases?timeout=10ms", " in 50ms "),
        ("p/next?timeout=10ms", " within 10ms"),
    ] {
        let response = agent.post(path, "", &[]).await;

        // On a busy machine, the timeout can expire before the connection is refused.
        if response.field("code") != "timed_out" {
            assert_eq!(response.field("code"), "unavailable");
            assert!(response.text.contains(detail), "{}", response.text);
        }
    }
}

#[tokio::test]
async fn request_with_its_own_timeout_reports_the_quota_that_delayed_it() {
    let directory = tempdir().unwrap();
    let quota = ["--quota", "p ids_per_second=1"];
    let cluster = start_cluster(directory.path(), ClusterSize::One, program(), &quota).await;
    create_sequence(&cluster, "p").await;
    let agent = Agent::for_cluster(&cluster).await;

    let response = agent.post("p/next?count=1000&timeout=3s", "", &[]).await;

    assert_eq!(response.field("code"), "unavailable");
    assert!(response.text.contains("quota"), "{}", response.text);
}

#[tokio::test]
async fn long_timeout_parameter_outlasts_the_deadline() {
    let directory = tempdir().unwrap();
    let mut cluster = one_node(directory.path()).await;
    let arguments = ["--listen", "127.0.0.1:0", "--timeout", "2s"];
    let agent = Agent::start(&cluster.urls(), &arguments).await;
    cluster.kill(&[1]).await.unwrap();
    let restart = async {
        // These requests start after the others, and fail at the agent's deadline.
        let (next, lease) = tokio::join!(
            agent.post("p/next", "", &[]),
            agent.post("p/leases", "", &[])
        );
        assert!(next.status >= 503 && lease.status >= 503);
        cluster.start_all().unwrap();
    };

    let (next, lease, ()) = tokio::join!(
        agent.post("p/next?timeout=60s", "", &[]),
        agent.post("p/leases?timeout=60s", "", &[]),
        restart
    );

    assert_eq!(next.status, 200, "{}", next.text);
    assert_eq!(lease.status, 201, "{}", lease.text);
}

#[tokio::test]
async fn served_document_is_the_checked_in_one_and_lists_every_route() {
    let directory = tempdir().unwrap();
    let cluster = one_node(directory.path()).await;
    let agent = Agent::for_cluster(&cluster).await;

    let served = agent.send("GET", "/openapi.json", "", &[]).await.json();

    assert_eq!(served, *AGENT_DOCUMENT);
    let source = include_str!("../../../src/agent/api.rs");
    let routes = source.split(".route(\"").skip(1);
    let routes: BTreeSet<_> = routes.filter_map(|rest| rest.split('"').next()).collect();
    let paths = served["paths"].as_object().unwrap().keys();
    assert_eq!(routes, paths.map(String::as_str).collect::<BTreeSet<_>>());
}

#[tokio::test]
async fn serves_buffer_during_outage_then_fails_and_recovers() {
    let directory = tempdir().unwrap();
    let mut cluster = one_node(directory.path()).await;
    // The call during the outage fails at this deadline, so the first call needs a longer one.
    let arguments = ["--listen", "127.0.0.1:0", "--timeout", "2s"];
    let agent = Agent::start(&cluster.urls(), &arguments).await;
    let first = agent.post("p/next?timeout=60s", "", TEXT).await;
    let mut all = vec![first.text.trim().parse().expect(&first.text)];
    cluster.kill(&[1]).await.unwrap();
    // This query ends the idle connections. A refill that is sent on one has an unknown outcome.
    assert_eq!(agent.ready().await.json()["cluster_reachable"], false);

    all.extend(agent.next("p", 99).await);

    let ready = agent.ready().await;
    assert_eq!(ready.status, 503, "{}", ready.text);
    assert_eq!(ready.json()["cluster_reachable"], false);
    let refused = agent.post("p/next", "", &[]).await;
    assert_eq!(refused.status, 503, "{}", refused.text);
    assert_eq!(refused.field("code"), "unavailable");
    assert_eq!(refused.field("outcome"), "not_applied");
    assert_eq!(refused.headers["retry-after"], "1");
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    all.extend(wait_for_next(&agent).await);
    assert_eq!(agent.ready().await.status, 200);
    assert!(all.is_sorted_by(|one, next| one < next), "{all:?}");
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), 101);
}

/// Retries until the agent returns an id of `p`.
async fn wait_for_next(agent: &Agent) -> Vec<u64> {
    wait_for(async || {
        let answer = agent.post("p/next", "", TEXT).await;
        match answer.status {
            200 => Ok(vec![answer.text.trim().parse().unwrap()]),
            _ => Err(answer.text),
        }
    })
    .await
}

#[tokio::test]
async fn stays_ready_during_outage_while_ids_are_buffered() {
    let directory = tempdir().unwrap();
    let mut cluster = one_node(directory.path()).await;
    let agent = Agent::for_cluster(&cluster).await;
    agent.next("p", 1).await;
    cluster.kill(&[1]).await.unwrap();

    let ready = agent.ready().await;

    assert_eq!(ready.status, 200, "{}", ready.text);
    assert_eq!(ready.json()["cluster_reachable"], false);
}

#[tokio::test]
async fn becomes_ready_without_a_lease_after_a_restore_with_a_silent_host() {
    let directory = tempdir().unwrap();
    let mut cluster = one_node(directory.path()).await;
    // The kernel accepts connections to this address, and nothing responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut urls = cluster.urls();
    urls.push(format!("http://{}", silent.local_addr().unwrap()));
    let agent = Agent::start(&urls, &["--listen", "127.0.0.1:0"]).await;
    assert_eq!(agent.post("p/leases", "", &[]).await.status, 201);
    let backup = directory.path().join("backup");
    take_backup(&urls[0], &backup);
    cluster.kill(&[1]).await.unwrap();
    let data_dir = cluster.data_dir(1).unwrap();
    fs::remove_dir_all(data_dir).unwrap();
    let restored = run_restore(&backup, data_dir, &["--advance-suggested"]);
    assert_eq!(restored.exit, 0, "{}", restored.err);

    cluster.start_all().unwrap();

    let is_ready = async || agent.ready().await.status == 200;
    wait_until("the agent is ready", is_ready).await;
}

#[tokio::test]
async fn discard_makes_the_agent_follow_an_advance() {
    let directory = tempdir().unwrap();
    let cluster = one_node(directory.path()).await;
    let agent = Agent::for_cluster(&cluster).await;
    assert_eq!(wait_for_next(&agent).await, [1]);
    let url = format!("{}/v1/sequences/p/advance", cluster.urls()[0]);
    assert_eq!(send("POST", &url, r#"{"to":5000}"#, &[]).await.status, 200);

    let discarded = agent.post("p/discard", "", &[]).await;

    assert_eq!(discarded.json(), json!({"sequence": "p", "discarded": 99}));
    assert_eq!(wait_for_next(&agent).await, [5_001]);
    assert_eq!(agent.post("unused/discard", "", TEXT).await.text, "0\n");
}

#[tokio::test]
async fn agent_and_cli_reject_two_clusters_unless_one_is_pinned() {
    let directories = [(); 2].map(|()| tempdir().unwrap());
    let (other, own) = tokio::join!(
        one_node(directories[0].path()),
        one_node(directories[1].path())
    );
    let urls = [other.urls(), own.urls()].concat().join(",");
    let id = client(&own).cluster().await.unwrap().cluster;
    let start = async |more: &[&str]| {
        let common = ["agent", "--listen", "127.0.0.1:0", "--url", &urls];
        Agent::spawn(common.iter().chain(more)).await
    };

    let rejected = start(&[]).await.post("p/next", "", &[]).await;
    let cli = run_to_exit(highwater_command(["lease", "p", "1", "--url", &urls])).await;
    let pinned = start(&["--cluster-id", &id]).await;

    assert_eq!(rejected.status, 409, "{}", rejected.text);
    assert_eq!(rejected.field("code"), "cluster_mismatch");
    let stderr = String::from_utf8(cli.stderr).unwrap();
    assert_eq!(cli.status.code(), Some(4), "{stderr}");
    assert!(stderr.contains(&id), "{stderr}");
    let granted = pinned.post("p/leases", "", &[]).await;
    assert_eq!(
        (granted.field("cluster"), granted.field("first")),
        (id, "1".to_owned())
    );
}

#[tokio::test]
async fn fenced_request_is_logged() {
    let directory = tempdir().unwrap();
    let mut cluster = one_node(directory.path()).await;
    let agent = Agent::for_cluster(&cluster).await;
    assert_eq!(agent.post("p/leases", "", &[]).await.status, 201);
    cluster.kill(&[1]).await.unwrap();
    fs::remove_dir_all(cluster.data_dir(1).unwrap()).unwrap();
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    create_sequence(&cluster, "p").await;

    let fenced = agent.post("p/leases", "", &[]).await;

    assert_eq!(fenced.field("code"), "fenced");
    assert!(fenced.field("hint").contains("#fenced-refills"));
    let (log, _) = agent.stop().await;
    assert!(log.contains("ERROR") && log.contains("fenced"), "{log}");
}

#[tokio::test]
async fn repeat_is_logged_once_and_leaves_the_agent_ready() {
    let directory = tempdir().unwrap();
    let mut cluster = one_node(directory.path()).await;
    create_sequence(&cluster, "q").await;
    let file = directory.path().join("backup");
    take_backup(&cluster.urls()[0], &file);
    let agent = Agent::for_cluster(&cluster).await;
    assert_eq!(agent.next("p", 1).await, [1]);
    cluster.kill(&[1]).await.unwrap();
    let data_dir = cluster.data_dir(1).unwrap().to_owned();
    fs::remove_dir_all(&data_dir).unwrap();
    assert_eq!(run_restore(&file, &data_dir, &["--no-advance"]).exit, 0);
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();

    for route in ["p/leases?count=500", "p/next", "p/leases", "p/next"] {
        let fenced = agent.post(route, "", &[]).await;
        assert_eq!(fenced.field("code"), "fenced", "{route}");
    }

    assert_eq!(agent.ready().await.status, 200);
    assert_eq!(agent.next("q", 1).await, [1]);
    let (log, _) = agent.stop().await;
    assert_eq!(log.matches("ERROR").count(), 1, "{log}");
}

/// Invalid requests: path under `/v1/sequences` and body, then the expected status, error code and
/// part of the detail.
const INVALID_REQUESTS: &[(&str, &str, u16, &str, &str)] = &[
    (
        "q/next",
        "",
        404,
        "unknown_sequence",
        "the sequence does not exist",
    ),
    (
        "q/leases",
        "",
        404,
        "unknown_sequence",
        "the sequence does not exist",
    ),
    ("a%20b/discard", "", 400, "invalid_name", "' ' at byte 1"),
    ("a%20b/next", "", 400, "invalid_name", "' ' at byte 1"),
    (
        "p/next?count=0",
        "",
        400,
        "invalid_count",
        "invalid count 0",
    ),
    (
        "p/next?count=-1",
        "",
        400,
        "invalid_count",
        "\"-1\" is not a valid count",
    ),
    (
        "p/next?count=100001",
        "",
        400,
        "invalid_count",
        "count 100001 is out of range: use 1 to 100000",
    ),
    (
        "p/next?count=1",
        r#"{"count":1}"#,
        400,
        "invalid_count",
        "both the query and the body",
    ),
    (
        "p/next?number=1",
        "",
        400,
        "invalid_count",
        "the only query parameters are count and timeout",
    ),
    (
        "p/next?timeout=61s",
        "",
        400,
        "invalid_query",
        "timeout: expected a duration from 10ms to 60s",
    ),
    ("%ff/next", "", 400, "invalid_name", "not valid UTF-8"),
    (
        "p/next",
        r#"{"number":1}"#,
        400,
        "invalid_body",
        "JSON such as",
    ),
    ("p/next", "{", 400, "invalid_body", "JSON such as"),
    (
        "p/leases?count=1000001",
        "",
        400,
        "invalid_count",
        "1000000",
    ),
    ("p", "", 404, "unknown_path", "the agent serves"),
];

#[tokio::test]
async fn invalid_requests_get_problem_documents() {
    let directory = tempdir().unwrap();
    let cluster = one_node(directory.path()).await;
    let agent = Agent::for_cluster(&cluster).await;

    for (path, body, status, code, detail) in INVALID_REQUESTS {
        let answer = agent.post(path, body, &[]).await;

        let reported = (answer.status, answer.field("code"));
        assert_eq!(
            reported,
            (*status, (*code).to_owned()),
            "{path}: {}",
            answer.text
        );
        assert!(
            answer.field("detail").contains(detail),
            "{path}: {}",
            answer.text
        );
        assert_eq!(answer.field("outcome"), "not_applied");
        let kind = &answer.headers["content-type"];
        assert_eq!(kind, "application/problem+json");
    }
    let keyed = agent
        .post("p/leases", "", &["idempotency-key: \u{e4}"])
        .await;
    assert_eq!(
        (keyed.status, keyed.field("code")),
        (400, "invalid_key".to_owned())
    );
    let url = format!("{}/v1/sequences/p/next", agent.address);
    let read = send("GET", &url, "", &[]).await;
    assert_eq!(
        (read.status, read.field("code")),
        (405, "method_not_allowed".to_owned())
    );
    let long = "x".repeat(64 * 1024 + 1);
    let too_large = agent.post("p/next", &long, &[]).await;
    assert_eq!(too_large.field("code"), "body_too_large");
    assert_eq!(
        agent.next("p", 1).await,
        [1],
        "a rejected request must not consume an id"
    );
}

#[tokio::test]
#[ignore = "needs curl: run scripts/test-system"]
async fn unix_socket_is_owner_only_and_removed_on_exit() {
    use std::os::unix::fs::PermissionsExt as _;
    let directory = tempdir().unwrap();
    let cluster = one_node(directory.path()).await;
    let socket = directory.path().join("agent.sock");
    let path = socket.to_str().unwrap();
    // Leave a stale socket file, as a killed agent would.
    drop(UnixListener::bind(&socket).unwrap());
    let agent = Agent::start(&cluster.urls(), &["--socket", path]).await;

    let curl = tokio::process::Command::from(isolated_command("curl"))
        .args(["-sS", "-X", "POST", "-H", TEXT[0], "--unix-socket", path])
        .arg("http://agent/v1/sequences/p/next?count=2")
        .output()
        .await
        .unwrap();

    assert_eq!(agent.address, path);
    assert_eq!(String::from_utf8(curl.stdout).unwrap(), "1\n2\n");
    let mode = fs::metadata(&socket).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert_fails_with(
        |more| highwater_command(["agent", "--socket", path].iter().chain(more)),
        &crate::support::node::runtime_failure(
            "cannot_listen",
            format!("the agent cannot listen on {path}: address in use"),
        ),
    )
    .await;
    assert_eq!(agent.stop().await.1, Some(0));
    assert!(!socket.exists());
}

#[tokio::test]
async fn rejects_non_loopback_address_and_non_socket_path() {
    let directory = tempdir().unwrap();
    let file = directory.path().join("notes");
    fs::write(&file, "kept").unwrap();
    let path = file.to_str().unwrap();

    assert_fails_with(
        |more| highwater_command(["agent", "--listen", "0.0.0.0:0"].iter().chain(more)),
        &usage_failure(
            "cannot_listen",
            "0.0.0.0:0 is not a loopback address, and the agent does not authenticate callers: \
             listen on 127.0.0.1 or [::1], or use --socket",
        ),
    )
    .await;
    assert_fails_with(
        |more| highwater_command(["agent", "--socket", path].iter().chain(more)),
        &usage_failure(
            "cannot_listen",
            &format!("{path} already exists and is not a socket: choose another path"),
        ),
    )
    .await;
    assert_eq!(fs::read_to_string(&file).unwrap(), "kept");
}
