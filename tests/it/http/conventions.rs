//! The parts of RFC 9110 and RFC 9112 on which simple clients and proxies rely.

use std::path::Path;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::agent::Agent;
use crate::support::cluster::{HttpResponse, WAIT_TIMEOUT, send};
use crate::support::node::{Node, serve_args, wait_until_ready};
use crate::support::raw::{AfterSend, exchange};

const LEASES: &str = "/v1/sequences/p/leases";

/// Starts a node with the sequence `p`, and returns it with its URL.
async fn start_node(directory: &Path) -> (Node, String) {
    let data_dir = directory.join("data");
    let node = Node::start(&directory.join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;
    send("PUT", &format!("{url}/v1/sequences/p"), "", &[]).await;
    (node, url)
}

/// Sends a request head as written, and returns the only response.
async fn send_head(url: &str, head: &str) -> HttpResponse {
    let request = format!("{head}\r\nConnection: close\r\n\r\n");
    let mut responses = exchange(url, request.as_bytes(), AfterSend::Wait).await;
    assert_eq!(responses.len(), 1, "{head}");
    responses.remove(0)
}

#[tokio::test]
async fn accept_header_selects_text_or_json() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = start_node(directory.path()).await;
    let agent = Agent::start(std::slice::from_ref(&url), &["--listen", "127.0.0.1:0"]).await;
    let text = [
        "TEXT/Plain",
        "text/*",
        "text/plain; charset=utf-8",
        "text/plain, application/json",
        "text/plain, */*",
        "application/json;q=0.5, text/plain",
        "application/json; Q=0, */*",
        "*/*;q=0.1\r\nAccept: text/plain",
    ];
    let json = [
        "",
        "*/*",
        "text/html",
        "text/plainer",
        "text/plain;q=0",
        "text/plain;q=0.5, application/*",
        "text/*, text/plain;q=0.1, application/json;q=0.2",
        r#"text/html;note="\", text/plain;""#,
        // The defaults of axios and of Java's HttpURLConnection.
        "application/json, text/plain, */*",
        "text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2",
    ];

    for server in [&url, &agent.address] {
        for (values, expected) in [(&text[..], "text/plain"), (&json[..], "application/json")] {
            for accept in values {
                let head = format!("POST {LEASES} HTTP/1.1\r\nHost: h\r\nAccept: {accept}");
                let response = send_head(server, &head).await;

                let kind = response.headers["content-type"].to_str().unwrap();
                assert!(kind.starts_with(expected), "{accept}: {kind}");
            }
        }
    }
}

#[tokio::test]
async fn http_1_0_absolute_form_and_head_are_served() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = start_node(directory.path()).await;

    for (head, status) in [
        ("POST /v1/sequences/p/leases HTTP/1.0", 201),
        (
            "POST /v1/sequences/p/leases HTTP/1.0\r\nHost: a\r\nHost: b",
            400,
        ),
        (
            "POST http://h:1/v1/sequences/p/leases?count=2 HTTP/1.1\r\nHost: h:1",
            201,
        ),
        ("GET http://h HTTP/1.1\r\nHost: h", 200),
        ("HEAD /v1/sequences/p HTTP/1.1\r\nHost: h", 200),
        ("HEAD /v1/events HTTP/1.1\r\nHost: h", 200),
        ("HEAD /none HTTP/1.1\r\nHost: h\r\nX-Request-Id: 1", 404),
        (
            "HEAD / HTTP/1.1\r\nHost: localhost\r\nSec-Fetch-Site: cross-site",
            200,
        ),
    ] {
        assert_eq!(send_head(&url, head).await.status, status, "{head}");
    }
}

#[tokio::test]
async fn expect_100_continue_gets_an_interim_response() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = start_node(directory.path()).await;
    let mut stream = TcpStream::connect(url.strip_prefix("http://").unwrap())
        .await
        .unwrap();
    let head = format!(
        "POST {LEASES} HTTP/1.1\r\nHost: h\r\nExpect: 100-Continue\r\nContent-Length: 2\r\n\r\n"
    );

    for (sent, expected) in [
        (head.as_str(), "HTTP/1.1 100 Continue\r\n\r\n"),
        ("{}", "HTTP/1.1 201 "),
    ] {
        stream.write_all(sent.as_bytes()).await.unwrap();

        let mut received = vec![0; expected.len()];
        let read = timeout(WAIT_TIMEOUT, stream.read_exact(&mut received)).await;
        read.unwrap().unwrap();
        assert_eq!(received, expected.as_bytes());
    }
}

#[tokio::test]
async fn quoted_idempotency_key_is_replayed_and_keeps_its_quotes() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = start_node(directory.path()).await;
    let lease = async |key: &str| {
        let key = format!("Idempotency-Key: {key}");
        send("POST", &format!("{url}{LEASES}"), "", &[&key]).await
    };
    let longest = format!(r#""{}\"""#, "k".repeat(254));

    // Release 0.1.0 stores the first two as different keys.
    for (key, first) in [("k", "1"), (r#""k""#, "2"), (longest.as_str(), "3")] {
        assert_eq!(lease(key).await.field("first"), first);
        assert_eq!(lease(key).await.field("first"), first);
    }
    let too_long = lease(&format!(r#""{}""#, "k".repeat(256))).await;
    assert_eq!(too_long.field("code"), "invalid_key");
}
