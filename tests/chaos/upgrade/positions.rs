//! Redis's `GET` and `SET` of a cached sequence in a cluster that has nodes of both versions.

use std::fs;

use highwater::TokenSecret;
use highwater::wire::CreateBody;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::older;
use super::rollback::{configure, create_token, start};
use crate::support::settings::program;
use crate::support::stable_leader::with_stable_leader;
use crate::support::timeouts::WAIT_TIMEOUT;
use crate::test_cluster::TestCluster;

const OPTIONS: &[&str] = &["--redis-listen=127.0.0.1:0"];

/// A token at one node.
struct Caller<'a> {
    fixture: &'a TestCluster,
    node: u64,
    token: TokenSecret,
}

impl Caller<'_> {
    /// Sends an inline command, and returns the last line of the reply.
    async fn call(&self, command: &str) -> String {
        let data_dir = self.fixture.cluster.data_dir(self.node).unwrap();
        let ready = fs::read(data_dir.join("ready.json")).unwrap();
        let ready: Value = serde_json::from_slice(&ready).unwrap();
        let address = ready["redis"].as_str().unwrap();
        let mut stream = TcpStream::connect(address).await.unwrap();
        let commands = format!("AUTH {}\r\n{command}\r\n", self.token.reveal());
        stream.write_all(commands.as_bytes()).await.unwrap();
        let mut lines = BufReader::new(stream).lines();
        assert_eq!(lines.next_line().await.unwrap().unwrap(), "+OK");
        let first = lines.next_line().await.unwrap().unwrap();
        if first.starts_with('$') {
            return lines.next_line().await.unwrap().unwrap();
        }
        first
    }

    async fn number(&self, command: &str) -> u64 {
        let reply = self.call(command).await;
        reply.trim_start_matches(':').parse().expect(&reply)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn upgraded_node_reads_the_position_under_a_leader_of_either_version() {
    let (mut fixture, admin) = start(with_stable_leader(older()), OPTIONS).await;
    let settings = CreateBody {
        cache: Some(500.into()),
        ..CreateBody::default()
    };
    let name = "c".parse().unwrap();
    admin.create_sequence(&name, &settings).await.unwrap();
    let setter = create_token(&admin, "setter", "admin").await;
    let reader = create_token(&admin, "reader", "read").await;
    let worker = create_token(&admin, "worker", "lease:c").await;
    fixture.cluster.terminate(&[1], WAIT_TIMEOUT).await.unwrap();
    configure(&mut fixture, with_stable_leader(program()), OPTIONS);
    fixture.restart().await;
    let fixture = &fixture;
    let at = |node, token| Caller {
        fixture,
        node,
        token,
    };
    let upgraded = at(1, setter);
    let reader = at(1, reader);
    let not_upgraded = at(3, worker);

    for leader in [2, 1] {
        admin.transfer_leader(Some(leader)).await.unwrap();
        let granted = not_upgraded.number("INCR c").await;

        assert_eq!(upgraded.number("GET c").await, granted);
        assert_eq!(upgraded.call(&format!("SET c {granted}")).await, "+OK");
        assert_eq!(reader.number("GET c").await, granted);
        assert_eq!(not_upgraded.number("INCR c").await, granted + 1);
    }
}
