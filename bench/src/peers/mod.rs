//! The systems under test: how each is started, and how workers request numbers from it.

mod etcd;
mod handler;
mod highwater;
mod listeners;
mod mariadb;
pub(crate) mod postgres;
mod production;
mod redis;
mod tsoracle;

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};

use crate::bench::Bench;
use crate::error::BenchError;
use crate::load::{Fault, Source, Workers};
use crate::plan::System;
use crate::process::{self, POLL_INTERVAL, Server, WAIT_TIMEOUT};
use crate::report::data::Subject;
use crate::usage::Meter;

pub(crate) use etcd::Timeouts;
pub(crate) use highwater::{CACHED_SEQUENCE, Highwater, SEQUENCE, Setup, request_once};
pub(crate) use redis::{Durability, Redis};

/// The pause after stopping servers, per MiB of their memory. A virtual machine returns freed
/// memory to its host, which stalls its disk for several seconds. Without the pause, the stalls
/// would slow down the next system measured.
const REST_PER_MIB: Duration = Duration::from_millis(10);
const REST_MAX: Duration = Duration::from_secs(2);

/// A future whose error aborts the run.
pub(crate) type PeerFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, BenchError>> + 'a>>;

/// A system of one or more nodes on this machine. Its data survives restarts.
pub(crate) trait Peer {
    /// Returns the number of nodes. Nodes are numbered from 0.
    fn nodes(&self) -> usize;

    /// Starts one node.
    fn start(&self, node: usize) -> Result<Server, BenchError>;

    /// Waits until all nodes are ready, and creates the sequences or tables that the load needs.
    fn ready<'a>(&'a mut self, servers: &'a mut [Server]) -> PeerFuture<'a, ()>;

    /// Returns the current leader, if known.
    fn leader_now(&self) -> Pin<Box<dyn Future<Output = Option<usize>> + '_>> {
        Box::pin(async { Some(0) })
    }

    /// Returns the system's usual operation, given the current leader.
    fn main_offer(&self, leader: usize) -> Offer;

    /// Returns all operations to measure, given the current leader.
    fn offers(&self, leader: usize) -> Vec<Offer> {
        vec![self.main_offer(leader)]
    }

    /// Returns the source to use while `node` is down, or `None` for a single-node system.
    fn source_without(&self, _node: usize) -> Option<Arc<dyn Source>> {
        None
    }

    /// Returns the signal that shuts a node down gracefully.
    fn shutdown_signal(&self) -> Signal {
        Signal::TERM
    }
}

/// One operation that returns numbers.
pub(crate) struct Offer {
    pub(crate) subject: Subject,
    /// Whether all workers connect to one follower.
    pub(crate) follower: bool,
    /// The counter behind the operation. Values must be unique across all operations on the same
    /// counter.
    pub(crate) counter: &'static str,
    pub(crate) leases: u32,
    /// The worker counts at which the operation is measured.
    pub(crate) workers: RangeInclusive<usize>,
    pub(crate) source: Arc<dyn Source>,
}

impl Offer {
    /// Creates an operation with one lease per request, measured at every worker count.
    pub(crate) fn new(
        subject: Subject,
        counter: &'static str,
        source: impl Source + 'static,
    ) -> Self {
        Self {
            subject,
            follower: false,
            counter,
            leases: 1,
            workers: 1..=usize::MAX,
            source: Arc::new(source),
        }
    }

    /// Connects the given number of workers and starts them.
    pub(crate) async fn start_workers(&self, workers: usize) -> Result<Workers, BenchError> {
        let workers = Workers::start(Arc::clone(&self.source), workers).await;
        workers.map_err(BenchError::worker(self.subject))
    }
}

/// Starts all nodes without waiting for them.
pub(crate) fn launch(peer: &dyn Peer) -> Result<Vec<Server>, BenchError> {
    (0..peer.nodes()).map(|node| peer.start(node)).collect()
}

/// Starts all nodes and waits until they are ready.
pub(crate) async fn start(peer: &mut dyn Peer) -> Result<Vec<Server>, BenchError> {
    let mut servers = launch(peer)?;
    peer.ready(&mut servers).await?;
    Ok(servers)
}

/// Waits up to [`WAIT_TIMEOUT`] for a leader and returns it.
pub(crate) async fn leader(peer: &dyn Peer) -> Result<usize, BenchError> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(leader) = peer.leader_now().await {
            return Ok(leader);
        }
        if deadline <= Instant::now() {
            return Err(BenchError::NoLeader {
                within: WAIT_TIMEOUT,
            });
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Stops all nodes, then pauses in proportion to the memory they freed. Fails if a node had already
/// exited, because the measurement then covered only part of the cluster.
pub(crate) async fn stop(peer: &dyn Peer, mut servers: Vec<Server>) -> Result<(), BenchError> {
    servers.iter_mut().try_for_each(Server::check_running)?;
    let memory = Meter::new(&servers, &std::env::temp_dir()).memory();
    let mebibytes = u32::try_from(memory >> 20).unwrap_or(u32::MAX);
    for server in &servers {
        server.signal(peer.shutdown_signal())?;
    }
    for server in servers {
        server.stop(peer.shutdown_signal()).await?;
    }
    sleep((REST_PER_MIB * mebibytes).min(REST_MAX)).await;
    Ok(())
}

/// Creates a system with a new data directory, and records its version.
pub(crate) fn create(bench: &mut Bench<'_>, system: System) -> Result<Box<dyn Peer>, BenchError> {
    let tsoracle = &bench.plan.tsoracle;
    Ok(match system {
        System::Highwater => Box::new(highwater(bench, Setup::Http)?),
        System::Production => Box::new(highwater(bench, Setup::Production)?),
        System::Limits => Box::new(handler::Handler::new(new_directory(bench, "baseline")?)?),
        System::Tsoracle => {
            let directory = prepare(bench, "tsoracle", tsoracle)?;
            Box::new(tsoracle::Tsoracle::new(tsoracle.clone(), directory)?)
        }
        System::Etcd => Box::new(etcd(bench, Timeouts::Default)?),
        System::Listeners => Box::new(highwater(bench, Setup::Protocols)?),
        System::ReplicatedRedis => Box::new(redis(bench, Durability::Replicated)?),
        System::Redis => Box::new(redis(bench, Durability::Fsync)?),
        System::Postgres => Box::new(postgres(bench)?),
        System::Mariadb => {
            // This directory is usually only on root's `PATH`.
            let directory = prepare(bench, "MariaDB", "/usr/sbin/mariadbd")?;
            Box::new(mariadb::Mariadb::new(directory)?)
        }
    })
}

/// Creates a Highwater cluster with a new data directory, and records its version.
pub(crate) fn highwater(bench: &mut Bench<'_>, setup: Setup) -> Result<Highwater, BenchError> {
    let binary = match setup {
        Setup::Previous => bench.plan.previous.as_ref().ok_or(BenchError::NoPrevious)?,
        _ => &bench.plan.dist,
    };
    let directory = prepare(bench, "Highwater", binary)?;
    Highwater::new(binary.clone(), setup, bench.disk.clone(), directory)
}

/// Creates an etcd cluster with a new data directory, and records its version.
pub(crate) fn etcd(bench: &mut Bench<'_>, timeouts: Timeouts) -> Result<etcd::Etcd, BenchError> {
    etcd::Etcd::new(prepare(bench, "etcd", "etcd")?, timeouts)
}

/// Creates a PostgreSQL server with a new data directory, and records its version.
pub(crate) fn postgres(bench: &mut Bench<'_>) -> Result<postgres::Postgres, BenchError> {
    let directory = prepare(bench, "PostgreSQL", postgres::programs().join("postgres"))?;
    postgres::Postgres::new(directory)
}

/// Creates a Redis server with a new data directory, and records its version.
pub(crate) fn redis(bench: &mut Bench<'_>, durability: Durability) -> Result<Redis, BenchError> {
    let directory = prepare(bench, "Redis", "redis-server")?;
    Redis::new(bench.disk.clone(), directory, durability)
}

/// Records the version of a binary and returns a new directory for its data. The version is the
/// first word of the `--version` output that starts with a digit.
fn prepare(
    bench: &mut Bench<'_>,
    name: &str,
    binary: impl AsRef<Path>,
) -> Result<PathBuf, BenchError> {
    let output = process::run(name, Command::new(binary.as_ref()).arg("--version"))?;
    let mut words = output.split([' ', '=', '-', '\n']);
    let version = words.find(|word| word.starts_with(|c: char| c.is_ascii_digit()));
    bench.record_version(name, version.unwrap_or("(unknown version)"));
    new_directory(bench, name)
}

fn new_directory(bench: &Bench<'_>, name: &str) -> Result<PathBuf, BenchError> {
    let existing = bench.directory.read_dir().into_iter().flatten().count();
    let directory = bench.directory.join(format!("{name}-{existing}"));
    std::fs::create_dir(&directory).map_err(BenchError::file(&directory, "create"))?;
    Ok(directory)
}

/// The number of connections that carry all workers' requests. gRPC clients are designed to be
/// shared.
const POOL_SIZE: usize = 16;

/// A pool of clients shared between workers.
#[derive(Debug)]
pub(crate) struct ClientPool<T>([OnceCell<T>; POOL_SIZE]);

impl<T: Clone> ClientPool<T> {
    pub(crate) fn new() -> Self {
        Self([const { OnceCell::const_new() }; POOL_SIZE])
    }

    /// Returns the client for `worker`. Creates it on first use by calling `make` with its index in
    /// the pool.
    pub(crate) async fn get(
        &self,
        worker: usize,
        make: impl AsyncFnOnce(usize) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let number = worker % POOL_SIZE;
        match self.0.get(number) {
            Some(cell) => Ok(cell.get_or_try_init(|| make(number)).await?.clone()),
            None => Err(Fault::lost("no such client")),
        }
    }
}
