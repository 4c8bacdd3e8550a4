//! Redis `INCRBY` on a single server, or on a primary with 2 replicas.

use std::net::SocketAddr;
use std::path::PathBuf;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::{Offer, Peer, PeerFuture};
use crate::disk::Disk;
use crate::error::BenchError;
use crate::leases::Naming;
use crate::load::{Connection, Fault, Grant, LoadFuture, Source};
use crate::process::{self, Server, User};
use crate::report::data::{PIPELINE, Subject};

const KEY: &str = "counter";
/// Keys created per pipeline.
const CREATE_BATCH: usize = 1000;
/// Waits until the primary and 1 replica have fsynced the connection's writes. It must not directly
/// follow a write in a pipeline, for the reason in bench/README.md.
const WAITAOF: &str = "*4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n0\r\n";
/// Its reply is an array of 2 numbers.
const WAITAOF_LINES: usize = 3;
/// Waits until 1 replica has received the connection's writes.
const WAIT: &str = "*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n0\r\n";

/// The way Redis stores an increment.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Durability {
    /// In an append-only file that is fsynced before each response.
    Fsync,
    /// In such files on the primary and on at least 1 of its 2 replicas.
    Replicated,
    /// In memory, with occasional snapshots, as in Redis's default configuration.
    Default,
}

pub(crate) struct Redis {
    disk: Disk,
    directory: PathBuf,
    durability: Durability,
    pub(crate) address: SocketAddr,
}

impl Redis {
    pub(super) fn new(
        disk: Disk,
        directory: PathBuf,
        durability: Durability,
    ) -> Result<Self, BenchError> {
        let address = process::free_address()?;
        Ok(Self {
            disk,
            directory,
            durability,
            address,
        })
    }

    /// Creates `keys` keys with one increment each. Fails unless each returns 1.
    pub(crate) async fn create_keys(&self, name: Naming, keys: u32) -> Result<(), Fault> {
        for numbers in Vec::from_iter(0..keys).chunks(CREATE_BATCH) {
            let source = RedisSource::spread(self.address, numbers.iter().copied().map(name));
            let mut connection = source.connect(0, 0).await?;
            let mut granted = Vec::new();
            connection.send_request(&mut granted).await?;
            if granted.iter().any(|grant| grant.first != 1) {
                return Err(Fault::lost("a new key did not start at 1"));
            }
        }
        Ok(())
    }
}

/// Returns whether both replicas fsync a write within 1 second. A new replica does so only after it
/// has rewritten its append-only file.
async fn both_replicas_fsync(primary: SocketAddr) -> std::io::Result<bool> {
    let mut stream = BufReader::new(TcpStream::connect(primary).await?);
    let mut replies = String::new();
    for (command, lines) in [
        ("SET ready 1\r\n", 1),
        ("WAITAOF 1 2 1000\r\n", WAITAOF_LINES),
    ] {
        stream.write_all(command.as_bytes()).await?;
        for _ in 0..lines {
            stream.read_line(&mut replies).await?;
            if replies.contains('-') {
                return Err(std::io::Error::other(replies));
            }
        }
    }
    Ok(replies == "+OK\r\n*2\r\n:1\r\n:2\r\n")
}

impl Peer for Redis {
    fn nodes(&self) -> usize {
        match self.durability {
            Durability::Replicated => 3,
            Durability::Fsync | Durability::Default => 1,
        }
    }

    fn start(&self, node: usize) -> Result<Server, BenchError> {
        let mut command = process::command("redis-server", User::Own);
        self.disk.attach(&mut command);
        let mut port = self.address.port().to_string();
        if node > 0 {
            command.args(["--replicaof", "127.0.0.1", &port]);
            port = process::free_address()?.port().to_string();
        }
        command.args(["--bind", "127.0.0.1", "--port", &port]);
        if let Durability::Fsync | Durability::Replicated = self.durability {
            command.args(["--appendonly", "yes", "--appendfsync", "always"]);
            command.args(["--save", ""]);
        }
        if let Durability::Replicated = self.durability {
            // The primary then rejects the readiness check until both replicas are online.
            command.args(["--min-replicas-to-write", "2"]);
            command.args(["--repl-diskless-sync-delay", "0"]);
        }
        let data = self.directory.join(node.to_string());
        std::fs::create_dir_all(&data).map_err(BenchError::file(&data, "create"))?;
        command.arg("--dir").arg(&data);
        Server::start("redis", &data, command)
    }

    fn ready<'a>(&'a mut self, servers: &'a mut [Server]) -> PeerFuture<'a, ()> {
        Box::pin(async {
            let source = RedisSource::new(self.address, KEY, 1);
            let counts = async || match source.connect(0, 0).await {
                Ok(mut counter) => counter.send_request(&mut Vec::new()).await.is_ok(),
                Err(_not_yet) => false,
            };
            for server in &mut *servers {
                server.wait_until_ready(counts).await?;
            }
            if let (Durability::Replicated, [primary, ..]) = (self.durability, servers) {
                let address = self.address;
                let fsync = async || both_replicas_fsync(address).await.unwrap_or(false);
                primary.wait_until_ready(fsync).await?;
            }
            Ok(())
        })
    }

    fn main_offer(&self, _leader: usize) -> Offer {
        offer(Subject::Redis, self.address, KEY, 1)
    }

    fn offers(&self, _leader: usize) -> Vec<Offer> {
        let subjects: &[Subject] = match self.durability {
            Durability::Replicated => &Subject::REPLICATED_REDIS,
            Durability::Fsync | Durability::Default => &[Subject::Redis],
        };
        let offers = |subject| [1, PIPELINE].map(|depth| offer(subject, self.address, KEY, depth));
        subjects.iter().copied().flat_map(offers).collect()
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
    let mut source = RedisSource::new(address, key, commands);
    let counter = match subject {
        Subject::RedisWaitPipelined => {
            // The waits share the round trip of the increments.
            if let Some((pipeline, reply_lines)) = source.steps.last_mut() {
                pipeline.push_str(WAIT);
                pipeline.push_str(WAITAOF);
                *reply_lines += 1 + WAITAOF_LINES;
            }
            "replicated"
        }
        Subject::RedisWaitSeparate => {
            source.steps.push((WAITAOF.to_owned(), WAITAOF_LINES));
            "replicated"
        }
        _ => key,
    };
    Offer {
        leases: commands,
        ..Offer::new(subject, counter, source)
    }
}

fn increment(key: &str) -> String {
    let length = key.len();
    format!("*3\r\n$6\r\nINCRBY\r\n${length}\r\n{key}\r\n$1\r\n1\r\n")
}

#[derive(Clone)]
pub(super) struct RedisSource {
    address: SocketAddr,
    /// The commands of each round trip, and the number of lines in their replies.
    steps: Vec<(String, usize)>,
    /// The number of increments. They precede all other commands.
    grants: usize,
    /// Whether each increment has its own key.
    spread: bool,
}

impl RedisSource {
    fn new(address: SocketAddr, key: &str, commands: u32) -> Self {
        Self {
            spread: false,
            ..Self::spread(address, (0..commands).map(|_| key.to_owned()))
        }
    }

    /// Creates a pipeline that increments each key once.
    pub(super) fn spread(address: SocketAddr, keys: impl Iterator<Item = String>) -> Self {
        let commands = Vec::from_iter(keys.map(|key| increment(&key)));
        Self {
            address,
            steps: vec![(commands.concat(), commands.len())],
            grants: commands.len(),
            spread: true,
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
            self.replies.clear();
            let lines = |bytes: &[u8]| bytes.iter().filter(|byte| **byte == b'\n').count();
            let mut expected = 0;
            for (commands, reply_lines) in &self.source.steps {
                self.stream.write_all(commands.as_bytes()).await?;
                expected += reply_lines;
                // A failed `WAITAOF` replies with only 1 line, so its increments never count.
                while lines(&self.replies) < expected {
                    if self.stream.read_buf(&mut self.replies).await? == 0 {
                        return Err(Fault::lost("connection closed"));
                    }
                }
            }
            let mut result = Ok(());
            let replies = String::from_utf8_lossy(&self.replies);
            for (reply, position) in replies.lines().take(self.source.grants).zip(0..) {
                let sequence = if self.source.spread { position } else { 0 };
                match reply.strip_prefix(':').and_then(|text| text.parse().ok()) {
                    Some(value) => granted.push(Grant {
                        sequence,
                        ..Grant::one(value)
                    }),
                    None => result = Err(Fault::lost(reply)),
                }
            }
            result
        })
    }
}
