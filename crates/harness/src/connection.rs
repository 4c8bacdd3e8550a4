//! A minimal HTTP/1.1 client connection for load and burst tests, in which a full client would
//! dominate the measurement.

use std::io;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// A keep-alive connection to one node.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    received: BytesMut,
}

/// An HTTP response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawAnswer {
    /// The HTTP status.
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    /// The body.
    pub body: Vec<u8>,
}

impl RawAnswer {
    /// Returns the value of a header. The name is case-insensitive.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines().skip(1);
        lines.find_map(|line| {
            let (found, value) = line.split_once(':')?;
            found.eq_ignore_ascii_case(name).then(|| value.trim())
        })
    }
}

impl Connection {
    /// Connects to a node's API at `http://host:port`.
    ///
    /// # Errors
    /// Returns the I/O error if the connection fails.
    pub async fn open(url: &str) -> io::Result<Self> {
        let address = url.strip_prefix("http://").unwrap_or(url);
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream,
            received: BytesMut::new(),
        })
    }

    /// Sends a request without waiting for the response.
    ///
    /// # Errors
    /// Returns the I/O error if the write fails. The node may or may not have received the request.
    pub async fn send(&mut self, method: &str, path: &str, body: &str) -> io::Result<()> {
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nhost: n\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        self.stream.write_all(request.as_bytes()).await
    }

    /// Waits for the response to the oldest outstanding request.
    ///
    /// # Errors
    /// Returns the I/O error, or `UnexpectedEof` if the node closed the connection. The outcome of
    /// the request is then unknown.
    pub async fn receive(&mut self) -> io::Result<RawAnswer> {
        let head = loop {
            if let Some(end) = find(&self.received, b"\r\n\r\n") {
                let head = self.received.split_to(end);
                self.received.advance(4);
                break head;
            }
            self.read_more().await?;
        };
        let head = String::from_utf8_lossy(&head).into_owned();
        let mut response = RawAnswer {
            status: status(&head).ok_or_else(invalid_http)?,
            head,
            body: Vec::new(),
        };
        let length = response.header("content-length").map(str::parse);
        let length: usize = length
            .transpose()
            .map_err(|_not_a_number| invalid_http())?
            .unwrap_or(0);
        while self.received.len() < length {
            self.read_more().await?;
        }
        response.body = self.received.split_to(length).to_vec();
        Ok(response)
    }

    /// Sends a request and waits for the response.
    ///
    /// # Errors
    /// See [`Connection::send`] and [`Connection::receive`].
    pub async fn ask(&mut self, method: &str, path: &str, body: &str) -> io::Result<RawAnswer> {
        self.send(method, path, body).await?;
        self.receive().await
    }

    async fn read_more(&mut self) -> io::Result<()> {
        if self.received.len() > RESPONSE_BYTES_MAX {
            return Err(io::Error::other("the response is too long"));
        }
        if self.stream.read_buf(&mut self.received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }
}

fn find(bytes: &[u8], needle: &[u8]) -> Option<usize> {
    bytes
        .windows(needle.len())
        .position(|window| window == needle)
}

/// Parses the status code from a line such as `HTTP/1.1 201 Created`.
fn status(head: &str) -> Option<u16> {
    head.strip_prefix("HTTP/1.1 ")?
        .split(' ')
        .next()?
        .parse()
        .ok()
}

fn invalid_http() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the response is not valid HTTP/1.1",
    )
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Connects to a server that sends these bytes and then closes its side.
    async fn connect_to_stub(bytes: &'static [u8]) -> (Connection, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let connection = Connection::open(&url).await.unwrap();
        let (mut other, _) = listener.accept().await.unwrap();
        other.write_all(bytes).await.unwrap();
        other.shutdown().await.unwrap();
        (connection, other)
    }

    #[tokio::test]
    async fn responses_are_split_by_content_length() {
        let (mut connection, mut other) = connect_to_stub(
            b"HTTP/1.1 201 Created\r\nContent-Length: 3\r\nretry-after: 1\r\n\r\n1 3HTTP/1.1 204 No\r\n\r\n",
        )
        .await;

        let first = connection.ask("POST", "/p", "{}").await.unwrap();
        let second = connection.receive().await.unwrap();

        assert_eq!((first.status, first.body.as_slice()), (201, &b"1 3"[..]));
        assert_eq!(first.header("retry-after"), Some("1"));
        assert_eq!(first.header("x"), None);
        assert_eq!((second.status, second.body.len()), (204, 0));
        let mut sent = [0; 64];
        let read = other.read(&mut sent).await.unwrap();
        assert_eq!(
            &sent[..read],
            b"POST /p HTTP/1.1\r\nhost: n\r\ncontent-length: 2\r\n\r\n{}"
        );
        let closed = connection.receive().await.unwrap_err();
        assert_eq!(closed.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn malformed_response_is_an_error() {
        for bytes in [
            &b"SSH-2.0\r\n\r\n"[..],
            b"HTTP/1.1 200 OK\r\ncontent-length: x\r\n\r\n",
        ] {
            let (mut connection, _other) = connect_to_stub(bytes).await;

            let error = connection.receive().await.unwrap_err();

            assert_eq!(error.to_string(), "the response is not valid HTTP/1.1");
        }
    }
}
