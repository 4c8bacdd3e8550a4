//! Tests of cached sequences, which the leader grants from memory with the same strict ordering as
//! uncached ones.

use highwater::RangeCount;
use highwater::chaos::LocalCluster;
use highwater::client::{ClientError, NextError};
use highwater_common::isolation::enter_own_process_with_many_files;
use serde_json::{Value, json};

use crate::support::cluster::{
    self, HttpResponse, WAIT_TIMEOUT, follower_url, send, three_nodes, wait_for_convergence,
};
use crate::support::node::wait_for;

/// Creates the sequence `p` with this cache size.
async fn create_cached_sequence(cluster: &LocalCluster, cache: u64) {
    let url = format!("{}/v1/sequences/p", cluster.urls()[0]);
    let body = json!({"cache": cache}).to_string();
    let created = send("PUT", &url, &body, &[]).await;
    assert_eq!(created.status, 201, "{}", created.text);
    // Wait until every node has applied the creation.
    for url in cluster.urls() {
        wait_until_cached(&url, cache).await;
    }
}

/// Waits until a local read at `url` shows `p` with this cache size.
async fn wait_until_cached(url: &str, cache: u64) {
    let url = format!("{url}/v1/sequences/p?consistency=local");
    wait_for(async || {
        let shown = send("GET", &url, "", &[]).await;
        let is_cached = shown.status == 200 && shown.json()["cache"] == cache;
        is_cached.then_some(()).ok_or(shown.text)
    })
    .await;
}

async fn post(url: &str, path: &str, body: &Value, headers: &[&str]) -> HttpResponse {
    let answer = send("POST", &format!("{url}{path}"), &body.to_string(), headers).await;
    assert!(answer.status < 300, "{}", answer.text);
    answer
}

/// Leases `count` values from one node, and returns the first and the last.
async fn lease(url: &str, count: u64) -> (u64, u64) {
    let answer = post(url, "/v1/sequences/p/leases", &json!({"count": count}), &[]).await;
    values(&answer.json())
}

fn values(grant: &Value) -> (u64, u64) {
    assert_eq!(grant["cached"], true);
    (
        grant["first"].as_u64().unwrap(),
        grant["last"].as_u64().unwrap(),
    )
}

/// Returns the high-water mark of `p` and the index of the entry that last raised it.
async fn shown(url: &str) -> (u64, u64) {
    let shown = send("GET", &format!("{url}/v1/sequences/p"), "", &[])
        .await
        .json();
    (
        shown["high"].as_u64().unwrap(),
        shown["index"].as_u64().unwrap(),
    )
}

#[tokio::test]
async fn leases_across_nodes_are_contiguous_and_ordered() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    create_cached_sequence(&cluster, 2_000).await;

    let urls = cluster.urls();
    let mut next = 1;
    for (url, count) in urls
        .iter()
        .cycle()
        .zip([1, 2, 3, 7, 100].into_iter().cycle())
        .take(60)
    {
        let (first, last) = lease(url, count).await;
        assert_eq!((first, last), (next, next + count - 1), "I2");
        next = last + 1;
    }

    let (high, _) = shown(&urls[0]).await;
    assert!(
        next <= high && high.is_multiple_of(2_000),
        "{high}: the mark must be at the end of a window"
    );
    wait_for_convergence(&urls[0]).await;
}

#[tokio::test]
async fn concurrent_leases_spanning_many_windows_do_not_overlap() {
    if !enter_own_process_with_many_files() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    create_cached_sequence(&cluster, 200).await;
    let client = std::sync::Arc::new(cluster::client(&cluster));
    let sequence: highwater::SequenceName = "p".parse().unwrap();

    let mut leases = tokio::task::JoinSet::new();
    for _ in 0..600 {
        let client = std::sync::Arc::clone(&client);
        let sequence = sequence.clone();
        leases.spawn(async move { client.lease(&sequence, RangeCount::constant(3)).await });
    }
    let mut firsts: Vec<u64> = leases
        .join_all()
        .await
        .into_iter()
        .map(|grant| grant.unwrap().first())
        .collect();

    firsts.sort_unstable();
    assert_eq!(firsts.len(), 600);
    assert!(
        firsts.windows(2).all(|pair| pair[0] + 3 <= pair[1]),
        "I1: {firsts:?}"
    );
}

#[tokio::test]
async fn advance_into_window_closes_it() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    create_cached_sequence(&cluster, 1_000).await;
    let url = follower_url(&mut cluster).await;
    assert_eq!(lease(&url, 10).await, (1, 10));

    let advanced = post(&url, "/v1/sequences/p/advance", &json!({"to": 500}), &[]).await;
    assert_eq!(
        advanced.json()["changed"],
        false,
        "the mark must already be above 500"
    );

    let (first, _) = lease(&url, 1).await;
    assert!(
        first > 500,
        "expected an id above 500 after the advance, got {first}"
    );
}

#[tokio::test]
async fn keyed_lease_is_replayed_and_keeps_window_open() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    create_cached_sequence(&cluster, 1_000).await;
    let url = follower_url(&mut cluster).await;
    assert_eq!(lease(&url, 10).await, (1, 10));

    let keyed = async |url: &str| {
        let key = &["Idempotency-Key: k"];
        post(url, "/v1/sequences/p/leases", &json!({"count": 5}), key).await
    };
    let first = keyed(&url).await;
    assert_eq!(values(&first.json()), (11, 15));
    for url in cluster.urls() {
        assert_eq!(keyed(&url).await.text, first.text, "I4");
    }

    let (next, _) = lease(&url, 1).await;
    assert!(
        15 < next && next <= 1_000,
        "I2: {next} must come from the same window"
    );
}

#[tokio::test]
async fn multi_lease_mixes_cached_and_uncached_sequences() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    create_cached_sequence(&cluster, 1_000).await;
    cluster::create_sequence(&cluster, "q").await;
    let url = follower_url(&mut cluster).await;

    let body =
        json!([{"sequence": "p", "count": 2}, {"sequence": "q"}, {"sequence": "p", "count": 3}]);
    for round in 0..3 {
        let answer = post(&url, "/v1/leases", &body, &[]).await.json();
        let grants = answer["grants"].as_array().unwrap();
        assert_eq!(values(&grants[0]), (5 * round + 1, 5 * round + 2));
        assert_eq!(values(&grants[2]), (5 * round + 3, 5 * round + 5));
        assert_eq!(
            (&grants[1]["first"], &grants[1]["cached"]),
            (&json!(round + 1), &Value::Null)
        );
    }
    assert_eq!(shown(&url).await.0, 1_000);
}

#[tokio::test]
async fn altering_cache_size_preserves_order() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    create_cached_sequence(&cluster, 100).await;
    let urls = cluster.urls();
    let mut highest = 0;
    for (round, cache) in [0, 7, 1_000, 0, 1].into_iter().enumerate() {
        let alter = format!("{}/v1/sequences/p", urls[round % 3]);
        let altered = send("PATCH", &alter, &json!({"cache": cache}).to_string(), &[]).await;
        assert_eq!(altered.json()["cache"], cache, "{}", altered.text);
        for url in urls.iter().cycle().take(9) {
            let body = json!({"count": 2});
            let answer = post(url, "/v1/sequences/p/leases", &body, &[]).await.json();
            let first = answer["first"].as_u64().unwrap();
            assert!(highest < first, "I2: {first} comes after {highest}");
            highest = answer["last"].as_u64().unwrap();
        }
    }
}

#[tokio::test]
async fn rejected_lease_keeps_window_open() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let url = follower_url(&mut cluster).await;
    let body = r#"{"cache":10,"max_value":25,"max_lease":20}"#;
    send("PUT", &format!("{url}/v1/sequences/p"), body, &[]).await;
    for url in cluster.urls() {
        wait_until_cached(&url, 10).await;
    }
    assert_eq!(lease(&url, 3).await, (1, 3));

    let leases = format!("{url}/v1/sequences/p/leases");
    let large = send("POST", &leases, r#"{"count":21}"#, &[]).await;
    assert_eq!(
        (large.status, large.field("code").as_str()),
        (400, "invalid_count")
    );
    assert_eq!(lease(&url, 2).await, (4, 5));
    assert_eq!(lease(&url, 10).await, (11, 20));
    let left = send("POST", &leases, r#"{"count":6}"#, &[]).await;
    assert_eq!(
        (left.status, left.field("code").as_str()),
        (409, "exhausted")
    );
    assert_eq!(lease(&url, 5).await, (21, 25));
    let gone = send("POST", &leases, "", &[]).await;
    assert_eq!(
        (gone.status, gone.field("code").as_str()),
        (409, "exhausted")
    );
}

// A new leader never grants the unused part of its predecessor's window.
#[tokio::test]
async fn new_leader_continues_above_old_window() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    create_cached_sequence(&cluster, 1_000).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let url = follower_url(&mut cluster).await;
    assert_eq!(lease(&url, 10).await, (1, 10));

    cluster.kill(&[leader]).await.unwrap();

    let (first, _) = lease(&url, 1).await;
    assert_eq!(first, 1_001, "I1");
}

// Checks the documented cost of a crash: less than half of the current window, plus the next
// window.
#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn cluster_crash_loses_less_than_one_and_a_half_windows() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    create_cached_sequence(&cluster, 100).await;
    let mut high = 0;

    for _ in 0..3 {
        let url = follower_url(&mut cluster).await;
        assert_eq!(lease(&url, 100).await, (high + 1, high + 100));
        let (_, last) = lease(&url, 51).await;
        // Over half of the second window is used, so the next one gets reserved. This is the worst
        // case.
        high = last + 149;
        wait_until_high(&url, high).await;

        cluster.kill(&cluster.ids()).await.unwrap();
        cluster.start_all().unwrap();
        cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    }

    let url = follower_url(&mut cluster).await;
    assert_eq!(lease(&url, 1).await.0, high + 1);
}

/// Waits until the high-water mark of `p` equals `high`.
async fn wait_until_high(url: &str, high: u64) {
    wait_for(async || {
        let (found, _) = shown(url).await;
        let state = format!("the mark is {found}, not {high}");
        (found == high).then_some(()).ok_or(state)
    })
    .await;
}

// No grant without a quorum (I11). Values taken from a window are lost if leadership cannot be
// confirmed.
#[tokio::test]
async fn a_leader_without_a_quorum_grants_nothing_from_its_window() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    create_cached_sequence(&cluster, 1_000).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let url = cluster.urls().remove(usize::try_from(leader - 1).unwrap());
    assert_eq!(lease(&url, 10).await, (1, 10));
    let others: Vec<u64> = cluster
        .ids()
        .into_iter()
        .filter(|id| *id != leader)
        .collect();
    cluster.kill(&others).await.unwrap();

    for _ in 0..3 {
        let leases = format!("{url}/v1/sequences/p/leases?timeout=300ms");
        let answer = send("POST", &leases, "", &[]).await;
        assert!(matches!(answer.status, 503 | 504), "I11: {}", answer.text);
    }

    cluster.start(&others).unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    let (first, _) = lease(&url, 1).await;
    assert!(first > 10);
}

#[tokio::test]
async fn handle_gets_last_values_of_reserved_window() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    let url = format!("{}/v1/sequences/last", cluster.urls()[0]);
    let created = send("PUT", &url, r#"{"cache":100,"max_value":10}"#, &[]).await;
    assert_eq!(created.status, 201, "{}", created.text);
    let handle = cluster::client(&cluster).sequence("last").unwrap();

    let ids = handle.next_ids(10).await.unwrap();

    assert_eq!(ids, (1..=10).collect::<Vec<_>>());
    let exhausted = handle.next_id().await.unwrap_err();
    let NextError::Client(ClientError::Refused { problem }) = exhausted else {
        panic!("{exhausted}")
    };
    assert_eq!(problem.code, "exhausted");
}
