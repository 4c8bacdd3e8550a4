//! Tests network partitions of various shapes. Nodes connected to a majority keep granting, the
//! others grant nothing (I11), and all guarantees hold.

use std::time::{Duration, Instant};

use highwater::chaos::{ClusterSize, FlowFault, Network, monotonic_ns};

use crate::pauses::Pauses;
use crate::support::recorded_load::RecordedLoad;
use crate::support::settings::setting;
use crate::test_cluster::{TestCluster, wait_until_not_ready};

/// Grants to wait for between two steps.
const GRANTS: u64 = 50;
/// Sequential leases at each available node during a partition. Workers keep sending requests to
/// the other nodes meanwhile.
const LEASES: u64 = 50;

/// A cluster whose network is partitioned while workers lease from all nodes.
struct Partitions {
    fixture: TestCluster,
    watched: RecordedLoad,
    /// Each node that was partitioned from the majority, with the start and end time.
    cut_off: Vec<(u64, (u64, u64))>,
    served_after: Pauses,
    unready_after: Pauses,
}

impl Partitions {
    async fn start(size: ClusterSize) -> Self {
        let fixture = TestCluster::with_network(size).await;
        let watched = RecordedLoad::at_each(&fixture, 2);
        Self {
            fixture,
            watched,
            cut_off: Vec::new(),
            served_after: Pauses::default(),
            unready_after: Pauses::default(),
        }
    }

    /// Returns the leader and the other nodes.
    async fn leader_and_others(&mut self) -> (u64, Vec<u64>) {
        self.fixture.all_ready().await;
        self.watched.wait_until_granted(GRANTS).await;
        let leader = self.fixture.leader().await;
        let others = self.fixture.cluster.ids();
        (
            leader,
            others.into_iter().filter(|id| *id != leader).collect(),
        )
    }

    /// Applies `broken` to the network, and checks that the nodes in `serve` grant and those in
    /// `mute` become unready. Then heals the network and checks that all nodes grant.
    async fn run_partition(&mut self, broken: impl FnOnce(&Network), serve: &[u64], mute: &[u64]) {
        let begun = Instant::now();
        broken(self.fixture.network());
        let begun_ns = monotonic_ns();
        let serves = async {
            for node in serve {
                self.watched.lease_at(&self.fixture, *node).await;
            }
            begun.elapsed()
        };
        let falls_silent = async {
            for node in mute {
                wait_until_not_ready(&self.fixture.url(*node)).await;
            }
            begun.elapsed()
        };
        let (served_after, unready_after) = tokio::join!(serves, falls_silent);
        if !serve.is_empty() {
            self.served_after.0.push(served_after);
        }
        if !mute.is_empty() {
            self.unready_after.0.push(unready_after);
        }
        let enough = begun + Duration::from_millis(setting("PARTITION_MS").unwrap_or(0));
        let mut leases = 0;
        while !serve.is_empty() && (leases < LEASES || Instant::now() < enough) {
            for node in serve {
                self.watched.lease_at(&self.fixture, *node).await;
            }
            leases += 1;
        }
        let healed_ns = monotonic_ns();
        self.fixture.network().heal();
        self.cut_off
            .extend(mute.iter().map(|node| (*node, (begun_ns, healed_ns))));
        self.fixture.all_ready().await;
        for node in self.fixture.cluster.ids() {
            self.watched.lease_at(&self.fixture, node).await;
        }
    }

    async fn check(self) {
        self.served_after.report(
            "network split: until each available node grants",
            "FAILOVER_SPLIT_LIMITS",
        );
        self.unready_after.report(
            "network split: until each other node reports not ready",
            "FAILOVER_UNREADY_LIMITS",
        );
        let seen = self.watched.stop_and_check(&self.fixture).await;
        for (node, time) in self.cut_off {
            assert_eq!(seen.granted_by(node, time), 0, "I11: node {node} granted");
        }
    }
}

// Clients keep sending requests to the partitioned leader and retry with their idempotency keys.
// Its unreplicated entries are truncated when it rejoins.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn partitioned_leader_grants_nothing_while_majority_continues() {
    let mut partitions = Partitions::start(ClusterSize::Three).await;
    let (leader, others) = partitions.leader_and_others().await;
    let split = |network: &Network| network.split(&[&[leader], &others]);

    partitions.run_partition(split, &others, &[leader]).await;

    partitions.check().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn partitioned_follower_does_not_disrupt_majority() {
    let mut partitions = Partitions::start(ClusterSize::Three).await;
    let (leader, others) = partitions.leader_and_others().await;
    let cut_off = others[0];
    let split = |network: &Network| network.split(&[&[cut_off], &[leader, others[1]]]);

    partitions
        .run_partition(split, &[leader, others[1]], &[cut_off])
        .await;

    partitions.check().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn leader_that_cannot_send_is_replaced() {
    let mut partitions = Partitions::start(ClusterSize::Three).await;
    let (leader, others) = partitions.leader_and_others().await;
    let unheard = |network: &Network| network.set_from(leader, FlowFault::Hold);

    partitions.run_partition(unheard, &others, &[leader]).await;

    partitions.check().await;
}

// The leader's heartbeats still arrive, so no election starts unless it stops sending them.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn leader_that_cannot_receive_is_replaced() {
    let mut partitions = Partitions::start(ClusterSize::Three).await;
    let (leader, others) = partitions.leader_and_others().await;
    let deaf = |network: &Network| network.set_to(leader, FlowFault::Hold);

    partitions.run_partition(deaf, &others, &[leader]).await;

    partitions.check().await;
}

// The follower requests votes but never receives the responses. The other nodes must keep
// granting.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "tests availability: run scripts/test-release"]
async fn one_way_partition_of_follower_does_not_disrupt_majority() {
    let mut partitions = Partitions::start(ClusterSize::Three).await;
    let (leader, others) = partitions.leader_and_others().await;
    let broken = others[0];
    let served = [leader, others[1]];
    let deaf = |network: &Network| network.set_to(broken, FlowFault::Hold);
    partitions.run_partition(deaf, &served, &[broken]).await;

    let unheard = |network: &Network| network.set_from(broken, FlowFault::Hold);
    partitions.run_partition(unheard, &served, &[]).await;

    partitions.check().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn bridge_node_of_two_majorities_stays_available() {
    let mut partitions = Partitions::start(ClusterSize::Five).await;
    let (leader, others) = partitions.leader_and_others().await;
    // First the leader is on one side of the bridge node, then it is the bridge node.
    let bridge = others[0];
    let near = others[1];
    let far = &others[2..];
    let leader_aside = |network: &Network| {
        network.split(&[&[leader, near, bridge], &[bridge, far[0], far[1]]]);
    };
    partitions.run_partition(leader_aside, &[bridge], &[]).await;

    let (bridge, others) = partitions.leader_and_others().await;
    let leader_on_it = |network: &Network| {
        let (left, right) = others.split_at(2);
        let with_bridge = |side: &[u64]| [side, &[bridge]].concat();
        network.split(&[&with_bridge(left), &with_bridge(right)]);
    };
    // All nodes are available, unless another leader was elected in the meantime.
    partitions.run_partition(leader_on_it, &[bridge], &[]).await;

    partitions.check().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn leader_without_a_quorum_releases_the_follower_that_a_majority_needs() {
    let mut partitions = Partitions::start(ClusterSize::Five).await;
    let (leader, others) = partitions.leader_and_others().await;
    let (majority, isolated) = others.split_at(3);
    let split = |network: &Network| network.split(&[&[leader, majority[0]], majority, isolated]);

    partitions.run_partition(split, majority, isolated).await;

    partitions.check().await;
}

// No node may report that it is ready while there is no majority.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn no_node_grants_without_majority_and_all_recover() {
    let mut partitions = Partitions::start(ClusterSize::Five).await;
    let (leader, others) = partitions.leader_and_others().await;
    let split = |network: &Network| {
        network.split(&[&[leader, others[0]], &others[1..3], &others[3..]]);
    };
    let all = partitions.fixture.cluster.ids();

    partitions.run_partition(split, &[], &all).await;

    partitions.check().await;
}
