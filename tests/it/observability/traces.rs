//! Tests of request tracing. Each node that takes part in a request with a sampled `traceparent`
//! logs it.

use std::path::Path;

use crate::support::cluster::{
    self, WAIT_TIMEOUT, follower_url, program_under, send, three_nodes_with, wait_for_log,
};

const SAMPLED: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const NOT_SAMPLED: &str = "0af7651916cd43dd8448eb211c80319c";

#[tokio::test]
async fn sampled_request_is_logged_by_receiving_node_and_leader() {
    let directory = tempfile::tempdir().unwrap();
    let program = program_under(&["HIGHWATER_LOG=info,traces=debug"]);
    let mut cluster = three_nodes_with(directory.path(), program, &[]).await;
    cluster::create_sequence(&cluster, "p").await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let asked = leader % 3 + 1;
    let url = format!("{}/v1/sequences/p/leases", follower_url(&mut cluster).await);

    let mut index = 0;
    for (trace, flags) in [(NOT_SAMPLED, "00"), (SAMPLED, "01")] {
        let header = format!("traceparent: 00-{trace}-00f067aa0ba902b7-{flags}");
        let answer = send("POST", &url, "{}", &[&header]).await;
        assert_eq!(answer.status, 201, "{}", answer.text);
        index = answer.json()["index"].as_u64().unwrap();
    }

    for node in [asked, leader] {
        wait_for_log(&cluster, node, SAMPLED).await;
    }
    let [at_asked] = &trace_lines(directory.path(), asked)[..] else {
        panic!("{:?}", trace_lines(directory.path(), asked));
    };
    assert!(at_asked.contains("request completed"), "{at_asked}");
    let request = "request=\"POST /v1/sequences/p/leases\" status=201 ";
    assert!(at_asked.contains(request), "{at_asked}");
    let [at_leader] = &trace_lines(directory.path(), leader)[..] else {
        panic!("{:?}", trace_lines(directory.path(), leader));
    };
    let committed = format!("entry committed trace_id={SAMPLED} ");
    assert!(at_leader.contains(&committed), "{at_leader}");
    assert!(
        at_leader.contains(&format!(" index={index} ")),
        "{at_leader}"
    );
    // The leader's span is a child of the receiving node's span.
    let field = |line: &str, name| {
        let (_, value) = line.split_once(name).unwrap();
        value.split(' ').next().unwrap().to_owned()
    };
    assert_eq!(
        field(at_leader, " parent_id="),
        field(at_asked, " span_id=")
    );
}

#[tokio::test]
async fn failed_request_is_logged_with_client_request_id() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = cluster::three_nodes(directory.path()).await;
    let url = format!("{}/v1/sequences/p?timeout=50ms", cluster.urls()[0]);
    cluster.kill(&[2, 3]).await.unwrap();

    let answer = send("GET", &url, "", &[&format!("X-Request-Id: {SAMPLED}")]).await;

    assert_eq!(answer.status, 503, "{}", answer.text);
    wait_for_log(&cluster, 1, SAMPLED).await;
    let trace_lines = trace_lines(directory.path(), 1).concat();
    assert!(trace_lines.contains("request failed"), "{trace_lines}");
}

/// Returns the node's log lines that contain either trace id.
fn trace_lines(directory: &Path, node: u64) -> Vec<String> {
    let log = std::fs::read_to_string(directory.join(format!("node-{node}.log"))).unwrap();
    let lines = log.lines();
    let lines = lines.filter(|line| line.contains(SAMPLED) || line.contains(NOT_SAMPLED));
    lines.map(str::to_owned).collect()
}
