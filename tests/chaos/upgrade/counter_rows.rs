//! MySQL counter rows in a cluster that has nodes of both versions.

use std::fs;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{older, request, restart_with};
use crate::support::settings::program;
use crate::test_cluster::TestCluster;

const OPTIONS: &[&str] = &["--mysql-listen=127.0.0.1:0", "--auto-create-prefix=t:*"];

async fn receive(stream: &mut TcpStream) -> Vec<u8> {
    let length = stream.read_u32_le().await.unwrap() & 0xff_ffff;
    let mut payload = vec![0; length.try_into().unwrap()];
    stream.read_exact(&mut payload).await.unwrap();
    payload
}

/// Increments a row at this node. Returns an id below 251, or the error.
async fn increment(fixture: &TestCluster, node: u64, key: &str) -> Result<u8, String> {
    // A linearizable read brings the node's table up to date.
    request(&fixture.url(node), "GET", "/v1/sequences?timeout=50s", "").await;
    let ready = fixture.cluster.data_dir(node).unwrap().join("ready.json");
    let ready: Value = serde_json::from_slice(&fs::read(ready).unwrap()).unwrap();
    let mut stream = TcpStream::connect(ready["mysql"].as_str().unwrap())
        .await
        .unwrap();
    let login = [&[0, 0x82][..], &[0; 30], b"app\0\0"].concat();
    let update = format!("\x03UPDATE t SET n = LAST_INSERT_ID(n + 1) WHERE k = '{key}'");
    for (number, payload) in [(1, login), (0, update.into_bytes())] {
        receive(&mut stream).await;
        let packet = [&payload.len().to_le_bytes()[..3], &[number], &payload].concat();
        stream.write_all(&packet).await.unwrap();
    }
    match &receive(&mut stream).await[..] {
        [0, 1, id, ..] => Ok(*id),
        error => Err(String::from_utf8_lossy(error).into_owned()),
    }
}

async fn import(fixture: &TestCluster, name: &str, mark: u8) {
    let body = json!([{ "sequence": name, "at_least": mark }]).to_string();
    let (status, body) = request(&fixture.url(2), "POST", "/v1/sequences?timeout=30s", &body).await;
    assert_eq!(status, 200, "{body}");
}

/// Checks that the upgraded node 1 and the older nodes continue a row from one sequence.
async fn assert_continues(fixture: &TestCluster, key: &str, mark: u8) {
    for (node, id) in [1, 2, 1, 3].into_iter().zip(mark + 1..) {
        assert_eq!(
            increment(fixture, node, key).await,
            Ok(id),
            "{key} at node {node}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn upgraded_node_uses_the_same_sequence_for_a_row_or_fails() {
    let mut fixture = TestCluster::with_program(older(), OPTIONS).await;
    import(&fixture, "Bare", 10).await;
    // The older version may take this id from the fallback.
    let first = increment(&fixture, 1, "Bare").await;

    restart_with(&mut fixture, 1, program(), OPTIONS).await;
    fixture.all_ready().await;

    let error = increment(&fixture, 1, "Bare").await.unwrap_err();
    let mark = first.unwrap_or(10);
    let facts = format!("may have used Bare up to {mark};");
    assert!(error.contains(&facts), "{error}");
    // An older node can pass the mark in the error before the operator imports it.
    let lease = "/v1/sequences/Bare/leases?count=4&timeout=30s";
    assert_eq!(request(&fixture.url(2), "POST", lease, "").await.0, 201);
    import(&fixture, "t:bare", mark).await;
    for node in [1, 2] {
        let error = increment(&fixture, node, "Bare").await.unwrap_err();
        assert!(error.contains("which is ahead of t:bare"), "{error}");
    }
    import(&fixture, "t:bare", 15).await;
    for (key, mark) in [("Bare", 15), ("new", 0), ("007", 0)] {
        assert_continues(&fixture, key, mark).await;
    }

    restart_with(&mut fixture, 1, older(), OPTIONS).await;
    fixture.all_ready().await;

    assert_continues(&fixture, "Bare", 19).await;
}
