//! Scripted firewalls, which block peer connections in one direction. All times are simulated.

use std::time::Duration;

use highwater_common::wire::PeerConnectionFailureBody;
use reqwest::{Method, Request};

use super::failover::Cluster;
use super::firewall::{self, Action, Rule};
use super::machine::{name, url};
use super::minority::FIREWALL_PAUSE_MAX;
use super::processes::run_seeded;
use super::{transport, workers};

/// Longer than a leader takes to give way, and than a node takes to report a failed connection.
const SETTLE_MS: u64 = 5_000;
/// Longer than a node with a higher priority takes to become the leader.
const PRIORITY_MS: u64 = 8_500;
/// Longer than a node takes to reconnect and to grant.
const RECONNECT_TIME: Duration = Duration::from_secs(2);
const LEASE: &str = "/v1/sequences/photos/leases?timeout=100ms";

/// Blocks the connections from each of `sources` to the node `to`.
fn block(sources: &[u64], to: u64, action: Action) {
    for &from in sources {
        firewall::block(&[Rule { from, to, action }]);
    }
}

pub(super) fn followers(cluster: &Cluster, nodes: u64) -> Vec<u64> {
    (1..=nodes).filter(|id| *id != cluster.leader()).collect()
}

/// Sends a request to a node, and returns the status and the body of the response.
pub(super) fn request(
    cluster: &mut Cluster,
    node: u64,
    method: Method,
    path: &str,
) -> (u16, String) {
    let request = Request::new(method, format!("{}{path}", url(node)).parse().unwrap());
    cluster.run_client(async {
        let response = transport::send(request).await.unwrap();
        (response.status().as_u16(), response.text().await.unwrap())
    })
}

fn connection_failures(cluster: &mut Cluster, node: u64) -> Vec<PeerConnectionFailureBody> {
    let client = workers::client([node].into_iter());
    let status = cluster.run_client(async move { client.cluster().await.unwrap() });
    status.peer_connection_failures
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn leader_that_a_majority_cannot_reach_gives_way() {
    run_seeded(|| {
        // In the last case, one follower still connects to the leader.
        for (nodes, blocked, action) in [
            (3, 2, Action::Drop),
            (3, 2, Action::Reject),
            (5, 4, Action::Drop),
            (5, 3, Action::Reject),
        ] {
            let mut cluster = Cluster::start(nodes, name);
            let (term, leader) = cluster.leadership();
            let followers = followers(&cluster, nodes);

            block(&followers[..blocked], leader, action);

            assert!(
                cluster.all_grant_within(&followers[..blocked], FIREWALL_PAUSE_MAX),
                "I10: a connected majority with working disks granted nothing: {nodes} nodes, {action:?}"
            );
            assert_eq!(cluster.leadership().0, term + 1);
        }
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn former_leader_reports_its_successor_and_names_the_cause() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let former = cluster.leader();
        let followers = followers(&cluster, 3);
        // The former leader's last heartbeats then arrive while its successor is still a candidate.
        for follower in &followers {
            let database = &cluster.disk(*follower).database;
            database.set_sync_time(Duration::from_millis(60));
        }

        block(&followers, former, Action::Reject);
        cluster.run_idle_ms(SETTLE_MS);

        let client = workers::client([former].into_iter());
        let status = cluster.run_client(async move { client.cluster().await.unwrap() });
        assert_ne!(cluster.leader(), former);
        assert_eq!(status.leader, Some(cluster.leader()));
        for (method, path) in [(Method::GET, "/readyz"), (Method::POST, LEASE)] {
            let (status, body) = request(&mut cluster, former, method, path);
            assert_eq!(status, 503, "{body}");
            assert!(
                body.contains("the leader cannot connect to this node"),
                "{body}"
            );
        }
    });
}

/// The new leader can still connect to the preferred node, which in turn reaches all others.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn preferred_node_regains_leadership_only_when_a_majority_reaches_it() {
    run_seeded(|| {
        let mut cluster = Cluster::start(5, name);
        let preferred = cluster.leader();
        let followers = followers(&cluster, 5);
        let successor = followers[0];
        let operator = workers::client([preferred].into_iter());
        cluster.run_client(async move { operator.transfer_leader(Some(successor)).await.unwrap() });
        let leadership = cluster.leadership();

        block(&followers[1..], preferred, Action::Reject);
        cluster.board.consensus(preferred).transfer.set_priority(9);

        cluster.run_idle_ms(PRIORITY_MS);
        assert_eq!(cluster.leadership(), leadership);
        firewall::clear();
        cluster.run_idle_ms(PRIORITY_MS);
        assert_eq!(cluster.leader(), preferred);
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn follower_that_cannot_reach_the_leader_names_the_cause_and_keeps_the_leader() {
    run_seeded(|| {
        for action in [Action::Drop, Action::Reject] {
            let mut cluster = Cluster::start(3, name);
            let (term, leader) = cluster.leadership();
            let follower = followers(&cluster, 3)[0];

            block(&[follower], leader, action);
            cluster.run_idle_ms(SETTLE_MS);

            for (method, path) in [
                (Method::GET, "/readyz"),
                (Method::GET, "/v1/sequences/photos?timeout=100ms"),
                (Method::POST, LEASE),
            ] {
                let (status, body) = request(&mut cluster, follower, method, path);
                assert_eq!(status, 503, "{body}");
                assert!(body.contains("cannot connect to the leader"), "{body}");
            }
            let failures = [PeerConnectionFailureBody {
                node: leader,
                unreachable_from: vec![follower],
            }];
            for node in 1..=3 {
                assert_eq!(connection_failures(&mut cluster, node), failures);
            }

            firewall::clear();
            assert!(cluster.all_grant_within(&[follower], RECONNECT_TIME));
            assert_eq!(
                request(&mut cluster, follower, Method::GET, "/readyz").0,
                200
            );
            assert_eq!(cluster.leadership(), (term, leader));
        }
    });
}

/// A firewall whose connection table is full behaves in this way.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn leader_change_needs_no_new_connection() {
    run_seeded(|| {
        for nodes in [3, 5] {
            let mut cluster = Cluster::start(nodes, name);
            let (term, leader) = cluster.leadership();
            let followers = followers(&cluster, nodes);
            for to in 1..=nodes {
                block(&followers, to, Action::DropNew);
            }

            cluster.board.record_stopped(leader);
            cluster.kill(name(leader));

            assert!(cluster.all_grant_within(&followers, RECONNECT_TIME));
            assert_eq!(cluster.leadership().0, term + 1);
        }
    });
}

/// No other node could serve, and an attempt to replace the leader would interrupt its own clients.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn unreachable_leader_keeps_granting_if_no_voter_is_connected_to_a_majority() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let (term, leader) = cluster.leadership();
        let followers = followers(&cluster, 3);

        block(&followers, leader, Action::Reject);
        block(&followers[..1], followers[1], Action::Reject);

        for _ in 0..SETTLE_MS / 150 {
            assert!(cluster.all_grant_within(&[leader], Duration::from_millis(50)));
            cluster.run_idle_ms(130);
        }
        assert_eq!(cluster.leadership(), (term, leader));
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn transfer_to_a_voter_that_is_not_connected_to_a_majority_is_rejected() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let leadership = cluster.leadership();
        let (_, leader) = leadership;
        let followers = followers(&cluster, 3);
        let muted = followers[0];
        block(&[muted], leader, Action::Reject);
        block(&[muted], followers[1], Action::Reject);

        let operator = workers::client([leader].into_iter());
        let result = cluster.run_client(async move { operator.transfer_leader(Some(muted)).await });

        let error = result.unwrap_err().to_string();
        let reason = format!("node {muted} is not connected to a majority of the voters");
        assert!(error.contains(&reason), "{error}");
        assert_eq!(cluster.leadership(), leadership);
    });
}

/// A node that is down, and the leader's crash itself, must not look like a firewall.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn crashed_leader_is_not_reported_as_a_failed_connection() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let leader = cluster.leader();
        let follower = followers(&cluster, 3)[0];

        cluster.board.record_stopped(leader);
        cluster.kill(name(leader));

        for _ in 0..20 {
            let (_, readiness) = request(&mut cluster, follower, Method::GET, "/readyz");
            assert!(!readiness.contains("cannot connect"), "{readiness}");
        }
        cluster.run_idle_ms(SETTLE_MS);
        assert_eq!(connection_failures(&mut cluster, follower), []);
    });
}
