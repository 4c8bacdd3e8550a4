//! TLS under the API: a connection's handshake, bounded in time and in number, and the stream that comes of it.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::to_bytes;
use axum::response::IntoResponse;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf, copy, sink};
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;

use super::error::ApiError;
use super::listener::{HEAD_BYTES_MAX, TrackedStream};
use crate::server::protection::{ApiTls, HandshakeLimiter};

/// How long a client may take to its handshake's end.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The most handshakes at once that are not finished: each may hold some ten KiB. A further one ends the oldest.
pub(super) const HANDSHAKES_MAX: usize = 256;

/// What TLS's first byte is, and no letter.
const TLS_HANDSHAKE: u8 = 22;

/// A worker's connection.
#[derive(Debug)]
pub(super) enum Stream {
    Plain(TrackedStream),
    Tls(Box<TlsStream<TrackedStream>>),
}

/// What each connection passes first, where there is TLS.
#[derive(Debug, Clone)]
pub(super) struct TlsAcceptor {
    tls: ApiTls,
    handshakes: Arc<Mutex<HandshakeLimiter>>,
}

impl TlsAcceptor {
    pub(super) fn new(tls: ApiTls) -> Self {
        Self {
            tls,
            handshakes: Arc::new(Mutex::new(HandshakeLimiter::new(HANDSHAKES_MAX))),
        }
    }

    /// Shakes hands with whoever has connected.
    ///
    /// # Errors
    /// The connection's, and where the client has not finished in time, or makes room for another.
    pub(super) async fn accept(&self, stream: TrackedStream) -> io::Result<Stream> {
        // Nothing panics while it is held.
        let cancellation = self
            .handshakes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .begin();
        let _guard = cancellation.clone().drop_guard();
        let opened = timeout(HANDSHAKE_TIMEOUT, self.handshake(stream));
        match cancellation.run_until_cancelled(opened).await {
            Some(Ok(opened)) => opened,
            Some(Err(_elapsed)) => Err(io::ErrorKind::TimedOut.into()),
            None => Err(io::Error::other("too many others came after it")),
        }
    }

    async fn handshake(&self, mut stream: TrackedStream) -> io::Result<Stream> {
        if stream.first_byte().await? != TLS_HANDSHAKE {
            reject_plaintext(&mut stream).await?;
            return Err(io::Error::other("it does not speak TLS"));
        }
        let accepted = self.tls.acceptor().accept(stream).await?;
        Ok(Stream::Tls(Box::new(accepted)))
    }
}

/// Says to who writes `http://` what to write instead, in the only language that it understands.
async fn reject_plaintext(stream: &mut TrackedStream) -> io::Result<()> {
    let (head, body) = ApiError::TlsRequired.into_response().into_parts();
    let body = to_bytes(body, HEAD_BYTES_MAX)
        .await
        .map_err(io::Error::other)?;
    let mut response = format!("HTTP/1.1 {}\r\nconnection: close\r\n", head.status).into_bytes();
    for (name, value) in &head.headers {
        response.extend_from_slice(name.as_str().as_bytes());
        response.extend_from_slice(b": ");
        response.extend_from_slice(value.as_bytes());
        response.extend_from_slice(b"\r\n");
    }
    let length = format!("content-length: {}\r\n\r\n", body.len());
    response.extend_from_slice(length.as_bytes());
    response.extend_from_slice(&body);
    stream.write_all(&response).await?;
    stream.shutdown().await?;
    // What is closed with something unread loses what was written.
    let drain_limit = u64::try_from(HEAD_BYTES_MAX).unwrap_or(u64::MAX);
    copy(&mut stream.take(drain_limit), &mut sink()).await?;
    Ok(())
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, into),
            Self::Tls(stream) => Pin::new(stream).poll_read(context, into),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(context),
            Self::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
