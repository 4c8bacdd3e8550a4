//! Regression scenarios for failures reported in other distributed systems: deposed leaders, broken
//! links and lost responses.

use std::num::NonZeroU64;
use std::time::Duration;

use highwater::chaos::{ClusterSize, Connection, Flow, FlowFault, Network};
use highwater::wire::GrantBody;
use tokio::time::sleep;

use crate::lease_load::{self, LeaseLoad};
use crate::support::files::copy_tree;
use crate::support::recorded_load::RecordedLoad;
use crate::support::settings::setting;
use crate::support::timeouts::WAIT_TIMEOUT;
use crate::test_cluster::{TestCluster, start_proxy, wait_until_not_ready};

// A leader that does not know it was deposed must not write its stale high-water mark back at
// shutdown.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn deposed_leader_shutdown_does_not_roll_back_the_mark() {
    let mut fixture = TestCluster::with_elections().await;
    let leader = fixture.leader().await;
    let at_it = LeaseLoad::start(&[fixture.url(leader)], 4);
    at_it.wait_until_granted(100).await;
    fixture.cluster.freeze(leader, WAIT_TIMEOUT).await.unwrap();
    let elsewhere = LeaseLoad::start(&fixture.cluster.urls_without(leader), 4);
    elsewhere.wait_until_granted(500).await;
    let mut values = lease_load::values(&elsewhere.stop().await);

    // The old leader's clients have requests in flight. Either the old leader or another node
    // responds before the shutdown.
    fixture.cluster.thaw(leader).unwrap();
    values.extend(lease_load::values(&at_it.stop().await));
    fixture
        .cluster
        .terminate(&[leader], WAIT_TIMEOUT)
        .await
        .unwrap();
    fixture.cluster.terminate_all(WAIT_TIMEOUT).await.unwrap();
    fixture.restart().await;

    let after = LeaseLoad::start(&fixture.cluster.urls(), 1);
    after.wait_until_granted(10).await;
    values.extend(lease_load::values(&after.stop().await));
    fixture.check(values).await;
}

// A node that is offered leadership before it has caught up must not grant from stale state.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn node_that_leads_right_after_restart_grants_no_duplicates() {
    let mut fixture = TestCluster::new().await;
    let back = fixture.leader().await % 3 + 1;
    let load = LeaseLoad::start(&fixture.cluster.urls_without(back), 16);
    fixture.cluster.kill(&[back]).await.unwrap();
    load.wait_until_granted(setting("FAILOVER_MISSED_GRANTS").unwrap_or(2_000))
        .await;

    fixture.cluster.start_all().unwrap();
    // The transfer is rejected until the node is reachable, and then waits until the node has the
    // last entry.
    fixture.wait_for_transfer_to(back).await;
    load.wait_until_granted(100).await;

    let taken = load.stop().await;
    fixture.all_ready().await;
    fixture.check(lease_load::values(&taken)).await;
}

// A node loses and regains leadership while it receives requests.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn values_increase_when_leadership_moves_away_and_back() {
    let mut fixture = TestCluster::new().await;
    let first = fixture.leader().await;
    let second = first % 3 + 1;
    let client = fixture.client();
    let load = LeaseLoad::start(&[fixture.url(first)], 8);
    for gap_ms in (0..setting("FAILOVER_RETURNS").unwrap_or(4)).map(|round| round * 50 % 250) {
        let led = client.transfer_leader(Some(second)).await.unwrap();
        assert_eq!(led.leader, second);
        wait_between(gap_ms).await;
        let led = client.transfer_leader(Some(first)).await.unwrap();
        assert_eq!(led.leader, first);
        load.wait_until_granted(20).await;
    }

    let taken = load.stop().await;
    fixture.check(lease_load::values(&taken)).await;
}

/// Sleeps between two transfers. The delay is part of the scenario, not a wait for a condition.
async fn wait_between(gap_ms: u64) {
    sleep(Duration::from_millis(gap_ms)).await;
}

// databendlabs/openraft#2080: heartbeats from a leader without a quorum keep one member of a
// connected majority from voting.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn leader_connected_to_one_follower_does_not_block_election() {
    let mut fixture = TestCluster::with_network(ClusterSize::Five).await;
    let watched = RecordedLoad::at_each(&fixture, 1);
    watched.wait_until_granted(50).await;
    let leader = fixture.leader().await;
    let others = fixture.cluster.ids();
    let others: Vec<u64> = others.into_iter().filter(|id| *id != leader).collect();
    let bridge = others[0];
    let a = others[1];
    let b = others[2];
    let cut = |network: &Network| network.split(&[&[leader, bridge], &[bridge, a, b]]);

    cut(fixture.network());
    for node in [bridge, a, b] {
        watched.lease_at(&fixture, node).await;
    }

    assert_ne!(fixture.leader().await, leader);
    fixture.network().heal();
    fixture.all_ready().await;
    watched.stop_and_check(&fixture).await;
}

// A follower rejoins after every restart, and no other node needs a restart.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn follower_rejoins_after_repeated_restarts() {
    let mut fixture = TestCluster::without_elections("FAILOVER_RESTARTS").await;
    let follower = fixture.leader().await % 3 + 1;
    let leadership = fixture.leadership().await;
    let load = LeaseLoad::start(&fixture.cluster.urls_without(follower), 2);
    for round in 0..setting("FAILOVER_RESTARTS").unwrap_or(4) {
        if round % 2 == 0 {
            fixture.cluster.kill(&[follower]).await.unwrap();
        } else {
            fixture
                .cluster
                .terminate(&[follower], WAIT_TIMEOUT)
                .await
                .unwrap();
        }
        load.wait_until_granted(20).await;
        fixture.restart().await;
    }

    let taken = load.stop().await;
    assert_eq!(fixture.leadership().await, leadership);
    fixture.check(lease_load::values(&taken)).await;
}

// Retrying without an idempotency key after a lost response may leave a gap, but never returns a
// duplicate.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn lost_response_without_key_leaves_gap_but_no_duplicate() {
    let fixture = TestCluster::new().await;
    let proxy = start_proxy(&fixture.url(1)).await;
    let answers = &proxy.link().answers;
    answers.set(FlowFault::LoseEvery(NonZeroU64::new(3).unwrap()));
    let mut values = Vec::new();
    while answers.lost() < 20 {
        let mut connection = Connection::open(&proxy.url()).await.unwrap();
        let path = "/v1/sequences/p/leases";
        while let Ok(answer) = connection.ask("POST", path, "").await {
            let grant: GrantBody = serde_json::from_slice(&answer.body).unwrap();
            values.push(grant.first.get().unwrap());
        }
    }

    assert!(values.is_sorted_by(|one, next| one < next), "I1, I2");
    let granted = values.len() as u64 + answers.lost();
    assert_eq!(
        fixture.high().await,
        granted,
        "the high-water mark must equal the granted ids"
    );
}

// A client with a shorter timeout disconnects before the request's deadline. Its abandoned request
// must not block later ones.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn abandoned_requests_without_quorum_do_not_block_later_ones() {
    let mut fixture = TestCluster::with_elections().await;
    let ids = fixture.cluster.ids();
    let leader = fixture.leader().await;
    let followers: Vec<u64> = ids.into_iter().filter(|id| *id != leader).collect();
    for node in &followers {
        fixture.cluster.freeze(*node, WAIT_TIMEOUT).await.unwrap();
    }
    wait_until_not_ready(&fixture.url(leader)).await;
    for _ in 0..40 {
        let mut connection = Connection::open(&fixture.url(leader)).await.unwrap();
        let path = "/v1/sequences/p/leases?timeout=300ms";
        connection.send("POST", path, "").await.unwrap();
    }
    // By the time this request fails, the deadlines of all earlier ones have passed.
    let mut connection = Connection::open(&fixture.url(leader)).await.unwrap();
    let path = "/v1/sequences/p/leases?timeout=600ms";
    let last = connection.ask("POST", path, "").await.unwrap();
    assert_eq!(last.status, 503);

    for node in &followers {
        fixture.cluster.thaw(*node).unwrap();
    }
    let load = LeaseLoad::start(&[fixture.url(leader)], 8);
    load.wait_until_granted(50).await;

    load.stop().await;
}

// Sessions are replicated in the log, so a batch is applied once even if its connection is cut
// after the commit.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn dropped_peer_connections_cause_no_errors_or_gaps() {
    let mut fixture = TestCluster::with_network(ClusterSize::Three).await;
    let load = LeaseLoad::start(&fixture.cluster.urls(), 4);
    load.wait_until_granted(100).await;
    let every = FlowFault::LoseEvery(NonZeroU64::new(40).unwrap());

    fixture.network().set_all(every);
    let lost = |fixture: &TestCluster| {
        let flows = fixture.network().flows();
        flows.iter().map(Flow::lost).sum::<u64>()
    };
    while lost(&fixture) < setting("FAILOVER_CUT_CONNECTIONS").unwrap_or(50) {
        load.wait_until_granted(1).await;
    }
    fixture.network().heal();
    fixture.all_ready().await;
    load.wait_until_granted(100).await;

    let taken = load.stop().await;
    fixture.check(lease_load::values(&taken)).await;
}

// The node lacks entries that it had acknowledged. openraft treats this as fatal on the leader, so
// it could crash one leader after another.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn rolled_back_node_is_rejected_without_crashing_others() {
    let mut fixture = TestCluster::new().await;
    let leader = fixture.leader().await;
    let rolled_back = leader % 3 + 1;
    let data = fixture.cluster.data_dir(rolled_back).unwrap().to_owned();
    let kept = tempfile::tempdir().unwrap();
    let load = LeaseLoad::start(&[fixture.url(rolled_back)], 4);
    load.wait_until_granted(200).await;
    let mut values = lease_load::values(&load.stop().await);
    let down = [rolled_back];
    fixture
        .cluster
        .terminate(&down, WAIT_TIMEOUT)
        .await
        .unwrap();
    copy_tree(&data, &kept.path().join("old"));
    fixture.restart().await;
    let load = LeaseLoad::start(&fixture.cluster.urls(), 4);
    load.wait_until_granted(500).await;
    values.extend(lease_load::values(&load.stop().await));

    fixture.cluster.kill(&down).await.unwrap();
    std::fs::remove_dir_all(&data).unwrap();
    copy_tree(&kept.path().join("old"), &data);
    let others = LeaseLoad::start(&fixture.cluster.urls_without(rolled_back), 4);
    fixture.cluster.start_all().unwrap();
    // The cluster distinguishes the node from one that merely lags. It exits, and the other nodes
    // are unaffected.
    let output = fixture.wait_for_exit().await;
    let expected = format!("node {rolled_back} is using an older copy of its data directory");
    assert!(output.contains(&expected), "{output}");
    others.wait_until_granted(500).await;

    values.extend(lease_load::values(&others.stop().await));
    fixture.cluster.check_alive().unwrap();
    fixture.check_values(values).await;
}
