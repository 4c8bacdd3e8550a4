//! Scripted networks that lose large packets, so that heartbeats and votes pass where entries do
//! not. All times are simulated.

use std::time::Duration;

use highwater_common::health::Members;
use highwater_common::wire::{ClusterBody, HealthProblemKind};
use reqwest::{Method, Request};

use super::failover::Cluster;
use super::firewall::{self, Action, Rule};
use super::machine::{name, url};
use super::processes::run_seeded;
use super::unreachable::{followers, request};
use super::{transport, workers};

/// A limit below a full packet, which the path check detects.
const SMALL_MTU: usize = 1_400;
/// A limit that only a large entry exceeds. It stands for any cause that no check detects.
const HIDDEN_LIMIT: usize = 3_000;
/// Longer than a leader takes to detect a stall and to give way.
const GIVE_WAY_TIME: Duration = Duration::from_secs(8);
/// Longer than a node takes to report a stall or a failed path.
const REPORT_MS: u64 = 10_000;
/// The time for which a fault must persist before a node warns about it.
const WARNING_MS: u64 = 15_000;

/// Loses the packets above `limit` between each node of `one` and each node of `other`.
fn limit_packets(one: &[u64], other: &[u64], limit: usize) {
    let action = Action::DropLarge(limit);
    for &one in one {
        for &other in other {
            let directions = [(one, other), (other, one)];
            firewall::block(&directions.map(|(from, to)| Rule { from, to, action }));
        }
    }
}

/// Makes the leader append an entry above both limits.
fn propose_large_entry(cluster: &mut Cluster) {
    let path = format!("{}/v1/leases?timeout=100ms", url(cluster.leader()));
    let mut request = Request::new(Method::POST, path.parse().unwrap());
    let leases = vec![r#"{"sequence": "photos"}"#; 200].join(",");
    *request.body_mut() = Some(format!("[{leases}]").into());
    let json = "application/json".parse().unwrap();
    request.headers_mut().insert("content-type", json);
    let status = cluster.run_client(async { transport::send(request).await.unwrap().status() });
    assert!(!status.is_client_error(), "{status}");
}

fn status_at(cluster: &mut Cluster, node: u64) -> ClusterBody {
    let client = workers::client([node].into_iter());
    cluster.run_client(async move { client.cluster().await.unwrap() })
}

fn assert_majority_takes_over(nodes: u64, beside_leader: usize, limit: usize) {
    let mut cluster = Cluster::start(nodes, name);
    let (term, leader) = cluster.leadership();
    let mut majority = followers(&cluster, nodes);
    // The highest ids are the first candidates.
    let mut minority = majority.split_off(majority.len() - beside_leader);
    minority.push(leader);

    limit_packets(&minority, &majority, limit);
    propose_large_entry(&mut cluster);

    assert!(
        cluster.all_grant_within(&majority, GIVE_WAY_TIME),
        "I10: a connected majority with working disks granted nothing: {nodes} nodes, limit {limit}"
    );
    let (new_term, new_leader) = cluster.leadership();
    assert!(
        majority.contains(&new_leader) && new_term == term + 1,
        "I10: a node that could not commit won an election"
    );
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn leader_that_cannot_commit_gives_way_whatever_the_cause() {
    run_seeded(|| {
        assert_majority_takes_over(3, 0, SMALL_MTU);
        assert_majority_takes_over(3, 0, HIDDEN_LIMIT);
        assert_majority_takes_over(5, 0, HIDDEN_LIMIT);
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn follower_with_the_longest_log_lets_a_connected_majority_go_first() {
    run_seeded(|| assert_majority_takes_over(5, 1, SMALL_MTU));
}

/// The periodic check alone would take 4 seconds to find the fault.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn node_checks_its_paths_early_while_its_entries_wait() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let leader = cluster.leader();
        let followers = followers(&cluster, 3);

        limit_packets(&[leader], &followers, SMALL_MTU);
        propose_large_entry(&mut cluster);

        assert!(cluster.all_grant_within(&followers, Duration::from_millis(4_500)));
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn preferred_node_that_could_not_commit_does_not_return_at_once() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let preferred = cluster.leader();
        let others = followers(&cluster, 3);
        cluster.board.consensus(preferred).transfer.set_priority(9);
        limit_packets(&[preferred], &others, HIDDEN_LIMIT);
        propose_large_entry(&mut cluster);
        assert!(cluster.all_grant_within(&others, GIVE_WAY_TIME));
        let leadership = cluster.leadership();

        cluster.run_idle_ms(15_000);
        assert_eq!(cluster.leadership(), leadership);
        cluster.run_idle_ms(25_000);
        assert_eq!(cluster.leader(), preferred);
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn follower_that_acknowledges_no_entries_is_unavailable_until_it_does() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let leadership = cluster.leadership();
        let (_, leader) = leadership;
        let stalled = followers(&cluster, 3)[0];

        limit_packets(&[leader], &[stalled], HIDDEN_LIMIT);
        propose_large_entry(&mut cluster);
        cluster.run_idle_ms(REPORT_MS);

        // Further entries would soon make the leader send a snapshot.
        cluster.pause_clients();
        for node in 1..=3 {
            let status = status_at(&mut cluster, node);
            assert_eq!(status.stalled_members, [stalled]);
            assert_eq!(status.tolerates_loss_of, Some(0));
            let (code, body) = request(&mut cluster, node, Method::GET, "/readyz");
            assert_eq!(code == 200, node != stalled, "{body}");
        }
        let operator = workers::client([leader].into_iter());
        let transfer = async move { operator.transfer_leader(Some(stalled)).await };
        let error = cluster.run_client(transfer).unwrap_err().to_string();
        assert!(error.contains("has stopped acknowledging"), "{error}");

        firewall::clear();
        cluster.run_idle_ms(500);
        assert!(status_at(&mut cluster, leader).stalled_members.is_empty());
        assert_eq!(
            request(&mut cluster, stalled, Method::GET, "/readyz").0,
            200
        );
        assert_eq!(cluster.leadership(), leadership);
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn follower_that_acknowledges_only_heartbeats_does_not_answer() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let leader = cluster.leader();
        let stalled = followers(&cluster, 3)[0];

        firewall::block(&[Rule {
            from: leader,
            to: stalled,
            action: Action::KeepHeartbeats,
        }]);
        propose_large_entry(&mut cluster);
        cluster.run_idle_ms(REPORT_MS);

        let health = status_at(&mut cluster, leader).health.unwrap();
        assert!(health.has(HealthProblemKind::Unreachable), "{health:?}");
        let (_, metrics) = request(&mut cluster, leader, Method::GET, "/metrics");
        let peers = cluster.board.consensus(leader).monitor.progress().peers;
        assert!(peers[&stalled.into()].is_heard_within(Duration::from_millis(100)));
        let line = format!("highwater_peer_answers{{peer=\"{stalled}\",role=\"follower\"}} 0");
        assert!(metrics.contains(&line), "{metrics}");
    });
}

/// No entry crosses the path between two followers until one of them leads.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn leader_cannot_be_spared_if_its_followers_lose_each_others_large_packets() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let leader = cluster.leader();
        let followers = followers(&cluster, 3);

        limit_packets(&followers[..1], &followers[1..], SMALL_MTU);
        cluster.run_idle_ms(REPORT_MS);

        let status = status_at(&mut cluster, leader);
        let voters = Members::of(&status).voters();
        let losable: Vec<u64> = (1..=3).filter(|id| voters.can_lose(*id)).collect();
        assert_eq!(losable, followers);
        assert_eq!(status.tolerates_loss_of, Some(0));

        cluster.run_idle_ms(WARNING_MS);
        let status = status_at(&mut cluster, leader);
        let warnings = status.host_warnings.iter();
        let warned: Vec<_> = warnings.map(|it| (it.node, it.source.as_str())).collect();
        assert_eq!(warned, [(followers[0], "mtu"), (followers[1], "mtu")]);
    });
}

/// Every path check fails, so no node is fit to lead.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn cluster_whose_entries_are_all_small_keeps_granting_and_electing() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let leadership = cluster.leadership();
        let (_, leader) = leadership;
        let followers = followers(&cluster, 3);

        limit_packets(&[1, 2, 3], &[1, 2, 3], SMALL_MTU);

        for _ in 0..REPORT_MS / 250 {
            assert!(cluster.all_grant_within(&[1, 2, 3], Duration::from_millis(50)));
            cluster.run_idle_ms(230);
        }
        assert_eq!(cluster.leadership(), leadership);
        let successor = followers[0];
        let operator = workers::client([leader].into_iter());
        cluster.run_client(async move { operator.transfer_leader(Some(successor)).await.unwrap() });

        cluster.board.record_stopped(successor);
        cluster.kill(name(successor));
        // No candidate waits for a better one.
        assert!(cluster.all_grant_within(&[leader, followers[1]], Duration::from_millis(200)));
    });
}
