//! No client can take more than its share of a node's time, quotas or memory.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use highwater_common::isolation::enter_own_process_with_many_files;

use super::closing::{ID_PREFIX, lease_in_each_protocol};
use crate::support::protocols::Server;
use crate::support::socket::{Socket, error_code};
use crate::support::timeouts::WAIT_TIMEOUT;

fn get(target: &str) -> String {
    format!("GET {target} HTTP/1.1\r\nHost: localhost\r\n\r\n")
}

#[tokio::test]
async fn node_quota_counts_each_pipelined_command() {
    let server = Server::start(&["--quota=p requests_per_second=1"]).await;
    server.cli("sequence create p").await;
    let mut redis = Socket::plain(server.address("redis"));

    redis.send(&"INCR p\r\n".repeat(200));

    assert_eq!(redis.line(), ":1");
    let rejected = (1..200).filter(|_| redis.line().ends_with("(quota, not applied)"));
    assert!(rejected.count() > 100);
}

#[tokio::test]
async fn pipeline_that_exceeds_one_range_is_charged_once() {
    let server = Server::start(&["--quota=p ids_per_second=1"]).await;
    server.cli("sequence create p --max-lease 20").await;
    let mut redis = Socket::plain(server.address("redis"));

    redis.send(&"INCRBY p 20\r\n".repeat(3));

    assert_eq!([(); 3].map(|()| redis.line()), [":20", ":40", ":60"]);
}

#[tokio::test]
async fn input_that_announces_too_much_is_rejected_before_it_arrives() {
    let server = Server::start(&[]).await;

    let reply = Socket::plain(server.address("redis")).command("*3000");
    assert!(reply.ends_with("(body_too_large, not applied)"), "{reply}");
    for listener in ["leaf", "tinyid"] {
        let mut socket = Socket::plain(server.address(listener));
        socket.send("POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 16385\r\n\r\n");
        assert_eq!(error_code(&socket.response()), "body_too_large");
    }
}

#[tokio::test]
async fn client_that_does_not_read_blocks_no_large_response_and_loses_nothing() {
    const START: u64 = 999_999_999_999_950_000;
    let server = Server::start(&[]).await;
    let options = format!("--start {START} --max-value {}", i64::MAX);
    server.cli(&format!("sequence create p {options}")).await;
    server.cli("sequence create q").await;
    let batch = |name| format!("/tinyid/id/nextIdSimple?batchSize=100000&bizType={name}");
    let mut slow = Socket::plain(server.address("tinyid"));
    let mut other = Socket::plain(server.address("tinyid"));

    slow.send(&get(&batch("p")).repeat(4));
    for _ in 0..4 {
        assert_eq!(other.get(&batch("q")).text.split(',').count(), 100_000);
    }

    let ids = [(); 4].map(|()| slow.response().text).join(",");
    let ids = ids.split(',').map(|id| id.parse::<u64>().unwrap());
    assert!(ids.eq(START..START + 400_000));
}

#[tokio::test]
async fn large_leases_beyond_the_shared_limit_wait_and_succeed() {
    let server = Server::start(&[]).await;
    server.cli("sequence create p").await;
    let mut clients = [(); 12].map(|()| Socket::plain(server.address("redis")));
    for client in &mut clients {
        client.send(&format!("MULTI\r\n{}", "INCR p\r\n".repeat(256)));
        assert!((0..=256).all(|_| client.line().starts_with('+')));
    }

    for client in &mut clients {
        client.send("EXEC\r\n");
    }

    assert!(clients.iter_mut().all(|client| client.line() == "*256"));
    assert_eq!(
        Socket::plain(server.address("redis")).command("INCR p"),
        ":3073"
    );
}

#[tokio::test]
async fn request_head_may_arrive_in_pieces() {
    let server = Server::start(&[]).await;
    server.cli("sequence create p").await;
    let mut leaf = Socket::plain(server.address("leaf"));
    let requests = get(&format!("/api/segment/get/p?{}", "x".repeat(12_000))).repeat(2);

    for piece in requests.as_bytes().chunks(5_000) {
        leaf.send(str::from_utf8(piece).unwrap());
        leaf.wait_until_read().await;
    }

    assert_eq!([(); 2].map(|()| leaf.response().text), ["1", "2"]);
}

#[tokio::test]
async fn pooled_connection_takes_at_most_8_kib_at_every_listener() {
    const CONNECTIONS: usize = 600;
    if !enter_own_process_with_many_files() {
        return;
    }
    let lease = b"POST /v1/sequences/p/leases HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec();
    for (listener, request) in lease_in_each_protocol().into_iter().chain([("api", lease)]) {
        let server = Server::start(&[]).await;
        // Without a cache, the log would grow too.
        server
            .cli(&format!(
                "sequence create p --start {ID_PREFIX}0001 --cache 5000"
            ))
            .await;
        let address = server.address(listener);
        let connect = |_| {
            let mut stream = TcpStream::connect(address).unwrap();
            stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
            stream.write_all(&request).unwrap();
            let mut response = String::new();
            let mut buffer = [0; 4096];
            while !response.contains(ID_PREFIX) {
                let length = stream.read(&mut buffer).unwrap();
                assert_ne!(length, 0, "{response}");
                response += &String::from_utf8_lossy(&buffer[..length]);
            }
            stream
        };
        let mut pool: Vec<_> = (0..100).map(connect).collect();
        let before = memory_kib(&server);

        pool.extend((0..CONNECTIONS).map(connect));

        let added = memory_kib(&server).saturating_sub(before);
        assert!(added <= 8 * CONNECTIONS, "{listener}: {added} KiB");
        drop(pool);
    }
}

fn memory_kib(server: &Server) -> usize {
    let pid = server.node.child.id().unwrap();
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let (_, rest) = status.split_once("RssAnon:").unwrap();
    rest.split_whitespace().next().unwrap().parse().unwrap()
}
