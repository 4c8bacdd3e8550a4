//! The machine below a node: its network, and threads that may wait for its disk.
//!
//! In the simulation (tests/sim) one thread does everything in an order that its seed decides, and the network has no
//! sockets.

use std::fmt;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::panic::resume_unwind;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

use super::types::Address;

/// How much less of the processor background work gets: about a tenth of what anybody else does who wants it at that time. It has
/// to end: the log grows until a snapshot is built.
const NICENESS: i32 = 10;

/// Whether this thread is a simulated machine.
pub(crate) fn is_simulated() -> bool {
    #[cfg(test)]
    return turmoil::in_simulation();
    #[cfg(not(test))]
    false
}

/// Does what may wait for the disk on a thread of its own.
///
/// # Errors
/// Where the work panicked, which has ended the process.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if is_simulated() {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::other)
}

/// Does what takes long on a thread of this name, which leaves the processor to those for whom somebody waits.
///
/// # Errors
/// Where no thread can be started.
pub(crate) async fn in_background<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if is_simulated() {
        return Ok(work());
    }
    let thread = std::thread::Builder::new().name(name.to_owned());
    let thread = thread.spawn(move || {
        // Linux counts it for the thread alone. Where it is not allowed the thread only takes more.
        rustix::process::nice(NICENESS).ok();
        work()
    })?;
    blocking(move || thread.join().unwrap_or_else(|panic| resume_unwind(panic))).await
}

/// Where bytes come from.
pub(crate) trait ReadStream: AsyncRead + Send + Unpin + fmt::Debug {}
impl<T: AsyncRead + Send + Unpin + fmt::Debug> ReadStream for T {}

/// Where bytes go to.
pub(crate) trait WriteStream: AsyncWrite + Send + Unpin + fmt::Debug {}
impl<T: AsyncWrite + Send + Unpin + fmt::Debug> WriteStream for T {}

/// An open connection to another machine.
#[derive(Debug)]
pub(crate) struct Socket {
    pub(crate) reads: Box<dyn ReadStream>,
    pub(crate) writes: Box<dyn WriteStream>,
    /// The other end.
    pub(crate) peer: SocketAddr,
}

impl Socket {
    /// A connection that is read and written by these.
    pub(crate) fn new(
        (reads, writes): (impl ReadStream + 'static, impl WriteStream + 'static),
        peer: SocketAddr,
    ) -> Self {
        Self {
            reads: Box::new(reads),
            writes: Box::new(writes),
            peer,
        }
    }

    /// Connects to an address.
    ///
    /// # Errors
    /// The network's.
    pub(crate) async fn connect(to: &Address) -> io::Result<Self> {
        #[cfg(test)]
        if is_simulated() {
            return turmoil::net::TcpStream::connect(to.as_str())
                .await?
                .try_into();
        }
        TcpStream::connect(to.as_str()).await?.try_into()
    }
}

impl TryFrom<TcpStream> for Socket {
    type Error = io::Error;

    fn try_from(stream: TcpStream) -> io::Result<Self> {
        // A heartbeat that waits for the previous one's acknowledgement comes too late.
        stream.set_nodelay(true)?;
        let peer = stream.peer_addr()?;
        Ok(Self::new(stream.into_split(), peer))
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

/// Where others connect to.
pub(crate) trait SocketListener: Send + 'static {
    /// The next connection.
    ///
    /// # Errors
    /// The network's. The next call may succeed.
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
