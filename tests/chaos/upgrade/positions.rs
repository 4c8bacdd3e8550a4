//! Redis's `GET` and `SET` of a cached sequence in a cluster that has nodes of both versions.

use std::fs;

use highwater_common::isolation::isolated_command;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::{older, request, restart_with};
use crate::support::settings::program;
use crate::support::stable_leader::with_stable_leader;
use crate::test_cluster::TestCluster;

const OPTIONS: &[&str] = &["--redis-listen=127.0.0.1:0"];

/// Sends an inline command to this node, and returns the last line of the reply.
async fn redis(fixture: &TestCluster, node: u64, command: &str) -> String {
    let ready = fixture.cluster.data_dir(node).unwrap().join("ready.json");
    let ready: Value = serde_json::from_slice(&fs::read(ready).unwrap()).unwrap();
    let address = ready["redis"].as_str().unwrap();
    let mut stream = TcpStream::connect(address).await.unwrap();
    let line = format!("{command}\r\n");
    stream.write_all(line.as_bytes()).await.unwrap();
    let mut lines = BufReader::new(stream).lines();
    let first = lines.next_line().await.unwrap().unwrap();
    if first.starts_with('$') {
        return lines.next_line().await.unwrap().unwrap();
    }
    first
}

async fn number(fixture: &TestCluster, node: u64, command: &str) -> u64 {
    let reply = redis(fixture, node, command).await;
    reply.trim_start_matches(':').parse().expect(&reply)
}

async fn transfer_leadership(fixture: &TestCluster, to: u64) {
    let path = "/v1/cluster/transfer-leader?timeout=60s";
    let body = json!({ "to": to }).to_string();
    let (status, body) = request(&fixture.url(to), "POST", path, &body).await;
    assert_eq!(status, 200, "{body}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn upgraded_node_reads_the_position_under_a_leader_of_either_version() {
    let version = isolated_command(older().path).arg("--version").output();
    // Release 0.1.0 has no Redis listener.
    if version.unwrap().stdout.starts_with(b"highwater 0.1.") {
        return;
    }
    let mut fixture = TestCluster::with_program(with_stable_leader(older()), OPTIONS).await;
    fixture.create_cached().await;
    restart_with(&mut fixture, 1, with_stable_leader(program()), OPTIONS).await;
    fixture.all_ready().await;

    for leader in [2, 1] {
        transfer_leadership(&fixture, leader).await;
        let granted = number(&fixture, 3, "INCR cached").await;

        let value = number(&fixture, 1, "GET cached").await;
        let set = redis(&fixture, 1, &format!("SET cached {granted}")).await;

        // Under an older leader, the read skips one id.
        let skipped_max = u64::from(leader != 1);
        assert!(
            (granted..=granted + skipped_max).contains(&value),
            "{value}"
        );
        assert_eq!(set, "+OK");
        assert_eq!(number(&fixture, 3, "INCR cached").await, value + 1);
    }
}
