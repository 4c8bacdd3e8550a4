//! Tests of `highwater inspect` on real data directories. It reports what a start would find and
//! modifies nothing.

use std::fs;
use std::path::Path;
use std::process::Output;

use highwater_common::isolation::isolated_command;
use serde_json::{Value, json};

use crate::support::cluster::{
    FAST_ELECTIONS, WAIT_TIMEOUT, send, three_nodes, wait_until_replicated,
};
use crate::support::command::output_of;
use crate::support::node::{
    ExpectedFailure, Node, assert_fails_with, assert_unchanged, cluster_file, highwater_command,
    lease_photos, member_args, populated_data_dir, read_tree, runtime_failure, serve_args,
    wait_until, wait_until_ready, with_args,
};

fn inspect(arguments: &[&str], data_dir: &Path) -> Output {
    output_of(
        isolated_command(env!("CARGO_BIN_EXE_highwater"))
            .arg("inspect")
            .arg(data_dir)
            .args(arguments),
    )
}

/// Returns the report of `inspect --json`. Asserts that the exit code matches the verdict and that
/// the directory is unchanged.
pub(crate) fn inspect_json(data_dir: &Path) -> Value {
    let before = read_tree(data_dir);
    let output = inspect(&["--json"], data_dir);
    assert_unchanged(data_dir, &before);
    assert_eq!(String::from_utf8(output.stderr).unwrap(), "");
    let reported: Value = serde_json::from_slice(&output.stdout).unwrap();
    let exit = if reported["verdict"] == "starts" {
        0
    } else {
        1
    };
    assert_eq!(output.status.code(), Some(exit), "{reported}");
    reported
}

#[tokio::test]
async fn reports_every_part_of_intact_directory() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = populated_data_dir(guard.path(), "data").await;

    let reported = inspect_json(&data_dir);
    let text = String::from_utf8(inspect(&[], &data_dir).stdout).unwrap();

    assert_eq!(reported["verdict"], "starts");
    assert_eq!(reported["reason"], Value::Null);
    assert_eq!(reported["identity"]["node"], 1);
    assert_eq!(
        reported["superblock"]["cluster"],
        reported["identity"]["cluster"]
    );
    assert_eq!(
        reported["vote"],
        json!({"term": 1, "node": 1, "committed": true})
    );
    // The membership, the leader's first entry, the level, the session, the creation and the grant.
    assert_eq!(reported["log"]["records"], 6);
    assert_eq!(
        reported["log"]["last"],
        json!({"index": 5, "term": 1, "node": 1})
    );
    assert_eq!(reported["superblock"]["last"], reported["log"]["last"]);
    for nothing in ["snapshot", "table"] {
        assert_eq!(reported[nothing], Value::Null);
    }
    assert_eq!(reported["sequences"], json!([]));
    assert_eq!(reported["latest_sequences"][0]["high"], 3);

    let cluster = reported["identity"]["cluster"].as_str().unwrap();
    let incarnation = reported["identity"]["incarnation"].as_str().unwrap();
    let member = &reported["identity"]["members"][0];
    let api = member["api"].as_str().unwrap();
    let peer = member["peer"].as_str().unwrap();
    let committed = reported["log"]["committed"]["index"].as_u64().unwrap();
    assert_eq!(
        text,
        format!(
            "starts: the vote and all acknowledged entries are intact\n\
             \n\
             cluster              {cluster}\n\
             node                 1\n\
             incarnation          {incarnation}\n\
             initial member       1, API {api}, peer {peer}\n\
             vote                 term 1 for node 1, granted by a quorum\n\
             log                  0 (term 0, node 1) to 5 (term 1, node 1), 6 records\n\
             log purged to        -\n\
             log committed to     {committed} (term 1, node 1)\n\
             snapshot             -\n\
             superblock vote      term 1 for node 1, granted by a quorum\n\
             superblock log       5 (term 1, node 1)\n\
             superblock purge     -\n\
             superblock snapshot  -\n\
             \n\
             SEQUENCE  HIGH  NEXT  RETIRED\n\
             photos    3     4     no\n"
        )
    );
}

#[tokio::test]
async fn text_lists_50_sequences_and_json_lists_all() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = guard.path().join("data");
    let settings = ["--auto-create", "--snapshot-entries", "100"];
    let log = guard.path().join("log");
    let node = Node::start(&log, with_args(serve_args(&data_dir), &settings));
    let url = wait_until_ready(&data_dir).await;
    let at = |path: &str| format!("{url}/v1/sequences/{path}");
    for (method, path, body) in [
        ("PUT", "gone", ""),
        ("POST", "gone/leases", "{\"count\":5}"),
        ("DELETE", "gone", ""),
        ("PUT", "wide", "{\"max_value\":\"18446744073709551615\"}"),
        ("POST", "wide/advance", "{\"to\":\"9007199254740993\"}"),
    ] {
        let answer = send(method, &at(path), body, &[]).await;
        assert!(matches!(answer.status, 200 | 201), "{}", answer.text);
    }
    // In one entry, so that the first snapshot has them all.
    let lease = |number| json!({ "sequence": format!("s{number:02}") });
    let body = Value::Array((0..50).map(lease).collect()).to_string();
    let granted = send("POST", &format!("{url}/v1/leases"), &body, &[]).await;
    assert_eq!(granted.status, 201, "{}", granted.text);
    wait_until("a snapshot exists", async || {
        send("POST", &at("busy/leases"), "", &[]).await;
        let cluster = send("GET", &format!("{url}/v1/cluster"), "", &[]).await;
        cluster.json()["members"][0]["snapshot_index"].is_u64()
    })
    .await;
    assert!(node.terminate().await.success());

    let reported = inspect_json(&data_dir);
    let text = String::from_utf8(inspect(&[], &data_dir).stdout).unwrap();

    let marks = reported["sequences"].as_array().unwrap();
    assert_eq!(marks.len(), 53, "{reported:#}");
    assert_eq!(reported["table"]["sequences"], 53);
    assert_eq!(
        marks[1],
        json!({"name": "gone", "high": 5, "next": null, "retired": true})
    );
    assert_eq!(
        marks[52],
        json!({"name": "wide", "high": "9007199254740993", "next": "9007199254740994", "retired": false})
    );
    let (_, table) = text.split_once("\nSEQUENCE ").unwrap();
    let rows: Vec<Vec<&str>> = table
        .lines()
        .map(|row| row.split_whitespace().collect())
        .collect();
    assert_eq!(rows[0], ["HIGH", "NEXT", "RETIRED"]);
    assert_eq!(rows[2], ["gone", "5", "-", "yes"]);
    assert_eq!(rows[50], ["s47", "1", "2", "no"]);
    assert_eq!(rows[51].join(" "), "and 3 more; use --json to list all");
    assert_eq!(rows.len(), 52);
}

#[tokio::test]
async fn member_directory_is_intact_after_stop_and_kill() {
    let guard = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(guard.path()).await;
    lease_photos(&cluster.urls()).await;
    for last in ["SIGTERM", "SIGKILL"] {
        // A node killed during a write may have more in its log than its superblock records.
        wait_until_replicated(&cluster.urls()[0]).await;
        match last {
            "SIGTERM" => cluster.stop_all(WAIT_TIMEOUT).await.unwrap(),
            _ => {
                cluster.kill(&[1, 2, 3]).await.unwrap();
                cluster.serve_with(&[FAST_ELECTIONS]);
            }
        }

        for node in 1..=3 {
            let reported = inspect_json(cluster.data_dir(node).unwrap());
            assert_eq!(reported["verdict"], "starts", "{last}: {reported}");
            assert_eq!(reported["identity"]["node"], node);
            assert_eq!(reported["identity"]["members"].as_array().unwrap().len(), 3);
            // At least a quorum has the grant in its log. On every node, the superblock matches the
            // log.
            assert_eq!(
                reported["superblock"]["last"], reported["log"]["last"],
                "{last}: {reported}"
            );
        }
        cluster.start_all().unwrap();
        cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
        lease_photos(&cluster.urls()).await;
    }
}

#[tokio::test]
async fn reports_same_error_as_failed_start() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = populated_data_dir(guard.path(), "data").await;
    fs::write(data_dir.join("superblock"), [7; 8192]).unwrap();

    let reported = inspect_json(&data_dir);
    let text = String::from_utf8(inspect(&[], &data_dir).stdout).unwrap();

    assert_eq!(reported["verdict"], "refused");
    assert_eq!(reported["superblock"], Value::Null);
    assert_eq!(reported["unreadable"][0]["part"], "superblock");
    // The intact parts are still reported.
    assert_eq!(reported["log"]["records"], 6);
    let reason = reported["reason"].as_str().unwrap();
    assert!(
        text.starts_with(&format!("refused: {reason}\n\ncluster ")),
        "{text}"
    );
    assert!(
        text.contains("\nunreadable        superblock: see above\n"),
        "{text}"
    );
    let refusal = runtime_failure("directory_refused", reason.to_owned());
    assert_fails_with(
        |more| highwater_command(with_args(serve_args(&data_dir), more)),
        &refusal,
    )
    .await;
}

#[tokio::test]
async fn empty_and_unbootstrapped_directories_would_start() {
    let guard = tempfile::tempdir().unwrap();
    let empty = inspect(&[], guard.path());
    assert_eq!(empty.status.code(), Some(0));
    assert_eq!(
        String::from_utf8(empty.stdout).unwrap(),
        "starts: the directory is empty and would become a new node\n\nvote      -\nsnapshot  -\n"
    );
    assert_eq!(fs::read_dir(guard.path()).unwrap().count(), 0);

    // Kill a member while it waits for the others to bootstrap.
    let data_dir = guard.path().join("data");
    let log = guard.path().join("log");
    let file = guard.path().join("cluster.toml");
    let _ports = cluster_file(&file, &[1, 2, 3]);
    let node = Node::start(&log, member_args(&file, 1, &data_dir));
    node.wait_until_logged("waiting for a member", 2).await;
    node.kill().await;
    let reported = inspect_json(&data_dir);
    assert_eq!(reported["verdict"], "starts");
    assert_eq!(reported["identity"]["cluster"], Value::Null);
    let text = String::from_utf8(inspect(&[], &data_dir).stdout).unwrap();
    assert!(
        text.starts_with("starts: the directory does not belong to a cluster yet\n"),
        "{text}"
    );
}

#[tokio::test]
async fn rejects_invalid_or_locked_directory() {
    let guard = tempfile::tempdir().unwrap();
    fs::write(guard.path().join("file"), "mine").unwrap();
    let data_dir = guard.path().join("data");
    let node = Node::start(&guard.path().join("log"), serve_args(&data_dir));
    wait_until_ready(&data_dir).await;

    for (path, exit, what) in [
        (
            "data",
            1,
            "is in use by another process; check the path, or stop that process first",
        ),
        ("file", 2, "is not a data directory: it is a file"),
        ("missing", 2, "is not a data directory: it does not exist"),
        (
            "",
            2,
            "is not a data directory: it contains only unrelated files",
        ),
    ] {
        let path = if path.is_empty() {
            guard.path().to_owned()
        } else {
            guard.path().join(path)
        };
        let refusal = ExpectedFailure {
            exit,
            code: "not_inspected",
            line: format!("{} {what}", path.display()),
        };
        assert_fails_with(
            |more| highwater_command(with_args(vec!["inspect".into(), path.clone().into()], more)),
            &refusal,
        )
        .await;
    }
    // The running node is unaffected.
    assert!(node.terminate().await.success());
}

// The shared lock that `inspect` holds does not make a start fail.
#[tokio::test]
async fn a_node_starts_while_its_directory_is_inspected() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = populated_data_dir(guard.path(), "data").await;
    let held = fs::File::open(&data_dir).unwrap();
    held.try_lock_shared().unwrap();
    fs::remove_file(data_dir.join("ready.json")).unwrap();

    let mut node = Node::start(&guard.path().join("log"), serve_args(&data_dir));
    node.wait_until_opened(&data_dir).await;
    drop(held);

    wait_until_ready(&data_dir).await;
    assert!(node.terminate().await.success());
}
