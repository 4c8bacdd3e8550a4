//! The systems under test: how each is started, and how workers request numbers from it.

mod etcd;
mod handler;
mod highwater;
mod mariadb;
mod postgres;
mod redis;
mod tsoracle;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};

use crate::error::BenchError;
use crate::load::{Fault, Source};
use crate::plan::{Plan, System};
use crate::process::{self, POLL_INTERVAL, Server, WAIT_TIMEOUT};
use crate::report::data::Subject;
use crate::usage::Meter;

pub(crate) use highwater::Highwater;

/// The pause after stopping servers, per MiB of their memory. A virtual machine returns freed
/// memory to its host, which stalls its disk for several seconds. Without the pause, the stalls
/// would slow down the next system measured.
const REST_PER_MIB: Duration = Duration::from_millis(10);
const REST_MAX: Duration = Duration::from_secs(7);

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

    /// Returns the operations to measure, given the current leader.
    fn offers(&self, leader: usize) -> Vec<Offer>;

    /// Returns the source to use while `node` is down, or `None` for a single-node system.
    fn source_without(&self, _node: usize) -> Option<Arc<dyn Source>> {
        None
    }

    /// Returns the signal that shuts a node down gracefully.
    fn shutdown_signal(&self) -> Signal {
        Signal::TERM
    }

    /// Returns a subject that cannot be measured, with the reason.
    fn skipped(&self) -> Option<(Subject, String)> {
        None
    }
}

/// One operation that returns numbers.
pub(crate) struct Offer {
    pub(crate) subject: Subject,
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
            counter,
            leases: 1,
            workers: 1..=usize::MAX,
            source: Arc::new(source),
        }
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

/// Creates a system with its own subdirectory of `directory`, and records its version in
/// `versions`.
pub(crate) fn make(
    who: System,
    plan: &Plan,
    directory: &Path,
    versions: &mut BTreeMap<String, String>,
) -> Result<Box<dyn Peer>, BenchError> {
    let directory = directory.join(format!("{who:?}").to_lowercase());
    std::fs::create_dir_all(&directory).map_err(BenchError::file(&directory, "create"))?;
    if let Some((name, program)) = program(who, plan) {
        versions.insert(name.to_owned(), version(name, &program)?);
    }
    Ok(match who {
        System::Ours => Box::new(Highwater::new(plan.program.clone(), directory)?),
        System::Limits => Box::new(handler::Handler::new(directory)?),
        System::Tsoracle => Box::new(tsoracle::Tsoracle::new(plan.tsoracle.clone(), directory)?),
        System::Etcd => Box::new(etcd::Etcd::new(directory)?),
        System::Redis => Box::new(redis::Redis::new(directory)?),
        System::Postgres => Box::new(postgres::Postgres::new(directory)?),
        System::Mariadb => Box::new(mariadb::Mariadb::new(directory)?),
    })
}

/// Returns the system's name and binary, or `None` for the built-in baseline.
fn program(who: System, plan: &Plan) -> Option<(&'static str, PathBuf)> {
    Some(match who {
        System::Ours => ("Highwater", plan.program.clone()),
        System::Limits => return None,
        System::Tsoracle => ("tsoracle", plan.tsoracle.clone()),
        System::Etcd => ("etcd", "etcd".into()),
        System::Redis => ("Redis", "redis-server".into()),
        System::Postgres => ("PostgreSQL", postgres::programs().join("postgres")),
        // This directory is usually only on root's `PATH`.
        System::Mariadb => ("MariaDB", "/usr/sbin/mariadbd".into()),
    })
}

/// Returns the first word of the binary's `--version` output that starts with a digit.
fn version(name: &str, program: &Path) -> Result<String, BenchError> {
    let said = process::run(name, Command::new(program).arg("--version"))?;
    let words = said.split([' ', '=', '-', '\n']);
    let mut versions = words.filter(|word| word.starts_with(|c: char| c.is_ascii_digit()));
    let version = versions.next().unwrap_or("(unknown version)");
    Ok(version.to_owned())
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
