//! Tests of boundary values and counts, and of clients that compete for one sequence.

use std::collections::BTreeSet;
use std::time::Instant;

use highwater::chaos::LocalCluster;
use highwater::client::Client;
use highwater::{RangeCount, SequenceName};
use highwater_common::isolation::enter_own_process_with_many_files;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::support::client::client_builder;
use crate::support::cluster::{self, follower_url, send, three_nodes, three_nodes_with};

/// 2^53 − 1, and 2^64 − 1.
const MAXIMA: [u64; 2] = [9_007_199_254_740_991, u64::MAX];

// Tries each start near `max_value` with counts that fit and counts that exceed it.
#[tokio::test]
async fn last_value_is_granted_once_and_never_exceeded() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let url = follower_url(&mut cluster).await;

    let mut ends = JoinSet::new();
    for max_value in MAXIMA {
        for back in 0..3 {
            for count in [1, 2, 3, 10, max_value] {
                let end = NearlyExhaustedSequence {
                    url: format!("{url}/v1/sequences/end.{max_value}.{back}.{count}"),
                    start: max_value - back,
                    max_value,
                };
                ends.spawn(async move { end.assert_grants_up_to_max(count).await });
            }
        }
    }

    assert_eq!(ends.join_all().await.len(), 30);
}

/// A sequence that starts just below or at its `max_value`.
struct NearlyExhaustedSequence {
    url: String,
    start: u64,
    max_value: u64,
}

impl NearlyExhaustedSequence {
    async fn assert_grants_up_to_max(self, count: u64) {
        let settings = json!({
            "start": self.start.to_string(),
            "max_value": self.max_value.to_string(),
            "max_lease": u32::MAX,
        });
        let created = send("PUT", &self.url, &settings.to_string(), &[]).await;
        assert_eq!(created.status, 201, "{}", created.text);
        let left = self.max_value - self.start + 1;

        let lease = self.lease(count).await;

        let next = if count <= left {
            assert_eq!(lease, Ok((self.start, self.start + (count - 1))));
            count
        } else if u32::try_from(count).is_ok() {
            let text = format!(
                "the sequence is exhausted: {count} requested, {left} remaining up to max_value"
            );
            assert_eq!(lease, Err((409, text)));
            0
        } else {
            let text = format!("invalid count {count}: expected an integer from 1 to 4294967295");
            assert_eq!(lease, Err((400, text)));
            0
        };
        for value in (self.start..=self.max_value).skip(usize::try_from(next).unwrap()) {
            assert_eq!(self.lease(1).await, Ok((value, value)));
        }
        let text = "the sequence is exhausted: 1 requested, 0 remaining up to max_value".to_owned();
        assert_eq!(self.lease(1).await, Err((409, text)));
        let shown = send("GET", &self.url, "", &[]).await.json();
        assert_eq!(number(&shown["high"]), self.max_value);
        assert_eq!(shown["next"], json!(null));
        assert_eq!(number(&shown["remaining"]), 0);
    }

    /// Returns the first and last value granted, or the status and detail of the error.
    async fn lease(&self, count: u64) -> Result<(u64, u64), (u16, String)> {
        let body = json!({ "count": count }).to_string();
        let answer = send("POST", &format!("{}/leases", self.url), &body, &[]).await;
        if answer.status != 201 {
            return Err((answer.status, answer.field("detail")));
        }
        let grant = answer.json();
        Ok((number(&grant["first"]), number(&grant["last"])))
    }
}

/// Parses an id, which is a JSON number or string depending on the sequence's settings.
fn number(value: &Value) -> u64 {
    let text = value.as_str();
    text.map_or_else(|| value.as_u64().unwrap(), |text| text.parse().unwrap())
}

/// Returns a client that uses only this node.
fn single_node_client(cluster: &LocalCluster, node: usize) -> Client {
    let url = cluster.urls().remove(node);
    client_builder([url]).build().unwrap()
}

// Range bounds are inclusive, no value is skipped or granted twice, and an empty lease is rejected.
#[tokio::test]
async fn two_clients_get_no_gaps_or_duplicates() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let clients = [
        single_node_client(&cluster, 0),
        single_node_client(&cluster, 1),
    ];
    let counts = [1, 2, 3, 7].into_iter().cycle();

    let mut next = 1;
    for (count, client) in counts.clone().zip(clients.iter().cycle()).take(40) {
        let count = RangeCount::constant(count);
        let grant = client.lease(&sequence, count).await.unwrap();
        assert_eq!(grant.first(), next);
        assert_eq!(grant.last(), next + u64::from(count.get()) - 1);
        next = grant.last() + 1;
    }
    let leases = format!("{}/v1/sequences/p/leases?count=0", cluster.urls()[2]);
    let none = send("POST", &leases, "", &[]).await;
    let mut together = JoinSet::new();
    for client in clients {
        let counts = counts.clone().take(40);
        let sequence = sequence.clone();
        together.spawn(async move { lease_values(&client, &sequence, counts).await });
    }
    let values: Vec<u64> = together.join_all().await.into_iter().flatten().collect();

    assert_eq!(
        (none.status, none.field("code").as_str()),
        (400, "invalid_count")
    );
    let different: BTreeSet<u64> = values.iter().copied().collect();
    assert_eq!(different.len(), values.len(), "I1");
    let all = next..next + 2 * 10 * (1 + 2 + 3 + 7);
    assert_eq!(different, all.collect(), "the ids must have no gaps");
}

/// Leases each count in turn and returns all granted values.
async fn lease_values(
    client: &Client,
    sequence: &SequenceName,
    counts: impl Iterator<Item = u32>,
) -> Vec<u64> {
    let mut values = Vec::new();
    for count in counts {
        let count = RangeCount::constant(count);
        let grant = client.lease(sequence, count).await.unwrap();
        values.extend(grant.first()..=grant.last());
    }
    values
}

// Altering a setting skips no value.
#[tokio::test]
async fn altering_settings_keeps_next_value() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let five = format!("{}/v1/sequences/five", follower_url(&mut cluster).await);
    send("PUT", &five, r#"{"max_value":5}"#, &[]).await;
    let lease = async || {
        let answer = send(
            "POST",
            &format!("{five}/leases"),
            "",
            &["accept: text/plain"],
        )
        .await;
        answer.text
    };

    let mut granted = vec![lease().await];
    for body in [
        r#"{"max_lease":2}"#,
        r#"{"cache":0}"#,
        r#"{"max_value":6}"#,
        r#"{"max_lease":"9"}"#,
    ] {
        let altered = send("PATCH", &five, body, &[]).await;
        assert_eq!(altered.status, 200, "{}", altered.text);
        assert_eq!(altered.json()["next"], json!(granted.len() + 1));
        granted.push(lease().await);
    }
    granted.push(lease().await);

    let expected: Vec<String> = (1..=6).map(|value| format!("{value} {value}\n")).collect();
    assert_eq!(granted, expected);
    let none = send("POST", &format!("{five}/leases"), "", &[]).await;
    assert_eq!(
        (none.status, none.field("code").as_str()),
        (409, "exhausted")
    );
}

// A burst of single-value leases on a new sequence: each is granted or gets a retryable error.
#[tokio::test(flavor = "multi_thread")]
async fn burst_on_new_sequence_is_granted_or_retryable() {
    if !enter_own_process_with_many_files() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes_with(directory.path(), cluster::program(), &["--auto-create"]).await;
    let http = reqwest::Client::builder().no_proxy().build().unwrap();

    let mut burst = JoinSet::new();
    for url in cluster.urls().into_iter().cycle().take(1_000) {
        let leases = format!("{url}/v1/sequences/cold/leases?timeout=30s");
        burst.spawn(lease_with_retry(http.clone(), leases));
    }
    let values = burst.join_all().await;

    let different: BTreeSet<u64> = values.into_iter().collect();
    assert_eq!(different, (1..=1_000).collect());
}

/// Leases one value, retrying after each retryable 503.
async fn lease_with_retry(http: reqwest::Client, leases: String) -> u64 {
    let deadline = Instant::now() + cluster::WAIT_TIMEOUT;
    loop {
        let answer = http.post(&leases).send().await.unwrap();
        let status = answer.status().as_u16();
        let again = answer.headers().contains_key("retry-after");
        let body: Value = answer.json().await.unwrap();
        match status {
            201 => return body["first"].as_u64().unwrap(),
            503 => assert!(again && body["retryable"] == json!(true), "{body}"),
            _ => panic!("{status}: {body}"),
        }
        assert!(Instant::now() < deadline, "{body}");
    }
}
