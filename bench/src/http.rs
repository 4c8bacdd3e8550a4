//! A minimal HTTP/1.1 client: one persistent connection, one request in flight, and only responses
//! with a `Content-Length`.

use std::net::SocketAddr;
use std::ops::Range;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::load::Fault;

/// More headers than any benchmarked server sends.
const HEADERS_MAX: usize = 32;
/// More than the largest response, a TinyId batch.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// A connection to a server.
#[derive(Debug)]
pub(crate) struct HttpConnection {
    stream: TcpStream,
    buffer: Vec<u8>,
}

/// Encodes a request.
pub(crate) fn request(method: &str, path: &str, body: &str) -> Vec<u8> {
    request_with_headers(method, path, "", body)
}

/// Encodes a request with extra header lines, each of which ends with CRLF.
pub(crate) fn request_with_headers(method: &str, path: &str, headers: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!(
        "{method} {path} HTTP/1.1\r\nhost: highwater\r\n{headers}content-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
    )
    .into_bytes()
}

impl HttpConnection {
    /// Connects to `address`.
    pub(crate) async fn open(address: SocketAddr) -> Result<Self, Fault> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream,
            buffer: Vec::with_capacity(4096),
        })
    }

    /// Sends a request and returns the status and body of the response.
    pub(crate) async fn exchange(&mut self, request: &[u8]) -> Result<(u16, &[u8]), Fault> {
        self.stream.write_all(request).await?;
        self.buffer.clear();
        let (status, body) = loop {
            self.fill().await?;
            if let Some(head) = head(&self.buffer)? {
                break head;
            }
        };
        while self.buffer.len() < body.end {
            self.fill().await?;
        }
        Ok((status, self.buffer.get(body).unwrap_or_default()))
    }

    async fn fill(&mut self) -> Result<(), Fault> {
        if RESPONSE_BYTES_MAX < self.buffer.len() {
            return Err(Fault::lost("response too large"));
        }
        match self.stream.read_buf(&mut self.buffer).await? {
            0 => Err(Fault::lost("connection closed")),
            _ => Ok(()),
        }
    }
}

/// Parses the response head. Returns the status and the body's byte range, or `None` if the head is
/// incomplete.
fn head(bytes: &[u8]) -> Result<Option<(u16, Range<usize>)>, Fault> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let parsed = response
        .parse(bytes)
        .map_err(|error| Fault::lost(error.to_string()))?;
    let httparse::Status::Complete(begin) = parsed else {
        return Ok(None);
    };
    let length = response
        .headers
        .iter()
        .find(|header| header.name.eq_ignore_ascii_case("content-length"))
        .and_then(|header| {
            std::str::from_utf8(header.value)
                .ok()?
                .parse::<usize>()
                .ok()
        })
        .ok_or_else(|| Fault::lost("response has no content-length"))?;
    let end = begin.saturating_add(length);
    Ok(Some((response.code.unwrap_or_default(), begin..end)))
}
