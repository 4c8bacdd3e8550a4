//! The health that a node reports before its peers have replied. All times are simulated.

use std::time::Duration;

use highwater_common::health::Members;
use highwater_common::wire::{ClusterBody, HealthProblemKind, HealthVerdict};
use reqwest::Method;

use super::failover::Cluster;
use super::machine::name;
use super::processes::run_seeded;
use super::unreachable::{followers, request};
use super::workers;

const ROUND_TRIP: Duration = Duration::from_millis(60);
/// Longer than the nodes take to poll each other, and to lose contact with a dead node.
const POLL_MS: u64 = 3_000;

/// The timeout is shorter than a round trip, so every reply is late.
fn hurried_status(cluster: &mut Cluster, node: u64) -> ClusterBody {
    let (code, body) = request(cluster, node, Method::GET, "/v1/cluster?timeout=20ms");
    assert_eq!(code, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn late_replies_leave_the_cluster_healthy_and_hide_no_dead_node() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let leader = cluster.leader();
        let followers = followers(&cluster, 3);
        let observers = [leader, followers[0]];
        let other = followers[1];
        cluster.set_round_trip(3, ROUND_TRIP);
        cluster.run_idle_ms(POLL_MS);

        for node in observers {
            let status = hurried_status(&mut cluster, node);

            assert_eq!(status.leader, Some(leader), "{status:?}");
            assert_eq!(
                status.health().unwrap().verdict,
                HealthVerdict::Healthy,
                "{status:?}"
            );
            assert_eq!(status.tolerates_loss_of, Some(1));
            // A decision still needs the replies.
            assert!(!Members::listed(&status.members).voters().has_quorum());
            assert!(!Members::of(&status).voters().can_lose(followers[0]));
        }

        cluster.board.record_stopped(other);
        cluster.kill(name(other));
        cluster.run_idle_ms(POLL_MS);

        for node in observers {
            let health = hurried_status(&mut cluster, node).health.unwrap();

            assert_eq!(health.verdict, HealthVerdict::Degraded, "{health:?}");
            assert!(health.has(HealthProblemKind::Unreachable), "{health:?}");
            assert_eq!(health.tolerates_loss_of, Some(0));
        }
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn follower_exports_no_outage_until_it_has_polled_a_new_leader() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let operator = workers::client([cluster.leader()].into_iter());
        let followers = followers(&cluster, 3);
        let (successor, observer) = (followers[0], followers[1]);
        cluster.run_idle_ms(POLL_MS);
        let has_verdict = |cluster: &mut Cluster, verdict: &str| {
            let (_, metrics) = request(cluster, observer, Method::GET, "/metrics");
            metrics.contains(&format!("highwater_health{{verdict=\"{verdict}\"}} 1"))
        };

        cluster.run_client(async move { operator.transfer_leader(Some(successor)).await.unwrap() });

        assert!(cluster.all_grant_within(&[observer], Duration::from_millis(POLL_MS)));
        assert!(!has_verdict(&mut cluster, "unavailable"));
        cluster.run_idle_ms(POLL_MS);
        assert!(has_verdict(&mut cluster, "healthy"));
    });
}
