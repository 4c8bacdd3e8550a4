//! Tests membership changes during faults. An acknowledged change must take effect and persist.

use std::path::Path;

use futures::future::{Either, join_all, select};
use highwater::chaos::{ClusterSize, Connection};
use highwater::client::{Client, Members};
use highwater::wire::MemberRole;
use highwater_common::isolation::isolated_command;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::process::Command;

use crate::members::{wait_a_moment, wait_until_done, wait_until_moved};
use crate::support::client::client_builder;
use crate::support::recorded_load::RecordedLoad;
use crate::support::settings::{program, setting};
use crate::support::stable_leader::with_stable_leader;
use crate::support::timeouts::WAIT_TIMEOUT;
use crate::test_cluster::{TestCluster, wait_until_not_ready};

const SEED: u64 = 7;
const ROUNDS: u64 = 4;

fn client_of(urls: impl IntoIterator<Item = String>) -> Client {
    client_builder(urls).build().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn dead_learner_is_not_promoted_even_if_caught_up() {
    let mut fixture = TestCluster::new().await;
    let node = fixture.cluster.join(WAIT_TIMEOUT).await.unwrap();
    fixture.all_ready().await;
    fixture.wait_for_convergence().await;
    fixture.cluster.kill(&[node]).await.unwrap();

    let reason = fixture.rejected_promotion(node).await;

    assert!(reason.starts_with("it is unreachable"), "{reason}");
    assert_eq!(fixture.role(node).await, Some(MemberRole::Learner));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn member_reconnects_after_it_and_the_leader_change_address() {
    let mut fixture = TestCluster::with_elections().await;
    let leader = fixture.add_voter().await;
    let node = fixture.add_voter().await;
    fixture.all_ready().await;
    fixture.cluster.freeze(node, WAIT_TIMEOUT).await.unwrap();
    fixture.cluster.relocate(leader).await.unwrap();
    wait_until_moved(&fixture, leader, &fixture.url(leader)).await;
    let client = client_of(fixture.cluster.urls_without(node));
    let led = async |_: Members<'_>| client.transfer_leader(Some(leader)).await.map(|_| true);
    wait_until_done(&client, led).await;

    // Each of the two nodes now knows only the other's old address.
    fixture.cluster.relocate(node).await.unwrap();

    wait_until_moved(&fixture, node, &fixture.url(node)).await;
    fixture.all_ready().await;
    fixture.wait_for_convergence().await;
}

// Each old address now reaches the wrong node. The third node has entries that the other two lack,
// so neither can become leader, and it knows neither new address.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn members_reconnect_after_swapping_addresses() {
    let mut fixture = TestCluster::with_elections().await;
    let watched = RecordedLoad::at_each(&fixture, 1);
    watched.wait_until_granted(20).await;
    let third = fixture.leader().await;
    let one = third % 3 + 1;
    let other = (third + 1) % 3 + 1;
    for node in [one, other] {
        fixture.cluster.freeze(node, WAIT_TIMEOUT).await.unwrap();
    }
    let mut connection = Connection::open(&fixture.url(third)).await.unwrap();
    // Do not use a lease here: the history could not account for its values.
    let path = "/v1/sequences/other?timeout=200ms";
    let answer = connection.ask("PUT", path, "").await.unwrap();
    assert_ne!(answer.status, 201, "the entry must not commit");

    fixture.cluster.swap_addresses(one, other).await.unwrap();

    for node in [one, other] {
        wait_until_moved(&fixture, node, &fixture.url(node)).await;
    }
    fixture.all_ready().await;
    watched.wait_until_granted(20).await;
    watched.stop_and_check(&fixture).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn learner_removed_while_paused_exits_on_resume() {
    let mut fixture = TestCluster::new().await;
    let node = fixture.cluster.join(WAIT_TIMEOUT).await.unwrap();
    fixture.all_ready().await;
    fixture.cluster.freeze(node, WAIT_TIMEOUT).await.unwrap();
    let client = client_of(fixture.cluster.urls_without(node));

    let removed = wait_until_done(&client, async |members| members.remove(node).await).await;

    assert!(removed);
    assert_eq!(client.members().list().await.unwrap().len(), 3);
    fixture.cluster.thaw(node).unwrap();
    fixture.expect_removed_exit(node).await;
}

/// Returns whether the last vote in a stopped node's data directory is committed, meaning that its
/// candidate became leader.
async fn has_voted_for_a_leader(data_dir: &Path) -> bool {
    let inspect = Command::from(isolated_command(program().path))
        .args(["inspect", "--json"])
        .arg(data_dir)
        .output();
    let output = inspect.await.unwrap();
    let reported: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    reported["vote"]["committed"].as_bool().unwrap()
}

// Raft dissertation, section 4.2.3: a node that does not know it was removed would start elections
// in ever higher terms.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn node_removed_while_partitioned_exits_without_starting_a_term() {
    // An election in progress at the time of the partition would leave an uncommitted vote.
    let stable = with_stable_leader(program());
    let mut fixture = TestCluster::with_network_and(ClusterSize::Three, stable, &[]).await;
    let watched = RecordedLoad::at_each(&fixture, 1);
    watched.wait_until_granted(20).await;
    // Use a follower. A partitioned leader would still consider itself leader.
    let gone = fixture.leader().await % 3 + 1;
    let others = [gone % 3 + 1, (gone + 1) % 3 + 1];
    fixture.network().split(&[&[gone], &others]);
    let client = client_of(fixture.cluster.urls_without(gone));
    wait_until_done(&client, async |members| members.remove(gone).await).await;
    // Wait until the node has lost its leader and would start an election.
    wait_until_not_ready(&fixture.url(gone)).await;
    watched.wait_until_granted(50).await;
    let data_dir = fixture.cluster.data_dir(gone).unwrap().to_owned();

    fixture.network().heal();

    fixture.expect_removed_exit(gone).await;
    assert!(
        has_voted_for_a_leader(&data_dir).await,
        "the node must not start a new term"
    );
    let refused =
        format!("peer rejected peer={gone} error=node {gone} was removed from the cluster");
    let logs = others.map(|node| fixture.log_of(node));
    assert!(logs.iter().any(|log| log.contains(&refused)), "{logs:?}");
    watched.stop_and_check(&fixture).await;
}

/// Promotes and demotes a node repeatedly. No other client changes this node, so repeating a change
/// must be a no-op.
async fn promote_and_demote(client: Client, node: u64, rounds: u64) {
    for _ in 0..rounds {
        wait_until_done(&client, async |members| members.promote(node).await).await;
        assert!(
            !wait_until_done(&client, async |members| members.promote(node).await).await,
            "{node} is already a voter"
        );
        wait_until_done(&client, async |members| members.demote(node).await).await;
        assert!(
            !wait_until_done(&client, async |members| members.demote(node).await).await,
            "{node} is already a learner"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn concurrent_membership_changes_persist_across_node_failures() {
    let seed = setting("MEMBER_SEED").unwrap_or(SEED);
    let rounds = setting("MEMBER_ROUNDS").unwrap_or(ROUNDS);
    eprintln!("seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut fixture = TestCluster::with_elections().await;
    let changed = [
        fixture.cluster.join(WAIT_TIMEOUT).await.unwrap(),
        fixture.cluster.join(WAIT_TIMEOUT).await.unwrap(),
    ];
    fixture.all_ready().await;
    let watched = RecordedLoad::at_each(&fixture, 1);
    let changes = changed.map(|node| promote_and_demote(fixture.client(), node, rounds));
    let mut changes = Box::pin(join_all(changes));

    let mut done = false;
    while !done {
        let troubles = async {
            let stands_still = fixture.leader().await;
            fixture
                .cluster
                .freeze(stands_still, WAIT_TIMEOUT)
                .await
                .unwrap();
            for _ in 0..8 {
                wait_a_moment(&mut rng).await;
            }
            fixture.cluster.thaw(stands_still).unwrap();
            let dies = *fixture.cluster.ids().choose(&mut rng).unwrap();
            fixture.cluster.kill(&[dies]).await.unwrap();
            fixture.cluster.start(&[dies]).unwrap();
            fixture.all_ready().await;
            watched.wait_until_granted(20).await;
        };
        // Always finish the current round of faults, even if the membership changes complete first.
        match select(Box::pin(troubles), &mut changes).await {
            Either::Left(((), _)) => {}
            Either::Right((_, troubles)) => {
                troubles.await;
                done = true;
            }
        }
    }

    fixture.wait_for_convergence().await;
    watched.stop_and_check(&fixture).await;
}
