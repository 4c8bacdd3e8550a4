//! A raw HTTP client, for requests that no client library would send.

use std::time::Duration;

use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::cluster::{HttpResponse, WAIT_TIMEOUT};

/// The client's action after it has sent its last byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AfterSend {
    /// Waits for the node to close the connection.
    Wait,
    /// Shuts down the write half of the connection.
    Close,
}

/// Sends `bytes` on a new connection, and returns every response received until the node closes it.
pub(crate) async fn exchange(url: &str, bytes: &[u8], then: AfterSend) -> Vec<HttpResponse> {
    let address = url.strip_prefix("http://").unwrap();
    let mut stream = TcpStream::connect(address).await.unwrap();
    // The node may respond and close before it has read everything.
    let sent = stream.write_all(bytes).await;
    if sent.is_ok() && then == AfterSend::Close {
        stream.shutdown().await.unwrap();
    }
    let mut received = Vec::new();
    let ended = timeout(WAIT_TIMEOUT, async {
        let mut part = [0; 4096];
        while let Ok(count @ 1..) = stream.read(&mut part).await {
            received.extend_from_slice(&part[..count]);
        }
    });
    ended.await.expect("the node closes the connection");
    let heads_only = bytes.starts_with(b"HEAD ");
    parse_responses(&received, |length| if heads_only { 0 } else { length })
}

/// Returns whether the node closes the connection after `bytes` well before its timeout for a
/// request head.
pub(crate) async fn is_closed_promptly(url: &str, bytes: &[u8]) -> bool {
    let exchanged = exchange(url, bytes, AfterSend::Wait);
    timeout(Duration::from_secs(5), exchanged).await.is_ok()
}

/// Parses consecutive responses. `sent` maps a `Content-Length` to the number of body bytes
/// actually sent.
fn parse_responses(mut received: &[u8], sent: impl Fn(usize) -> usize) -> Vec<HttpResponse> {
    let mut found = Vec::new();
    while !received.is_empty() {
        let (head, rest) = split_at_blank_line(received);
        let mut lines = head.lines();
        let status = lines.next().unwrap().split(' ').nth(1).unwrap();
        let headers: HeaderMap = lines.map(header).collect();
        let length = headers.get("content-length");
        let length = length.map_or(0, |text| text.to_str().unwrap().parse().unwrap());
        let (body, next) = rest.split_at(sent(length));
        found.push(HttpResponse {
            status: status.parse().unwrap(),
            headers,
            text: String::from_utf8(body.to_vec()).unwrap(),
        });
        received = next;
    }
    found
}

fn split_at_blank_line(bytes: &[u8]) -> (&str, &[u8]) {
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n");
    let (head, rest) = bytes.split_at(end.expect("the response head must be complete") + 4);
    (str::from_utf8(head).unwrap().trim_end(), rest)
}

fn header(line: &str) -> (HeaderName, HeaderValue) {
    let (name, value) = line.split_once(": ").unwrap();
    (name.parse().unwrap(), value.parse().unwrap())
}
