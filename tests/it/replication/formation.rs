//! Tests of bootstrapping from a cluster file: three empty directories form one cluster, and a
//! wiped node never forms a second.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use highwater::RangeCount;
use highwater::chaos::{ClusterSize, LocalCluster};

use crate::support::cluster::{
    self, FAST_ELECTIONS, WAIT_TIMEOUT, program, send, three_nodes_with_fast_elections,
    wait_for_log, wait_for_node_exit,
};

/// Number of clusters to bootstrap. `HIGHWATER_TEST_FORMATIONS` overrides it.
const ROUNDS: u64 = 3;

/// Returns three nodes that the test starts in its own order. The first election may then fail.
fn create(directory: &Path) -> LocalCluster {
    let mut cluster = LocalCluster::create(directory, ClusterSize::Three, program()).unwrap();
    cluster.serve_with(&[FAST_ELECTIONS]);
    cluster
}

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
        let mut cluster = create(directory.path());

        cluster.start_all().unwrap();
        cluster.all_ready(WAIT_TIMEOUT).await.unwrap();

        assert_eq!(cluster_ids(&cluster).await.len(), 1);
    }
}

#[tokio::test]
async fn bootstrap_waits_for_all_members() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = create(directory.path());

    cluster.start(&[1, 2]).unwrap();
    wait_for_log(
        &cluster,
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
        let mut cluster = three_nodes_with_fast_elections(directory.path()).await;
        let sequence = cluster::create_sequence(&cluster, "p").await;
        let before = cluster::client(&cluster)
            .lease(&sequence, RangeCount::ONE)
            .await
            .unwrap();
        let formed = cluster_ids(&cluster).await;
        cluster.stop_all(WAIT_TIMEOUT).await.unwrap();
        fs::remove_dir_all(cluster.data_dir(wiped).unwrap()).unwrap();

        cluster.start(&[wiped]).unwrap();
        wait_for_log(&cluster, wiped, "waiting for a member to form the cluster").await;
        let others: Vec<u64> = cluster
            .ids()
            .into_iter()
            .filter(|id| *id != wiped)
            .collect();
        cluster.start(&others).unwrap();
        let exit = wait_for_node_exit(&mut cluster).await;
        assert_eq!(exit.node, wiped, "{exit:?}");
        let line = exit.last_line;
        assert!(
            line.contains(&format!("node {wiped} has lost its data: node ")),
            "{line}"
        );
        assert!(
            line.contains("put the original data directory back, or replace the node"),
            "{line}"
        );
        // The other two nodes are a quorum and stay available.
        let client = cluster::client(&cluster);
        let after = client.lease(&sequence, RangeCount::ONE).await.unwrap();
        assert_eq!(after.first(), before.last() + 1);
        assert!(formed.contains(after.cluster()));
    }
}
