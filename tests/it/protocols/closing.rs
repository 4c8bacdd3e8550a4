//! No listener closes a connection without notice, which would leave the client with an unknown
//! outcome.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};

use crate::support::agent::Agent;
use crate::support::protocols::Server;
use crate::support::socket::{Socket, header};
use crate::support::timeouts::WAIT_TIMEOUT;

const LEASE: &str = "POST /v1/sequences/p/leases?timeout=60s";
/// A request that is rejected before its body is read.
const UNKNOWN_PATH: &str = "POST /unknown HTTP/1.1\r\nHost: localhost";
/// The first digits of every id. No other part of a response has them.
pub(super) const ID_PREFIX: &str = "70000000";

/// Starts a node with the sequence `p`, and an agent. Returns them with the addresses of the API,
/// the admin listener and the agent.
async fn start() -> (Server, Agent, [SocketAddr; 3]) {
    let server = Server::start(&["--admin-listen=127.0.0.1:0"]).await;
    let api = server.address("api");
    let admin = server.address("admin");
    let create = format!("sequence create p --start {ID_PREFIX}01 --url http://{admin}");
    server.cli(&create).await;
    let agent = Agent::start(&[format!("http://{api}")], &["--listen", "127.0.0.1:0"]).await;
    let address = agent.address.trim_start_matches("http://").parse().unwrap();
    (server, agent, [api, admin, address])
}

fn mysql_packet(number: u8, payload: &[u8]) -> Vec<u8> {
    [&[payload.len().try_into().unwrap(), 0, 0, number], payload].concat()
}

fn http(line: &str) -> Vec<u8> {
    format!("{line} HTTP/1.1\r\nHost: localhost\r\n\r\n").into_bytes()
}

/// Returns each optional listener with the bytes that log in and lease one id of `p`.
pub(super) fn lease_in_each_protocol() -> [(&'static str, Vec<u8>); 5] {
    let mysql_login = [
        &[0, 0x82, 0x08],
        &[0; 29][..],
        b"app\0\0caching_sha2_password\0",
    ]
    .concat();
    let mysql = [
        mysql_packet(1, &mysql_login),
        mysql_packet(0, b"\x03SELECT NEXTVAL(p)"),
    ];
    let postgres = b"\0\0\0\x12\0\x03\0\0user\0app\0\0Q\0\0\0\x18SELECT nextval('p')\0";
    [
        ("leaf", http("GET /api/segment/get/p")),
        ("tinyid", http("GET /tinyid/id/nextId?bizType=p")),
        ("redis", b"INCR p\r\n".to_vec()),
        ("mysql", mysql.concat()),
        ("postgres", postgres.to_vec()),
    ]
}

#[tokio::test]
async fn half_closed_connection_gets_its_id_at_every_listener() {
    let (server, _agent, addresses) = start().await;
    let others =
        lease_in_each_protocol().map(|(listener, request)| (server.address(listener), request));
    let leases = addresses.map(|address| (address, http(LEASE)));

    for (address, request) in others.into_iter().chain(leases) {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        stream.write_all(&request).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();

        let mut response = Vec::new();
        stream.read_to_end(&mut response).unwrap();
        let request = String::from_utf8_lossy(&request);
        let response = String::from_utf8_lossy(&response);
        assert!(response.contains(ID_PREFIX), "{request:?}: {response:?}");
    }
}

#[tokio::test]
async fn connection_stays_usable_after_a_response_that_precedes_the_body() {
    let (_server, _agent, addresses) = start().await;

    for address in addresses {
        let mut socket = Socket::plain(address);
        socket.send(&format!("{UNKNOWN_PATH}\r\nContent-Length: 2\r\n\r\n"));
        let rejected = socket.response();
        socket.send("{}");

        assert_eq!(rejected.status, 404);
        assert_eq!(header(&rejected, "connection"), "");
        assert_eq!(socket.request(LEASE, &[], "{}").status, 201);
    }
}

#[tokio::test]
async fn early_response_announces_the_close_if_the_body_is_not_discarded() {
    let (server, _agent, addresses) = start().await;
    let unbounded = [
        "Content-Length: 65537",
        "Transfer-Encoding: chunked",
        "Content-Length: 2\r\nExpect: 100-continue",
    ];
    let mut cases = Vec::new();
    for address in addresses {
        cases.extend(unbounded.map(|headers| (address, headers, String::new(), 404)));
    }
    // Leaf and TinyId read a body up to their limit before they respond.
    let tinyid = server.address("tinyid");
    let start = "x".repeat(17 * 1024);
    cases.push((tinyid, "Content-Length: 1000000", start, 413));

    let mut sockets = Vec::new();
    for (address, headers, body, status) in cases {
        let mut socket = Socket::plain(address);
        socket.send(&format!("{UNKNOWN_PATH}\r\n{headers}\r\n\r\n{body}"));
        let rejected = socket.response();

        assert_eq!(rejected.status, status, "{headers}");
        assert_eq!(header(&rejected, "connection"), "close", "{headers}");
        sockets.push(socket);
    }
    // Each connection lingers before it closes, so the waits overlap.
    for mut socket in sockets {
        socket.wait_for_close();
    }
}
