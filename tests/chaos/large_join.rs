//! Tests that a new node joins a loaded cluster with many sequences, receives them in a snapshot,
//! and becomes a full member.
//!
//! The default table is small. `HIGHWATER_TEST_LARGE_SEQUENCES` enlarges it, and the test prints
//! the cost.

use std::time::{Duration, Instant};

use highwater::wire::{MemberBody, MemberRole};

use crate::large::print_memory;
use crate::members::wait_until_done;
use crate::snapshots::{create_sequences, wait_until_member};
use crate::support::recorded_load::RecordedLoad;
use crate::support::settings::setting;
use crate::test_cluster::{TestCluster, wait_until_ready};

/// The default number of sequences. An override may be at most the table's limit minus 1.
const SEQUENCES: usize = 20_000;
/// The default number of entries between snapshots. `HIGHWATER_TEST_LARGE_INTERVAL` overrides it.
const INTERVAL: u64 = 100;
/// A node that lags by at most this many entries has caught up.
const LAG_MAX: u64 = 16;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn new_node_installs_large_snapshot_then_votes_leads_and_restarts() {
    let interval = setting("LARGE_INTERVAL").unwrap_or(INTERVAL).to_string();
    let mut fixture = TestCluster::with(&["--auto-create", "--snapshot-entries", &interval]).await;
    let sequences = setting("LARGE_SEQUENCES").unwrap_or(SEQUENCES);
    create_sequences(&fixture.url(1), sequences).await;
    let watched = RecordedLoad::at_each(&fixture, 2);
    // Wait for a snapshot, so that the new node cannot catch up from the log alone.
    let leader = fixture.leader().await;
    wait_until_member(&fixture, leader, |leader| leader.snapshot_index.is_some()).await;

    let begun = Instant::now();
    let node = fixture
        .cluster
        .join(Duration::from_secs(600))
        .await
        .unwrap();
    let caught_up = |member: &MemberBody| member.lag.is_some_and(|lag| lag <= LAG_MAX);
    wait_until_member(&fixture, node, caught_up).await;
    eprintln!(
        "{sequences} sequences: caught up after {:?}",
        begun.elapsed()
    );
    print_memory(&fixture);
    assert_eq!(fixture.role(node).await, Some(MemberRole::Learner));
    assert!(fixture.log_of(node).contains("snapshot received"));
    let client = fixture.client();
    wait_until_done(&client, async |members| members.promote(node).await).await;
    let lost = fixture.leader().await;
    fixture.cluster.kill(&[lost]).await.unwrap();
    fixture.wait_for_transfer_to(node).await;
    watched.lease_at(&fixture, node).await;
    fixture.cluster.kill(&[node]).await.unwrap();
    let begun = Instant::now();
    fixture.cluster.start(&[node, lost]).unwrap();
    wait_until_ready(&fixture.url(node)).await;
    eprintln!("restarted within {:?}", begun.elapsed());
    fixture.all_ready().await;
    watched.lease_at(&fixture, node).await;

    watched.stop_and_check(&fixture).await;
}
