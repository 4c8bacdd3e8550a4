//! Tests firewall rules that block the connections to a node, but not those that the node opens.
//! The leader's heartbeats still arrive, so no follower starts an election.

use highwater::chaos::{ClusterSize, Connection, ConnectionFault};
use highwater_common::isolation::isolated_command;
use serde_json::{Value, json};

use crate::support::recorded_load::RecordedLoad;
use crate::support::settings::program;
use crate::support::stable_leader::with_stable_leader;
use crate::support::wait::{wait_for, wait_until};
use crate::test_cluster::{TestCluster, p};

/// Sequential leases at each node of the majority while the rule is active.
const LEASES: u64 = 20;
/// The text with which a follower reports that it cannot dial the leader.
const CAUSE: &str = "cannot connect to the leader";

/// Sends a request without a body, and returns the response's status and body.
async fn request(url: &str, method: &str, path: &str) -> (u16, String) {
    let mut connection = Connection::open(url).await.unwrap();
    let response = connection.ask(method, path, "").await.unwrap();
    (response.status, String::from_utf8(response.body).unwrap())
}

/// Waits until the node at `url` reports these connection failures in the cluster's status.
async fn wait_for_connection_failures(url: &str, expected: &Value) {
    wait_for(async || {
        let (_, body) = request(url, "GET", "/v1/cluster").await;
        let status: Value = serde_json::from_str(&body).unwrap();
        let reported = &status["peer_connection_failures"];
        let state = format!("the connection failures are {reported} instead of {expected}");
        (reported == expected).then_some(()).ok_or(state)
    })
    .await;
}

/// Blocks all connections to a leader that has the highest priority, and checks that both other
/// nodes grant.
async fn check_majority_replaces_leader(fault: ConnectionFault) {
    let mut fixture = TestCluster::with_network(ClusterSize::Three).await;
    let preferred = fixture.leader().await % 3 + 1;
    fixture.cluster.kill(&[preferred]).await.unwrap();
    fixture.cluster.serve_with(&["--leader-priority", "1"]);
    fixture.restart().await;
    let load = RecordedLoad::at_each(&fixture, 1);
    load.wait_until_granted(LEASES).await;
    let what = format!("node {preferred} is the leader");
    wait_until(&what, async || fixture.leader().await == preferred).await;

    fixture.network().block_to(preferred, fault);

    let mut majority = fixture.cluster.ids();
    majority.retain(|node| *node != preferred);
    for _ in 0..LEASES {
        for node in &majority {
            load.lease_at(&fixture, *node).await;
        }
    }
    fixture.network().heal();
    load.lease_at(&fixture, preferred).await;
    load.stop_and_check(&fixture).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn majority_grants_if_connections_to_the_leader_are_dropped() {
    check_majority_replaces_leader(ConnectionFault::Drop).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn majority_grants_if_connections_to_the_leader_are_rejected() {
    check_majority_replaces_leader(ConnectionFault::Reject).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn follower_that_cannot_dial_the_leader_reports_the_cause_and_recovers() {
    let stable = with_stable_leader(program());
    let mut fixture = TestCluster::with_network_and(ClusterSize::Three, stable, &[]).await;
    let leader = fixture.leader().await;
    let follower = leader % 3 + 1;
    let leader_url = fixture.url(leader);
    let follower_url = fixture.url(follower);

    // With a stable leader's long timeouts, the follower notices a dropped connection much later.
    fixture
        .network()
        .block(follower, leader, ConnectionFault::Reject);

    wait_for(async || {
        let (status, body) = request(&follower_url, "GET", "/readyz").await;
        let names_cause = status == 503 && body.contains(CAUSE);
        let state = format!("/readyz returns {status} {body}");
        names_cause.then_some(()).ok_or(state)
    })
    .await;
    let lease = "/v1/sequences/p/leases?timeout=500ms";
    let (status, body) = request(&follower_url, "POST", lease).await;
    let problem: Value = serde_json::from_str(&body).unwrap();
    assert_eq!(status, 503, "{body}");
    assert_eq!(problem["code"], "no_leader", "{body}");
    assert_eq!(problem["outcome"], "not_applied", "{body}");
    assert!(body.contains(CAUSE), "{body}");

    let failures = json!([{ "node": leader, "unreachable_from": [follower] }]);
    wait_for_connection_failures(&leader_url, &failures).await;
    let mut command = isolated_command(program().path);
    command.args(["status", "--timeout=60s", "--url", &leader_url]);
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let warning = format!("node {follower} cannot connect to node {leader}");
    assert!(text.contains(&warning), "{text}");
    assert_eq!(fixture.leader().await, leader);

    fixture.network().heal();

    fixture.all_ready().await;
    let load = RecordedLoad::new(fixture.directory.path(), &p());
    load.lease_at(&fixture, follower).await;
    wait_for_connection_failures(&leader_url, &Value::Null).await;
    load.stop_and_check(&fixture).await;
}
