//! Tests of the audit log: its events, their fields and the file's permissions.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde_json::{Value, json};

use crate::support::cluster::{
    self, WAIT_TIMEOUT, program_under, send, three_nodes_with, wait_for_leader_change,
};
use crate::support::node::{
    Node, highwater_command, lease_photos, run_to_exit, serve_args, wait_until, wait_until_ready,
    with_args,
};

/// Parses an audit log into one JSON value per line.
fn read_audit_log(path: &Path) -> Vec<Value> {
    let text = fs::read_to_string(path).unwrap();
    let lines = text.lines().map(serde_json::from_str);
    lines.map(Result::unwrap).collect()
}

/// Returns the event name of each line, in order.
fn events(lines: &[Value]) -> Vec<&str> {
    let events = lines.iter().map(|line| line["event"].as_str().unwrap());
    events.collect()
}

#[tokio::test]
async fn lifecycle_events_are_logged_to_owner_only_file() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = guard.path().join("data");
    let log = guard.path().join("audit");
    let arguments = with_args(
        serve_args(&data_dir),
        &["--audit-log", log.to_str().unwrap()],
    );

    for _ in 0..2 {
        let node = Node::start(&guard.path().join("log"), arguments.clone());
        wait_until_ready(&data_dir).await;
        assert!(node.terminate().await.success());
    }

    let lines = read_audit_log(&log);
    let life = ["started", "leader", "stopped"];
    assert_eq!(events(&lines), [life, life].concat());
    assert_eq!(
        (&lines[0]["node"], &lines[1]["leader"]),
        (&1.into(), &1.into())
    );
    assert!(lines[1]["term"].as_u64() < lines[4]["term"].as_u64());
    let mode = fs::metadata(&log).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[tokio::test]
async fn admin_requests_are_logged_but_leases_are_not() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = guard.path().join("data");
    let log = guard.path().join("audit");
    let arguments = with_args(
        serve_args(&data_dir),
        &["--audit-log", log.to_str().unwrap()],
    );
    let node = Node::start(&guard.path().join("log"), arguments);
    let url = wait_until_ready(&data_dir).await;
    let ask = async |method, path| send(method, &format!("{url}{path}"), "", &[]).await.status;
    let tell = async |method, path, body| {
        let url = format!("{url}{path}");
        send(method, &url, body, &[]).await.status
    };

    let settings = r#"{"max_value":"9000","cache":10}"#;
    assert_eq!(tell("PUT", "/v1/sequences/photos", settings).await, 201);
    let advance = "/v1/sequences/photos/advance";
    assert_eq!(tell("POST", advance, r#"{"to":500}"#).await, 200);
    assert_eq!(tell("POST", advance, r#"{"too":500}"#).await, 400);
    assert_eq!(ask("POST", "/v1/sequences/photos/leases").await, 201);
    assert_eq!(ask("GET", "/v1/sequences/photos").await, 200);
    assert_eq!(
        ask("DELETE", "/v1/sequences/photos?dry_run=true").await,
        200
    );
    assert_eq!(ask("DELETE", "/v1/sequences/albums").await, 404);
    assert_eq!(ask("POST", "/v1/sequences/photos").await, 405);
    assert_eq!(ask("POST", "/v1/photos").await, 404);
    assert_eq!(ask("GET", "/v1/backup").await, 200);
    assert!(node.terminate().await.success());

    let lines = read_audit_log(&log);
    let done = lines.iter().filter(|line| line["event"] == "administered");
    let done: Vec<_> = done
        .map(|line| {
            let request = line["request"].as_str().unwrap();
            (request, line["body"].clone(), line["status"].clone())
        })
        .collect();
    let advanced = "POST /v1/sequences/photos/advance";
    let expected = [
        (
            "PUT /v1/sequences/photos",
            json!({"max_value": "9000", "cache": 10}),
            json!(201),
        ),
        (advanced, json!({"to": 500}), json!(200)),
        (advanced, Value::Null, json!(400)),
        ("DELETE /v1/sequences/albums", Value::Null, json!(404)),
        ("GET /v1/backup", Value::Null, json!(200)),
    ];
    assert_eq!(done, expected);
    let from = lines.iter().filter_map(|line| line["from"].as_str());
    assert!(from.clone().count() == 5 && from.clone().all(|from| from.starts_with("127.0.0.1:")));
}

#[tokio::test]
async fn restore_is_logged_with_uid_advance_and_floors() {
    let guard = tempfile::tempdir().unwrap();
    let path = |name: &str| guard.path().join(name).display().to_string();
    let node = Node::start(
        &guard.path().join("log"),
        serve_args(&guard.path().join("data")),
    );
    let url = wait_until_ready(&guard.path().join("data")).await;
    lease_photos(std::slice::from_ref(&url)).await;
    let backup = run_to_exit(highwater_command([
        "backup",
        &path("backup"),
        "--url",
        &url,
    ]))
    .await;
    assert!(backup.status.success(), "{backup:?}");
    assert!(node.terminate().await.success());

    let restored = run_to_exit(highwater_command([
        "restore",
        &path("backup"),
        "--data-dir",
        &path("restored"),
        "--advance-by",
        "1000",
        "--floor",
        "photos=5000",
        "--old-cluster-is-stopped",
        "--audit-log",
        &path("audit"),
    ]))
    .await;

    assert!(restored.status.success(), "{restored:?}");
    let lines = read_audit_log(path("audit").as_ref());
    assert_eq!(events(&lines), ["restored"]);
    let uid = rustix::process::getuid().as_raw();
    assert_eq!(
        (&lines[0]["uid"], &lines[0]["advance_by"]),
        (&uid.into(), &1_000.into())
    );
    assert_eq!(lines[0]["floors"]["photos"], 5_000);
}

#[tokio::test]
async fn leader_changes_and_rejected_peers_are_logged() {
    let directory = tempfile::tempdir().unwrap();
    let logs = directory.path().join("audit");
    fs::create_dir(&logs).unwrap();
    let script = format!("exec \"$@\" --audit-log {}/$$", logs.display());
    let program = program_under(&["sh", "-c", &script, "sh"]);
    let mut cluster = three_nodes_with(directory.path(), program, &[]).await;
    let gone = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let others = cluster.ids().into_iter().filter(|id| *id != gone);
    let others: Vec<_> = others
        .map(|id| logs.join(cluster.pid(id).unwrap().to_string()))
        .collect();

    cluster.kill(&[gone]).await.unwrap();
    wait_for_leader_change(&mut cluster, gone).await;
    let client = cluster::client(&cluster);
    client.members().remove(gone).await.unwrap();
    cluster.start(&[gone]).unwrap();

    let peer = gone.to_string();
    let refused = |lines: Vec<Value>| {
        let mut refused = lines
            .into_iter()
            .filter(|line| line["event"] == "peer_refused");
        refused.any(|line| line["peer"] == peer.as_str())
    };
    wait_until("a peer rejects the removed node", async || {
        others.iter().any(|log| refused(read_audit_log(log)))
    })
    .await;
    for log in others {
        let lines = read_audit_log(&log);
        let leaders = lines.iter().filter(|line| line["event"] == "leader");
        let leaders: Vec<_> = leaders
            .map(|line| line["leader"].as_u64().unwrap())
            .collect();
        assert!(
            leaders.contains(&gone) && *leaders.last().unwrap() != gone,
            "{lines:?}"
        );
    }
}
