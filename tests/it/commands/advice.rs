//! Follows the advice in errors word for word, and checks the result.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;

use highwater::chaos::{DiskAction, DiskFault, LocalCluster};
use highwater_common::isolation::isolated_command;
use highwater_common::secrets::TokenSecret;
use highwater_common::wire::hint;
use serde_json::Value;

use crate::support::cli::{CliOutput, highwater};
use crate::support::cluster::{self, WAIT_TIMEOUT, send, wait_until_replicated};
use crate::support::node::{Node, run_to_exit, serve_args, wait_until, wait_until_ready};
use crate::support::preload::FaultInjector;
use crate::support::protocols::suggested_commands;

const RESPONSES: &str =
    include_str!("../../../crates/server/src/frontend/http/error/responses.txt");

async fn start_node(directory: &Path) -> (Node, String) {
    let data_dir = directory.join("data");
    let node = Node::start(&directory.join("log"), serve_args(&data_dir));
    (node, wait_until_ready(&data_dir).await)
}

/// Runs a command, against this node if it calls a cluster.
fn run(url: &str, command: &str) -> CliOutput {
    let mut arguments: Vec<&str> = command.split_whitespace().collect();
    let is_local = matches!(arguments[0], "errors" | "openapi");
    if !is_local && !arguments.contains(&"--url") {
        arguments.extend(["--url", url]);
    }
    highwater(&arguments)
}

/// Runs a command that must succeed, and returns its output.
fn succeed(url: &str, command: &str) -> String {
    let output = run(url, command);
    assert_eq!(output.exit, 0, "{command}: {}", output.err);
    output.out
}

fn json(url: &str, command: &str) -> Value {
    serde_json::from_str(&succeed(url, &format!("{command} --json"))).unwrap()
}

fn next_id(url: &str, name: &str) -> u64 {
    let id = succeed(url, &format!("next {name}"));
    id.trim().parse().unwrap()
}

/// Returns an error's text, followed by the entry of the error reference that it names, if any.
fn with_reference(url: &str, error: &str) -> String {
    let entry = suggested_commands(error).find(|command| command.starts_with("errors "));
    let entry = entry.map(|command| succeed(url, command));
    format!("{error}{}", entry.unwrap_or_default()).replace('\n', " ")
}

#[tokio::test]
async fn advice_for_a_retired_sequence_keeps_its_settings_and_its_blocks_apart() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = start_node(directory.path()).await;

    for (name, options) in [
        ("blocks", "--start 20 --column integer --max-lease 9"),
        ("cached", "--cache 100 --column bigint"),
        ("timed", "--time js"),
    ] {
        let create = format!("sequence create {name} --increment 50 {options}");
        succeed(&url, &create);
        let held_block = next_id(&url, name);
        let before = json(&url, &format!("sequence show {name}"));
        succeed(&url, &format!("sequence retire {name}"));

        let advice = with_reference(&url, &run(&url, &format!("lease {name}")).err);
        let bare = suggested_commands(&advice).find(|it| it.starts_with("sequence create"));
        let error = run(&url, &bare.unwrap().replace("NAME", name)).err;
        let create = suggested_commands(&error).next().unwrap();
        succeed(&url, create);

        assert!(held_block + 50 <= next_id(&url, name), "{create}");
        let after = json(&url, &format!("sequence show {name}"));
        for setting in [
            "start",
            "increment",
            "max_value",
            "cache",
            "max_lease",
            "time",
        ] {
            assert_eq!(after[setting], before[setting], "{setting} after {create}");
        }
    }
}

#[tokio::test]
async fn hints_for_missing_retired_and_fixed_sequences_offer_no_create() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = start_node(directory.path()).await;
    for command in ["create gone", "retire gone", "create timed --time js"] {
        succeed(&url, &format!("sequence {command}"));
    }

    for (method, path, body, code) in [
        ("POST", "missing/leases", "", "unknown_sequence"),
        ("POST", "gone/leases", "", "retired"),
        ("PATCH", "timed", r#"{"increment":2}"#, "immutable_setting"),
        ("PATCH", "timed", r#"{"time":"tso"}"#, "immutable_setting"),
    ] {
        let response = send(method, &format!("{url}/v1/sequences/{path}"), body, &[]).await;

        let hint = response.field("hint");
        assert!(hint.ends_with(&format!("errors.md#{code}")), "{hint}");
        assert!(!hint.contains("PUT"), "{hint}");
    }
}

#[tokio::test]
async fn commands_in_hints_and_in_the_error_reference_lack_no_argument() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = start_node(directory.path()).await;
    let mut texts = Vec::new();
    for entry in json(&url, "errors")["errors"].as_array().unwrap() {
        texts.push(entry["hint"].as_str().unwrap().to_owned());
    }
    for body in RESPONSES.lines().filter(|line| line.starts_with('{')) {
        let problem: Value = serde_json::from_str(body).unwrap();
        texts.push(hint::for_cli(problem["hint"].as_str().unwrap()).to_owned());
    }
    let mut commands: Vec<&str> = texts.iter().flat_map(|it| suggested_commands(it)).collect();
    commands.sort_unstable();
    commands.dedup();

    assert!(!commands.is_empty());
    for command in commands {
        let words = command.split(' ').map(|word| match word {
            "N" | "ID" => "9",
            "SCOPE" => "read",
            "NODE" => &url,
            word => word,
        });
        let words: Vec<&str> = words.collect();

        let output = run(&url, &words.join(" "));

        assert!(!output.err.contains("--help"), "{command}: {}", output.err);
    }
}

#[test]
fn errors_command_accepts_the_names_that_clients_report() {
    for (name, code) in [
        ("Fenced", "fenced"),
        ("ErrFenced", "fenced"),
        ("UnknownOutcome", "unknown_outcome"),
        ("Unavailable", "unavailable"),
        ("shard_denied", "shard_denied"),
    ] {
        let output = highwater(&["errors", name]);

        assert_eq!(output.out.lines().next(), Some(code), "{}", output.err);
    }
}

#[tokio::test]
async fn init_on_a_running_member_reports_its_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = start_node(directory.path()).await;
    let status = json(&url, "cluster status");
    let cluster = status["cluster"].as_str().unwrap();
    let data_dir = directory.path().join("data");

    let output = highwater(&["init", "--data-dir", data_dir.to_str().unwrap()]);

    assert_eq!(output.exit, 4, "{}", output.err);
    let cause = format!("already belongs to cluster {cluster}, so it needs no init");
    assert!(output.err.contains(&cause), "{}", output.err);
}

#[tokio::test]
#[ignore = "needs root: run scripts/test-system"]
async fn advice_for_a_secret_of_root_lets_another_user_read_it() {
    const SERVICE: u32 = 7101;
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = start_node(directory.path()).await;
    let set_mode = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode));
    set_mode(directory.path(), 0o755).unwrap();
    let program = directory.path().join("highwater");
    fs::copy(env!("CARGO_BIN_EXE_highwater"), &program).unwrap();
    let token = directory.path().join("token");
    fs::write(&token, TokenSecret::generate().reveal()).unwrap();
    set_mode(&token, 0o644).unwrap();
    let list = async || {
        let mut command = tokio::process::Command::from(isolated_command(&program));
        command.args(["sequence", "list", "--url", &url, "--token-file"]);
        command.arg(&token).uid(SERVICE).gid(SERVICE);
        run_to_exit(command).await
    };

    let error = String::from_utf8(list().await.stderr).unwrap();
    let (_, mode) = error.rsplit_once("chmod ").expect(&error);
    set_mode(&token, u32::from_str_radix(&mode[..3], 8).unwrap()).unwrap();
    if error.contains("this process's group") {
        chown(&token, None, Some(SERVICE)).unwrap();
    }

    let output = list().await;
    assert!(output.status.success(), "{output:?}");
}

/// A cluster with 3 voters, the learner 4 and the sequence `p`. Faults affect all nodes except the
/// leader.
struct Members {
    cluster: LocalCluster,
    faults: FaultInjector,
    followers: [u64; 2],
    /// The leader's URL.
    url: String,
}

impl Members {
    async fn start(directory: &Path) -> Self {
        let faults = FaultInjector::new(directory);
        let mut cluster = cluster::three_nodes(directory).await;
        let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
        let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
        cluster.start_by(faults.program(&[]));
        for follower in followers {
            cluster.terminate(&[follower], WAIT_TIMEOUT).await.unwrap();
            cluster.start(&[follower]).unwrap();
            cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
        }
        assert_eq!(cluster.join(WAIT_TIMEOUT).await.unwrap(), 4);
        cluster::create_sequence(&cluster, "p").await;
        let url = cluster.url(leader).unwrap();
        // A node has its id before it is a member.
        let is_listed = async || succeed(&url, "member list").contains("learner");
        wait_until("node 4 is a learner", is_listed).await;
        cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
        wait_until_replicated(&url).await;
        Self {
            cluster,
            faults,
            followers,
            url,
        }
    }

    /// Hangs the next write to each disk whose path contains `path`.
    fn hang(&self, path: &str) {
        self.faults.inject(DiskFault {
            call: "fdatasync",
            path,
            nth: 1,
            action: DiskAction::Hang,
        });
    }

    /// Hangs a node's disk, and returns the words with which the leader then reports it.
    async fn stall(&self, node: u64) -> String {
        self.hang(self.cluster.data_dir(node).unwrap().to_str().unwrap());
        succeed(&self.url, "lease p --timeout 30s");
        let report = format!("node {node} has a stalled disk");
        let is_reported = async || run(&self.url, "status --check").out.contains(&report);
        wait_until(&report, is_reported).await;
        report
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn interrupted_replacement_finishes_with_the_suggested_command() {
    let directory = tempfile::tempdir().unwrap();
    let members = Members::start(directory.path()).await;
    let old = members.followers[0];
    let replace = format!("member replace {old}");

    // Only the journals hang, so the disks are reported as healthy until the change writes.
    members.hang("/superblock");
    let interrupted = run(&members.url, &format!("{replace} --timeout 6s"));
    members.faults.clear();

    assert_eq!(interrupted.exit, 7, "{}", interrupted.err);
    let (_, hint) = interrupted.err.split_once("hint: ").unwrap();
    let retry = suggested_commands(hint).find(|command| command.starts_with("member "));
    let output = succeed(&members.url, retry.unwrap_or(&replace));
    let expected = format!("node {old} is not a member, and node 4 is a voter");
    assert!(output.starts_with(&expected), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn errors_name_the_stalled_disk_of_a_voter() {
    let directory = tempfile::tempdir().unwrap();
    let members = Members::start(directory.path()).await;
    let [hung, healthy] = members.followers;
    let report = members.stall(hung).await;

    for (command, exit) in [
        (format!("member demote {healthy}"), 4),
        ("wait --members 3 --timeout 2s".to_owned(), 7),
    ] {
        let output = run(&members.url, &command);

        assert_eq!(output.exit, exit, "{command}: {}", output.err);
        assert!(output.err.contains(&report), "{command}: {}", output.err);
        assert!(!output.err.contains("hint: start"), "{}", output.err);
    }
    members.faults.clear();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn rejected_promotion_names_the_stalled_disk_of_the_learner() {
    let directory = tempfile::tempdir().unwrap();
    let members = Members::start(directory.path()).await;
    let report = members.stall(4).await;

    let output = run(&members.url, "member promote 4 --timeout 3s");

    assert!(output.err.contains(&report), "{}", output.err);
    members.faults.clear();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn can_stop_does_not_blame_a_learner_for_a_lost_quorum() {
    let directory = tempfile::tempdir().unwrap();
    let mut members = Members::start(directory.path()).await;
    members.cluster.kill(&members.followers).await.unwrap();

    let output = run(&members.url, "status --can-stop 4");

    assert_eq!(output.exit, 8, "{}", output.err);
    let url = members.cluster.url(4).unwrap();
    let api = url.trim_start_matches("http://");
    let verdict = format!("node 4 at {api} is a learner and does not affect the quorum");
    assert!(output.out.starts_with(&verdict), "{}", output.out);
}
