//! Minimal clients of the protocols that a node serves in addition to its HTTP API.
//!
//! The clients share no code with the server's front ends. They report a reply that a node must
//! never send as an I/O error of kind `InvalidData`. Any other I/O error is a lost connection.

mod mysql;
mod postgres;
mod redis;
mod segment;
mod worker;

use std::io;
use std::net::SocketAddr;

use highwater_common::sequence::{RangeCount, SequenceName};
use highwater_history::LeaseOutcome;
use tokio::io::{AsyncReadExt as _, BufReader};
use tokio::net::TcpStream;

use crate::Connection;

pub(crate) use worker::{ProtocolWorker, WorkerStats};

/// Maximum size of one message from a node.
const MESSAGE_BYTES_MAX: u32 = 64 * 1024;

/// A protocol other than the HTTP API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// Redis: `INCR`, `INCRBY` and pipelines of both.
    Redis,
    /// MySQL: `REPLACE INTO` a ticket table.
    Mysql,
    /// PostgreSQL: `nextval`.
    Postgres,
    /// The segment route of Leaf.
    Leaf,
    /// The `nextSegmentIdSimple` route of TinyId.
    Tinyid,
}

impl Protocol {
    /// All protocols, in report order.
    pub const ALL: [Self; 5] = [
        Self::Redis,
        Self::Mysql,
        Self::Postgres,
        Self::Leaf,
        Self::Tinyid,
    ];

    /// Returns the name used by `--protocols`, and in the flag of the node's listener.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::Mysql => "mysql",
            Self::Postgres => "postgres",
            Self::Leaf => "leaf",
            Self::Tinyid => "tinyid",
        }
    }

    /// Returns the `serve` arguments that enable this protocol at `address`.
    pub(crate) fn serve_args(self, address: SocketAddr) -> Vec<String> {
        let mut arguments = vec![format!("--{}-listen={address}", self.name())];
        if self == Self::Tinyid {
            arguments.push(format!("--tinyid-segment-size={}", segment::SIZE.get()));
        }
        arguments
    }

    /// Chooses the counts of the leases that a client sends in one write.
    fn random_counts(self) -> Vec<RangeCount> {
        match self {
            Self::Redis => redis::random_pipeline(),
            Self::Mysql | Self::Postgres | Self::Leaf => vec![RangeCount::ONE],
            Self::Tinyid => vec![segment::SIZE],
        }
    }
}

/// A node's reply to one lease.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Reply {
    /// A range, as the protocol's real clients would understand the reply.
    Granted(LeaseOutcome),
    /// The text of an error.
    Error(String),
}

impl Reply {
    fn adjacent(first: u64, last: u64) -> Self {
        Self::Granted(LeaseOutcome::Granted {
            first,
            last,
            increment: 1,
        })
    }
}

type Stream = BufReader<TcpStream>;

/// A connection that is ready for a lease.
enum Session {
    Redis(Stream),
    Mysql(Stream),
    Postgres(Stream),
    Leaf(Connection),
    Tinyid(Connection),
}

impl Session {
    /// Connects and logs in. Leases nothing.
    async fn open(protocol: Protocol, address: SocketAddr) -> io::Result<Self> {
        Ok(match protocol {
            Protocol::Redis => Self::Redis(connect(address).await?),
            Protocol::Mysql => Self::Mysql(mysql::log_in(connect(address).await?).await?),
            Protocol::Postgres => Self::Postgres(postgres::log_in(connect(address).await?).await?),
            Protocol::Leaf => Self::Leaf(segment::connect(address).await?),
            Protocol::Tinyid => Self::Tinyid(segment::connect(address).await?),
        })
    }

    /// Sends the leases that [`Protocol::random_counts`] chose.
    async fn send(&mut self, sequence: &SequenceName, counts: &[RangeCount]) -> io::Result<()> {
        match self {
            Self::Redis(stream) => redis::send(stream, sequence, counts).await,
            Self::Mysql(stream) => mysql::send(stream, sequence).await,
            Self::Postgres(stream) => postgres::send(stream, sequence).await,
            Self::Leaf(connection) => segment::send_leaf(connection, sequence).await,
            Self::Tinyid(connection) => segment::send_tinyid(connection, sequence).await,
        }
    }

    /// Waits for the reply to the oldest outstanding lease, which asked for `count` ids.
    async fn receive(&mut self, count: RangeCount) -> io::Result<Reply> {
        match self {
            Self::Redis(stream) => redis::receive(stream, count).await,
            Self::Mysql(stream) => mysql::receive(stream).await,
            Self::Postgres(stream) => postgres::receive(stream).await,
            Self::Leaf(connection) => segment::receive(connection, segment::parse_leaf).await,
            Self::Tinyid(connection) => segment::receive(connection, segment::parse_tinyid).await,
        }
    }
}

async fn connect(address: SocketAddr) -> io::Result<Stream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(BufReader::new(stream))
}

/// Reads the body of a message whose header announced `length` bytes.
async fn read_body(stream: &mut Stream, length: u32) -> io::Result<Vec<u8>> {
    if length > MESSAGE_BYTES_MAX {
        return Err(unexpected(format!("a message of {length} bytes")));
    }
    let mut body = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    stream.read_exact(&mut body).await?;
    Ok(body)
}

/// Builds the error for a reply that a node must never send.
fn unexpected(reply: impl AsRef<[u8]>) -> io::Error {
    let text = format!("unexpected reply: {}", reply.as_ref().escape_ascii());
    io::Error::new(io::ErrorKind::InvalidData, text)
}
