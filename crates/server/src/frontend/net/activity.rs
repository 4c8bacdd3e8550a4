//! Observes two states of a connection that hyper does not report.
//!
//! A connection that is between requests can drop hyper's 16 KiB of buffers. hyper polls its head
//! timer exactly while it waits for a request head, and it flushes the stream only once its own
//! write buffer is empty.
//!
//! A client may disconnect during a request. hyper does not read then, but it flushes the stream
//! each time that it has polled the handler, so the flush reads ahead.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;

/// The most input that the check for a disconnect reads ahead. The rest stays in the socket until
/// hyper has taken these bytes. The check can precede each of hyper's reads of a body, so this is
/// the size of hyper's own first read.
/// Test: `hedged_body_is_read_in_blocks_and_the_disconnect_after_it_is_noticed`.
const READ_AHEAD_BYTES_MAX: usize = 8 * 1024;

/// The observed state of one connection. As hyper's timer, it never expires.
#[derive(Clone, Default)]
pub(super) struct Activity(Arc<Flags>);

#[derive(Default)]
struct Flags {
    awaits_head: AtomicBool,
    is_writing: AtomicBool,
    watches_for_disconnect: AtomicBool,
    disconnected: OnceLock<CancellationToken>,
}

impl Activity {
    /// Returns whether hyper stopped to wait for a request head. Call it once after each poll.
    pub(super) fn take_awaits_head(&self) -> bool {
        self.0.awaits_head.swap(false, Ordering::Relaxed)
    }

    /// Returns a token that is cancelled if the client disconnects before `stop_watching`.
    pub(super) fn watch_for_disconnect(&self) -> CancellationToken {
        self.0.watches_for_disconnect.store(true, Ordering::Relaxed);
        let token = self.0.disconnected.get_or_init(CancellationToken::new);
        token.clone()
    }

    pub(super) fn stop_watching(&self) {
        self.0
            .watches_for_disconnect
            .store(false, Ordering::Relaxed);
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
    /// Input that hyper reads first: the incomplete request head that its previous instance had
    /// read, or the bytes that the check for a disconnect found.
    pub(super) unread: Vec<u8>,
    flags: Arc<Flags>,
}

impl<S: Unpin> ResumableStream<S> {
    pub(super) fn new(stream: S, activity: &Activity) -> Self {
        Self {
            stream,
            unread: Vec::new(),
            flags: Arc::clone(&activity.0),
        }
    }

    fn writer(&mut self) -> Pin<&mut S> {
        self.flags.is_writing.store(true, Ordering::Relaxed);
        Pin::new(&mut self.stream)
    }
}

impl<S: AsyncRead + Unpin> ResumableStream<S> {
    /// Cancels the token if the input has ended, and otherwise registers for the next input.
    fn check_for_disconnect(&mut self, context: &mut Context<'_>) {
        // The end of the input can only follow the bytes that hyper has yet to read.
        if !self.unread.is_empty() {
            return;
        }
        let mut block = [MaybeUninit::uninit(); READ_AHEAD_BYTES_MAX];
        let mut input = ReadBuf::uninit(&mut block);
        let read = Pin::new(&mut self.stream).poll_read(context, &mut input);
        if read.is_pending() {
            return;
        }
        if !input.filled().is_empty() {
            self.unread.extend(input.filled());
            // hyper may be waiting for these bytes.
            context.waker().wake_by_ref();
        } else if let Some(disconnected) = self.flags.disconnected.get() {
            disconnected.cancel();
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ResumableStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, into);
        }
        let length = self.unread.len().min(into.remaining());
        into.put_slice(self.unread.drain(..length).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ResumableStream<S> {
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
        if self.flags.watches_for_disconnect.load(Ordering::Relaxed) {
            self.check_for_disconnect(context);
        }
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
