//! Detects when hyper is between requests, so that an idle connection can drop hyper's 16 KiB of
//! buffers.
//!
//! hyper has no query for that state. It does poll its head timer exactly while it waits for a
//! request head, and it flushes the stream only once its own write buffer is empty.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The observed state of one connection. As hyper's timer, it never expires.
#[derive(Clone, Default)]
pub(super) struct Activity(Arc<Flags>);

#[derive(Default)]
struct Flags {
    awaits_head: AtomicBool,
    is_writing: AtomicBool,
}

impl Activity {
    /// Returns whether hyper stopped to wait for a request head. Call it once after each poll.
    pub(super) fn take_awaits_head(&self) -> bool {
        self.0.awaits_head.swap(false, Ordering::Relaxed)
    }

    /// Returns whether some output has not reached the socket.
    pub(super) fn is_writing(&self) -> bool {
        self.0.is_writing.load(Ordering::Relaxed)
    }
}

impl Timer for Activity {
    fn sleep(&self, _duration: Duration) -> Pin<Box<dyn Sleep>> {
        Box::pin(HeadWait(Arc::clone(&self.0)))
    }

    fn sleep_until(&self, _deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(Duration::MAX)
    }
}

/// The timer of one request head. hyper drops it when the head is complete.
struct HeadWait(Arc<Flags>);

impl Sleep for HeadWait {}

impl Future for HeadWait {
    type Output = ();

    fn poll(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<()> {
        self.0.awaits_head.store(true, Ordering::Relaxed);
        Poll::Pending
    }
}

impl Drop for HeadWait {
    fn drop(&mut self) {
        self.0.awaits_head.store(false, Ordering::Relaxed);
    }
}

/// A stream that passes from one instance of hyper to the next.
pub(super) struct ResumableStream<S> {
    stream: S,
    /// The incomplete request head that the previous instance had read. It is read again first.
    pub(super) partial_head: Vec<u8>,
    flags: Arc<Flags>,
}

impl<S: Unpin> ResumableStream<S> {
    pub(super) fn new(stream: S, activity: &Activity) -> Self {
        Self {
            stream,
            partial_head: Vec::new(),
            flags: Arc::clone(&activity.0),
        }
    }

    fn writer(&mut self) -> Pin<&mut S> {
        self.flags.is_writing.store(true, Ordering::Relaxed);
        Pin::new(&mut self.stream)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ResumableStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.partial_head.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, into);
        }
        let length = self.partial_head.len().min(into.remaining());
        into.put_slice(self.partial_head.drain(..length).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ResumableStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = self.writer().poll_flush(context);
        if flushed.is_ready() {
            self.flags.is_writing.store(false, Ordering::Relaxed);
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_shutdown(context)
    }
}
