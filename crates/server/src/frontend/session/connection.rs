//! Buffered input and output of one connection, with its size and time limits (bounded resources,
//! I9).

use std::future::poll_fn;
use std::io;
use std::mem::{self, MaybeUninit};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::io::{AsyncRead as _, AsyncWriteExt as _, ReadBuf, copy, sink};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::frontend::net::LINGER;
use crate::frontend::net::connections::{BusyGuard, ConnectionPermit};
use crate::frontend::net::stream::TrackedStream;
use crate::frontend::net::tls::{Stream, TlsAcceptor};
use crate::service::bulk::{self, ITEM_BYTES, SLICE_ITEMS_MAX};

/// Maximum size of one command, packet or message, including its header.
/// Test: `input_beyond_the_command_limit_is_not_awaited`.
pub(crate) const COMMAND_BYTES_MAX: usize = 16 * 1024;
/// How long a client may take from connecting to authenticating.
/// Test: `client_that_never_logs_in_times_out`.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client may take to send the rest of a command that it has begun.
/// Test: `partial_command_times_out_but_idle_connection_does_not`.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The value of `LINGER` while the node shuts down.
const LINGER_AT_SHUTDOWN: Duration = Duration::from_millis(100);
/// The largest output buffer that an idle connection keeps. It fits the reply to one lease.
const IDLE_OUTPUT_BYTES: usize = 256;
/// The number of bytes that one read asks for.
const READ_BYTES: usize = 4 * 1024;
/// The amount of output at which [`Connection::flush_if_full`] sends it.
const FLUSH_BYTES: usize = 16 * 1024;

/// A client's connection. After the login it may stay idle indefinitely, as in a connection pool,
/// unless the node needs its slot.
pub(crate) struct Connection {
    stream: Stream,
    /// Set until the client has started the TLS that the listener requires.
    pending_tls: Option<TlsAcceptor>,
    input: BytesMut,
    /// The replies that are not sent yet.
    pub(crate) output: Vec<u8>,
    permit: Arc<ConnectionPermit>,
    busy: Option<BusyGuard>,
    is_authenticated: bool,
    /// The items of work since the last turn, or since the client had nothing more to send.
    items: usize,
    /// The length of the output that `items` has counted.
    counted_output: usize,
    /// Whether the last read emptied the socket.
    is_drained: bool,
    login_deadline: Option<Instant>,
    command_deadline: Option<Instant>,
    closing: CancellationToken,
}

impl Connection {
    pub(super) fn new(
        stream: TrackedStream,
        tls: Option<TlsAcceptor>,
        closing: CancellationToken,
    ) -> Self {
        Self {
            permit: Arc::clone(stream.permit()),
            stream: Stream::Plain(stream),
            pending_tls: tls,
            input: BytesMut::new(),
            output: Vec::new(),
            busy: None,
            is_authenticated: false,
            items: 0,
            counted_output: 0,
            is_drained: true,
            login_deadline: Some(Instant::now() + LOGIN_TIMEOUT),
            command_deadline: None,
            closing,
        }
    }

    /// Returns true if the listener requires TLS and the client has not started it.
    pub(crate) fn needs_tls(&self) -> bool {
        self.pending_tls.is_some()
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(self.stream, Stream::Tls(_))
    }

    /// Returns true if the node is closing its listeners.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.is_cancelled()
    }

    /// Sends the output and performs the TLS handshake, if the listener requires one. A client that
    /// sends anything else receives `plaintext_rejection`.
    pub(crate) async fn start_tls(
        mut self,
        plaintext_rejection: impl FnOnce() -> Vec<u8>,
    ) -> io::Result<Self> {
        let Some(tls) = self.pending_tls.take() else {
            return Ok(self);
        };
        self.flush().await?;
        let Stream::Plain(stream) = self.stream else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        // Bytes that were read in plain text must not pass as encrypted ones.
        if !self.input.is_empty() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let handshake = tls.accept(stream, plaintext_rejection);
        let stream = self.closing.run_until_cancelled(handshake).await;
        self.stream = stream.ok_or(io::ErrorKind::ConnectionAborted)??;
        Ok(self)
    }

    /// Ends the login timeout. Call it once the client has authenticated, or needs no token.
    pub(crate) fn finish_login(&mut self) {
        self.waive_login();
        self.is_authenticated = true;
        self.mark_busy();
    }

    /// Ends the login timeout for a client that stays anonymous, and so can always be evicted.
    pub(crate) fn waive_login(&mut self) {
        self.login_deadline = None;
    }

    /// Returns the bytes that were received and not yet taken.
    pub(crate) fn input(&self) -> &[u8] {
        &self.input
    }

    /// Removes up to `length` bytes from the front of the input. Call it once per whole command,
    /// because it restarts the command timeout.
    pub(crate) fn take(&mut self, length: usize) -> Bytes {
        // A slice of the buffer would keep all of it allocated.
        let command = Bytes::copy_from_slice(self.input.get(..length).unwrap_or(&self.input));
        self.skip(length);
        command
    }

    /// Removes a command like [`Self::take`], but without copying it.
    pub(crate) fn skip(&mut self, length: usize) {
        self.command_deadline = None;
        self.input.advance(length.min(self.input.len()));
    }

    /// Waits until the input has at least `needed` bytes, and sends the output before it waits.
    /// Before TLS it reads no further, because the handshake may follow immediately.
    ///
    /// Fails at the end of the stream, on a timeout and when the node shuts down. It also fails if
    /// `needed` exceeds [`COMMAND_BYTES_MAX`], so check that first to send a clear error.
    pub(crate) async fn fill(&mut self, needed: usize) -> io::Result<()> {
        if needed <= self.input.len() {
            return Ok(());
        }
        if needed > COMMAND_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        self.flush().await?;
        self.busy = None;
        if self.output.capacity() > IDLE_OUTPUT_BYTES {
            self.output = Vec::new();
        }
        if self.input.is_empty() {
            self.input = BytesMut::new();
            if self.is_drained {
                self.items = 0;
            }
        }
        while self.input.len() < needed {
            let room = match self.pending_tls {
                Some(_) => READ_BYTES.min(needed - self.input.len()),
                None => READ_BYTES,
            };
            let length = self.read(room).await?;
            if length == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.is_drained = length < room;
            self.items += length / ITEM_BYTES;
        }
        self.mark_busy();
        self.pace(0).await;
        Ok(())
    }

    async fn read(&mut self, room: usize) -> io::Result<usize> {
        if !self.input.is_empty() && self.command_deadline.is_none() {
            self.command_deadline = Some(Instant::now() + COMMAND_TIMEOUT);
        }
        let deadlines = self.login_deadline.into_iter().chain(self.command_deadline);
        // The buffer is on the stack, so that a waiting connection has none.
        let read = poll_fn(|context| {
            let mut buffer = [MaybeUninit::uninit(); READ_BYTES];
            let mut buffer = ReadBuf::uninit(buffer.get_mut(..room).unwrap_or_default());
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
            self.input.extend_from_slice(buffer.filled());
            Poll::Ready(io::Result::Ok(buffer.filled().len()))
        });
        let read = self.closing.run_until_cancelled(read);
        let read = match deadlines.min() {
            Some(deadline) => timeout_at(deadline, read).await?,
            None => read.await,
        };
        read.ok_or(io::ErrorKind::ConnectionAborted)?
    }

    /// Protects the connection from eviction. A client that has not authenticated gets no protection.
    fn mark_busy(&mut self) {
        if self.is_authenticated && self.busy.is_none() {
            self.busy = Some(Arc::clone(&self.permit).mark_busy());
        }
    }

    /// Sends the output.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        if !self.output.is_empty() {
            let written = self.stream.write_all(&self.output);
            match self.login_deadline {
                Some(deadline) => timeout_at(deadline, written).await??,
                None => written.await?,
            }
            self.stream.flush().await?;
            self.output.clear();
            self.counted_output = 0;
        }
        Ok(())
    }

    /// Counts items of work, and waits for a turn once they fill a slice.
    pub(crate) async fn pace(&mut self, items: usize) {
        self.items += items;
        if self.items >= SLICE_ITEMS_MAX {
            bulk::turn(mem::take(&mut self.items)).await;
        }
    }

    /// Sends the output if it has grown large, and regularly lets other tasks run. Call it after each
    /// reply or row.
    pub(crate) async fn flush_if_full(&mut self) -> io::Result<()> {
        let counted = mem::replace(&mut self.counted_output, self.output.len());
        let added = self.output.len().saturating_sub(counted);
        self.pace(1 + added / ITEM_BYTES).await;
        if self.output.len() < FLUSH_BYTES {
            return Ok(());
        }
        self.flush().await
    }

    /// Sends the output and closes the connection.
    pub(crate) async fn close(mut self) -> io::Result<()> {
        self.flush().await?;
        self.busy = None;
        self.stream.shutdown().await?;
        // Closing a socket with unread input resets it, and the client could lose the output.
        let linger = if self.is_closing() {
            LINGER_AT_SHUTDOWN
        } else {
            LINGER
        };
        drop(timeout(linger, copy(&mut self.stream, &mut sink())).await);
        Ok(())
    }

    /// Returns the stream, its slot and the shutdown signal, for a front end whose library does its
    /// own buffering.
    pub(crate) fn into_parts(self) -> (Stream, Arc<ConnectionPermit>, CancellationToken) {
        (self.stream, self.permit, self.closing)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::frontend::net::connections::Connections;

    async fn connect() -> (Connection, TcpStream) {
        connect_within(&Connections::with_limit(1)).await
    }

    async fn connect_within(connections: &Connections) -> (Connection, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        let stream = TrackedStream::new(accepted, connections).unwrap();
        (
            Connection::new(stream, None, CancellationToken::new()),
            client,
        )
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_never_logs_in_times_out() {
        let (mut connection, _client) = connect().await;

        let error = connection.fill(1).await.unwrap_err();

        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn partial_command_times_out_but_idle_connection_does_not() {
        let (mut connection, mut client) = connect().await;
        connection.finish_login();
        client.write_all(b"ab").await.unwrap();
        connection.fill(2).await.unwrap();
        tokio::time::pause();

        let partial = connection.fill(3).await.unwrap_err();
        assert_eq!(partial.kind(), io::ErrorKind::TimedOut);

        connection.take(2);
        assert!(
            timeout(100 * LOGIN_TIMEOUT, connection.fill(1))
                .await
                .is_err()
        );
    }

    #[tokio::test]
    async fn connection_that_never_waits_still_yields() {
        let (mut connection, _client) = connect().await;

        let turns = (0..SLICE_ITEMS_MAX).map(|_| connection.flush_if_full().now_or_never());

        assert_eq!(turns.filter(Option::is_none).count(), 1);
    }

    #[tokio::test]
    async fn anonymous_client_that_does_not_read_is_evicted() {
        let connections = Connections::with_limit(1);
        let (mut connection, _client) = connect_within(&connections).await;
        connection.waive_login();
        connection.output = vec![0; 64 * 1024 * 1024];

        let (flushed, _other) = tokio::join!(connection.flush(), connect_within(&connections));

        assert_eq!(
            flushed.unwrap_err().kind(),
            io::ErrorKind::ConnectionAborted
        );
    }

    #[tokio::test]
    async fn input_beyond_the_command_limit_is_not_awaited() {
        let (mut connection, _client) = connect().await;

        let error = connection.fill(COMMAND_BYTES_MAX + 1).await.unwrap_err();

        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
