//! Tests data directories that go back in time, are copied, or move to other addresses.

mod grant_log;
mod reset;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use highwater::RangeCount;
use highwater::chaos::ClaimedPort;
use highwater::client::{Client, Grant};
use rustix::process::Signal;

use crate::support::client::client_builder;
use crate::support::cluster::{FAST_ELECTIONS, send, wait_for_readyz, wait_until_replicated};
use crate::support::files::copy_tree;
use crate::support::node::{
    Node, cluster_file, highwater_command, member_args, os_args, run_to_exit, wait_until,
    wait_until_ready, with_args,
};
use crate::support::process::http_client;

const ALL: [u64; 3] = [1, 2, 3];

/// Three machines, each with its addresses and data directory.
struct Site {
    directory: tempfile::TempDir,
    ports: Vec<ClaimedPort>,
    running: BTreeMap<u64, Node>,
    /// The nodes that write a grant log, outside their data directory.
    logging: Vec<u64>,
}

impl Site {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self {
            ports: cluster_file(&directory.path().join("cluster.toml"), &ALL),
            directory,
            running: BTreeMap::new(),
            logging: Vec::new(),
        }
    }

    /// Starts a cluster, copies its directories to a second site, and grants more ids. Returns both
    /// sites, stopped, and the last id.
    async fn with_older_copy() -> (Self, Self, u64) {
        let mut site = Self::new();
        let copy = Self::new();
        site.start(&ALL).await;
        site.lease(1, 100).await;
        site.stop(&ALL).await;
        copy.copy_from(&site, &ALL);
        site.start(&ALL).await;
        let mut last = 0;
        for _ in 0..10 {
            last = site.lease(1, 1_000).await.last();
        }
        for id in ALL {
            // A linearizable read waits until the node has applied the grants.
            let photos = "photos".parse().unwrap();
            site.client(id).show_sequence(&photos).await.unwrap();
        }
        site.stop(&ALL).await;
        (site, copy, last)
    }

    fn path(&self, name: impl ToString) -> PathBuf {
        self.directory.path().join(name.to_string())
    }

    /// Returns a node's API address and peer address.
    fn addresses(&self, id: u64) -> [String; 2] {
        let at = 2 * usize::try_from(id - 1).unwrap();
        [at, at + 1].map(|at| self.ports[at].address().to_string())
    }

    fn url(&self, id: u64) -> String {
        format!("http://{}", self.addresses(id)[0])
    }

    /// Starts a node with fast elections, because these tests stop and restart whole clusters.
    fn spawn(&self, id: u64) -> Node {
        self.spawn_with(id, FAST_ELECTIONS)
    }

    fn spawn_with(&self, id: u64, election_timeout: &str) -> Node {
        let arguments = member_args(&self.path("cluster.toml"), id, &self.path(id));
        let mut arguments = with_args(arguments, &["--snapshot-entries=100", election_timeout]);
        if self.logging.contains(&id) {
            arguments.extend([
                "--grant-log".into(),
                self.path(format!("{id}.grants")).into(),
            ]);
        }
        Node::start(&self.path(format!("{id}.log")), arguments)
    }

    /// Starts nodes, and waits until Raft runs on them.
    async fn start(&mut self, ids: &[u64]) {
        for id in ids {
            self.running.insert(*id, self.spawn(*id));
        }
        for id in ids {
            wait_until("the node reports its status", async || {
                let status = http_client().get(format!("{}/v1/cluster", self.url(*id)));
                let Ok(response) = status.send().await else {
                    return false;
                };
                !response.text().await.unwrap().contains("is starting")
            })
            .await;
        }
    }

    async fn stop(&mut self, ids: &[u64]) {
        for id in ids {
            self.running.remove(id).unwrap().terminate().await;
        }
    }

    fn copy_from(&self, source: &Self, ids: &[u64]) {
        for id in ids {
            drop(fs::remove_dir_all(self.path(id)));
            copy_tree(&source.path(id), &self.path(id));
        }
    }

    fn client(&self, id: u64) -> Client {
        client_builder([self.url(id)]).build().unwrap()
    }

    async fn lease(&self, id: u64, count: u64) -> Grant {
        let client = self.client(id);
        let photos = "photos".parse().unwrap();
        let settings = Default::default();
        client.create_sequence(&photos, &settings).await.unwrap();
        let count = RangeCount::try_from(count).unwrap();
        client.lease(&photos, count).await.unwrap()
    }

    async fn wait_until_halted(&self, ids: &[u64]) {
        for id in ids {
            wait_for_readyz(&self.url(*id), 503, "history conflict\n").await;
            let file = self.path(id).join("history-conflict");
            wait_until("the conflict is recorded", async || file.exists()).await;
            assert!(self.reports_halt(*id).await);
        }
    }

    /// Returns the value of a node's `highwater_halted` metric.
    async fn reports_halt(&self, id: u64) -> bool {
        let response = http_client()
            .get(format!("{}/metrics", self.url(id)))
            .send();
        let text = response.await.unwrap().text().await.unwrap();
        let (_, value) = text.split_once("\nhighwater_halted ").expect(&text);
        value.starts_with('1')
    }

    /// Returns the mark in a stopped node's directory, as an operator would find it.
    async fn stored_mark(&self, id: u64) -> u64 {
        let backup = self.path(format!("{id}.backup"));
        let mut save = highwater_command(["backup", "--from-dir"]);
        save.arg(self.path(id)).arg(&backup);
        assert!(run_to_exit(save).await.status.success());
        let mut preview = highwater_command(["restore", "--data-dir"]);
        preview.arg(self.path("preview")).arg(&backup);
        let rows = String::from_utf8(run_to_exit(preview).await.stdout).unwrap();
        let row = rows.lines().find(|row| row.starts_with("photos")).unwrap();
        row.split_whitespace().nth(1).unwrap().parse().unwrap()
    }

    /// Resets these nodes, and restores their backups on the first one without an advance.
    async fn restore_in_place(&self, ids: &[u64]) {
        let mut backups = Vec::new();
        for id in ids {
            let reset = self.run(&["reset", "--backup"], *id).await;
            assert!(reset.status.success(), "{reset:?}");
            backups.extend(reset.stdout);
        }
        let file = self.path("all.backup");
        fs::write(&file, backups).unwrap();
        let [api, peer] = self.addresses(ids[0]);
        let restore = [
            "restore",
            file.to_str().unwrap(),
            "--no-advance",
            "--old-cluster-is-stopped",
        ];
        let restore = [restore, ["--listen", &api, "--peer-listen", &peer]].concat();
        let restored = self.run(&restore, ids[0]).await;
        assert!(restored.status.success(), "{restored:?}");
    }

    /// Runs a subcommand on a node's data directory.
    async fn run(&self, arguments: &[&str], id: u64) -> std::process::Output {
        let mut command = highwater_command(arguments);
        command.arg("--data-dir").arg(self.path(id));
        run_to_exit(command).await
    }

    /// Asserts that every node serves, and is on record at this site's address.
    async fn assert_serves_above(&self, last: u64) {
        for id in ALL {
            assert!(last < self.lease(id, 1).await.first());
        }
        wait_until("the members have this site's addresses", async || {
            let members = self.client(1).members().list().await.unwrap();
            let mut members = members.iter();
            members.all(|member| member.peer == self.addresses(member.id)[1])
        })
        .await;
    }
}

/// Rolls back nodes 1 and 2, lets them commit this many leases, and starts the intact node.
async fn assert_halts_after_a_second_history(leases: u64) {
    let (mut site, copy, last) = Site::with_older_copy().await;
    site.copy_from(&copy, &[1, 2]);
    site.start(&[1, 2]).await;
    let client = site.client(1);
    let photos = "photos".parse().unwrap();
    for _ in 0..leases {
        client.lease(&photos, RangeCount::ONE).await.unwrap();
    }

    site.start(&[3]).await;

    site.wait_until_halted(&ALL).await;
    for id in ALL {
        let url = format!("{}/v1/sequences/photos/leases", site.url(id));
        let response = send("POST", &url, r#"{"count":1}"#, &[]).await;
        assert_eq!(response.status, 503);
        assert!(response.field("detail").contains("rolled back or copied"));
        assert!(response.field("hint").ends_with("#history-conflict"));
    }
    site.stop(&ALL).await;
    assert_eq!(site.stored_mark(3).await, last);
    let log = site.spawn(1).wait_until_failed().await;
    assert!(log.contains("records a history conflict"), "{log}");

    site.restore_in_place(&[2, 1, 3]).await;
    site.start(&ALL).await;
    for id in ALL {
        // A waiting node closes its connections when it finds a cluster to join.
        wait_until("the node is a voter", async || {
            let response = http_client()
                .get(format!("{}/readyz", site.url(id)))
                .send()
                .await;
            response.is_ok_and(|response| response.status().is_success())
        })
        .await;
        assert_eq!(site.lease(id, 1).await.first(), last + id);
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn intact_node_halts_a_rolled_back_majority_and_keeps_its_mark() {
    assert_halts_after_a_second_history(1).await;
}

// Both histories probably have the same terms, and differ only in the content of their entries.
#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn conflict_is_found_if_the_second_history_is_longer() {
    assert_halts_after_a_second_history(60).await;
}

// The rolled-back nodes no longer have the entries to compare, and send a snapshot.
#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn conflict_is_found_if_the_second_history_is_compacted() {
    assert_halts_after_a_second_history(500).await;
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn rolled_back_majority_catches_up_from_a_running_intact_node() {
    let (mut site, copy, last) = Site::with_older_copy().await;
    site.copy_from(&copy, &[2, 3]);
    // The intact node is the last to start an election.
    let slow = site.spawn_with(1, "--election-timeout-ms=3000");
    site.running.insert(1, slow);
    site.running[&1]
        .wait_until_logged("peer unreachable", 2)
        .await;

    site.start(&[2, 3]).await;

    site.assert_serves_above(last).await;
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn copy_from_when_node_1_was_the_only_voter_exits_without_a_grant() {
    let site = Site::new();
    let copy = Site::new();
    let start = |id: u64, more: &[&str]| {
        let [api, peer] = site.addresses(id);
        let mut arguments = os_args(&["serve", "--listen", &api, "--peer-listen", &peer]);
        arguments.extend(["--data-dir".into(), site.path(id).into()]);
        Node::start(&site.path(format!("{id}.log")), with_args(arguments, more))
    };
    let first = start(1, &[]);
    let cluster = site.lease(1, 1).await.cluster().to_owned();
    first.terminate().await;
    copy.copy_from(&site, &[1]);
    let first = start(1, &[]);
    let mut peers = Vec::new();
    for id in [2, 3] {
        peers.push(start(id, &["--join", &site.url(1)]));
        wait_until_ready(&site.path(id)).await;
        site.client(1).members().promote(id).await.unwrap();
    }
    wait_until_replicated(&site.url(1)).await;
    first.kill().await;
    let last = site.lease(2, 1_000).await.last();
    site.copy_from(&copy, &[1]);

    // The node waits for its peers for a time that follows its heartbeat.
    let slow = ["--heartbeat-ms=2000", "--election-timeout-ms=6000"];
    let first = start(1, &[["--cluster-id", &cluster], slow].concat());

    let log = tokio::select! {
        log = first.wait_until_failed() => log,
        grant = site.lease(1, 1) => panic!("the copy granted {grant:?}"),
    };
    assert!(log.contains("in this copy it is the only voter"), "{log}");
    assert!(last < site.lease(3, 1).await.first());
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn copies_do_not_replace_a_paused_member() {
    let (mut site, staging, last) = Site::with_older_copy().await;
    // The copies are current, so only their addresses distinguish them from the members.
    staging.copy_from(&site, &ALL);
    site.start(&ALL).await;
    site.assert_serves_above(last).await;
    site.running.get_mut(&3).unwrap().signal(Signal::STOP);

    let [one, two, _three] = ALL.map(|id| staging.spawn(id));

    for copy in [one, two] {
        let log = copy.wait_until_failed().await;
        let is_rejected = log.contains("is running twice") || log.contains("an older copy");
        assert!(is_rejected, "{log}");
    }
    site.running.get_mut(&3).unwrap().signal(Signal::CONT);
    site.assert_serves_above(last).await;
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn copies_with_their_own_commits_stop_only_themselves() {
    let (mut site, mut staging, last) = Site::with_older_copy().await;
    // No member replies at its address, so the copies take this for a move.
    staging.start(&[1, 2]).await;
    for _ in 0..30 {
        staging.lease(1, 1).await;
    }

    site.start(&ALL).await;

    for copy in staging.running.values() {
        // A copy may also be rejected before it has compared histories.
        let stops = ["grants no more ids", "is running twice", "an older copy"];
        let has_stopped = async || stops.iter().any(|text| copy.log().contains(text));
        wait_until("the copy stops", has_stopped).await;
    }
    site.assert_serves_above(last).await;
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn cluster_serves_after_all_nodes_move() {
    let (old, mut new, last) = Site::with_older_copy().await;
    new.copy_from(&old, &ALL);

    new.start(&ALL).await;

    new.assert_serves_above(last).await;
}
