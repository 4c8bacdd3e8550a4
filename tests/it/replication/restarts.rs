//! Tests of restarts: no value is lost or granted twice, and every gap is explained by a lost
//! response.

use std::time::Instant;

use futures::future::join_all;
use highwater::chaos::ClusterSize;
use highwater::client::{Client, ClientError, Consistency, Grant};
use highwater::{RangeCount, SequenceName};

use crate::support::client::client_builder;
use crate::support::cluster::{
    self, FAST_ELECTIONS, WAIT_TIMEOUT, program, rounds, start_cluster,
    three_nodes_with_fast_elections, wait_for_convergence,
};

/// The result of a lease that was retried until it succeeded.
struct RetriedLease {
    grant: Grant,
    /// The number of values that earlier attempts with unknown outcomes may have taken.
    lost: u64,
}

/// Retries a lease across leader changes until it is granted.
async fn wait_for_grant(client: &Client, sequence: &SequenceName, count: u32) -> RetriedLease {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut lost = 0;
    loop {
        match client.lease(sequence, RangeCount::constant(count)).await {
            Ok(grant) => return RetriedLease { grant, lost },
            Err(ClientError::Unknown { .. }) => lost += u64::from(count),
            Err(ClientError::Unavailable { .. }) => {}
            Err(refused @ (ClientError::Refused { .. } | ClientError::Fenced { .. })) => {
                panic!("{refused}")
            }
        }
        assert!(
            Instant::now() < deadline,
            "no lease was granted before the deadline"
        );
    }
}

// A restart skips no value.
#[tokio::test]
#[ignore = "tests gaps: run scripts/test-release"]
async fn idle_cluster_crash_leaves_no_gap() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with_fast_elections(directory.path()).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let first = wait_for_grant(&cluster::client(&cluster), &sequence, 3).await;
    let mut high = first.grant.last();

    for round in 1..=rounds("HIGHWATER_TEST_KILLS", 20) {
        cluster.kill(&[1, 2, 3]).await.unwrap();
        cluster.start_all().unwrap();
        cluster.all_ready(WAIT_TIMEOUT).await.unwrap();

        // Use a new client, which has no connections to the killed processes.
        let client = cluster::client(&cluster);
        let RetriedLease { grant, lost } = wait_for_grant(&client, &sequence, 1).await;

        assert!(
            high < grant.first() && grant.first() <= high + 1 + lost,
            "round {round}: {} after {high}, and {lost} may be lost",
            grant.first()
        );
        high = grant.last();
    }
}

// A graceful shutdown loses nothing, whatever the cluster size.
#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn sequence_continues_after_graceful_shutdown() {
    for size in [ClusterSize::One, ClusterSize::Three] {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = start_cluster(directory.path(), size, program(), &[FAST_ELECTIONS]).await;
        let sequence = cluster::create_sequence(&cluster, "p").await;
        let client = cluster::client(&cluster);
        let mut high = wait_for_grant(&client, &sequence, 10).await.grant.last();

        for _ in 0..2 {
            let ended = cluster.terminate_all(WAIT_TIMEOUT).await.unwrap();
            assert!(ended.iter().all(|status| status.success()), "{ended:?}");
            cluster.start_all().unwrap();
            cluster.all_ready(WAIT_TIMEOUT).await.unwrap();

            let RetriedLease { grant, lost } = wait_for_grant(&client, &sequence, 10).await;

            assert!(
                high < grant.first() && grant.first() <= high + 1 + lost,
                "{size:?}: {} after {high}, and {lost} may be lost",
                grant.first()
            );
            high = grant.last();
        }
    }
}

// No entry is applied twice, and an idle sequence keeps its mark.
#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn rolling_restarts_apply_nothing_twice_and_keep_idle_marks() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with_fast_elections(directory.path()).await;
    let busy = cluster::create_sequence(&cluster, "busy").await;
    let idle = cluster::create_sequence(&cluster, "idle").await;
    let client = cluster::client(&cluster);
    let before = wait_for_grant(&client, &idle, 7).await;
    let rounds = rounds("HIGHWATER_TEST_RESTARTS", 2);
    let counts: Vec<u32> = (1..=1_000).collect();

    let mut sum = 0;
    let mut lost = 0;
    let share = counts.len().div_ceil(usize::try_from(rounds).unwrap());
    for (round, counts) in counts.chunks(share).enumerate() {
        for node in cluster.ids() {
            // Restart one node at a time. Rounds alternate between SIGTERM and SIGKILL.
            if round % 2 == 0 {
                let ended = cluster.terminate(&[node], WAIT_TIMEOUT).await.unwrap();
                assert!(ended.iter().all(|status| status.success()), "{ended:?}");
            } else {
                cluster.kill(&[node]).await.unwrap();
            }
            cluster.start(&[node]).unwrap();
            cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
        }
        for counts in counts.chunks(4) {
            let leases = counts
                .iter()
                .map(|count| wait_for_grant(&client, &busy, *count));
            for granted in join_all(leases).await {
                sum += u64::from(granted.grant.count());
                lost += granted.lost;
            }
        }
    }

    assert_eq!(sum, 500_500);
    wait_for_convergence(&cluster.urls()[0]).await;
    for url in cluster.urls() {
        let node = client_builder([url]).build().unwrap();
        for consistency in [Consistency::Local, Consistency::Linearizable] {
            let shown = node.reads(consistency).sequence(&busy).await.unwrap();
            let high = shown.high.unwrap().get().unwrap();
            assert!(
                sum <= high && high <= sum + lost,
                "{high}, {lost} may be lost"
            );
        }
    }
    let RetriedLease { grant, lost } = wait_for_grant(&client, &idle, 1).await;
    let next = before.grant.last() + 1;
    assert!(
        next <= grant.first() && grant.first() <= next + lost,
        "{} after {next}",
        grant.first()
    );
}
