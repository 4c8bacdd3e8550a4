//! A minimal HTTP/1.1 client: one persistent connection, one request in flight, and only responses
//! with a `Content-Length`.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto::ring};

use crate::error::BenchError;
use crate::load::Fault;

/// More headers than any benchmarked server sends.
const HEADERS_MAX: usize = 32;
/// More than the largest response, a TinyId batch.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// The TLS configuration and the token for a secured cluster.
#[derive(Clone)]
pub(crate) struct Credentials {
    tls: TlsConnector,
    header: String,
}

impl Credentials {
    pub(crate) fn read(ca: &Path, token: &Path) -> Result<Self, BenchError> {
        let config = tls_config(ca).map_err(std::io::Error::other);
        let token = std::fs::read_to_string(token).map_err(BenchError::file(token, "read"))?;
        Ok(Self {
            tls: Arc::new(config.map_err(BenchError::file(ca, "read"))?).into(),
            header: format!("authorization: Bearer {}\r\n", token.trim()),
        })
    }
}

/// Returns the header line that presents the token, or nothing without credentials.
pub(crate) fn authorization(credentials: Option<&Credentials>) -> &str {
    credentials.map_or("", |credentials| &credentials.header)
}

#[expect(deprecated, reason = "the client library also uses ring")]
fn tls_config(ca: &Path) -> Result<ClientConfig, Box<dyn std::error::Error + Send + Sync>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca)?)?;
    let builder = ClientConfig::builder_with_provider(ring::default_provider().into());
    let builder = builder.with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A connection to a server.
pub(crate) struct HttpConnection {
    stream: Box<dyn Stream>,
    buffer: Vec<u8>,
}

/// Encodes a request with extra header lines, each of which ends with CRLF.
pub(crate) fn request(method: &str, path: &str, headers: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!(
        "{method} {path} HTTP/1.1\r\nhost: highwater\r\n{headers}content-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
    )
    .into_bytes()
}

impl HttpConnection {
    /// Connects to `address`, over TLS if there are credentials.
    pub(crate) async fn open(
        address: SocketAddr,
        credentials: Option<&Credentials>,
    ) -> Result<Self, Fault> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let stream: Box<dyn Stream> = match credentials {
            Some(Credentials { tls, .. }) => {
                Box::new(tls.connect(address.ip().into(), stream).await?)
            }
            None => Box::new(stream),
        };
        Ok(Self {
            stream,
            buffer: Vec::with_capacity(4096),
        })
    }

    /// Sends a request and returns the status and body of the response.
    pub(crate) async fn exchange(&mut self, request: &[u8]) -> Result<(u16, &[u8]), Fault> {
        self.stream.write_all(request).await?;
        self.stream.flush().await?;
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
        if self.buffer.len() > RESPONSE_BYTES_MAX {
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
