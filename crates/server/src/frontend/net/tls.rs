//! TLS for client connections: handshakes, limited in duration and number, and the resulting
//! stream.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf, copy, sink};
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;

use super::stream::TrackedStream;
use crate::security::{ApiTls, HandshakeLimiter};

/// How long a client may take to complete its handshake. The connection is then closed.
/// Test: `unfinished_tls_handshake_times_out`.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum handshakes in progress, each of which may hold tens of KiB. A further one aborts the
/// oldest.
/// Test: `handshake_beyond_the_limit_evicts_the_oldest`.
pub(crate) const HANDSHAKES_MAX: usize = 256;

/// Maximum bytes read from a client after it is rejected for not speaking TLS. The connection is
/// then closed.
/// Not reached: the tests send short requests.
const DRAIN_BYTES_MAX: u64 = 16 * 1024;
/// The first byte of a TLS handshake. It is not a letter, so no HTTP request starts with it.
const TLS_HANDSHAKE: u8 = 22;

/// A client connection, with or without TLS.
#[derive(Debug)]
pub(crate) enum Stream {
    Plain(TrackedStream),
    Tls(Box<TlsStream<TrackedStream>>),
}

/// An acceptor that performs the TLS handshake of each new connection.
#[derive(Debug, Clone)]
pub(crate) struct TlsAcceptor {
    tls: ApiTls,
    handshakes: Arc<Mutex<HandshakeLimiter>>,
}

impl TlsAcceptor {
    pub(crate) fn new(tls: ApiTls) -> Self {
        Self {
            tls,
            handshakes: Arc::new(Mutex::new(HandshakeLimiter::new(HANDSHAKES_MAX))),
        }
    }

    /// Performs the handshake. Fails on an I/O error, on timeout, if the client does not speak TLS,
    /// or if newer handshakes evict this one.
    ///
    /// `plaintext_rejection` builds the error, in the front end's protocol, for a client without
    /// TLS.
    pub(crate) async fn accept(
        &self,
        stream: TrackedStream,
        plaintext_rejection: impl FnOnce() -> Vec<u8>,
    ) -> io::Result<Stream> {
        // Nothing panics while the lock is held.
        let cancellation = self.handshakes.lock().ignore_poison().begin();
        let _guard = cancellation.clone().drop_guard();
        let opened = timeout(
            HANDSHAKE_TIMEOUT,
            self.handshake(stream, plaintext_rejection),
        );
        match cancellation.run_until_cancelled(opened).await {
            Some(Ok(opened)) => opened,
            Some(Err(_elapsed)) => Err(io::ErrorKind::TimedOut.into()),
            None => Err(io::Error::other("too many concurrent TLS handshakes")),
        }
    }

    async fn handshake(
        &self,
        mut stream: TrackedStream,
        plaintext_rejection: impl FnOnce() -> Vec<u8>,
    ) -> io::Result<Stream> {
        if stream.first_byte().await? != TLS_HANDSHAKE {
            reject_plaintext(&mut stream, &plaintext_rejection()).await?;
            return Err(io::Error::other("the client does not use TLS"));
        }
        let accepted = self.tls.acceptor().accept(stream).await?;
        Ok(Stream::Tls(Box::new(accepted)))
    }
}

/// Sends `response` to a client that does not speak TLS, and closes the connection.
async fn reject_plaintext(stream: &mut TrackedStream, response: &[u8]) -> io::Result<()> {
    stream.write_all(response).await?;
    stream.shutdown().await?;
    // Drain the request. Closing a socket with unread input resets it, and the client could lose
    // the response.
    copy(&mut stream.take(DRAIN_BYTES_MAX), &mut sink()).await?;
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
