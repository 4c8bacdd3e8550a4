//! `setval`, `SETVAL` and `SET` on a cached sequence, whose mark is above its next id.

use std::path::Path;

use super::mysql::packets::Client;
use crate::support::cluster::{WAIT_TIMEOUT, send};
use crate::support::postgres::{self, query};
use crate::support::protocols::{Server, address, three_nodes};
use crate::support::redis;

const PROTOCOLS: [&str; 3] = ["mysql", "postgres", "redis"];

/// A cached sequence at one node.
struct Cached<'a> {
    data_dir: &'a Path,
    name: String,
}

impl<'a> Cached<'a> {
    /// Creates the sequence with a window of 1,000 ids, and takes the first.
    async fn create(data_dir: &'a Path, name: String, increment: u64) -> Self {
        let url = format!("http://{}/v1/sequences/{name}", address(data_dir, "api"));
        let settings = format!(r#"{{"cache":1000,"increment":{increment}}}"#);
        assert_eq!(send("PUT", &url, &settings, &[]).await.status, 201);
        let sequence = Self { data_dir, name };
        assert_eq!(sequence.next().await, 1);
        sequence
    }

    async fn redis(&self, command: &str) -> String {
        let mut wire = redis::Wire::connect(address(self.data_dir, "redis")).await;
        wire.call(command).await
    }

    async fn next(&self) -> u64 {
        let reply = self.redis(&format!("INCR {}", self.name)).await;
        reply.trim_matches([':', '\r', '\n']).parse().expect(&reply)
    }

    /// Sets the sequence, and returns whether the reply confirms the value.
    async fn set(&self, protocol: &str, value: u64) -> bool {
        let name = &self.name;
        let listener = address(self.data_dir, protocol);
        match protocol {
            "mysql" => {
                let mut client = Client::login_at(listener).await;
                let row = client.row(&format!("SELECT SETVAL({name}, {value})")).await;
                row.ends_with(value.to_string().as_bytes())
            }
            "postgres" => {
                let mut wire = postgres::Wire::open_at(listener).await.log_in().await;
                let setval = query(&format!("SELECT setval('{name}', {value})"));
                wire.ask(&setval).await.contains(&format!("D({value})"))
            }
            _ => {
                let reply = self.redis(&format!("SET {name} {value}")).await;
                reply.starts_with("+OK")
            }
        }
    }
}

#[tokio::test]
async fn value_inside_the_window_skips_it_at_every_node() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    cluster.leader(WAIT_TIMEOUT).await.unwrap();

    for node in 1..=3 {
        for protocol in PROTOCOLS {
            let name = format!("{protocol}{node}");
            let sequence = Cached::create(cluster.data_dir(node).unwrap(), name, 1).await;

            let is_confirmed = sequence.set(protocol, 500).await;

            assert_eq!(sequence.next().await, 1_001, "{protocol} at node {node}");
            assert!(is_confirmed, "{protocol} at node {node}");
        }
    }
}

#[tokio::test]
async fn value_below_the_next_id_skips_nothing_at_any_node() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    cluster.leader(WAIT_TIMEOUT).await.unwrap();

    for node in 1..=3 {
        let data_dir = cluster.data_dir(node).unwrap();
        let sequence = Cached::create(data_dir, format!("s{node}"), 1).await;
        for (protocol, next) in PROTOCOLS.into_iter().zip(2..) {
            assert!(!sequence.set(protocol, 0).await, "0 is below the start");
            assert!(sequence.set(protocol, next - 1).await, "{protocol}");

            assert_eq!(sequence.next().await, next, "{protocol} at node {node}");
        }
    }
}

#[tokio::test]
async fn setval_skips_a_cached_value_whose_block_has_the_used_id() {
    let server = Server::start(&[]).await;
    let data_dir = server.path("data");

    for protocol in ["mysql", "postgres"] {
        let sequence = Cached::create(&data_dir, protocol.to_owned(), 50).await;

        sequence.set(protocol, 2).await;

        assert!(2 < sequence.next().await - 49, "{protocol}");
    }
}

#[tokio::test]
async fn redis_set_below_the_mark_requires_the_admin_scope() {
    let server = Server::start_with_tokens(&[]).await;
    server.cli("sequence create s --cache 1000").await;
    let token = server.create_token("app", "--scope lease:s").await;
    let mut wire = redis::Wire::connect(server.address("redis")).await;
    wire.call(&format!("AUTH {token}")).await;
    wire.call("INCR s").await;

    let reply = wire.call("SET s 500").await;

    assert!(reply.starts_with("-NOPERM"), "{reply}");
    assert_eq!(server.cli("next s").await, "2");
}
