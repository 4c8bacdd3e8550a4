//! Tests adding and removing members while workers lease and nodes are killed.
//!
//! By default the cluster grows and shrinks once. `HIGHWATER_TEST_MEMBER_ROUNDS` sets the number of
//! rounds and `HIGHWATER_TEST_MEMBER_SEED` the seed.

use std::time::{Duration, Instant};

use highwater::RangeCount;
use highwater::chaos::Connection;
use highwater::client::{Client, ClientError, Members};
use highwater::wire::{MemberBody, MemberRole, Problem};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use tokio::time::sleep;

use crate::support::client::client_builder;
use crate::support::recorded_load::RecordedLoad;
use crate::support::settings::setting;
use crate::support::timeouts::{POLL_INTERVAL, WAIT_TIMEOUT};
use crate::test_cluster::{TestCluster, p};

const SEED: u64 = 5;
const ROUNDS: u64 = 1;

/// Retries a membership request until it succeeds, since a killed node takes time to return.
/// Returns whether the successful request reported a change.
pub(crate) async fn wait_until_done(
    client: &Client,
    ask: impl AsyncFn(Members<'_>) -> Result<bool, ClientError>,
) -> bool {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match ask(client.members()).await {
            Ok(changed) => return changed,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Sleeps for a random time, so that the next fault lands in the middle of a membership change.
pub(crate) async fn wait_a_moment(rng: &mut StdRng) {
    sleep(Duration::from_millis(rng.random_range(0..60))).await;
}

impl TestCluster {
    async fn members(&self) -> Vec<MemberBody> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let listed = self.client().members().list().await;
            match listed {
                Ok(members) => return members,
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
        }
    }

    pub(crate) async fn role(&self, node: u64) -> Option<MemberRole> {
        let members = self.members().await;
        let found = members.into_iter().find(|member| member.id == node);
        found.map(|member| member.role)
    }

    /// Requests a promotion that the leader must reject because of the node, and returns the reason.
    /// The client library would retry it until its deadline.
    pub(crate) async fn rejected_promotion(&mut self, node: u64) -> String {
        let leader = self.leader().await;
        let mut connection = Connection::open(&self.url(leader)).await.unwrap();
        let path = format!("/v1/cluster/members/{node}/promote?timeout=2s");
        let response = connection.ask("POST", &path, "").await.unwrap();
        let problem: Problem = serde_json::from_slice(&response.body).unwrap();
        assert_eq!((problem.status, &*problem.code), (503, "not_caught_up"));
        let what = format!("node {node} cannot become a voter yet: ");
        let reason = problem.detail.strip_prefix(&what);
        reason.expect(&problem.detail).to_owned()
    }

    /// Adds a voter and returns its id.
    pub(crate) async fn add_voter(&mut self) -> u64 {
        let node = self.cluster.join(WAIT_TIMEOUT).await.unwrap();
        let client = self.client();
        wait_until_done(&client, async |members| members.promote(node).await).await;
        node
    }

    /// Performs a membership change while a random node is killed and restarted.
    async fn change_members_during_kill(
        &mut self,
        rng: &mut StdRng,
        ask: impl AsyncFn(Members<'_>) -> Result<bool, ClientError>,
    ) {
        let victim = *self.cluster.ids().choose(rng).unwrap();
        let client = self.client();
        let fire = async {
            wait_a_moment(rng).await;
            self.cluster.kill(&[victim]).await.unwrap();
            self.cluster.start(&[victim]).unwrap();
        };
        tokio::join!(wait_until_done(&client, ask), fire);
    }

    /// Waits for a removed node to exit and checks the reason it reports.
    pub(crate) async fn expect_removed_exit(&mut self, node: u64) {
        // The node may have been killed before it learned of its removal.
        self.cluster.start(&[node]).unwrap();
        let ended = self.cluster.left(node, WAIT_TIMEOUT).await.unwrap();
        let (status, line) = ended.unwrap();
        assert_eq!(status.code(), Some(1), "{line}");
        let output =
            format!("highwater: node {node} was removed from its cluster (reported by node ");
        assert!(line.starts_with(&output), "{line}");
    }

    /// Asserts that the members are exactly `expected` and that all are voters.
    async fn assert_voters(&self, expected: &[u64]) {
        let members = self.members().await;
        let voters = members
            .iter()
            .filter(|member| member.role != MemberRole::Learner);
        let voters: Vec<u64> = voters.map(|member| member.id).collect();
        assert_eq!(voters, expected, "{members:#?}");
        assert_eq!(members.len(), expected.len(), "{members:#?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn cluster_grows_and_shrinks_while_nodes_are_killed() {
    let seed = setting("MEMBER_SEED").unwrap_or(SEED);
    let mut rng = StdRng::seed_from_u64(seed);
    let mut fixture = TestCluster::with_elections().await;
    let watched = RecordedLoad::at_each(&fixture, 1);

    for round in 0..setting("MEMBER_ROUNDS").unwrap_or(ROUNDS) {
        eprintln!(
            "seed {seed}, round {round}: nodes {:?}",
            fixture.cluster.ids()
        );
        for _ in 0..2 {
            watched.wait_until_granted(20).await;
            let victim = *fixture.cluster.ids().choose(&mut rng).unwrap();
            fixture.cluster.kill(&[victim]).await.unwrap();
            let node = fixture.cluster.join(WAIT_TIMEOUT).await.unwrap();
            fixture.cluster.start(&[victim]).unwrap();
            fixture
                .change_members_during_kill(&mut rng, async |members| members.promote(node).await)
                .await;
            watched.add(format!("at-{node}"), node, &[fixture.url(node)]);
        }
        fixture.all_ready().await;
        for _ in 0..2 {
            watched.wait_until_granted(20).await;
            let node = *fixture.cluster.ids().choose(&mut rng).unwrap();
            fixture
                .change_members_during_kill(&mut rng, async |members| members.remove(node).await)
                .await;
            fixture.expect_removed_exit(node).await;
        }
        fixture.all_ready().await;
        fixture.assert_voters(&fixture.cluster.ids()).await;
        fixture.wait_for_convergence().await;
    }

    watched.stop_and_check(&fixture).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn learner_is_promoted_only_after_catching_up() {
    let mut fixture = TestCluster::new().await;
    let node = fixture.cluster.join(WAIT_TIMEOUT).await.unwrap();
    fixture.all_ready().await;
    assert_eq!(fixture.role(node).await, Some(MemberRole::Learner));
    fixture.cluster.freeze(node, WAIT_TIMEOUT).await.unwrap();
    let client = client_builder(fixture.cluster.urls_without(node))
        .build()
        .unwrap();
    for _ in 0..150 {
        client.lease(&p(), RangeCount::ONE).await.unwrap();
    }

    fixture.rejected_promotion(node).await;

    assert_eq!(fixture.role(node).await, Some(MemberRole::Learner));
    fixture.cluster.thaw(node).unwrap();
    assert!(wait_until_done(&client, async |members| members.promote(node).await).await);
    assert!(
        !client.members().promote(node).await.unwrap(),
        "the node is already a voter"
    );
    assert_eq!(fixture.role(node).await, Some(MemberRole::Follower));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn change_that_risks_quorum_is_rejected_with_counts() {
    let mut fixture = TestCluster::new().await;
    let leader = fixture.leader().await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let silent = others[0];
    let other = others[1];
    fixture.cluster.freeze(silent, WAIT_TIMEOUT).await.unwrap();
    let client = client_builder(fixture.cluster.urls_without(silent))
        .build()
        .unwrap();
    let before = fixture.members().await.len();

    for ask in [
        client.members().remove(other).await,
        client.members().demote(other).await,
        client.members().remove(leader).await,
    ] {
        let Err(ClientError::Refused { problem }) = ask else {
            panic!("the change was not rejected: {ask:?}");
        };
        assert_eq!(
            (problem.status, problem.code.as_str()),
            (409, "quorum_at_risk")
        );
        let arithmetic = "with 1 available, and a quorum needs 2: start";
        assert!(problem.detail.contains(arithmetic), "{problem:?}");
    }
    assert_eq!(fixture.members().await.len(), before);

    // Removing the unresponsive node is allowed, because the quorum needs no more live nodes than
    // before.
    assert!(client.members().remove(silent).await.unwrap());
    assert!(!client.members().remove(silent).await.unwrap());
    fixture.cluster.thaw(silent).unwrap();
    fixture.expect_removed_exit(silent).await;
    assert!(wait_until_done(&client, async |members| members.remove(leader).await).await);
    fixture.expect_removed_exit(leader).await;
    let last = client.members().remove(other).await.unwrap_err();
    assert!(
        last.to_string()
            .contains("the change would leave no voters"),
        "{last}"
    );
    client.lease(&p(), RangeCount::ONE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn replaced_node_exits_when_restarted() {
    let mut fixture = TestCluster::new().await;
    let watched = RecordedLoad::at_each(&fixture, 1);
    watched.wait_until_granted(20).await;
    let dead = fixture.leader().await;
    fixture.cluster.kill(&[dead]).await.unwrap();
    let new = fixture.cluster.join(WAIT_TIMEOUT).await.unwrap();
    let client = fixture.client();

    let changed = wait_until_done(&client, async |members| members.replace(dead, new).await).await;

    assert!(changed);
    assert!(
        !client.members().replace(dead, new).await.unwrap(),
        "a retry must change nothing"
    );
    fixture.expect_removed_exit(dead).await;
    fixture.assert_voters(&fixture.cluster.ids()).await;
    watched.wait_until_granted(20).await;
    fixture.all_ready().await;
    watched.stop_and_check(&fixture).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn follower_or_leader_reconnects_after_address_change() {
    let mut fixture = TestCluster::with_elections().await;
    let node = fixture.add_voter().await;
    for leads in [false, true] {
        if leads {
            fixture.wait_for_transfer_to(node).await;
        }

        fixture.cluster.relocate(node).await.unwrap();

        fixture.all_ready().await;
        let at = fixture.url(node);
        let known = format!("http://{}", wait_until_moved(&fixture, node, &at).await.api);
        assert_eq!(known, at);
    }
    fixture.wait_for_convergence().await;
}

/// Waits until the cluster lists the node at `url` and reports it as reachable.
pub(crate) async fn wait_until_moved(fixture: &TestCluster, node: u64, url: &str) -> MemberBody {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let members = fixture.members().await;
        let found = members
            .into_iter()
            .find(|member| member.id == node)
            .unwrap();
        if format!("http://{}", found.api) == url && found.reachable == Some(true) {
            return found;
        }
        assert!(Instant::now() < deadline, "{found:#?}");
        sleep(POLL_INTERVAL).await;
    }
}
