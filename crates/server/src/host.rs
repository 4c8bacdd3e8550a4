//! The node's access to the machine: DNS, TCP connections, the wall clock, and threads for blocking
//! work.
//!
//! The simulation replaces them. There, a single thread runs everything in an order determined by
//! the seed, and the network uses no real sockets.

use std::fmt;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::panic::resume_unwind;
use std::sync::LazyLock;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use highwater_common::dns::{Answer, LookupError, Resolver};
use highwater_common::platform::node::lower_thread_priority;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

use crate::types::Address;

/// Returns advice for the operator about an OS error.
pub(crate) fn advice_for(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => "give this node's user access to it",
        io::ErrorKind::ReadOnlyFilesystem => {
            "mount the file system read-write (under systemd, add it to ReadWritePaths)"
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "free disk space",
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory | io::ErrorKind::IsADirectory => {
            "check the path"
        }
        // The node opens no file in nonblocking mode, so only the start of a thread fails this way.
        io::ErrorKind::WouldBlock => "raise the limit on processes, which also counts threads",
        _ => "check the disk and its mount options",
    }
}

/// The nice value of background threads, which gives them about 10% of a competing thread's CPU
/// time. They must not starve, because the log grows until a snapshot is built.
const NICENESS: i32 = 10;

/// Returns whether this thread runs in the simulation.
pub(crate) fn is_simulated() -> bool {
    #[cfg(test)]
    return turmoil::in_simulation();
    #[cfg(not(test))]
    false
}

#[cfg(test)]
thread_local! {
    /// The function that replaces the wall clock in a simulation.
    pub(crate) static SIMULATED_CLOCK: std::cell::Cell<Option<fn() -> u64>> = const { std::cell::Cell::new(None) };
    /// The function through which a simulation passes each new connection to a peer.
    pub(crate) static SIMULATED_FIREWALL: std::cell::Cell<Option<Firewall>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
type Firewall =
    fn(turmoil::net::TcpStream) -> futures::future::BoxFuture<'static, io::Result<Socket>>;

/// Returns the wall clock's Unix time in milliseconds, or 0 before 1970.
pub(crate) fn unix_ms() -> u64 {
    #[cfg(test)]
    if let Some(read) = SIMULATED_CLOCK.get() {
        return read();
    }
    highwater_common::clock::unix_ms()
}

/// Runs work that may block on the disk on a blocking thread. Fails only if the work panics, in
/// which case the process is exiting.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if is_simulated() {
        return Ok(work());
    }
    // The box lets all callers with the same result type share tokio's task machinery.
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::other)
}

/// Runs long work on a new low-priority thread with this name, so that it yields the CPU to
/// requests. If the host allows no more threads, runs it like [`blocking`].
pub(crate) async fn in_background<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if is_simulated() {
        return Ok(work());
    }
    let thread = std::thread::Builder::new().name(name.to_owned());
    // A failed start drops its closure, so the thread gets the work only afterwards.
    let (sender, receiver) = sync_channel::<Box<dyn FnOnce() -> T + Send>>(1);
    let started = thread.spawn(move || {
        lower_thread_priority(NICENESS);
        receiver.recv().map(|work| work())
    });
    let Ok(thread) = started else {
        return blocking(work).await;
    };
    // The channel has room, and the thread waits for this message.
    sender.send(Box::new(work)).ok();
    let result = blocking(move || thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
    result.await?.map_err(io::Error::other)
}

/// How long the result of a lookup counts as current while the next lookup is slow.
const LOOKUP_LIFETIME: Duration = Duration::from_secs(10);

/// Returns the process's resolver, which looks up the host names of other nodes.
pub(crate) fn resolver() -> &'static Resolver {
    static RESOLVER: LazyLock<Resolver> = LazyLock::new(Resolver::default);
    &RESOLVER
}

/// Returns the IP addresses that a recent lookup has found for an address.
pub(crate) async fn current_addresses(of: &Address) -> Result<Vec<SocketAddr>, LookupError> {
    #[cfg(test)]
    if is_simulated() {
        return Ok(vec![(turmoil::lookup(of.host()), of.port()).into()]);
    }
    let found = resolver().current(of.host(), of.port(), LOOKUP_LIFETIME);
    found.await
}

/// Returns the IP addresses that any lookup has last found for an address. They are in doubt after
/// `max_age`.
pub(crate) async fn last_known_addresses(
    of: &Address,
    max_age: Duration,
) -> Result<Answer, LookupError> {
    if is_simulated() {
        return Ok(Answer {
            addresses: current_addresses(of).await?,
            doubt: None,
        });
    }
    resolver().last_known(of.host(), of.port(), max_age).await
}

/// How long a connection attempt runs alone before the host's next IP address is tried too.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(100);

/// The read half of a connection.
pub(crate) trait ReadStream: AsyncRead + Send + Unpin + fmt::Debug {}
impl<T: AsyncRead + Send + Unpin + fmt::Debug> ReadStream for T {}

/// The write half of a connection.
pub(crate) trait WriteStream: AsyncWrite + Send + Unpin + fmt::Debug {}
impl<T: AsyncWrite + Send + Unpin + fmt::Debug> WriteStream for T {}

/// An open connection to another machine.
#[derive(Debug)]
pub(crate) struct Socket {
    pub(crate) reads: Box<dyn ReadStream>,
    pub(crate) writes: Box<dyn WriteStream>,
    /// The remote address.
    pub(crate) peer: SocketAddr,
    /// The number of bytes that fill a TCP segment.
    pub(crate) segment_bytes: usize,
}

/// The TCP segment size on Ethernet, which applies if a connection does not report its own.
const ETHERNET_SEGMENT_BYTES: u16 = 1_460;
/// The same size over IPv6, whose header is longer.
const ETHERNET_IPV6_SEGMENT_BYTES: u16 = 1_440;

/// Binds a listener whose connections use no jumbo frames, in either direction. A path that drops
/// only those frames then blocks no connection, and its check needs only a standard frame.
///
/// The node that dials sets no limit. It may reach a proxy, whose jumbo frames its check must cover.
pub(crate) fn bind_without_jumbo_frames(at: SocketAddr) -> io::Result<std::net::TcpListener> {
    let listener = std::net::TcpListener::bind(at)?;
    let segment_bytes = match at {
        SocketAddr::V4(_) => ETHERNET_SEGMENT_BYTES,
        SocketAddr::V6(_) => ETHERNET_IPV6_SEGMENT_BYTES,
    };
    // A kernel may reject the option. The peers then use and check the larger size.
    drop(socket2::SockRef::from(&listener).set_tcp_mss(segment_bytes.into()));
    Ok(listener)
}

impl Socket {
    /// Creates a connection from its read and write halves.
    pub(crate) fn new(
        (reads, writes): (impl ReadStream + 'static, impl WriteStream + 'static),
        peer: SocketAddr,
    ) -> Self {
        Self {
            reads: Box::new(reads),
            writes: Box::new(writes),
            peer,
            segment_bytes: ETHERNET_SEGMENT_BYTES.into(),
        }
    }

    /// Connects to an address, provided that a recent lookup has found it.
    pub(crate) async fn connect(to: &Address) -> io::Result<Self> {
        let addresses = current_addresses(to).await.map_err(io::Error::other)?;
        Self::open(&addresses).await
    }

    /// Connects to the first of a host's IP addresses that accepts. Returns the last error if all
    /// of them fail.
    pub(crate) async fn open(addresses: &[SocketAddr]) -> io::Result<Self> {
        let mut untried = addresses.iter();
        let mut attempts = FuturesUnordered::new();
        let mut last_error = io::ErrorKind::AddrNotAvailable.into();
        loop {
            attempts.extend(untried.next().map(|to| Self::open_one(*to)));
            let ended = tokio::select! {
                biased;
                ended = attempts.next() => ended,
                () = tokio::time::sleep(NEXT_ADDRESS_DELAY), if untried.len() > 0 => continue,
            };
            match ended {
                Some(Ok(socket)) => return Ok(socket),
                Some(Err(error)) => last_error = error,
                None => return Err(last_error),
            }
        }
    }

    async fn open_one(to: SocketAddr) -> io::Result<Self> {
        #[cfg(test)]
        if is_simulated() {
            let stream = turmoil::net::TcpStream::connect(to).await?;
            return match SIMULATED_FIREWALL.get() {
                Some(admit) => admit(stream).await,
                None => stream.try_into(),
            };
        }
        TcpStream::connect(to).await?.try_into()
    }
}

impl TryFrom<TcpStream> for Socket {
    type Error = io::Error;

    fn try_from(stream: TcpStream) -> io::Result<Self> {
        // Disable Nagle's algorithm: a heartbeat that waits for the previous one's acknowledgment
        // arrives too late.
        stream.set_nodelay(true)?;
        let peer = stream.peer_addr()?;
        let segment_bytes = socket2::SockRef::from(&stream).tcp_mss().ok();
        let segment_bytes = segment_bytes.and_then(|bytes| usize::try_from(bytes).ok());
        Ok(Self {
            segment_bytes: segment_bytes.unwrap_or(ETHERNET_SEGMENT_BYTES.into()),
            ..Self::new(stream.into_split(), peer)
        })
    }
}

#[cfg(test)]
impl TryFrom<turmoil::net::TcpStream> for Socket {
    type Error = io::Error;

    fn try_from(stream: turmoil::net::TcpStream) -> io::Result<Self> {
        let peer = stream.peer_addr()?;
        Ok(Self::new(stream.into_split(), peer))
    }
}

/// A source of incoming connections.
pub(crate) trait SocketListener: Send + 'static {
    /// Accepts the next connection. After an error, the next call may succeed.
    fn next(&mut self) -> impl Future<Output = io::Result<Socket>> + Send;
}

impl SocketListener for TcpListener {
    async fn next(&mut self) -> io::Result<Socket> {
        self.accept().await?.0.try_into()
    }
}

#[cfg(test)]
impl SocketListener for turmoil::net::TcpListener {
    async fn next(&mut self) -> io::Result<Socket> {
        self.accept().await?.0.try_into()
    }
}
