//! Tests of `/metrics`, the grant log and request ids. Every value that a node reserves is granted,
//! counted as lost or still available.

use std::collections::BTreeSet;

use highwater::chaos::{ClusterSize, LocalCluster};
use serde_json::{Value, json};

use crate::support::cluster::{self, WAIT_TIMEOUT, follower_url, send, three_nodes};
use crate::support::manual::read_page;
use crate::support::node::{Node, serve_args, wait_for, wait_until, wait_until_ready};
use crate::support::process::http_client;

const RESERVED: &str = "highwater_window_values_reserved_total";

fn lost(reason: &str) -> String {
    format!("highwater_window_values_lost_total{{reason=\"{reason}\"}}")
}

/// Returns the body of a node's `/metrics` in the OpenMetrics format.
async fn shown(url: &str) -> String {
    let accept = ["Accept: application/openmetrics-text"];
    let answer = send("GET", &format!("{url}/metrics"), "", &accept).await;
    let kind = answer.headers["content-type"].to_str().unwrap();
    assert_eq!(answer.status, 200);
    assert!(
        kind.starts_with("application/openmetrics-text; version=1.0.0"),
        "{kind}"
    );
    answer.text
}

/// Returns the value of a metric. `metric` includes the labels exactly as they are exported.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "gauges are exported as decimals"
)]
async fn metric_value(url: &str, metric: &str) -> u64 {
    let text = shown(url).await;
    let mut lines = text.lines().filter_map(|line| line.rsplit_once(' '));
    let found = lines.find(|(name, _)| *name == metric);
    found
        .unwrap_or_else(|| panic!("{metric}\n{text}"))
        .1
        .parse::<f64>()
        .unwrap() as u64
}

/// Returns the number of window values that a node lost, summed over all reasons.
async fn total_lost(url: &str) -> u64 {
    let text = shown(url).await;
    let lines = text.lines().filter_map(|line| line.rsplit_once(' '));
    let losses = lines.filter(|(name, _)| name.starts_with("highwater_window_values_lost_total{"));
    losses.map(|(_, value)| value.parse::<u64>().unwrap()).sum()
}

/// Waits until the node exports this line, with or without a decimal point in its value.
async fn wait_for_line(url: &str, line: &str) {
    wait_for(async || {
        let text = shown(url).await;
        let mut lines = text.lines();
        let is_exported = lines.any(|found| found.trim_end_matches(".0") == line);
        is_exported.then_some(()).ok_or(format!("{line}\n{text}"))
    })
    .await;
}

async fn post(url: &str, path: &str, body: &Value, headers: &[&str]) -> Value {
    let answer = send("POST", &format!("{url}{path}"), &body.to_string(), headers).await;
    assert!(answer.status < 300, "{}", answer.text);
    answer.json()
}

/// Leases `count` values of `p`, and returns the first and the last.
async fn lease(url: &str, count: u64) -> (u64, u64) {
    let grant = post(url, "/v1/sequences/p/leases", &json!({"count": count}), &[]).await;
    let end = |name: &str| grant[name].as_u64().unwrap();
    (end("first"), end("last"))
}

/// Creates `p` with windows of 1,000 values, and returns the URLs of a follower and the leader.
async fn create_cached_sequence(cluster: &mut LocalCluster) -> (String, String) {
    let url = follower_url(cluster).await;
    let created = send(
        "PUT",
        &format!("{url}/v1/sequences/p"),
        r#"{"cache":1000}"#,
        &[],
    )
    .await;
    assert_eq!(created.status, 201, "{}", created.text);
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    (url, cluster.url(leader).unwrap())
}

/// Returns the metric names that a node exports, with or without samples.
fn names(text: &str) -> BTreeSet<String> {
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let names = types.map(|line| match line.split_once(' ').unwrap() {
        (name, "counter") => format!("{name}_total"),
        (name, "info") => format!("{name}_info"),
        (name, _) => name.to_owned(),
    });
    names.collect()
}

#[tokio::test]
async fn documented_metrics_are_exported_in_every_node_state() {
    let page = read_page("docs/reference/metrics.md");
    let words = page.lines().filter(|line| line.starts_with("| `"));
    let words = words.flat_map(|line| line.split('|').nth(1).unwrap().split('`'));
    let page = words.filter(|word| word.starts_with("highwater_") || word.starts_with("process_"));
    let page: BTreeSet<String> = page.map(str::to_owned).collect();
    // A labeled metric appears only with its first sample.
    let labelled = ["certificate", "peer", "refusals", "sequence"];
    let labelled = labelled.map(|word| format!("highwater_{word}_"));
    let assert_names = |text: &str| {
        let exported = names(text);
        assert!(exported.is_subset(&page), "{exported:?}");
        let is_missing = |name: &&String| !labelled.iter().any(|word| name.starts_with(word));
        let missing: Vec<_> = page.difference(&exported).filter(is_missing).collect();
        assert!(missing.is_empty(), "{missing:?}");
    };
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let follower = follower_url(&mut cluster).await;

    for url in [cluster.url(leader).unwrap(), follower] {
        assert_names(&shown(&url).await);
    }
    // Also check a node that is still waiting for its peers to bootstrap.
    let directory = tempfile::tempdir().unwrap();
    let program = cluster::program();
    let mut waiting = LocalCluster::create(directory.path(), ClusterSize::Three, program).unwrap();
    waiting.start(&[1]).unwrap();
    let url = waiting.url(1).unwrap();
    wait_until("the node is listening", async || {
        http_client()
            .get(format!("{url}/livez"))
            .send()
            .await
            .is_ok()
    })
    .await;
    assert_names(&shown(&url).await);
}

#[tokio::test]
async fn requests_are_counted_on_receiving_node() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let url = follower_url(&mut cluster).await;
    // The node may have needed several attempts to open its batch session.
    let before = metric_value(&url, "highwater_batches_forwarded_total").await;
    let small = r#"{"max_value":100}"#;
    send("PUT", &format!("{url}/v1/sequences/p"), small, &[]).await;
    let key = &["Idempotency-Key: k"];
    for _ in 0..2 {
        post(&url, "/v1/sequences/p/leases", &json!({"count": 50}), key).await;
    }
    let pair = json!([{"sequence": "p", "count": 20}, {"sequence": "p", "count": 15}]);
    post(&url, "/v1/leases", &pair, &[]).await;
    let too_many = send(
        "POST",
        &format!("{url}/v1/sequences/p/leases?count=16"),
        "",
        &[],
    )
    .await;
    assert_eq!(too_many.status, 409);

    assert_eq!(metric_value(&url, "highwater_grants_total").await, 3);
    assert_eq!(metric_value(&url, "highwater_ids_total").await, 85);
    assert_eq!(metric_value(&url, "highwater_replays_total").await, 1);
    assert_eq!(
        metric_value(&url, "highwater_refusals_total{code=\"exhausted\"}").await,
        1
    );
    assert_eq!(
        metric_value(&url, "highwater_lease_duration_seconds_count").await,
        2
    );
    // The node caches its scan of the sequences, so this gauge can lag.
    wait_for_line(&url, "highwater_sequence_remaining{sequence=\"p\"} 15").await;
    let forwarded = metric_value(&url, "highwater_batches_forwarded_total").await - before;
    assert!(
        forwarded >= 5,
        "expected one batch per request: {forwarded}"
    );
    let near = send("GET", &format!("{url}/v1/sequences?near_end=true"), "", &[]).await;
    assert_eq!(near.json()["sequences"][0]["sequence"], "p");
    send("PUT", &format!("{url}/v1/sequences/new"), "", &[]).await;
    let near = send(
        "GET",
        &format!("{url}/v1/sequences?near_end=true&after=a"),
        "",
        &[],
    )
    .await;
    assert_eq!(near.json()["sequences"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn grant_log_records_client_and_range() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let file = directory.path().join("grants");
    let mut command = serve_args(&data_dir);
    command.extend(["--grant-log".into(), file.clone().into()]);
    let node = Node::start(&directory.path().join("log"), command);
    let url = wait_until_ready(&data_dir).await;
    send("PUT", &format!("{url}/v1/sequences/p"), "", &[]).await;
    let headers = &["X-Request-Id: import-3", "Idempotency-Key: k"];
    for _ in 0..2 {
        post(
            &url,
            "/v1/sequences/p/leases",
            &json!({"count": 1_000}),
            headers,
        )
        .await;
    }

    assert!(node.terminate().await.success());

    let text = std::fs::read_to_string(&file).unwrap();
    let lines = text
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    let lines: Vec<Value> = lines.collect();
    assert_eq!(lines.len(), 2, "{text}");
    for (line, replayed) in lines.iter().zip([false, true]) {
        assert_eq!(
            (&line["sequence"], &line["first"], &line["last"]),
            (&json!("p"), &json!(1), &json!(1_000))
        );
        assert_eq!(
            (&line["request_id"], &line["replayed"]),
            (&json!("import-3"), &json!(replayed))
        );
        assert!(
            line["from"].as_str().unwrap().starts_with("127.0.0.1:"),
            "{line}"
        );
    }
}

#[tokio::test]
async fn client_request_id_is_echoed_unless_too_long() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let _node = Node::start(&directory.path().join("log"), serve_args(&data_dir));
    let url = format!("{}/v1/sequences/none", wait_until_ready(&data_dir).await);

    let named = send("GET", &url, "", &["X-Request-Id: import-3"]).await;
    let long = send(
        "GET",
        &url,
        "",
        &[&format!("X-Request-Id: {}", "x".repeat(129))],
    )
    .await;

    assert_eq!(named.headers["x-request-id"], "import-3");
    assert_eq!(
        (named.status, &named.json()["request_id"]),
        (404, &json!("import-3"))
    );
    assert!(!long.headers.contains_key("x-request-id"));
    assert_eq!(long.json()["request_id"].as_str().unwrap().len(), 16);
}

#[tokio::test]
async fn reserved_values_equal_granted_plus_lost() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let (url, leader) = create_cached_sequence(&mut cluster).await;
    assert_eq!(lease(&leader, 10).await, (1, 10));
    assert_eq!(
        (
            metric_value(&leader, RESERVED).await,
            total_lost(&leader).await
        ),
        (1_000, 0)
    );

    // The advance discards 11 to 1,000.
    post(&url, "/v1/sequences/p/advance", &json!({"to": 20}), &[]).await;
    assert_eq!(metric_value(&leader, &lost("command")).await, 990);

    // Using this much of a window triggers the reservation of the next.
    assert_eq!(lease(&leader, 600).await, (1_001, 1_600));
    wait_for_line(&leader, &format!("{RESERVED} 3000")).await;
    // 1,901 to 2,000 are lost, because the second lease is granted above them.
    assert_eq!(lease(&leader, 300).await, (1_601, 1_900));
    assert_eq!(lease(&leader, 200).await, (2_001, 2_200));
    assert_eq!(metric_value(&leader, &lost("remainder")).await, 100);

    // The old leader discards its window.
    post(&leader, "/v1/cluster/transfer-leader", &json!({}), &[]).await;
    assert_eq!(metric_value(&leader, &lost("leadership")).await, 800);

    let granted = 10 + 600 + 300 + 200;
    assert_eq!(
        metric_value(&leader, RESERVED).await,
        granted + total_lost(&leader).await
    );
    let shown = send("GET", &format!("{url}/v1/sequences/p"), "", &[]).await;
    assert_eq!(
        shown.json()["high"],
        3_000,
        "the mark must cover all reserved ids"
    );
}

#[tokio::test]
async fn replayed_lease_loses_no_reserved_values() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let (_, leader) = create_cached_sequence(&mut cluster).await;
    let key = &["Idempotency-Key: k"];
    let keyed = async || post(&leader, "/v1/sequences/p/leases", &json!({"count": 5}), key).await;
    let first = keyed().await;

    assert_eq!(keyed().await, first, "I4");

    assert_eq!(metric_value(&leader, RESERVED).await, 1_000);
    assert_eq!(metric_value(&leader, &lost("refused")).await, 0);
    post(&leader, "/v1/sequences/p/advance", &json!({"to": 20}), &[]).await;
    assert_eq!(metric_value(&leader, &lost("command")).await, 995);
}

#[tokio::test]
async fn killed_leaders_unused_window_becomes_uncounted_gap() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let (url, _) = create_cached_sequence(&mut cluster).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let (_, highest) = lease(&url, 10).await;

    cluster.kill(&[leader]).await.unwrap();

    // No node has counted 11 to 1,000 as lost.
    let left = send("GET", &format!("{url}/v1/sequences/p"), "", &[]).await;
    assert_eq!(left.json()["high"].as_u64().unwrap() - highest, 990);
    let (next, _) = lease(&url, 1).await;
    assert_eq!(next - highest - 1, 990);
    let successor = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let successor = cluster.url(successor).unwrap();
    assert_eq!(
        (
            metric_value(&successor, RESERVED).await,
            total_lost(&successor).await
        ),
        (1_000, 0)
    );
}
