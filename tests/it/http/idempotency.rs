//! Tests of idempotency keys (I4): a retry with the same key gets the same response, whatever
//! happened in between.

use highwater::chaos::LocalCluster;
use serde_json::{Value, json};

use crate::support::cluster::{
    self, FAST_ELECTIONS, HttpResponse, WAIT_TIMEOUT, program, send, send_until_logged,
    three_nodes, three_nodes_with, wait_for_convergence,
};

async fn post_with_key(url: &str, path: &str, body: &str, key: &str) -> HttpResponse {
    let header = format!("Idempotency-Key: {key}");
    send("POST", &format!("{url}{path}"), body, &[&header]).await
}

/// Asserts that `again` repeats the response `first` and is marked as a replay.
fn assert_replayed(again: &HttpResponse, first: &HttpResponse) {
    assert_eq!((again.status, &again.text), (first.status, &first.text));
    assert_eq!(again.headers["idempotency-replayed"], "true");
    assert!(!first.headers.contains_key("idempotency-replayed"));
}

async fn high(cluster: &LocalCluster) -> Value {
    let url = format!("{}/v1/sequences/p", cluster.urls()[0]);
    send("GET", &url, "", &[]).await.json()["high"].clone()
}

const REQUESTS: [(&str, &str); 3] = [
    ("/v1/sequences/p/leases", r#"{"count":7}"#),
    (
        "/v1/leases",
        r#"[{"sequence":"p","count":2},{"sequence":"p"}]"#,
    ),
    ("/v1/sequences/p/advance", r#"{"to":100}"#),
];

#[tokio::test]
async fn retry_at_any_node_gets_same_response() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    cluster::create_sequence(&cluster, "p").await;
    let urls = cluster.urls();

    let mut first = Vec::new();
    for (path, body) in REQUESTS {
        first.push(post_with_key(&urls[0], path, body, "k").await);
    }
    let marks = high(&cluster).await;
    for url in &urls {
        for ((path, body), first) in REQUESTS.iter().zip(&first) {
            assert_replayed(&post_with_key(url, path, body, "k").await, first);
        }
    }

    assert_eq!(marks, 100);
    assert_eq!(high(&cluster).await, marks);
    // A replay also works in plain text.
    let headers = ["Idempotency-Key: k", "Accept: text/plain"];
    let leases = format!("{}/v1/sequences/p/leases", urls[1]);
    let text = send("POST", &leases, r#"{"count":7}"#, &headers).await;
    assert_eq!((text.status, text.text.as_str()), (201, "1 7\n"));
    assert_eq!(text.headers["idempotency-replayed"], "true");
}

#[tokio::test]
async fn reused_key_with_different_request_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    cluster::create_sequence(&cluster, "p").await;
    let url = cluster.urls().remove(1);
    post_with_key(&url, "/v1/sequences/p/leases", r#"{"count":7}"#, "k").await;

    let other = post_with_key(&url, "/v1/sequences/p/leases", r#"{"count":8}"#, "k").await;

    assert_eq!(
        (other.status, other.field("code").as_str()),
        (422, "key_reused")
    );
    assert_eq!(other.field("outcome"), "not_applied");
    assert_eq!(other.field("retryable"), "false");
    assert_eq!(high(&cluster).await, 7);
    // The same count in the query instead of the body is the same request.
    let query = post_with_key(&url, "/v1/sequences/p/leases?count=7", "", "k").await;
    assert_eq!(query.headers["idempotency-replayed"], "true");
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_with_same_key_get_one_range() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    cluster::create_sequence(&cluster, "p").await;

    for round in 1..=20 {
        let key = format!("round {round}");
        let mut asked = tokio::task::JoinSet::new();
        for url in cluster.urls() {
            let key = key.clone();
            asked.spawn(
                async move { post_with_key(&url, "/v1/sequences/p/leases", "", &key).await },
            );
        }
        let answers = asked.join_all().await;

        for answer in &answers {
            assert_eq!((answer.status, &answer.text), (201, &answers[0].text));
            assert_eq!(answer.json()["first"], json!(round));
        }
        let fresh = answers
            .iter()
            .filter(|answer| !answer.headers.contains_key("idempotency-replayed"));
        assert_eq!(fresh.count(), 1);
    }
}

// The client resolves an unknown outcome by retrying with the same key.
#[tokio::test(flavor = "multi_thread")]
async fn retry_with_key_resolves_unknown_outcome() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    cluster::create_sequence(&cluster, "p").await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let url = cluster.urls().remove(usize::try_from(leader - 1).unwrap());
    let others: Vec<u64> = cluster
        .ids()
        .into_iter()
        .filter(|id| *id != leader)
        .collect();
    for node in &others {
        cluster.freeze(*node, WAIT_TIMEOUT).await.unwrap();
    }
    let lease = post_with_key(&url, "/v1/sequences/p/leases", "", "k");
    // The client gives up without a response.
    drop(send_until_logged(&url, lease).await);
    for node in &others {
        cluster.thaw(*node).unwrap();
    }
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    let found = post_with_key(&cluster.urls()[0], "/v1/sequences/p/leases", "", "k").await;
    let again = post_with_key(&cluster.urls()[1], "/v1/sequences/p/leases", "", "k").await;

    assert_eq!(
        (found.status, found.json()["first"].clone()),
        (201, json!(1))
    );
    assert_eq!((again.status, &again.text), (201, &found.text));
    assert_eq!(found.headers["idempotency-replayed"], "true");
    assert_eq!(high(&cluster).await, 1);
}

// Stored replies survive leader changes, restarts and snapshots.
#[tokio::test(flavor = "multi_thread")]
async fn key_survives_failover_restart_and_log_purge() {
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--snapshot-entries=100", FAST_ELECTIONS];
    let mut cluster = three_nodes_with(directory.path(), program(), &flags).await;
    cluster::create_sequence(&cluster, "p").await;
    let mut first = Vec::new();
    for (path, body) in REQUESTS {
        first.push(post_with_key(&cluster.urls()[0], path, body, "k").await);
    }
    let check = async |cluster: &LocalCluster| {
        for url in cluster.urls() {
            for ((path, body), first) in REQUESTS.iter().zip(&first) {
                assert_replayed(&post_with_key(&url, path, body, "k").await, first);
            }
        }
        assert_eq!(high(cluster).await, 100);
    };

    // A node that is down while the keyed entries are purged from the log receives the keys in a
    // snapshot.
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let away = leader % 3 + 1;
    cluster.kill(&[away]).await.unwrap();
    let filler = format!("{}/v1/sequences/filler", cluster.urls_without(away)[0]);
    send("PUT", &filler, "", &[]).await;
    for _ in 0..400 {
        assert_eq!(
            send("POST", &format!("{filler}/leases"), "", &[])
                .await
                .status,
            201
        );
    }
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    wait_for_convergence(&cluster.urls()[0]).await;
    let log = std::fs::read_to_string(directory.path().join(format!("node-{away}.log"))).unwrap();
    assert!(log.contains("snapshot received"), "{log}");
    check(&cluster).await;

    cluster.kill(&[leader]).await.unwrap();
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    check(&cluster).await;

    cluster.kill(&[1, 2, 3]).await.unwrap();
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    check(&cluster).await;
}
