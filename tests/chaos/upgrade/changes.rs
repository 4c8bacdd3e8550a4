//! Creates, advances and Redis's `SETNX` at every step of a rolling upgrade and its rollback.

use std::cell::Cell;
use std::fs;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{BEFORE_IMPORTS, older, request};
use crate::support::settings::program;
use crate::support::stable_leader::with_stable_leader;
use crate::support::timeouts::WAIT_TIMEOUT;
use crate::test_cluster::TestCluster;

const REDIS: &[&str] = &["--redis-listen=127.0.0.1:0"];

/// The addresses of a running node.
struct Node {
    url: String,
    redis: String,
}

impl Node {
    fn of(fixture: &TestCluster, node: u64) -> Self {
        let ready = fixture.cluster.data_dir(node).unwrap().join("ready.json");
        let ready: Value = serde_json::from_slice(&fs::read(ready).unwrap()).unwrap();
        Self {
            url: fixture.url(node),
            redis: ready["redis"].as_str().unwrap().to_owned(),
        }
    }

    async fn http(&self, method: &str, path: &str, body: &str) -> (u16, Value) {
        let path = format!("/v1/sequences/{path}?timeout=50s");
        request(&self.url, method, &path, body).await
    }

    /// Sends an inline command, and returns the first line of the reply.
    async fn redis(&self, command: &str) -> String {
        let mut stream = TcpStream::connect(&self.redis).await.unwrap();
        let command = format!("{command}\r\n");
        stream.write_all(command.as_bytes()).await.unwrap();
        let mut lines = BufReader::new(stream).lines();
        let line = timeout(WAIT_TIMEOUT, lines.next_line()).await.unwrap();
        line.unwrap().unwrap()
    }
}

/// Sends the changes of new names to one node, and checks their effects at another.
async fn change(writer: &Node, reader: &Node) {
    let name = format!("s{}", rand::random::<u64>());
    let advance = async |node: &Node| {
        let path = format!("{name}/advance");
        node.http("POST", &path, r#"{"to":1000}"#).await
    };
    assert_eq!(advance(writer).await.0, 404);
    assert_eq!(writer.http("PUT", &name, "").await.0, 201);
    assert_eq!(reader.http("PUT", &name, "").await.0, 200);
    assert_eq!(advance(writer).await.1["changed"], true);
    assert_eq!(advance(reader).await.1["changed"], false);
    assert_eq!(reader.redis(&format!("INCR {name}")).await, ":1001");

    assert_eq!(writer.redis(&format!("SETNX {name}x 100")).await, ":1");
    assert_eq!(reader.redis(&format!("SETNX {name}x 900")).await, ":0");
    assert_eq!(reader.redis(&format!("INCR {name}x")).await, ":101");
}

async fn feature_level(node: &Node) -> Value {
    request(&node.url, "GET", "/v1/cluster", "").await.1["feature_level"].clone()
}

async fn upgrade_and_roll_back(old_options: &[&str]) {
    let old_options = [REDIS, old_options].concat();
    let mut fixture = TestCluster::with_program(with_stable_leader(older()), &old_options).await;
    let first = Node::of(&fixture, 1);
    change(&first, &first).await;
    let level = feature_level(&first).await;

    for (version, options) in [(program(), REDIS), (older(), &old_options)] {
        fixture.cluster.start_by(with_stable_leader(version));
        fixture.cluster.serve_with(options);
        for node in 1..=3 {
            let one = Node::of(&fixture, node % 3 + 1);
            let other = Node::of(&fixture, (node + 1) % 3 + 1);
            let is_restarted = Cell::new(false);
            let load = async {
                while !is_restarted.get() {
                    change(&one, &other).await;
                    change(&other, &one).await;
                }
            };
            let restart = async {
                let exits = fixture.cluster.terminate(&[node], WAIT_TIMEOUT).await;
                assert!(exits.unwrap().iter().all(std::process::ExitStatus::success));
                // A change that raises the feature level would fail now.
                change(&one, &other).await;
                change(&other, &one).await;
                fixture.restart().await;
                is_restarted.set(true);
            };
            tokio::join!(load, restart);

            let restarted = Node::of(&fixture, node);
            change(&restarted, &one).await;
            change(&one, &restarted).await;
            fixture.wait_for_convergence().await;
            assert_eq!(feature_level(&restarted).await, level);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn changes_succeed_throughout_an_upgrade_and_a_rollback() {
    upgrade_and_roll_back(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn changes_succeed_throughout_an_upgrade_and_a_rollback_at_level_1() {
    upgrade_and_roll_back(BEFORE_IMPORTS).await;
}
