//! A client's stream, with eviction and a write timeout (bounded resources, I9).

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

use super::connections::{BusyGuard, ConnectionPermit, Connections};

/// How long a write may stall because the client is not reading.
/// Test: `unread_response_times_out`.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// A stream that counts against the connection limit. It closes if it is evicted or if the
/// client stops reading.
#[derive(Debug)]
pub(crate) struct TrackedStream<S = TcpStream> {
    stream: S,
    slow_reader: SlowReader,
    stalled: Option<Stall>,
    permit: Arc<ConnectionPermit>,
}

/// The treatment of a client that stops reading its response.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SlowReader {
    /// The connection closes after `WRITE_TIMEOUT`, or sooner if it is evicted.
    Disconnect,
    /// The connection counts as busy, however long the client takes.
    Wait,
}

/// The state of a blocked write.
#[derive(Debug)]
enum Stall {
    Timed(Pin<Box<Sleep>>),
    Busy { _guard: BusyGuard },
}

impl TrackedStream {
    /// Admits a new connection to a node. Fails if all of `connections` are busy.
    pub(crate) fn new(stream: TcpStream, connections: &Connections) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        Self::admit(stream, connections, SlowReader::Disconnect)
    }

    /// Returns the first byte without consuming it.
    pub(super) async fn first_byte(&self) -> io::Result<u8> {
        let mut first = [0];
        let mut first = ReadBuf::new(&mut first);
        let peeked = poll_fn(|context| {
            if self.permit.poll_evicted(context).is_ready() {
                return Poll::Ready(Ok(0));
            }
            self.stream.poll_peek(context, &mut first)
        });
        peeked.await?;
        let first = first.filled().first().copied();
        first.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

impl<S> TrackedStream<S> {
    /// Admits a new connection. Fails if all of `connections` are busy.
    pub(crate) fn admit(
        stream: S,
        connections: &Connections,
        slow_reader: SlowReader,
    ) -> io::Result<Self> {
        let permit = connections.open();
        let permit = permit.ok_or_else(|| io::Error::other("too many connections"))?;
        Ok(Self {
            stream,
            slow_reader,
            stalled: None,
            permit: Arc::new(permit),
        })
    }

    pub(crate) fn permit(&self) -> &Arc<ConnectionPermit> {
        &self.permit
    }

    /// Passes on the result of a write, or fails once the write has timed out or the connection is
    /// evicted.
    fn apply_write_timeout<T>(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stalled = None;
            return written;
        }
        if self.permit.poll_evicted(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let stall = self.stalled.get_or_insert_with(|| match self.slow_reader {
            SlowReader::Disconnect => Stall::Timed(Box::pin(sleep(WRITE_TIMEOUT))),
            SlowReader::Wait => Stall::Busy {
                _guard: Arc::clone(&self.permit).mark_busy(),
            },
        });
        let Stall::Timed(timer) = stall else {
            return Poll::Pending;
        };
        timer
            .as_mut()
            .poll(context)
            .map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.permit.poll_evicted(context).is_ready() {
            // Report end of file, as if the client had closed the connection.
            return Poll::Ready(Ok(()));
        }
        let read = Pin::new(&mut self.stream).poll_read(context, into);
        if read.is_ready() {
            self.permit.reset_pipelined();
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.apply_write_timeout(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.apply_write_timeout(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A server that streams a response does not read, so it learns of an eviction only here.
        if self.permit.poll_evicted(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
