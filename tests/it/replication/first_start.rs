//! Tests of which data directories start with the default settings. Only `highwater init` lets an
//! empty one start a new cluster.

use std::fs;
use std::path::{Path, PathBuf};

use highwater_common::isolation::isolated_command;
use tempfile::TempDir;

use crate::support::cluster::FAST_ELECTIONS;
use crate::support::examples::run;
use crate::support::node::{
    Node, cluster_file, highwater_command, lease_photos, populated_data_dir, wait_until_ready,
};
use crate::support::process::REQUIRE_INIT;

const ANY_PORTS: &str = "--listen=127.0.0.1:0 --peer-listen=127.0.0.1:0";
const QUESTION: &str = "contains no cluster data; is the data missing?";

/// The working directory of a test's commands. Its name needs quoting in a shell.
struct Home(TempDir);

impl Home {
    fn new() -> Self {
        Self(TempDir::with_prefix("it's $HOME ").unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().canonicalize().unwrap().join(name)
    }

    /// Starts a node with the default bootstrap protection.
    fn serve(&self, log: &str, options: &str) -> Node {
        let mut command = highwater_command(format!("serve {options}").split_whitespace());
        command.env_remove(REQUIRE_INIT).current_dir(&self.0);
        Node::spawn(&mut command, &self.path(log))
    }

    /// Starts a node on free ports, and returns it with its URL once it is ready.
    async fn start(&self, name: &str, options: &str) -> (Node, String) {
        let options = format!("{ANY_PORTS} --data-dir {name} {options}");
        let node = self.serve(&format!("{name}.log"), &options);
        (node, wait_until_ready(&self.path(name)).await)
    }

    /// Runs a shell command, and returns its standard output and standard error.
    fn run(&self, command: &str) -> String {
        let (out, err) = run(self.0.path(), "http://127.0.0.1:1", command);
        out + &err
    }
}

/// Asserts that the node exits because `data_dir` is empty. Returns the command that it suggests.
async fn assert_refuses(node: Node, data_dir: &Path) -> String {
    let log = node.wait_until_failed().await;
    let question = format!("highwater: {} {QUESTION}", data_dir.display());
    let line = log.lines().last().unwrap();
    assert!(line.starts_with(&question), "{log}");
    let (_, command) = line.rsplit_once("new cluster, run ").unwrap();
    command.to_owned()
}

#[tokio::test]
async fn init_and_serve_share_their_default_directory() {
    let home = Home::new();

    let prepared = home.run("highwater init");
    let _node = home.serve("log", ANY_PORTS);

    assert_eq!(
        prepared,
        "./highwater-data is ready to start a new cluster\n"
    );
    lease_photos(&[wait_until_ready(&home.path("highwater-data")).await]).await;
}

#[tokio::test]
async fn interrupted_first_start_needs_no_second_init() {
    let home = Home::new();
    let _ports = cluster_file(&home.path("cluster.toml"), &[1, 2]);
    let member = |node: u64| {
        let options = format!("--cluster cluster.toml --node {node} {FAST_ELECTIONS}");
        home.serve(&format!("{node}.log"), &options)
    };
    home.run("highwater init --node 1 && HIGHWATER_NODE=2 highwater init");
    let first = member(1);
    first
        .wait_until_logged("waiting for a member to form the cluster", 1)
        .await;
    first.kill().await;

    let _nodes = [member(1), member(2)];

    lease_photos(&[wait_until_ready(&home.path("highwater-data/1")).await]).await;
}

#[tokio::test]
async fn directory_with_data_and_joining_node_need_no_init() {
    let home = Home::new();
    populated_data_dir(home.0.path(), "old").await;

    let (_old, url) = home.start("old", "").await;
    let (_joined, joined_url) = home.start("joined", &format!("--join {url}")).await;

    assert!(lease_photos(&[joined_url]).await.first() > 1);
}

#[tokio::test]
async fn reset_directory_and_automatic_join_need_no_init() {
    let home = Home::new();
    populated_data_dir(home.0.path(), "reset").await;
    home.run("highwater reset --data-dir reset && highwater init --data-dir first");
    let (_first, url) = home.start("first", "").await;
    let grant = lease_photos(std::slice::from_ref(&url)).await;

    let (_reset, reset_url) = home.start("reset", &format!("--join {url}")).await;
    let automatic = format!("--auto-join --join {url}");
    let (_automatic, automatic_url) = home.start("automatic", &automatic).await;

    for url in [reset_url, automatic_url] {
        assert_eq!(lease_photos(&[url]).await.cluster(), grant.cluster());
    }
}

#[tokio::test]
async fn restored_directory_needs_no_init() {
    let home = Home::new();
    populated_data_dir(home.0.path(), "old").await;
    home.run("highwater reset --data-dir old --backup >backup");
    home.run("highwater restore backup --data-dir new --no-advance --old-cluster-is-stopped");

    let (_node, url) = home.start("new", "").await;

    assert!(lease_photos(&[url]).await.first() > 1);
}

#[tokio::test]
async fn throwaway_cluster_needs_no_init() {
    let home = Home::new();

    let (_node, url) = home.start("data", "--require-init=false").await;

    assert_eq!(lease_photos(&[url]).await.first(), 1);
}

#[tokio::test]
async fn missing_or_empty_directory_starts_no_cluster_until_the_suggested_init() {
    let home = Home::new();
    let data_dir = home.path("highwater-data");

    assert_refuses(home.serve("log", ANY_PORTS), &data_dir).await;
    assert!(!data_dir.exists());
    // An unmounted volume leaves its mount point.
    fs::create_dir(&data_dir).unwrap();
    let suggested = assert_refuses(home.serve("log", ANY_PORTS), &data_dir).await;
    assert_eq!(fs::read_dir(&data_dir).unwrap().count(), 0);

    home.run(&format!("cd / && {suggested}"));
    let _node = home.serve("log", ANY_PORTS);
    lease_photos(&[wait_until_ready(&data_dir).await]).await;
}

#[tokio::test]
async fn member_of_a_cluster_file_needs_init() {
    let home = Home::new();
    let _ports = cluster_file(&home.path("cluster.toml"), &[1, 2, 3]);

    let node = home.serve("log", "--cluster cluster.toml --node 2");

    assert_refuses(node, &home.path("highwater-data/2")).await;
}

#[test]
fn init_does_not_guess_the_directory_of_a_config_file() {
    let home = Home::new();
    fs::write(home.path("node.toml"), "data_dir = 'elsewhere'").unwrap();
    let init = |more: &[&str]| {
        let mut init = isolated_command(env!("CARGO_BIN_EXE_highwater"));
        init.arg("init").args(more).current_dir(&home.0);
        init.env("HIGHWATER_CONFIG", "node.toml").output().unwrap()
    };

    let guessed = init(&[]);

    let error = String::from_utf8(guessed.stderr).unwrap();
    assert_eq!(guessed.status.code(), Some(2), "{error}");
    assert!(error.contains("directory in --data-dir"), "{error}");
    assert!(!home.path("highwater-data").exists());
    assert!(init(&["--data-dir", "elsewhere"]).status.success());
}
