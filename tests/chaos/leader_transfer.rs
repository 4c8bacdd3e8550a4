//! Tests leadership transfer on request, and that a failed transfer causes no client errors.

use std::num::NonZeroU64;
use std::time::Duration;

use highwater::chaos::{ClusterSize, Connection, FlowFault, RawAnswer};
use serde_json::{Value, json};

use crate::lease_load::{self, LeaseLoad};
use crate::support::recorded_load::RecordedLoad;
use crate::support::settings::setting;
use crate::support::timeouts::WAIT_TIMEOUT;
use crate::support::wait::wait_until;
use crate::test_cluster::TestCluster;

/// Requests a leadership transfer at the node with this URL.
async fn transfer(url: &str, body: &Value) -> (RawAnswer, Value) {
    let mut connection = Connection::open(url).await.unwrap();
    let path = "/v1/cluster/transfer-leader?timeout=60s";
    let answer = connection.ask("POST", path, &body.to_string()).await;
    let answer = answer.unwrap();
    let body = serde_json::from_slice(&answer.body).unwrap();
    (answer, body)
}

// Values keep increasing while leadership rotates through the nodes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn transfer_under_load_moves_leadership_to_the_target() {
    let mut fixture = TestCluster::new().await;
    fixture.create_cached().await;
    let urls = fixture.cluster.urls();
    let load = LeaseLoad::start(&urls, 4);
    let of_cached = LeaseLoad::start_cached(&urls, 4);

    for round in 0..setting("FAILOVER_TRANSFERS").unwrap_or(12) {
        load.wait_until_granted(20).await;
        of_cached.wait_until_granted(20).await;
        let asked = &urls[round % 2];
        let to = round % 3 + 1;
        let (answer, body) = transfer(asked, &json!({ "to": to })).await;
        assert_eq!((answer.status, body), (200, json!({ "leader": to })));
        assert_eq!(fixture.leader().await, u64::try_from(to).unwrap());
    }
    let before = fixture.leader().await;
    let (_, anybody) = transfer(&urls[0], &json!({})).await;
    let now = anybody["leader"].as_u64().unwrap();
    assert_ne!(now, before);
    assert_eq!(fixture.leader().await, now);

    let (answer, nobody) = transfer(&urls[0], &json!({ "to": 9 })).await;
    assert_eq!(
        (answer.status, &nobody["code"]),
        (404, &json!("unknown_voter"))
    );
    assert_eq!(nobody["outcome"], "not_applied");
    let taken = load.stop().await;
    fixture.check(lease_load::values(&taken)).await;
    lease_load::check_order(of_cached.stop().await);
}

// With openraft's own transfer, the leader stops serving if its successor never takes over.
// Highwater's leader must continue.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn transfer_to_unresponsive_node_keeps_the_leader() {
    let mut fixture = TestCluster::new().await;
    let leader = fixture.leader().await;
    let stopped = leader % 3 + 1;
    let url = fixture.url(leader);
    fixture.cluster.freeze(stopped, WAIT_TIMEOUT).await.unwrap();
    let load = LeaseLoad::start(std::slice::from_ref(&url), 4);
    load.wait_until_granted(20).await;

    let (refused, body) = transfer(&url, &json!({ "to": stopped })).await;

    assert_eq!(
        (refused.status, &body["code"]),
        (503, &json!("no_successor"))
    );
    let output = format!("no other voter can take over leadership: node {stopped} is unreachable");
    assert_eq!(body["detail"], output);
    load.wait_until_granted(100).await;
    fixture.cluster.thaw(stopped).unwrap();
    assert_eq!(fixture.leader().await, leader);
    let taken = load.stop().await;
    fixture.check(lease_load::values(&taken)).await;
}

// The cluster must keep serving however far the target lags, and whether or not it eventually takes
// over.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn transfer_to_lagging_voter_keeps_cluster_available() {
    let mut fixture = TestCluster::with_network(ClusterSize::Three).await;
    let bytes_per_second = NonZeroU64::new(20_000).unwrap();
    let faults = [
        FlowFault::Delay(Duration::from_millis(25)),
        FlowFault::Delay(Duration::from_millis(200)),
        FlowFault::Throttle { bytes_per_second },
        FlowFault::Hold,
    ];
    let mut values = Vec::new();
    for fault in faults {
        let leader = fixture.leader().await;
        let lags = leader % 3 + 1;
        let load = LeaseLoad::start(&[fixture.url(leader)], 8);
        load.wait_until_granted(50).await;
        fixture.network().set_to(lags, fault);
        load.wait_until_granted(50).await;

        let (answer, body) = transfer(&fixture.url(leader), &json!({ "to": lags })).await;

        // 504 means that the target was told to take over and had not done so by the deadline. It
        // may still do so.
        assert!(
            [200, 503, 504].contains(&answer.status),
            "{fault:?}: {body}"
        );
        if answer.status == 504 {
            assert_eq!(body["outcome"], "unknown");
        }
        load.wait_until_granted(50).await;
        fixture.network().heal();
        fixture.all_ready().await;
        load.wait_until_granted(50).await;
        values.extend(lease_load::values(&load.stop().await));
    }

    fixture.check(values).await;
}

async fn wait_until_leader_is(fixture: &mut TestCluster, node: u64) {
    let what = format!("node {node} is the leader");
    wait_until(&what, async || fixture.leader().await == node).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn leadership_moves_to_the_running_node_with_the_highest_priority() {
    let mut fixture = TestCluster::with_elections().await;
    let load = RecordedLoad::at_each(&fixture, 1);
    let lowest = fixture.leader().await;
    let middle = lowest % 3 + 1;
    let highest = (lowest + 1) % 3 + 1;

    for (node, priority) in [(middle, "1"), (highest, "2")] {
        fixture.cluster.kill(&[node]).await.unwrap();
        fixture.cluster.serve_with(&["--leader-priority", priority]);
        fixture.cluster.start(&[node]).unwrap();
        wait_until_leader_is(&mut fixture, node).await;
    }
    fixture.cluster.kill(&[highest]).await.unwrap();
    wait_until_leader_is(&mut fixture, middle).await;
    fixture.cluster.start(&[highest]).unwrap();
    wait_until_leader_is(&mut fixture, highest).await;

    load.stop_and_check(&fixture).await;
}
