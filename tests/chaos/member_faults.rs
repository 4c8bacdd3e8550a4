//! Tests membership changes during faults. An acknowledged change must take effect and persist.

use std::path::Path;
use std::time::Duration;

use futures::future::{Either, join_all, select};
use highwater::chaos::{ClusterSize, Connection};
use highwater::client::{Client, Members};
use highwater::wire::MemberRole;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::process::Command;

use crate::members::{wait_a_moment, wait_until_done, wait_until_moved};
use crate::support::recorded_load::RecordedLoad;
use crate::support::settings::{program, setting};
use crate::support::timeouts::WAIT_TIMEOUT;
use crate::test_cluster::{TestCluster, wait_until_not_ready};

const SEED: u64 = 7;
const ROUNDS: u64 = 4;

/// Returns a client for `urls`. A node rejects a request that it cannot complete when 10% of the
/// deadline remains, so the deadline must leave enough time for the response on a busy machine.
fn client_of(urls: impl IntoIterator<Item = String>) -> Client {
    let nodes = Client::builder().nodes(urls);
    nodes.deadline(Duration::from_secs(8)).build().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_learner_is_not_promoted_even_if_caught_up() {
    let mut world = TestCluster::new().await;
    let node = world.cluster.join(WAIT_TIMEOUT).await.unwrap();
    world.all_ready().await;
    world.wait_for_convergence().await;
    world.cluster.kill(&[node]).await.unwrap();
    let client = client_of(world.cluster.urls_without(node));

    let error = client.members().promote(node).await.unwrap_err();

    let what = format!("node {node} cannot become a voter yet: it is unreachable");
    assert!(error.to_string().contains(&what), "{error}");
    assert_eq!(world.role(node).await, Some(MemberRole::Learner));
}

#[tokio::test(flavor = "multi_thread")]
async fn member_reconnects_after_it_and_the_leader_change_address() {
    let mut world = TestCluster::new().await;
    let (leader, node) = (world.add_voter().await, world.add_voter().await);
    world.all_ready().await;
    world.cluster.freeze(node, WAIT_TIMEOUT).await.unwrap();
    world.cluster.relocate(leader).await.unwrap();
    wait_until_moved(&world, leader, &world.url(leader)).await;
    let client = client_of(world.cluster.urls_without(node));
    let led = async |_: Members<'_>| client.transfer_leader(Some(leader)).await.map(|_| true);
    wait_until_done(&client, led).await;

    // Each of the two nodes now knows only the other's old address.
    world.cluster.relocate(node).await.unwrap();

    wait_until_moved(&world, node, &world.url(node)).await;
    world.all_ready().await;
    world.wait_for_convergence().await;
}

// Each old address now reaches the wrong node. The third node has entries that the other two lack,
// so neither can become leader, and it knows neither new address.
#[tokio::test(flavor = "multi_thread")]
async fn members_reconnect_after_swapping_addresses() {
    let mut world = TestCluster::new().await;
    let watched = RecordedLoad::at_each(&world, 1);
    watched.wait_until_granted(20).await;
    let third = world.leader().await;
    let (one, other) = (third % 3 + 1, (third + 1) % 3 + 1);
    for node in [one, other] {
        world.cluster.freeze(node, WAIT_TIMEOUT).await.unwrap();
    }
    let mut connection = Connection::open(&world.url(third)).await.unwrap();
    // Do not use a lease here: the history could not account for its values.
    let path = "/v1/sequences/other?timeout=200ms";
    let answer = connection.ask("PUT", path, "").await.unwrap();
    assert_ne!(answer.status, 201, "the entry must not commit");

    world.cluster.swap_addresses(one, other).await.unwrap();

    for node in [one, other] {
        wait_until_moved(&world, node, &world.url(node)).await;
    }
    world.all_ready().await;
    watched.wait_until_granted(20).await;
    watched.stop_and_check(&world).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_removed_while_paused_exits_on_resume() {
    let mut world = TestCluster::stable().await;
    let node = world.cluster.join(WAIT_TIMEOUT).await.unwrap();
    world.all_ready().await;
    world.cluster.freeze(node, WAIT_TIMEOUT).await.unwrap();
    let client = client_of(world.cluster.urls_without(node));

    let removed = wait_until_done(&client, async |members| members.remove(node).await).await;

    assert!(removed);
    assert_eq!(client.members().list().await.unwrap().len(), 3);
    world.cluster.thaw(node).unwrap();
    world.expect_removed_exit(node).await;
}

/// Returns whether the last vote in a stopped node's data directory is committed, meaning that its
/// candidate became leader.
async fn has_voted_for_a_leader(data_dir: &Path) -> bool {
    let inspect = Command::new(program().path)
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
async fn node_removed_while_partitioned_exits_without_starting_a_term() {
    let mut world = TestCluster::with_network(ClusterSize::Three).await;
    let watched = RecordedLoad::at_each(&world, 1);
    watched.wait_until_granted(20).await;
    // Use a follower. A partitioned leader would still consider itself leader.
    let gone = world.leader().await % 3 + 1;
    let others = [gone % 3 + 1, (gone + 1) % 3 + 1];
    world.network().split(&[&[gone], &others]);
    let client = client_of(world.cluster.urls_without(gone));
    wait_until_done(&client, async |members| members.remove(gone).await).await;
    // Wait until the node has lost its leader and would start an election.
    wait_until_not_ready(&world.url(gone)).await;
    watched.wait_until_granted(50).await;
    let data_dir = world.cluster.data_dir(gone).unwrap().to_owned();

    world.network().heal();

    world.expect_removed_exit(gone).await;
    assert!(
        has_voted_for_a_leader(&data_dir).await,
        "the node must not start a new term"
    );
    let refused =
        format!("peer rejected peer={gone} error=node {gone} was removed from the cluster");
    let logs = others.map(|node| world.log_of(node));
    assert!(logs.iter().any(|log| log.contains(&refused)), "{logs:?}");
    watched.stop_and_check(&world).await;
}

/// Promotes and demotes a node repeatedly. No other client changes this node, so repeating a change
/// must be a no-op.
async fn promote_and_demote(client: Client, node: u64, rounds: u64) {
    for _ in 0..rounds {
        let promote = async |members: Members<'_>| members.promote(node).await;
        wait_until_done(&client, promote).await;
        assert!(
            !wait_until_done(&client, promote).await,
            "{node} is already a voter"
        );
        let demote = async |members: Members<'_>| members.demote(node).await;
        wait_until_done(&client, demote).await;
        assert!(
            !wait_until_done(&client, demote).await,
            "{node} is already a learner"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_membership_changes_persist_across_node_failures() {
    let seed = setting("MEMBER_SEED").unwrap_or(SEED);
    let rounds = setting("MEMBER_ROUNDS").unwrap_or(ROUNDS);
    eprintln!("seed {seed}");
    let mut chance = StdRng::seed_from_u64(seed);
    let mut world = TestCluster::new().await;
    let changed = [
        world.cluster.join(WAIT_TIMEOUT).await.unwrap(),
        world.cluster.join(WAIT_TIMEOUT).await.unwrap(),
    ];
    world.all_ready().await;
    let watched = RecordedLoad::at_each(&world, 1);
    let changes = changed.map(|node| promote_and_demote(world.client(), node, rounds));
    let mut changes = Box::pin(join_all(changes));

    let mut done = false;
    while !done {
        let troubles = async {
            let stands_still = world.leader().await;
            world
                .cluster
                .freeze(stands_still, WAIT_TIMEOUT)
                .await
                .unwrap();
            for _ in 0..8 {
                wait_a_moment(&mut chance).await;
            }
            world.cluster.thaw(stands_still).unwrap();
            let dies = *world.cluster.ids().choose(&mut chance).unwrap();
            world.cluster.kill(&[dies]).await.unwrap();
            world.cluster.start(&[dies]).unwrap();
            world.all_ready().await;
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

    world.wait_for_convergence().await;
    watched.stop_and_check(&world).await;
}
