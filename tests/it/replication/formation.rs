//! Tests of bootstrapping from a cluster file: three empty directories form one cluster, and a
//! wiped node never forms a second.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use highwater::RangeCount;
use highwater::chaos::{ClusterSize, HarnessError, LocalCluster};

use crate::support::cluster::{self, POLL_INTERVAL, WAIT_TIMEOUT, send, three_nodes};

/// Number of clusters to bootstrap. `HIGHWATER_TEST_FORMATIONS` overrides it.
const ROUNDS: u64 = 3;

async fn cluster_ids(cluster: &LocalCluster) -> BTreeSet<String> {
    let mut ids = BTreeSet::new();
    for url in cluster.urls() {
        ids.insert(
            send("GET", &format!("{url}/v1/cluster"), "", &[])
                .await
                .field("cluster"),
        );
    }
    ids
}

// Exactly one cluster forms, whichever node starts first.
#[tokio::test]
async fn concurrently_started_nodes_form_one_cluster() {
    for _ in 0..cluster::rounds("HIGHWATER_TEST_FORMATIONS", ROUNDS) {
        let directory = tempfile::tempdir().unwrap();
        let cluster = three_nodes(directory.path()).await;

        assert_eq!(cluster_ids(&cluster).await.len(), 1);
    }
}

#[tokio::test]
async fn bootstrap_waits_for_all_members() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster =
        LocalCluster::create(directory.path(), ClusterSize::Three, cluster::program()).unwrap();

    cluster.start(&[1, 2]).unwrap();
    wait_until_logged(
        directory.path(),
        1,
        "waiting for a member to form the cluster node=3",
    )
    .await;
    let early = send("GET", &format!("{}/readyz", cluster.urls()[0]), "", &[]).await;
    cluster.kill(&[1]).await.unwrap();
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();

    assert_eq!(early.status, 503);
    assert_eq!(cluster_ids(&cluster).await.len(), 1);
}

// The incarnation reveals a wiped node, whichever node starts first (databendlabs/openraft#2002).
#[tokio::test]
async fn wiped_node_exits_even_if_it_starts_first() {
    for wiped in [1, 3] {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = three_nodes(directory.path()).await;
        let sequence = cluster::create_sequence(&cluster, "p").await;
        let before = cluster::client(&cluster)
            .lease(&sequence, RangeCount::ONE)
            .await
            .unwrap();
        let formed = cluster_ids(&cluster).await;
        cluster.stop_all(WAIT_TIMEOUT).await.unwrap();
        fs::remove_dir_all(cluster.data_dir(wiped).unwrap()).unwrap();

        cluster.start(&[wiped]).unwrap();
        wait_until_logged(
            directory.path(),
            wiped,
            "waiting for a member to form the cluster",
        )
        .await;
        let others: Vec<u64> = cluster
            .ids()
            .into_iter()
            .filter(|id| *id != wiped)
            .collect();
        cluster.start(&others).unwrap();
        let refused = loop {
            match cluster.check_alive() {
                Ok(()) => tokio::task::yield_now().await,
                Err(error) => break error,
            }
        };

        assert!(
            matches!(refused, HarnessError::Died { node, .. } if node == wiped),
            "{refused}"
        );
        let line = refused.to_string();
        assert!(
            line.contains(&format!("node {wiped} has lost its data: node ")),
            "{line}"
        );
        assert!(
            line.contains("put the original data directory back, or replace the node"),
            "{line}"
        );
        // The other two nodes are a quorum and stay available.
        let after = loop {
            match cluster::client(&cluster)
                .lease(&sequence, RangeCount::ONE)
                .await
            {
                Ok(grant) => break grant,
                Err(error) => assert!(error.problem().is_none_or(|problem| problem.retryable)),
            }
        };
        assert_eq!(after.first(), before.last() + 1);
        assert!(formed.contains(after.cluster()));
    }
}

/// Waits until the node's log contains `text`.
async fn wait_until_logged(directory: &Path, node: u64, text: &str) {
    let log = directory.join(format!("node-{node}.log"));
    let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
    while !fs::read_to_string(&log).is_ok_and(|lines| lines.contains(text)) {
        assert!(
            std::time::Instant::now() < deadline,
            "node {node} never logged {text:?}"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
