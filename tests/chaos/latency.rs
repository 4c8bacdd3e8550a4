//! Tests that a cluster with default settings forms, keeps its leader and fails over on a slow
//! network and with slow disks.

use std::time::Duration;

use highwater::chaos::{ClusterSize, DiskAction, DiskFault, FaultyDisk, FlowFault, LocalCluster};

use crate::faulty_disks::with_faulty_disks;
use crate::support::recorded_load::RecordedLoad;
use crate::support::wait::wait_until;
use crate::test_cluster::TestCluster;

const ROUND_TRIP: Duration = Duration::from_millis(200);
const SLOW_FSYNC: DiskFault<'_> = DiskFault {
    call: "fsync,fdatasync",
    path: "node-",
    nth: 1,
    action: DiskAction::Slow(250),
};
/// The number of clusters that [`assert_keeps_leader`] tries.
const ATTEMPTS: u32 = 3;
const WARNING: &str = "latency is close to --election-timeout-ms";

/// Starts three nodes with this round trip between them. Returns the control of their disks too.
async fn start(round_trip: Duration) -> (TestCluster, FaultyDisk) {
    let directory = tempfile::tempdir().unwrap();
    let (program, disks) = with_faulty_disks(directory.path());
    let cluster = LocalCluster::create_with_network(directory.path(), ClusterSize::Three, program);
    let cluster = cluster.await.unwrap();
    cluster
        .network()
        .unwrap()
        .set_all(FlowFault::Delay(round_trip / 2));
    (TestCluster::start(cluster, directory).await, disks)
}

/// Waits until every node has extended its timeouts.
async fn wait_until_adapted(fixture: &TestCluster) {
    let has_warned = |node| fixture.log_of(node).contains(WARNING);
    wait_until("every node warns", async || (1..=3).all(has_warned)).await;
}

/// Runs `work` on a distant cluster and checks that it causes no election. Returns the cluster and
/// the result of `work`.
///
/// A busy machine can cause an unrelated election, so this function then starts over with a new
/// cluster. Timeouts that are too short for the latency fail every attempt.
async fn assert_keeps_leader<T>(
    work: impl AsyncFn(&TestCluster, &FaultyDisk) -> T,
) -> (TestCluster, T) {
    for _ in 0..ATTEMPTS {
        let (fixture, disks) = start(ROUND_TRIP).await;
        wait_until_adapted(&fixture).await;
        let term = async || fixture.client().cluster().await.unwrap().term;
        let before = term().await;
        let result = work(&fixture, &disks).await;
        if term().await == before {
            return (fixture, result);
        }
    }
    panic!("an election took place in each of {ATTEMPTS} attempts");
}

/// Kills the leader, and checks that the other nodes grant and log the new leader. Then restarts
/// the node and checks the whole history.
async fn assert_fails_over(mut fixture: TestCluster, load: RecordedLoad) {
    let leader = fixture.leader().await;
    let changes =
        |fixture: &TestCluster, node| fixture.log_of(node).matches("leader changed").count();
    let others: Vec<_> = (1..=3).filter(|node| *node != leader).collect();
    let before: Vec<_> = others.iter().map(|node| changes(&fixture, *node)).collect();

    fixture.cluster.kill(&[leader]).await.unwrap();

    for (node, before) in others.into_iter().zip(before) {
        load.lease_at(&fixture, node).await;
        assert!(
            before < changes(&fixture, node),
            "node {node} did not log the new leader"
        );
    }
    fixture.cluster.start(&[leader]).unwrap();
    load.lease_at(&fixture, leader).await;
    load.stop_and_check(&fixture).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn distant_idle_cluster_keeps_its_leader_transfers_it_and_fails_over() {
    // Each status query takes at least one round trip, and writes nothing.
    let (mut fixture, ()) = assert_keeps_leader(async |fixture, _disks| {
        for _ in 0..15 {
            fixture.client().cluster().await.unwrap();
        }
    })
    .await;

    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let metrics = http.get(format!("{}/metrics", fixture.url(1))).send().await;
    let metrics = metrics.unwrap().text().await.unwrap();
    assert!(
        metrics.contains("highwater_peer_round_trip_seconds{peer=\"2\"} "),
        "{metrics}"
    );
    let successor = fixture.leader().await % 3 + 1;
    fixture.wait_for_transfer_to(successor).await;
    let load = RecordedLoad::at_each(&fixture, 1);
    assert_fails_over(fixture, load).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn distant_cluster_with_slow_disks_keeps_its_leader_under_load_and_fails_over() {
    let (fixture, load) = assert_keeps_leader(async |fixture, disks| {
        let load = RecordedLoad::at_each(fixture, 2);
        disks.plant(SLOW_FSYNC).unwrap();
        load.wait_until_granted(30).await;
        load
    })
    .await;

    assert_fails_over(fixture, load).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn election_succeeds_on_disks_that_became_slow_while_idle() {
    let (fixture, disks) = start(Duration::ZERO).await;

    disks.plant(SLOW_FSYNC).unwrap();

    let load = RecordedLoad::at_each(&fixture, 0);
    assert_fails_over(fixture, load).await;
}
