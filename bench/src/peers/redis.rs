//! Redis `INCRBY` on a single server.

use std::net::SocketAddr;
use std::path::PathBuf;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{Offer, Peer, PeerFuture};
use crate::error::BenchError;
use crate::leases::Naming;
use crate::load::{Connection, Fault, Grant, LoadFuture, Source};
use crate::process::{self, Server, User};
use crate::report::data::{PIPELINE, Subject};

const KEY: &str = "counter";
/// Keys created per pipeline.
const CREATE_BATCH: usize = 1000;

/// The way Redis stores an increment.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Durability {
    /// In an append-only file that is fsynced before each response.
    Fsync,
    /// In memory, with occasional snapshots, as in Redis's default configuration.
    Default,
}

pub(crate) struct Redis {
    directory: PathBuf,
    durability: Durability,
    pub(crate) address: SocketAddr,
}

impl Redis {
    pub(super) fn new(directory: PathBuf, durability: Durability) -> Result<Self, BenchError> {
        let address = process::free_address()?;
        Ok(Self {
            directory,
            durability,
            address,
        })
    }

    /// Creates `keys` keys with one `INCR` each. Fails unless each returns 1.
    pub(crate) async fn create_keys(&self, name: Naming, keys: u32) -> Result<(), Fault> {
        for numbers in Vec::from_iter(0..keys).chunks(CREATE_BATCH) {
            let commands = numbers.iter().map(|key| format!("INCR {}\r\n", name(*key)));
            let source = RedisSource {
                address: self.address,
                request: commands.collect(),
                commands: numbers.len(),
            };
            let (mut connection, mut granted) = (source.connect(0, 0).await?, Vec::new());
            connection.send_request(&mut granted).await?;
            if granted.iter().any(|grant| *grant != Grant::one(1)) {
                return Err(Fault::lost("a new key did not start at 1"));
            }
        }
        Ok(())
    }
}

impl Peer for Redis {
    fn nodes(&self) -> usize {
        1
    }

    fn start(&self, _node: usize) -> Result<Server, BenchError> {
        let mut command = process::command("redis-server", User::Own);
        command.args([
            "--port",
            &self.address.port().to_string(),
            "--bind",
            "127.0.0.1",
        ]);
        if let Durability::Fsync = self.durability {
            command.args(["--appendonly", "yes", "--appendfsync", "always"]);
            command.args(["--save", ""]);
        }
        command.arg("--dir").arg(&self.directory);
        Server::start("redis", &self.directory, command)
    }

    fn ready<'a>(&'a mut self, servers: &'a mut [Server]) -> PeerFuture<'a, ()> {
        Box::pin(async {
            let source = RedisSource::new(self.address, KEY, 1);
            let counts = async || match source.connect(0, 0).await {
                Ok(mut counter) => counter.send_request(&mut Vec::new()).await.is_ok(),
                Err(_not_yet) => false,
            };
            for server in servers {
                server.wait_until_ready(counts).await?;
            }
            Ok(())
        })
    }

    fn main_offer(&self, _leader: usize) -> Offer {
        offer(Subject::Redis, self.address, KEY, 1)
    }

    fn offers(&self, leader: usize) -> Vec<Offer> {
        let pipelined = offer(Subject::Redis, self.address, KEY, PIPELINE);
        vec![self.main_offer(leader), pipelined]
    }
}

/// Returns the operation that sends pipelines of `INCRBY` commands to any server that speaks the
/// Redis protocol.
pub(super) fn offer(
    subject: Subject,
    address: SocketAddr,
    key: &'static str,
    commands: u32,
) -> Offer {
    Offer {
        leases: commands,
        ..Offer::new(subject, key, RedisSource::new(address, key, commands))
    }
}

#[derive(Clone)]
struct RedisSource {
    address: SocketAddr,
    request: String,
    commands: usize,
}

impl RedisSource {
    fn new(address: SocketAddr, key: &str, commands: u32) -> Self {
        let command = format!(
            "*3\r\n$6\r\nINCRBY\r\n${}\r\n{key}\r\n$1\r\n1\r\n",
            key.len()
        );
        let commands = usize::try_from(commands).unwrap_or(1);
        Self {
            address,
            request: command.repeat(commands),
            commands,
        }
    }
}

impl Source for RedisSource {
    fn connect(&self, _worker: usize, _attempt: usize) -> LoadFuture<'_, Box<dyn Connection>> {
        Box::pin(async {
            let stream = TcpStream::connect(self.address).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(Counter {
                source: self.clone(),
                stream,
                replies: Vec::with_capacity(4096),
            }) as Box<dyn Connection>)
        })
    }
}

struct Counter {
    source: RedisSource,
    stream: TcpStream,
    replies: Vec<u8>,
}

impl Connection for Counter {
    fn send_request<'a>(&'a mut self, granted: &'a mut Vec<Grant>) -> LoadFuture<'a, ()> {
        Box::pin(async {
            self.stream
                .write_all(self.source.request.as_bytes())
                .await?;
            self.replies.clear();
            // Each reply is one line, whether it is a number or an error.
            let lines = |bytes: &[u8]| bytes.iter().filter(|byte| **byte == b'\n').count();
            while lines(&self.replies) < self.source.commands {
                if self.stream.read_buf(&mut self.replies).await? == 0 {
                    return Err(Fault::lost("connection closed"));
                }
            }
            let mut result = Ok(());
            for reply in String::from_utf8_lossy(&self.replies).lines() {
                match reply.strip_prefix(':').and_then(|text| text.parse().ok()) {
                    Some(value) => granted.push(Grant::one(value)),
                    None => result = Err(Fault::lost(reply)),
                }
            }
            result
        })
    }
}
