//! Tests of `--admin-listen`, which moves the admin endpoints to a separate address.

use highwater::chaos::Connection;
use serde_json::Value;

use crate::support::cluster::{WAIT_TIMEOUT, send};
use crate::support::node::{
    Node, highwater_command, run_to_exit, serve_args, wait_until_ready, with_args,
};

#[tokio::test]
async fn admin_endpoints_are_served_only_on_admin_address() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let arguments = with_args(serve_args(&data_dir), &["--admin-listen", "127.0.0.1:0"]);
    let _node = Node::start(&directory.path().join("log"), arguments);
    let workers = wait_until_ready(&data_dir).await;
    let ready = std::fs::read(data_dir.join("ready.json")).unwrap();
    let ready: Value = serde_json::from_slice(&ready).unwrap();
    let admin = format!("http://{}", ready["admin"].as_str().unwrap());

    for (method, path, refused, served) in [
        ("PUT", "/v1/sequences/p", 405, 201),
        ("GET", "/v1/sequences", 404, 200),
        ("GET", "/v1/cluster", 200, 200),
        ("GET", "/metrics", 404, 200),
        ("GET", "/v1/backup", 404, 200),
        ("GET", "/v1/tokens", 404, 200),
        ("GET", "/v1/cluster/members", 200, 200),
        ("GET", "/v1/sequences/p", 200, 200),
        ("POST", "/v1/sequences/p/leases", 201, 201),
        ("GET", "/readyz", 200, 200),
    ] {
        let at_workers = send(method, &format!("{workers}{path}"), "", &[]).await;
        let at_admin = send(method, &format!("{admin}{path}"), "", &[]).await;
        let found = (at_workers.status, at_admin.status);
        assert_eq!(found, (refused, served), "{method} {path}");
    }
    for command in [&["sequence", "create", "q"][..], &["token", "list"]] {
        let output = run_to_exit(highwater_command(
            command.iter().chain(&["--url", &workers]),
        ))
        .await;
        let message = String::from_utf8(output.stderr).unwrap();
        assert!(message.contains("--admin-listen"), "{message}");
    }

    // The admin address has its own limit of 64 connections. Exceeding it closes the oldest admin
    // connection and does not affect workers.
    let mut connections = Vec::new();
    for _ in 0..65 {
        let mut connection = Connection::open(&admin).await.unwrap();
        connection.ask("GET", "/livez", "").await.unwrap();
        connections.push(connection);
    }
    let mut worker = Connection::open(&workers).await.unwrap();
    let lease = worker
        .ask("POST", "/v1/sequences/p/leases?timeout=50s", "")
        .await;
    assert_eq!(lease.unwrap().status, 201);
    let oldest = tokio::time::timeout(WAIT_TIMEOUT, connections[0].receive()).await;
    assert!(
        oldest.unwrap().is_err(),
        "the oldest connection must be closed"
    );
}
