//! `GET`, `SET`, `setval` and `SETVAL` on a cached sequence, whose mark is above its next id.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::task::JoinSet;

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
        last_number(&self.redis(&format!("INCR {}", self.name)).await)
    }

    /// Takes an id with an idempotency key, which only the latest recorded window can serve.
    async fn next_with_key(&self, key: &str) -> u64 {
        let api = address(self.data_dir, "api");
        let url = format!("http://{api}/v1/sequences/{}/leases", self.name);
        let response = send("POST", &url, "", &[&format!("Idempotency-Key: {key}")]).await;
        response.json()["first"].as_u64().expect(&response.text)
    }

    /// Returns the value that `GET`, `MGET` and `INCRBY 0` agree on.
    async fn value(&self) -> u64 {
        let name = &self.name;
        let value = last_number(&self.redis(&format!("GET {name}")).await);
        for command in [format!("MGET {name}"), format!("INCRBY {name} 0")] {
            assert_eq!(last_number(&self.redis(&command).await), value, "{command}");
        }
        value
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

fn last_number(reply: &str) -> u64 {
    let last = reply.rsplit([' ', ':']).next().unwrap();
    last.parse().expect(reply)
}

#[tokio::test]
async fn get_returns_the_last_granted_id_at_every_node() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    cluster.leader(WAIT_TIMEOUT).await.unwrap();

    for (node, increment) in [(1, 1), (2, 1), (3, 1), (1, 50)] {
        let data_dir = cluster.data_dir(node).unwrap();
        let sequence = Cached::create(data_dir, format!("s{node}_{increment}"), increment).await;

        assert_eq!(sequence.value().await, 1, "node {node}");
        assert_eq!(sequence.next_with_key("k").await, 1 + increment);
        assert_eq!(sequence.value().await, 1 + increment, "node {node}");
        assert!(sequence.set("redis", 300).await);
        let value = sequence.value().await;
        assert!(300 <= value && value < sequence.next().await, "node {node}");
    }
}

#[tokio::test]
async fn get_after_a_failover_returns_the_end_of_the_lost_window() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let data_dir = cluster.data_dir(leader % 3 + 1).unwrap().to_owned();
    let sequence = Cached::create(&data_dir, "s".to_owned(), 1).await;

    cluster.kill(&[leader]).await.unwrap();
    cluster.leader(WAIT_TIMEOUT).await.unwrap();

    assert_eq!(sequence.value().await, 1_000);
    assert_eq!(sequence.next_with_key("k").await, 1_001);
    assert_eq!(sequence.value().await, 1_001);
}

// The dead leader cannot report that it has been deposed, so its windows must end in the log.
#[tokio::test]
async fn mget_after_a_failover_commits_once_for_all_keys() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let data_dir = cluster.data_dir(leader % 3 + 1).unwrap().to_owned();
    let names: Vec<String> = (0..20).map(|number| format!("s{number}")).collect();
    for name in &names {
        Cached::create(&data_dir, name.clone(), 1).await;
    }
    cluster.kill(&[leader]).await.unwrap();
    cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let mut wire = redis::Wire::connect(address(&data_dir, "redis")).await;
    let last_grant_index = async || {
        let url = format!("http://{}/v1/sequences/marker", address(&data_dir, "api"));
        send("PUT", &url, "{}", &[]).await;
        let grant = send("POST", &format!("{url}/leases"), "", &[]).await;
        grant.json()["index"].as_u64().expect(&grant.text)
    };
    let first = last_grant_index().await;
    let second = last_grant_index().await;

    let reply = wire.call(&format!("MGET {} none", names.join(" "))).await;

    assert_eq!(reply, format!("*21{} $-1", " $4 1000".repeat(20)));
    assert_eq!(last_grant_index().await - second, second - first + 1);
}

#[tokio::test]
async fn get_of_a_lost_window_succeeds_on_a_full_disk() {
    let mut server = Server::start(&[]).await;
    let data_dir = server.path("data");
    let sequence = Cached::create(&data_dir, "s".to_owned(), 1).await;
    server.stop().await;

    let _server = server.start_with_full_disk().await;

    assert_eq!(sequence.value().await, 1_000);
}

// The windows are so small that a reservation is nearly always in flight.
#[tokio::test(flavor = "multi_thread")]
async fn get_separates_earlier_ids_from_later_ones_under_load() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let url = format!("{}/v1/sequences/s", cluster.urls()[0]);
    assert_eq!(send("PUT", &url, r#"{"cache":4}"#, &[]).await.status, 201);
    let highest_granted = Arc::new(AtomicU64::new(0));

    let mut workers = JoinSet::new();
    for node in [1, 2, 3, 1, 2, 3] {
        let listener = address(cluster.data_dir(node).unwrap(), "redis");
        let highest_granted = Arc::clone(&highest_granted);
        workers.spawn(async move {
            let mut wire = redis::Wire::connect(listener).await;
            for _ in 0..50 {
                let earlier = highest_granted.load(Ordering::SeqCst);
                let value = last_number(&wire.call("GET s").await);
                let later = last_number(&wire.call("INCR s").await);
                assert!(
                    earlier <= value && value < later,
                    "{earlier} {value} {later}"
                );
                highest_granted.fetch_max(later, Ordering::SeqCst);
            }
        });
    }
    workers.join_all().await;
}

// PostgreSQL reports the end of its cache too, and a migration needs that value.
#[tokio::test]
async fn last_value_and_high_stay_at_the_end_of_the_window() {
    let server = Server::start(&[]).await;
    let data_dir = server.path("data");
    Cached::create(&data_dir, "s".to_owned(), 1).await;
    let wire = postgres::Wire::open_at(server.address("postgres")).await;
    let mut wire = wire.log_in().await;

    let rows = wire.ask(&query("SELECT last_value FROM s")).await;
    let url = format!("http://{}/v1/sequences/s", server.address("api"));

    assert!(rows.contains("D(1000)"), "{rows}");
    assert_eq!(send("GET", &url, "", &[]).await.json()["high"], 1_000);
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

            let id = sequence.next_with_key(protocol).await;
            assert_eq!(id, next, "{protocol} at node {node}");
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

        assert!(sequence.next().await - 49 > 2, "{protocol}");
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
