//! Tests of multi-node clusters: ordering across nodes, loss of quorum and graceful shutdown.

use std::process::ExitStatus;
use std::time::Duration;

use highwater::RangeCount;
use highwater::chaos::{ClusterSize, Connection, LocalCluster};
use highwater::wire::ProblemOutcome;
use highwater_common::isolation::enter_own_process_with_many_files;
use tokio::time::timeout;

use crate::support::cluster::{
    self, WAIT_TIMEOUT, program, send, start_cluster, three_nodes, three_nodes_with_fast_elections,
};
use crate::support::wait::wait_for;

// Range bounds are inclusive, and no value is skipped or granted twice.
#[tokio::test]
async fn leases_across_nodes_are_contiguous_and_ordered() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    let sequence = cluster::create_sequence(&cluster, "photos").await;
    let client = cluster::client(&cluster);

    let mut next = 1;
    let mut nodes = std::collections::BTreeSet::new();
    for count in [1, 2, 3, 7, 100, 4].into_iter().cycle().take(300) {
        let grant = client
            .lease(&sequence, RangeCount::constant(count))
            .await
            .unwrap();

        assert_eq!(grant.first(), next, "I2: ids are contiguous and in order");
        assert_eq!(grant.count(), count);
        next = grant.last() + 1;
        nodes.insert(grant.node());
    }

    assert_eq!(nodes.len(), 3, "every node served a lease");
}

// A burst of concurrent requests on a sequence that was never leased from.
#[tokio::test]
async fn concurrent_leases_are_all_granted_without_duplicates() {
    if !enter_own_process_with_many_files() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    let sequence = cluster::create_sequence(&cluster, "cold").await;
    let client = std::sync::Arc::new(cluster::client(&cluster));

    let mut leases = tokio::task::JoinSet::new();
    for _ in 0..1_000 {
        let client = std::sync::Arc::clone(&client);
        let sequence = sequence.clone();
        leases.spawn(async move { client.lease(&sequence, RangeCount::ONE).await });
    }
    let mut values: Vec<u64> = leases
        .join_all()
        .await
        .into_iter()
        .map(|grant| grant.unwrap().first())
        .collect();

    values.sort_unstable();
    assert_eq!(values, (1..=1_000).collect::<Vec<u64>>());
}

// Readiness reflects the loss of quorum, and there is no grant without a quorum (I11).
#[tokio::test]
async fn a_node_without_a_quorum_grants_nothing_until_the_others_return() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with_fast_elections(directory.path()).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let others: Vec<u64> = cluster
        .ids()
        .into_iter()
        .filter(|id| *id != leader)
        .collect();
    let url = cluster.urls().remove(usize::try_from(leader - 1).unwrap());
    let before = cluster::client(&cluster)
        .lease(&sequence, RangeCount::ONE)
        .await
        .unwrap();

    cluster.kill(&others).await.unwrap();
    let leases = format!("{url}/v1/sequences/p/leases?timeout=1s");
    let alone = send("POST", &leases, "", &[]).await;
    cluster::wait_for_readyz(&url, 503, "no leader\n").await;
    let later = send("POST", &leases, "", &[]).await;
    let read = send(
        "GET",
        &format!("{url}/v1/sequences/p?timeout=500ms"),
        "",
        &[],
    )
    .await;

    // The first lease may have been proposed while the node was still leader. Later ones never are.
    assert!([503, 504].contains(&alone.status), "{}", alone.text);
    assert_eq!(later.status, 503, "{}", later.text);
    assert_eq!(later.field("outcome"), "not_applied");
    assert_eq!(
        (read.status, read.field("code").as_str()),
        (503, "no_leader")
    );

    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    let after = cluster::client(&cluster)
        .lease(&sequence, RangeCount::ONE)
        .await
        .unwrap();
    assert!(before.last() < after.first(), "I1, I2");
    assert!(
        after.first() <= before.last() + 2,
        "only the lease with an unknown outcome may leave a gap"
    );
}

// A request that cannot have been proposed is reported as `not_applied`, never `unknown`, even
// among concurrent requests with different deadlines. It changes nothing (I5).
#[tokio::test]
async fn leader_without_quorum_rejects_leases_as_not_applied() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with_fast_elections(directory.path()).await;
    cluster::create_sequence(&cluster, "p").await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let others: Vec<u64> = cluster
        .ids()
        .into_iter()
        .filter(|id| *id != leader)
        .collect();
    let url = cluster.urls().remove(usize::try_from(leader - 1).unwrap());
    cluster.kill(&others).await.unwrap();
    cluster::wait_for_readyz(&url, 503, "no leader\n").await;

    let mut burst = tokio::task::JoinSet::new();
    for number in 0..60 {
        let timeout = 100 + number * 17;
        let leases = format!("{url}/v1/sequences/p/leases?timeout={timeout}ms");
        burst.spawn(async move { send("POST", &leases, "", &[]).await });
    }

    for answer in burst.join_all().await {
        assert_eq!(
            (answer.status, answer.field("code").as_str()),
            (503, "no_leader")
        );
        assert_eq!(answer.field("outcome"), "not_applied");
    }
}

// SIGTERM shuts a node down gracefully, with or without a quorum (databendlabs/openraft#1357).
#[tokio::test]
async fn graceful_shutdown_and_restart_leave_no_gap() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with_fast_elections(directory.path()).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let before = cluster::client(&cluster)
        .lease(&sequence, RangeCount::constant(5))
        .await
        .unwrap();

    let ended = cluster.terminate_all(WAIT_TIMEOUT).await.unwrap();

    assert!(ended.iter().all(|status| status.success()), "{ended:?}");
    for id in cluster.ids() {
        let log = std::fs::read_to_string(directory.path().join(format!("node-{id}.log"))).unwrap();
        assert!(!log.contains("ERROR"), "{log}");
    }
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    let after = cluster::client(&cluster)
        .lease(&sequence, RangeCount::ONE)
        .await
        .unwrap();
    assert_eq!(
        after.first(),
        before.last() + 1,
        "the sequence continues without a gap"
    );
}

#[tokio::test]
async fn five_nodes_serve_with_two_of_them_lost() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = start_cluster(directory.path(), ClusterSize::Five, program(), &[]).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let client = cluster::client(&cluster);
    let before = client
        .lease(&sequence, RangeCount::constant(3))
        .await
        .unwrap();
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();

    cluster.kill(&[leader, leader % 5 + 1]).await.unwrap();
    let after = wait_for(async || {
        // A lease that the killed leader may have received has an unknown outcome, and the client
        // does not retry it.
        match client.lease(&sequence, RangeCount::constant(3)).await {
            Ok(grant) => Ok(grant),
            Err(error) if error.outcome() == ProblemOutcome::Unknown => Err(error.to_string()),
            Err(error) => panic!("{error}"),
        }
    })
    .await;

    assert!(before.last() < after.first());
}

#[tokio::test]
async fn frozen_member_is_reported_unreachable() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let silent = leader % 3 + 1;
    cluster.freeze(silent, WAIT_TIMEOUT).await.unwrap();
    let url = cluster.urls().remove(usize::try_from(leader - 1).unwrap());

    let reachable = async || {
        let url = format!("{url}/v1/cluster?timeout=60s");
        let shown = send("GET", &url, "", &[]).await.json();
        let members = shown["members"].as_array().unwrap().clone();
        let of = |id| members.iter().find(|member| member["id"] == id).unwrap();
        (
            of(leader)["reachable"].clone(),
            of(silent)["reachable"].clone(),
        )
    };

    // The connection is still open, so only the timeout of the status query ends the wait.
    let shown = timeout(Duration::from_secs(15), reachable()).await;
    assert_eq!(
        shown.expect("the status query does not wait for the frozen member"),
        (true.into(), false.into())
    );
}

#[tokio::test]
async fn shutdown_does_not_wait_for_request_blocked_on_quorum() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with_fast_elections(directory.path()).await;
    cluster::create_sequence(&cluster, "p").await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
    cluster.kill(&others).await.unwrap();
    let url = cluster.urls().remove(usize::try_from(leader - 1).unwrap());
    let mut waiting = Connection::open(&url).await.unwrap();
    waiting.ask("GET", "/livez", "").await.unwrap();
    let lease = "/v1/sequences/p/leases?timeout=60s";
    waiting.send("POST", lease, "").await.unwrap();
    // Once this request returns, the lease above has arrived.
    assert_eq!(
        send("GET", &format!("{url}/livez"), "", &[]).await.status,
        200
    );

    let within = Duration::from_secs(30);
    let ended = cluster.terminate(&[leader], within).await;

    let ended = ended.expect("the node exits without waiting for the request");
    assert!(ended.iter().all(ExitStatus::success), "{ended:?}");
}

fn can_stop(cluster: &LocalCluster, node: &str) -> (i32, String) {
    let url = cluster.urls().join(",");
    let output =
        crate::support::cli::highwater(&["cluster", "status", "--can-stop", node, "--url", &url]);
    (output.exit, format!("{}{}", output.out, output.err))
}

#[tokio::test(flavor = "multi_thread")]
async fn can_stop_reports_whether_quorum_would_remain() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    cluster::wait_until_replicated(&cluster.urls()[0]).await;
    assert_eq!(can_stop(&cluster, "2").0, 0);
    assert_eq!(can_stop(&cluster, "9").0, 3);

    cluster.kill(&[3]).await.unwrap();
    cluster.leader(WAIT_TIMEOUT).await.unwrap();

    let (exit, text) = can_stop(&cluster, "2");
    assert_eq!(exit, 8, "{text}");
    let api = cluster.url(2).unwrap().replace("http://", "");
    let reason = "1 of 3 voters would remain, and a quorum needs 2; node 3 is unreachable";
    assert_eq!(
        text,
        format!("node 2 at {api} cannot be stopped: {reason}\n")
    );
    assert_eq!(can_stop(&cluster, "3").0, 0);
}
