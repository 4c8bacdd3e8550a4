//! Tests of `--auto-join` and `member prune`. Like the pods of a StatefulSet, all nodes run the same
//! command, and each keeps its addresses when it loses its data.

mod addresses;
mod gates;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use highwater::chaos::ClaimedPort;
use highwater::wire::{ClusterBody, MemberRole};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::backup::{back_up_directory, run_restore};
use crate::support::cli::{CliOutput, highwater};
use crate::support::client::client_builder;
use crate::support::cluster::FAST_ELECTIONS;
use crate::support::node::{Node, lease_photos, os_args, wait_until, with_args};
use crate::support::process::{REQUIRE_INIT, highwater_command, http_client};

const WAITING: &str = "to start a new cluster, run highwater init";
const DISCARDED: &str = "discarded the permission of highwater init";
const REMOVED: &str = "it joins again when it is restarted";
const VOTER_UNAVAILABLE: &str =
    "joining: a voter is unavailable; start it, or see this node's log if it is gone";

/// Up to 5 nodes.
struct Pods {
    /// The number of pods in `--join`.
    listed: usize,
    running: BTreeMap<usize, Node>,
    ports: Vec<ClaimedPort>,
    directory: TempDir,
}

impl Pods {
    fn new() -> Self {
        Self {
            listed: 3,
            running: BTreeMap::new(),
            ports: ClaimedPort::claim(10).unwrap(),
            directory: tempfile::tempdir().unwrap(),
        }
    }

    /// Starts a cluster of `count` voters, in which pod 0 is node 1.
    async fn cluster(count: usize) -> Self {
        let mut pods = Self::new();
        pods.listed = count.min(3);
        assert_eq!(pods.init(0).exit, 0);
        (0..count).for_each(|pod| pods.start(pod));
        pods.wait_for_voters(count).await;
        let status = pods.get(0, "/v1/cluster").await.unwrap();
        assert!(status.contains(r#""feature_level":5"#), "{status}");
        pods
    }

    fn url(&self, pod: usize) -> String {
        format!("http://{}", self.api(pod))
    }

    fn api(&self, pod: usize) -> String {
        self.ports[2 * pod].address().to_string()
    }

    fn peer(&self, pod: usize) -> String {
        self.ports[2 * pod + 1].address().to_string()
    }

    fn data(&self, pod: usize) -> PathBuf {
        self.directory.path().join(pod.to_string())
    }

    fn start(&mut self, pod: usize) {
        self.start_with(pod, &[]);
    }

    fn start_with(&mut self, pod: usize, more: &[&str]) {
        fs::create_dir_all(self.data(pod).join("lost+found")).unwrap();
        let join = (0..self.listed).map(|pod| self.url(pod));
        let join = join.collect::<Vec<_>>().join(",");
        let api = self.api(pod);
        let peer = self.peer(pod);
        let mut arguments = os_args(&["serve", "--auto-join", "--join", &join, "--listen", &api]);
        arguments.extend(os_args(&["--peer-listen", &peer, "--data-dir"]));
        arguments.push(self.data(pod).into());
        let log = self.data(pod).with_extension("log");
        let mut serve = highwater_command(with_args(arguments, more));
        let node = Node::spawn(serve.env_remove(REQUIRE_INIT), &log);
        self.running.insert(pod, node);
    }

    fn take(&mut self, pod: usize) -> Node {
        self.running.remove(&pod).unwrap()
    }

    async fn lose_volume(&mut self, pod: usize) {
        self.take(pod).kill().await;
        fs::remove_dir_all(self.data(pod)).unwrap();
    }

    fn init(&self, pod: usize) -> CliOutput {
        highwater(&["init", "--data-dir", self.data(pod).to_str().unwrap()])
    }

    /// Runs a command with the URLs of these pods.
    fn cli(&self, command: &str, at: &[usize]) -> CliOutput {
        let urls: Vec<String> = at.iter().map(|pod| self.url(*pod)).collect();
        let command = format!("{command} --url {}", urls.join(","));
        highwater(&command.split(' ').collect::<Vec<_>>())
    }

    fn member(&self, arguments: &[&str]) -> CliOutput {
        self.cli(&format!("member {}", arguments.join(" ")), &[0, 1, 2])
    }

    fn prune(&self, keep: &[usize]) -> CliOutput {
        let keep: Vec<String> = keep.iter().map(|pod| self.peer(*pod)).collect();
        self.member(&["prune", "--keep", &keep.join(",")])
    }

    async fn get(&self, pod: usize, path: &str) -> Option<String> {
        let response = http_client().get(self.url(pod) + path).send().await;
        response.ok()?.text().await.ok()
    }

    async fn status(&self, pod: usize) -> ClusterBody {
        serde_json::from_str(&self.get(pod, "/v1/cluster").await.unwrap()).unwrap()
    }

    async fn wait_for_response(&self, pod: usize, path: &str, text: &str) {
        let holds = async || {
            self.get(pod, path)
                .await
                .is_some_and(|body| body.trim() == text)
        };
        wait_until(&format!("{path} of pod {pod} returns {text}"), holds).await;
    }

    async fn wait_for_log(&self, pod: usize, text: &str) {
        wait_until(text, async || self.running[&pod].log().contains(text)).await;
    }

    /// Waits until the first `count` pods are ready and are the only members. Asserts that each is a
    /// voter without a predecessor as soon as it is ready, and returns their node ids.
    async fn wait_for_voters(&self, count: usize) -> Vec<u64> {
        let mut ids = Vec::new();
        for pod in 0..count {
            self.wait_for_response(pod, "/readyz", "ok").await;
            let status = self.status(pod).await;
            let at_address = status
                .members
                .iter()
                .filter(|member| member.peer == self.peer(pod));
            let is_voter = at_address.map(|member| member.role != MemberRole::Learner);
            assert_eq!(is_voter.collect::<Vec<_>>(), [true], "{status:?}");
            ids.push(status.node);
        }
        let holds = async || self.status(0).await.members.len() == count;
        wait_until("there are no other members", holds).await;
        ids
    }

    /// Returns the ids of the voters, and of the learners, according to a pod.
    async fn roles(&self, pod: usize) -> (Vec<u64>, Vec<u64>) {
        let members = self.status(pod).await.members;
        let ids = |is_learner| {
            let members = members.iter();
            let members =
                members.filter(|member| (member.role == MemberRole::Learner) == is_learner);
            members.map(|member| member.id).collect()
        };
        (ids(false), ids(true))
    }

    /// Waits until a new pod is ready or has declined its promotion, and asserts the latter.
    async fn wait_for_declined_promotion(&self, pod: usize) {
        let mut body = String::new();
        wait_until("the pod has decided", async || {
            body = self.get(pod, "/readyz").await.unwrap_or_default();
            ["ok", VOTER_UNAVAILABLE].contains(&body.trim())
        })
        .await;
        assert_eq!(body.trim(), VOTER_UNAVAILABLE);
    }

    /// Leases 3 values and returns the first.
    async fn lease(&self, pod: usize) -> u64 {
        lease_photos(&[self.url(pod)]).await.first()
    }
}

impl Drop for Pods {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = self
                .running
                .iter()
                .map(|(pod, node)| format!("pod {pod}:\n{}", node.log()));
            drop(std::io::Write::write_all(
                &mut std::io::stderr(),
                logs.collect::<String>().as_bytes(),
            ));
        }
    }
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn auto_join_requires_join() {
    let output = highwater(&["config", "--auto-join"]);

    assert_eq!(output.exit, 2);
    assert!(
        output.err.contains("--auto-join requires --join"),
        "{}",
        output.err
    );
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn empty_nodes_wait_until_init_and_then_form_one_cluster() {
    let mut pods = Pods::new();
    (0..3).for_each(|pod| pods.start(pod));
    for pod in 0..3 {
        pods.wait_for_log(pod, WAITING).await;
        pods.wait_for_response(pod, "/livez", "ok").await;
        pods.wait_for_response(pod, "/readyz", "starting").await;
    }
    assert!(pods.take(2).terminate().await.success());
    pods.start(2);

    assert_eq!(pods.init(1).exit, 0);

    assert_eq!(pods.wait_for_voters(3).await[1], 1);
    assert_eq!(pods.lease(0).await, 1);
    assert_eq!(pods.lease(2).await, 4);
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn first_node_restarts_while_it_is_alone() {
    let mut pods = Pods::cluster(1).await;
    assert_eq!(pods.lease(0).await, 1);
    pods.take(0).kill().await;

    (0..2).for_each(|pod| pods.start(pod));

    assert_eq!(pods.wait_for_voters(2).await, [1, 2]);
    assert_eq!(pods.lease(1).await, 4);
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn init_on_two_nodes_starts_at_most_one_cluster() {
    let mut pods = Pods::new();
    pods.listed = 2;
    (0..2).for_each(|pod| pods.start(pod));
    for pod in 0..2 {
        pods.wait_for_response(pod, "/livez", "ok").await;
    }

    let exits = [pods.init(0).exit, pods.init(1).exit];

    assert_eq!(exits, [0, 0]);
    let count = |text| {
        pods.running
            .values()
            .filter(|node| node.log().contains(text))
            .count()
    };
    let decided = async || count(DISCARDED) + count("cluster formed") == 2;
    wait_until("both nodes have decided", decided).await;
    assert!(count("cluster formed") <= 1);
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn cluster_id_overrides_init() {
    let mut pods = Pods::new();
    pods.listed = 1;
    assert_eq!(pods.init(0).exit, 0);

    pods.start_with(0, &["--cluster-id", &format!("{:032x}", 7)]);

    pods.wait_for_log(0, "--cluster-id forbids creating a new cluster")
        .await;
    assert!(!pods.data(0).join("bootstrap").exists());
    pods.wait_for_log(0, WAITING).await;
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn node_that_lost_its_data_replaces_its_predecessors() {
    let mut pods = Pods::cluster(3).await;
    assert_eq!(pods.lease(0).await, 1);
    pods.lose_volume(0).await;
    // A second predecessor, which was lost as a learner.
    let learner = serde_json::json!({
        "incarnation": format!("{:032x}", 7),
        "api": pods.ports[0].address().to_string(),
        "peer": pods.peer(0),
        "feature_level_max": 5,
    });
    let client = client_builder([pods.url(1)]).build().unwrap();
    let learner = serde_json::from_value(learner).unwrap();
    assert_eq!(client.members().admit(&learner).await.unwrap().id, 4);
    assert_eq!(pods.init(0).exit, 0);

    pods.start(0);

    assert_eq!(pods.wait_for_voters(3).await[0], 5);
    assert!(pods.running[&0].log().contains(DISCARDED));
    assert_eq!(pods.lease(0).await, 4);
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn two_of_five_nodes_replace_their_predecessors_concurrently() {
    let mut pods = Pods::cluster(5).await;
    pods.lose_volume(0).await;
    pods.lose_volume(4).await;

    pods.start(0);
    pods.start(4);

    let ids = pods.wait_for_voters(5).await;
    assert_eq!(ids[0] + ids[4], 6 + 7);
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn node_at_a_new_address_is_not_ready_until_it_replaces_the_lost_voter() {
    let mut pods = Pods::cluster(3).await;
    for (old, new, id) in [(2, 3, 4), (1, 4, 5)] {
        let lost = pods.status(old).await.node;
        pods.lose_volume(old).await;

        pods.start(new);

        pods.wait_for_declined_promotion(new).await;
        assert_eq!(pods.roles(new).await.1, [id]);
        let advice = format!("replace {lost} --with {id}");
        pods.wait_for_log(new, &advice).await;
        let replaced = pods.member(&advice.split(' ').collect::<Vec<_>>());
        assert_eq!(replaced.exit, 0, "{}", replaced.err);
        pods.wait_for_response(new, "/readyz", "ok").await;
    }
    assert_eq!(pods.roles(4).await, (vec![1, 4, 5], vec![]));
    assert_eq!(pods.lease(4).await, 1);
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn new_nodes_stay_learners_until_the_stopped_voter_returns() {
    let mut pods = Pods::cluster(3).await;
    pods.take(2).kill().await;

    (3..5).for_each(|pod| pods.start(pod));

    for pod in 3..5 {
        pods.wait_for_declined_promotion(pod).await;
    }
    // Taking the place of a learner is no way around the rule.
    let kept = pods.status(3).await.node;
    pods.lose_volume(4).await;
    pods.start(4);
    pods.wait_for_declined_promotion(4).await;
    assert_eq!(pods.roles(4).await, (vec![1, 2, 3], vec![kept, 6]));

    pods.start(2);
    pods.wait_for_voters(5).await;
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn pruned_nodes_stay_out_until_they_are_started_again() {
    let mut pods = Pods::cluster(5).await;
    for keep in [
        pods.member(&["prune", "--keep", "typo:7201"]),
        pods.prune(&[0, 1]),
    ] {
        assert_eq!(keep.exit, 4, "{}", keep.err);
    }
    pods.take(4).kill().await;

    let pruned = pods.prune(&[0, 1, 2]);

    assert_eq!(
        pruned.out.matches("is not a member").count(),
        2,
        "{}",
        pruned.err
    );
    pods.wait_for_log(3, REMOVED).await;
    pods.wait_for_response(3, "/readyz", "starting").await;
    pods.wait_for_voters(3).await;
    assert_eq!(
        pods.prune(&[0, 1, 2, 3]).out,
        "no member to remove (unchanged)\n"
    );
    assert!(pods.take(3).terminate().await.success());

    pods.start(4);
    assert!(pods.take(4).wait_until_failed().await.contains(REMOVED));
    (3..5).for_each(|pod| pods.start(pod));

    let ids = pods.wait_for_voters(5).await;
    assert_eq!(ids[3] + ids[4], 6 + 7);
    for name in ["removed/identity", "removed/sled", "lost+found"] {
        assert!(pods.data(4).join(name).exists(), "{name}");
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn node_removed_while_draining_exits_successfully() {
    let mut pods = Pods::cluster(2).await;
    pods.start_with(2, &["--drain-delay", "1h"]);
    pods.wait_for_voters(3).await;
    pods.running[&2].signal(Signal::TERM);
    pods.wait_for_response(2, "/readyz", "draining").await;

    assert_eq!(pods.prune(&[0, 1]).exit, 0);

    assert!(pods.take(2).wait_for_exit().await.success());
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn removed_node_learns_of_it_through_join_if_it_never_received_the_log() {
    let mut pods = Pods::cluster(1).await;
    // Nothing listens at the peer address of pod 4.
    let wrong = pods.peer(4);
    pods.start_with(1, &["--peer-advertise", &wrong]);
    let is_added = async || pods.status(0).await.members.len() == 2;
    wait_until("the node is a learner", is_added).await;

    assert_eq!(pods.prune(&[0]).exit, 0);

    assert!(pods.take(1).wait_until_failed().await.contains(REMOVED));
    pods.start(1);
    assert_eq!(pods.wait_for_voters(2).await, [1, 3]);
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn replaced_node_does_not_rejoin_while_its_successor_has_its_address() {
    let mut pods = Pods::cluster(3).await;
    let data = pods.data(2);
    let first = pods.data(2).with_extension("first");
    pods.take(2).kill().await;
    fs::rename(&data, &first).unwrap();
    pods.start(2);
    assert_eq!(pods.wait_for_voters(3).await[2], 4);
    pods.lose_volume(2).await;
    fs::rename(&first, &data).unwrap();

    pods.start(2);
    pods.take(2).wait_until_failed().await;
    pods.start(2);

    pods.wait_for_log(2, "node 4 now has its peer address")
        .await;
    assert_eq!(pods.member(&["remove", "4"]).exit, 0);
    assert_eq!(pods.wait_for_voters(3).await[2], 5);
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn nodes_wait_after_losing_a_majority_until_a_backup_is_restored() {
    let mut pods = Pods::cluster(3).await;
    assert_eq!(pods.lease(2).await, 1);
    for pod in 0..2 {
        pods.lose_volume(pod).await;
    }
    (0..2).for_each(|pod| pods.start(pod));
    pods.wait_for_log(0, "has no quorum").await;
    assert_eq!(pods.init(0).exit, 0);
    pods.wait_for_log(0, DISCARDED).await;
    for (pod, reason) in [(0, "starting"), (1, "starting"), (2, "no leader")] {
        pods.wait_for_response(pod, "/readyz", reason).await;
    }
    assert!(pods.take(2).terminate().await.success());
    let backup = pods.directory.path().join("backup");
    back_up_directory(&pods.data(2), &backup);
    fs::remove_dir_all(pods.data(2)).unwrap();
    pods.start(2);

    let restored = run_restore(
        &backup,
        &pods.data(0),
        &[
            "--advance-by",
            "100",
            "--listen",
            &pods.ports[0].address().to_string(),
            "--peer-listen",
            &pods.peer(4),
        ],
    );

    assert_eq!(restored.exit, 0, "{}", restored.err);
    assert_eq!(pods.wait_for_voters(3).await[0], 1);
    assert!(pods.lease(1).await > 100);
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn auto_join_rejects_a_peer_address_that_another_node_could_take_over() {
    let arguments = "config --auto-join --join http://127.0.0.1:1 --peer-listen 0.0.0.0:7201";

    let output = highwater(&arguments.split(' ').collect::<Vec<_>>());

    assert_eq!(output.exit, 2);
    assert!(
        output.err.contains("requires --peer-advertise"),
        "{}",
        output.err
    );
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn init_has_no_effect_while_the_nodes_with_data_are_down() {
    let mut pods = Pods::cluster(3).await;
    assert_eq!(pods.lease(0).await, 1);
    for pod in 1..3 {
        pods.take(pod).kill().await;
    }
    pods.lose_volume(0).await;
    assert_eq!(pods.init(0).exit, 0);

    pods.start(0);
    pods.wait_for_log(0, "waiting to learn whether a --join node belongs")
        .await;
    (1..3).for_each(|pod| pods.start_with(pod, &[FAST_ELECTIONS]));

    assert_eq!(pods.wait_for_voters(3).await[0], 4);
    assert_eq!(pods.lease(0).await, 4);
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn init_has_no_effect_on_a_node_outside_the_join_list() {
    let mut pods = Pods::new();
    pods.listed = 1;
    assert_eq!(pods.init(1).exit, 0);

    (0..2).for_each(|pod| pods.start(pod));

    pods.wait_for_log(1, "this node is not one of the --join nodes")
        .await;
    pods.wait_for_log(1, WAITING).await;
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn old_nodes_exit_when_they_return_after_a_restore() {
    let mut pods = Pods::cluster(3).await;
    assert_eq!(pods.lease(2).await, 1);
    for pod in 0..3 {
        pods.take(pod).kill().await;
    }
    let backup = pods.directory.path().join("backup");
    back_up_directory(&pods.data(2), &backup);
    fs::remove_dir_all(pods.data(2)).unwrap();
    let restored = run_restore(&backup, &pods.data(2), &["--advance-by", "100"]);
    assert_eq!(restored.exit, 0, "{}", restored.err);
    pods.start(2);
    pods.wait_for_log(2, "needs a majority").await;
    let forced = highwater(&["cluster", "force-quorum", "--url", &pods.url(2)]);
    assert_eq!(forced.exit, 0, "{}", forced.err);

    (0..2).for_each(|pod| pods.start(pod));

    for pod in 0..2 {
        let log = pods.take(pod).wait_until_failed().await;
        assert!(log.contains("runs the restored cluster"), "{log}");
    }
    assert!(pods.lease(2).await > 100);
}

// The Helm chart lists 3 pods even if it runs 5, so two restores could each gain an unlisted pod.
#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn unlisted_node_neither_completes_a_restored_cluster_nor_grants_for_it() {
    let mut pods = Pods::cluster(1).await;
    assert_eq!(pods.lease(0).await, 1);
    pods.take(0).kill().await;
    let backup = pods.directory.path().join("backup");
    back_up_directory(&pods.data(0), &backup);
    assert_eq!(
        run_restore(&backup, &pods.data(1), &["--no-advance"]).exit,
        0
    );
    pods.listed = 3;

    pods.start(1);
    pods.start(3);

    pods.wait_for_log(3, "node started").await;
    for pod in [3, 1] {
        let leased = highwater(&["lease", "photos", "--timeout=2s", "--url", &pods.url(pod)]);
        assert_eq!(leased.out, "");
    }
    assert_eq!(pods.roles(1).await, (vec![1], vec![]));
    pods.start(2);
    assert_eq!(pods.lease(3).await, 4);
}
