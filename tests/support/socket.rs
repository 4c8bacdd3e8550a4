//! A blocking client for inline Redis commands and HTTP/1.1 requests, with or without TLS. Sending
//! and receiving are separate steps, so that a test can act while a request is in flight.

use std::fs;
use std::io::{BufRead as _, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use highwater_common::trust;
use reqwest::header::{HeaderMap, HeaderName};
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::support::cluster::HttpResponse;
use crate::support::node::wait_until;
use crate::support::protocols::Server;
use crate::support::timeouts::WAIT_TIMEOUT;

trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

/// One connection to a listener.
pub(crate) struct Socket {
    stream: BufReader<Box<dyn Stream>>,
    /// The ports of the client and the node.
    ports: [u16; 2],
}

impl Socket {
    pub(crate) fn plain(address: SocketAddr) -> Self {
        Self::connect(address, |stream| Box::new(stream))
    }

    /// Connects to a listener of a node from [`Server::start_secure`].
    pub(crate) fn tls(server: &Server, listener: &str) -> Self {
        let roots = trust::root_store(&fs::read(server.path("ca.crt")).unwrap()).unwrap();
        let config = ClientConfig::builder_with_provider(trust::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let client = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap());
        Self::connect(server.address(listener), |stream| {
            Box::new(StreamOwned::new(client.unwrap(), stream))
        })
    }

    fn connect(address: SocketAddr, wrap: impl FnOnce(TcpStream) -> Box<dyn Stream>) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        Self {
            ports: [stream.local_addr().unwrap().port(), address.port()],
            stream: BufReader::new(wrap(stream)),
        }
    }

    pub(crate) fn send(&mut self, text: &str) {
        self.stream.get_mut().write_all(text.as_bytes()).unwrap();
        self.stream.get_mut().flush().unwrap();
    }

    /// Returns the next line, without its end.
    pub(crate) fn line(&mut self) -> String {
        let mut line = String::new();
        let length = self.stream.read_line(&mut line).unwrap();
        assert_ne!(length, 0, "the node closed the connection");
        line.trim_end().to_owned()
    }

    /// Sends a Redis command, and returns the first line of the reply.
    pub(crate) fn command(&mut self, command: &str) -> String {
        self.send(&format!("{command}\r\n"));
        self.line()
    }

    pub(crate) fn get(&mut self, target: &str) -> HttpResponse {
        self.request(&format!("GET {target}"), &[], "")
    }

    /// Sends a request such as `POST /path`. It adds a `Host` header unless `headers` has one.
    pub(crate) fn request(&mut self, line: &str, headers: &[&str], body: &str) -> HttpResponse {
        let mut lines = vec![format!("{line} HTTP/1.1")];
        if !headers.iter().any(|header| header.starts_with("Host:")) {
            lines.push("Host: localhost".to_owned());
        }
        lines.extend(headers.iter().map(|header| (*header).to_owned()));
        lines.push(format!("Content-Length: {}\r\n\r\n{body}", body.len()));
        self.send(&lines.join("\r\n"));
        if line.starts_with("HEAD ") {
            self.response_head()
        } else {
            self.response()
        }
    }

    pub(crate) fn response(&mut self) -> HttpResponse {
        let mut response = self.response_head();
        let mut body = vec![0; header(&response, "content-length").parse().unwrap()];
        self.stream.read_exact(&mut body).unwrap();
        response.text = String::from_utf8(body).unwrap();
        response
    }

    fn response_head(&mut self) -> HttpResponse {
        let status = self.line().split(' ').nth(1).unwrap().parse().unwrap();
        let mut headers = HeaderMap::new();
        while let Some((name, value)) = self.line().split_once(": ") {
            headers.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
        }
        HttpResponse {
            status,
            headers,
            text: String::new(),
        }
    }

    /// Waits until the node closes the connection, and discards what it sends before that.
    pub(crate) fn wait_for_close(&mut self) {
        if let Err(error) = self.stream.read_to_end(&mut Vec::new()) {
            assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        }
    }

    /// Waits until the node has read all that was sent. The node may already have replied.
    pub(crate) async fn wait_until_read(&self) {
        let [client, node] = self.ports;
        wait_until("the request has reached the node's socket", async || {
            matches!(queued_bytes(client, node), Some([0, _]))
        })
        .await;
        wait_until("the node has read the request", async || {
            matches!(queued_bytes(node, client), Some([_, 0]))
        })
        .await;
    }
}

/// Returns the lengths of the send queue and the receive queue of the established loopback socket
/// with these ports.
fn queued_bytes(local: u16, remote: u16) -> Option<[u32; 2]> {
    let sockets = fs::read_to_string("/proc/net/tcp").unwrap();
    let (_, row) =
        sockets.split_once(&format!("0100007F:{local:04X} 0100007F:{remote:04X} 01 "))?;
    let (send, receive) = row.split_once(' ')?.0.split_once(':')?;
    Some([send, receive].map(|length| u32::from_str_radix(length, 16).unwrap()))
}

/// Returns the value of a header, or the empty string.
pub(crate) fn header<'a>(response: &'a HttpResponse, name: &str) -> &'a str {
    let value = response.headers.get(name);
    value.map_or("", |value| value.to_str().unwrap())
}

/// Returns the error code of a Leaf or TinyId response, or the empty string.
pub(crate) fn error_code(response: &HttpResponse) -> &str {
    header(response, "highwater-error")
}
