//! Tests of the bootstrap guards. A node that has lost its data directory must not start a new
//! cluster and grant the same ids again.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use highwater::chaos::ClaimedPort;
use tempfile::TempDir;

use crate::support::cluster::{FAST_ELECTIONS, send};
use crate::support::examples::run;
use crate::support::files::copy_tree;
use crate::support::node::{
    Node, cluster_file, highwater_command, lease_photos, member_args, os_args, run_to_exit,
    wait_until, wait_until_ready, with_args,
};
use crate::support::process::{REQUIRE_INIT, http_client};

/// Makes a wiped node listen for its old peers for 75 s, so that the test does not depend on
/// machine speed. The node still exits at the first dial.
const LONG_WAIT: [&str; 2] = ["--heartbeat-ms=10000", "--election-timeout-ms=30000"];
const CONFLICT: &str = "this node has probably lost its data and would grant duplicate ids";
const NO_DATA: &str = "contains no cluster data; is the data missing?";
const OTHER_ID: &str = "0123456789abcdef0123456789abcdef";

/// Machines numbered from 1, each with fixed addresses and a data directory.
struct Site {
    ports: Vec<ClaimedPort>,
    root: TempDir,
}

impl Site {
    fn new(machines: usize) -> Self {
        Self {
            ports: ClaimedPort::claim(2 * machines).unwrap(),
            root: tempfile::tempdir().unwrap(),
        }
    }

    /// Creates a site whose first machines are listed in `cluster.toml`, followed by `spare` more.
    fn with_cluster_file(ids: &[u64], spare: usize) -> Self {
        let root = tempfile::tempdir().unwrap();
        let mut ports = cluster_file(&root.path().join("cluster.toml"), ids);
        ports.extend(ClaimedPort::claim(2 * spare).unwrap());
        Self { ports, root }
    }

    fn dir(&self, machine: usize) -> PathBuf {
        self.root.path().join(machine.to_string())
    }

    fn api(&self, machine: usize) -> String {
        self.ports[2 * machine - 2].address().to_string()
    }

    fn url(&self, machine: usize) -> String {
        format!("http://{}", self.api(machine))
    }

    fn serve(&self, machine: usize, more: &[&str]) -> Vec<OsString> {
        let api = self.api(machine);
        let peer = self.ports[2 * machine - 1].address().to_string();
        let mut arguments = os_args(&["serve", "--listen", &api, "--peer-listen", &peer]);
        arguments.extend(["--data-dir".into(), self.dir(machine).into()]);
        with_args(arguments, more)
    }

    fn serve_from_file(&self, machine: usize, more: &[&str]) -> Vec<OsString> {
        let file = self.root.path().join("cluster.toml");
        let id = machine.try_into().unwrap();
        with_args(member_args(&file, id, &self.dir(machine)), more)
    }

    fn spawn(&self, machine: usize, arguments: Vec<OsString>) -> Node {
        Node::start(&self.dir(machine).with_extension("log"), arguments)
    }

    async fn start(&self, machine: usize, more: &[&str]) -> Node {
        let node = self.spawn(machine, self.serve(machine, more));
        wait_until_ready(&self.dir(machine)).await;
        node
    }

    /// Adds a machine to the cluster of machine 1 as a voter.
    async fn add_voter(&self, machine: usize) -> Node {
        let node = self.start(machine, &["--join", &self.url(1)]).await;
        let added = self.cli(1, "member add");
        assert!(added.contains(" is a voter"), "{added}");
        node
    }

    /// Runs a command against a machine, and returns its standard output and standard error.
    fn cli(&self, machine: usize, command: &str) -> String {
        let command = format!("highwater {command}");
        let (out, err) = run(self.root.path(), &self.url(machine), &command);
        err + &out
    }

    async fn cluster_id(&self, machine: usize) -> String {
        let url = format!("{}/v1/cluster", self.url(machine));
        send("GET", &url, "", &[]).await.field("cluster")
    }

    async fn wipe(&self, machine: usize, node: Node) {
        node.kill().await;
        fs::remove_dir_all(self.dir(machine)).unwrap();
    }

    /// Asserts that the node exits with this message before it has served anything.
    async fn assert_start_fails(&self, machine: usize, arguments: Vec<OsString>, message: &str) {
        let log = self.spawn(machine, arguments).wait_until_failed().await;
        assert!(log.contains(message), "{log}");
        assert!(!log.contains("node started"), "{log}");
    }
}

#[tokio::test]
async fn wiped_first_node_of_a_grown_cluster_never_grants_and_can_be_replaced() {
    let site = Site::new(3);
    let first = site.start(1, &[]).await;
    let others = [site.add_voter(2).await, site.add_voter(3).await];
    let before = lease_photos(&[site.url(1)]).await;

    site.wipe(1, first).await;
    let wiped = site.serve(1, &LONG_WAIT);
    site.assert_start_fails(1, wiped, CONFLICT).await;
    // A restart loop does not get past the guard, even while no peer dials.
    for node in others {
        node.kill().await;
    }
    site.assert_start_fails(1, site.serve(1, &[]), CONFLICT)
        .await;

    // The recovery steps in the message work.
    let _others = [2, 3].map(|at| site.spawn(at, site.serve(at, &["--join", &site.url(1)])));
    fs::remove_dir_all(site.dir(1)).unwrap();
    let _new = site.start(1, &["--join", &site.url(2)]).await;
    let replaced = site.cli(2, "member replace 1");
    assert!(replaced.contains("node 4 is a voter"), "{replaced}");
    assert!(before.last() < lease_photos(&[site.url(1)]).await.first());
}

#[tokio::test]
async fn wiped_first_node_of_a_restored_cluster_never_grants() {
    let site = Site::new(2);
    let old = site.start(1, &[]).await;
    lease_photos(&[site.url(1)]).await;
    site.cli(1, "backup photos.backup");
    site.wipe(1, old).await;
    let restore = "restore photos.backup --data-dir 1 --no-advance --old-cluster-is-stopped";
    let printed = site.cli(1, restore);
    let (_, suggested) = printed.split_once("serve --data-dir 1 ").unwrap();
    let pin: Vec<&str> = suggested.split_whitespace().take(2).collect();
    let first = site.start(1, &pin).await;
    assert_eq!(pin, ["--cluster-id", &site.cluster_id(1).await]);
    // The survivor has no quorum, so it dials without being the leader.
    let _second = site.add_voter(2).await;

    site.wipe(1, first).await;

    let pinned = site.serve(1, &pin);
    site.assert_start_fails(1, pinned, "contains no data for cluster")
        .await;
    let plain = site.serve(1, &LONG_WAIT);
    site.assert_start_fails(1, plain, CONFLICT).await;
}

#[tokio::test]
async fn cluster_file_cluster_that_lost_all_initial_nodes_is_stopped_by_a_later_member() {
    for ids in [&[1][..], &[1, 2, 3]] {
        let site = Site::with_cluster_file(ids, 1);
        let machines = 1..=ids.len();
        let start = |more: &[&str]| -> Vec<Node> {
            let spawn = |at| site.spawn(at, site.serve_from_file(at, more));
            machines.clone().map(spawn).collect()
        };
        let initial = start(&[]);
        wait_until_ready(&site.dir(1)).await;
        let _later = site.add_voter(ids.len() + 1).await;
        for (at, node) in machines.clone().zip(initial) {
            site.wipe(at, node).await;
        }

        let mut wiped = start(&LONG_WAIT);

        let log = wiped.remove(0).wait_until_failed().await;
        assert!(log.contains(CONFLICT), "{log}");
        assert!(!log.contains("node started"), "{log}");
        for node in wiped {
            assert!(!node.log().contains("node started"), "{}", node.log());
        }
    }
}

#[tokio::test]
async fn cluster_file_cluster_that_lost_a_majority_of_volumes_does_not_form_again() {
    let site = Site::with_cluster_file(&[1, 2, 3], 0);
    let start = |at| site.spawn(at, site.serve_from_file(at, &[FAST_ELECTIONS]));
    let [one, two, _survivor] = [1, 2, 3].map(start);
    lease_photos(&[wait_until_ready(&site.dir(3)).await]).await;
    site.wipe(1, one).await;
    site.wipe(2, two).await;

    let wiped = [1, 2].map(start);

    for node in wiped {
        let log = node.wait_until_failed().await;
        assert!(
            log.contains("has lost its data: node 3 of cluster "),
            "{log}"
        );
    }
}

#[tokio::test]
async fn wiped_joiner_does_not_bootstrap_or_join_through_a_wiped_node() {
    let site = Site::new(3);
    let first = site.start(1, &[]).await;
    let second = site.add_voter(2).await;
    let _survivor = site.add_voter(3).await;
    site.wipe(1, first).await;
    site.wipe(2, second).await;

    let joiner = site.spawn(2, site.serve(2, &["--join", &site.url(1)]));
    let wiped = site.serve(1, &LONG_WAIT);
    site.assert_start_fails(1, wiped, CONFLICT).await;
    let waiting = "waiting for the cluster to admit this node";
    wait_until(waiting, async || joiner.log().contains(waiting)).await;
    assert!(!site.dir(2).join("ready.json").exists());
    joiner.kill().await;

    let without_join = site.serve(2, &LONG_WAIT);
    site.assert_start_fails(2, without_join, "expects its node 2 at this address")
        .await;
}

#[tokio::test]
async fn new_node_exits_when_old_peers_dial_late_and_they_still_restart() {
    let site = Site::new(3);
    let first = site.start(1, &[]).await;
    let others = [site.add_voter(2).await, site.add_voter(3).await];
    let before = lease_photos(&[site.url(1)]).await;
    for node in others {
        node.kill().await;
    }
    site.wipe(1, first).await;
    // Probation continues across a restart.
    site.start(1, &[]).await.kill().await;
    let wiped = site.start(1, &[]).await;

    let flags = ["--join", &site.url(1), FAST_ELECTIONS];
    let _others = [2, 3].map(|at| site.spawn(at, site.serve(at, &flags)));

    let log = wiped.wait_until_failed().await;
    assert!(log.contains(CONFLICT), "{log}");
    site.assert_start_fails(1, site.serve(1, &[]), CONFLICT)
        .await;
    let url = wait_until_ready(&site.dir(2)).await;
    assert!(before.last() < lease_photos(&[url]).await.first());
}

#[tokio::test]
async fn established_node_keeps_serving_when_an_unrelated_cluster_dials_it() {
    let site = Site::new(2);
    let first = site.start(1, &[]).await;
    let _unrelated = site.add_voter(2).await;
    site.wipe(1, first).await;
    let log = site
        .spawn(1, site.serve(1, &LONG_WAIT))
        .wait_until_failed()
        .await;
    let (_, own) = log.trim_end().rsplit_once("--cluster-id ").unwrap();
    let (own, _) = own.split_once(' ').unwrap();

    // Confirming the id ends probation, as 10 minutes of uptime do. The node then no longer needs
    // the flag.
    site.start(1, &["--cluster-id", own]).await.kill().await;
    let node = site.start(1, &[]).await;

    wait_until("the node rejects the peer", async || {
        node.log().contains("peer rejected")
    })
    .await;
    assert_eq!(lease_photos(&[site.url(1)]).await.cluster(), own);
    assert!(node.terminate().await.success());
}

#[tokio::test]
async fn require_init_allows_exactly_one_bootstrap() {
    let site = Site::new(1);
    let guarded = || site.serve(1, &["--require-init"]);
    site.assert_start_fails(1, guarded(), NO_DATA).await;
    assert!(!site.dir(1).exists(), "a failed start creates no files");

    // The identity that an unfinished join leaves behind is not a permission.
    let joiner = site.spawn(1, with_args(guarded(), &["--join", &site.url(1)]));
    wait_until("the identity file exists", async || {
        site.dir(1).join("identity").exists()
    })
    .await;
    joiner.kill().await;
    site.assert_start_fails(1, guarded(), NO_DATA).await;

    let prepared = site.cli(1, "init --data-dir 1");
    assert_eq!(prepared, "1 is ready to start a new cluster\n");
    for _ in 0..2 {
        site.start(1, &["--require-init"]).await.kill().await;
    }
    let mut init = highwater_command(["init", "--data-dir"]);
    init.arg(site.dir(1));
    assert_eq!(run_to_exit(init).await.status.code(), Some(4));

    // The permission was used up, so it does not outlive the node's other files.
    for name in ["identity", "superblock"] {
        fs::remove_file(site.dir(1).join(name)).unwrap();
    }
    for name in ["sled", "snapshots"] {
        fs::remove_dir_all(site.dir(1).join(name)).unwrap();
    }
    site.assert_start_fails(1, guarded(), NO_DATA).await;
}

#[tokio::test]
async fn guards_work_as_flag_variable_and_config_key() {
    let site = Site::with_cluster_file(&[1, 2, 3], 0);
    let file = site.root.path().join("node.toml");
    let quoted = format!("{OTHER_ID:?}");
    for (key, value, in_file, exit, message) in [
        ("require_init", "true", "true", 1, NO_DATA),
        (
            "cluster_id",
            OTHER_ID,
            &quoted,
            1,
            "which --cluster-id requires",
        ),
        (
            "cluster_id",
            "7",
            "\"7\"",
            2,
            "is not 32 hexadecimal digits",
        ),
    ] {
        fs::write(&file, format!("{key} = {in_file}")).unwrap();
        let mut commands = [(); 3].map(|()| highwater_command(site.serve_from_file(1, &[])));
        commands[0].arg(format!("--{}={value}", key.replace('_', "-")));
        commands[1].env(format!("HIGHWATER_{}", key.to_uppercase()), value);
        commands[2].env_remove(REQUIRE_INIT);
        commands[2].arg("--config").arg(&file);

        for command in commands {
            let output = run_to_exit(command).await;

            let error = String::from_utf8(output.stderr).unwrap();
            assert_eq!(output.status.code(), Some(exit), "{error}");
            assert!(error.contains(message), "{error}");
            assert!(!site.dir(1).exists());
        }
    }
}

#[tokio::test]
async fn cluster_id_rejects_another_clusters_directory_and_join_address() {
    let site = Site::new(2);
    let first = site.start(1, &[]).await;
    let url = site.url(1);
    let id = site.cluster_id(1).await;
    let mismatch = format!("cluster {id}, but --cluster-id is {OTHER_ID}");

    let wrong_join = site.serve(2, &["--join", &url, "--cluster-id", OTHER_ID]);
    site.assert_start_fails(2, wrong_join, &mismatch).await;
    let members = send("GET", &format!("{url}/v1/cluster/members"), "", &[]).await;
    assert_eq!(members.json()["members"].as_array().unwrap().len(), 1);
    let _second = site.start(2, &["--join", &url, "--cluster-id", &id]).await;

    first.kill().await;
    let wrong_directory = site.serve(1, &["--cluster-id", OTHER_ID]);
    site.assert_start_fails(1, wrong_directory, &mismatch).await;
}

#[tokio::test]
async fn node_that_bootstrapped_by_mistake_exits_once_join_is_added() {
    let site = Site::new(2);
    let _real = site.start(1, &[]).await;
    site.start(2, &[]).await.kill().await;

    let mistaken = site.spawn(2, site.serve(2, &["--join", &site.url(1)]));

    let log = mistaken.wait_until_failed().await;
    assert!(log.contains("contains the single-node cluster"), "{log}");
}

#[tokio::test]
async fn first_node_of_a_grown_cluster_restarts_when_join_names_another_cluster() {
    let site = Site::new(3);
    let first = site.start(1, &[]).await;
    let _second = site.add_voter(2).await;
    let id = site.cluster_id(1).await;
    let _other = site.start(3, &[]).await;
    first.kill().await;

    let first = site.start(1, &["--join", &site.url(3)]).await;

    let warning = "ignoring a listed host that runs another cluster";
    wait_until(warning, async || first.log().contains(warning)).await;
    assert_eq!(lease_photos(&[site.url(1)]).await.cluster(), id);
}

#[tokio::test]
async fn original_directory_copied_over_a_conflict_starts() {
    let site = Site::new(2);
    let first = site.start(1, &[]).await;
    let _second = site.add_voter(2).await;
    let before = lease_photos(&[site.url(1)]).await;
    first.kill().await;
    let saved = site.root.path().join("saved");
    fs::rename(site.dir(1), &saved).unwrap();
    // An established node's directory has no such file, so the copy does not overwrite the
    // conflict.
    fs::remove_file(saved.join("bootstrap")).unwrap();
    site.assert_start_fails(1, site.serve(1, &LONG_WAIT), CONFLICT)
        .await;

    fs::remove_dir_all(site.dir(1).join("sled")).unwrap();
    copy_tree(&saved, &site.dir(1));
    let _first = site.start(1, &[]).await;

    assert!(before.last() < lease_photos(&[site.url(1)]).await.first());
}

#[tokio::test]
async fn new_cluster_names_the_node_that_it_waits_for() {
    let site = Site::with_cluster_file(&[1, 2, 3], 0);
    let start = |machine| site.spawn(machine, site.serve_from_file(machine, &[FAST_ELECTIONS]));
    let _two = [1, 2].map(start);

    // Node 2 may also be waiting for node 1 at first.
    let missing = "the new cluster is waiting for node 3 (unreachable)";
    wait_until("node 2 waits only for node 3", async || {
        let Ok(response) = http_client()
            .get(format!("{}/v1/cluster", site.url(2)))
            .send()
            .await
        else {
            return false;
        };
        response.text().await.unwrap().contains(missing)
    })
    .await;
    for command in ["status", "lease photos"] {
        let output = site.cli(2, &format!("{command} --timeout 1s"));
        assert!(output.contains(missing), "{command}: {output}");
    }

    let _third = start(3);
    wait_until_ready(&site.dir(2)).await;
}
