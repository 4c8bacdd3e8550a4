//! A simulated machine that runs a complete node. Only the process, the sockets and sled are
//! replaced.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::error::Error;
use std::fs;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::ServiceExt;
use axum::extract::Request;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use turmoil::Sim;
use turmoil::net::{TcpListener, TcpStream};

use super::disks::MachineDisk;
use super::observer::Observer;
use crate::config::{AutoCreate, Exposure, SnapshotInterval, Timing};
use crate::consensus::{self, Consensus, Inbound, InitialMembers, Listener, MemberAddresses};
use crate::frontend::http::Api;
use crate::frontend::net::Audience;
use crate::node::engine::{Engine, EngineConfig, EngineStore};
use crate::security::PeerAuth;
use crate::service::ServiceHandle;
use crate::store::{DataDir, DiskSpace, FailureReceiver, FormationRecord, Identity, Store};
use crate::table::FeatureLevel;
use crate::tasks::Tasks;
use crate::telemetry::audit::{Audit, GrantLog};
use crate::telemetry::events::Events;
use crate::telemetry::metrics::Metrics;
use crate::types::NodeId;

const API_PORT: u16 = 7100;
pub(super) const PEER_PORT: u16 = 7200;
/// Small, so that logs are purged and snapshots are sent.
const SNAPSHOT_ENTRIES: u64 = 100;

/// A machine on which a node can be started repeatedly.
#[derive(Debug, Clone)]
pub(super) struct Machine {
    pub(super) id: u64,
    pub(super) nodes: u64,
    pub(super) directory: PathBuf,
    pub(super) disk: MachineDisk,
    pub(super) board: Observer,
    /// Returns the host at which the other nodes reach a node: its machine, or a proxy.
    pub(super) peer_host: fn(u64) -> String,
}

/// The hosts whose process has been killed. Such a host refuses connections, whereas one that
/// turmoil has crashed does not respond.
#[derive(Debug, Clone, Default)]
pub(super) struct KilledHosts(Rc<RefCell<BTreeSet<String>>>);

impl KilledHosts {
    /// Adds a host that runs this process unless it has been killed.
    pub(super) fn add<F>(&self, sim: &mut Sim<'static>, host: String, run: impl Fn() -> F + 'static)
    where
        F: Future<Output = turmoil::Result> + 'static,
    {
        let killed = self.clone();
        sim.host(host.clone(), move || {
            let process = (!killed.0.borrow().contains(&host)).then(&run);
            async move {
                match process {
                    Some(process) => process.await,
                    None => pending().await,
                }
            }
        });
    }

    pub(super) fn kill(&self, sim: &mut Sim<'static>, host: String) {
        self.0.borrow_mut().insert(host.clone());
        sim.bounce(host);
    }

    pub(super) fn restart(&self, sim: &mut Sim<'static>, host: String) {
        self.0.borrow_mut().remove(&host);
        sim.bounce(host);
    }
}

/// Returns the host name of a node's machine.
pub(super) fn name(id: u64) -> String {
    format!("node-{id}")
}

/// Returns the URL of a node's API.
pub(super) fn url(id: u64) -> String {
    format!("http://{}:{API_PORT}", name(id))
}

impl Machine {
    /// Creates the machine of node `id` of `nodes`, with its data directory in `parent`.
    pub(super) fn new(id: u64, nodes: u64, parent: &Path, board: &Observer) -> Self {
        let directory = parent.join(id.to_string());
        Self {
            id,
            nodes,
            disk: MachineDisk::new(&directory),
            directory,
            board: board.clone(),
            peer_host: name,
        }
    }

    /// Replaces this machine's disk with a snapshot of another machine's.
    pub(super) fn copy_disk_from(&self, source: &Self) {
        self.disk.database.copy_from(&source.disk.database);
        drop(fs::remove_dir_all(&self.directory));
        copy_tree(&source.directory, &self.directory);
    }

    /// Runs a node until its power is cut or it exits on its own. Records the reason for an exit.
    pub(super) async fn run(self) -> turmoil::Result {
        let tasks = Tasks::default();
        let Err(why) = self.serve(&tasks).await;
        // The directory differs between runs, so keep it out of the trace.
        let why = why.replace(&*self.directory.to_string_lossy(), "DIR");
        let consensus = self.board.record_exit(self.id, why);
        tasks.stop().await;
        if let Some(consensus) = consensus {
            consensus.shutdown().await;
        }
        Ok(())
    }

    async fn serve(&self, tasks: &Tasks) -> Result<Infallible, String> {
        let mut dir = DataDir::open(&self.directory).map_err(|error| error_chain(&error))?;
        let plan = self.plan();
        let (identity, identity_seen) = watch::channel(dir.identity().clone());
        let (inbound, inbound_seen) = watch::channel(None);
        let port = listener(&plan, identity_seen, inbound_seen, tasks);
        tasks.spawn(port.serve(bind(PEER_PORT).await));
        let (service, service_seen) = watch::channel(None);
        let metrics = Metrics::default();
        let events = Events::default();
        let node = Arc::new(OnceLock::from(plan.node));
        let handle = ServiceHandle::new(node, service_seen, metrics.clone(), None);
        let api = Api::new(handle, events.clone());
        let http = HttpListener(bind(API_PORT).await);
        let front = ServiceExt::<Request>::into_make_service(api.middleware(Audience::All));
        tasks.spawn(async move { axum::serve(http, front).await.unwrap() });

        let formed = consensus::form(&mut dir, &plan, &identity, drop).await;
        let record = formed.map_err(|error| error_chain(&error))?;
        let store = Store::open_with(&dir, FeatureLevel::LATEST, self.disk.io_hook());
        let store = store.map_err(|error| error_chain(&error))?;
        self.board
            .record_start(self.id, store.vote, store.last_log_id);
        let space = DiskSpace::of(&dir).map_err(|error| error_chain(&error))?;
        // The watch starts threads, and a node detects a hung disk without it.
        let (disk, _watch) = store.disk(space, 0);
        let database = self.disk.database.clone();
        tasks.spawn(store.probe(disk.clone()).run_with(move || {
            let database = database.clone();
            async move {
                database.wait_for_sync().await;
                Ok(())
            }
        }));
        let (store, failed, _closed) = EngineStore::split(store, disk);
        let engine = Engine {
            plan: plan.clone(),
            record: record.clone(),
            dir: dir.clone(),
            bootstrap_state: None,
            redial_time: Duration::ZERO,
            exposure: Exposure::Secure,
            config: EngineConfig {
                snapshot_interval: SnapshotInterval::from_entries(SNAPSHOT_ENTRIES).unwrap(),
                auto_create: AutoCreate::default().with_fallback(),
                ..EngineConfig::default()
            },
            peer_auth: PeerAuth::default(),
            metrics,
            stopping: CancellationToken::new(),
            tasks: tasks.clone(),
            audit: Audit::default(),
            events,
            grant_log: GrantLog::default(),
        };
        let started = engine.start(store, &inbound).await;
        let (consensus, started) = started.map_err(|error| error_chain(&error))?;
        service.send_replace(Some(Arc::new(started)));
        self.board.record_running(self.id, consensus.clone());
        Err(wait_for_exit_reason(failed, consensus, &plan, &record).await)
    }

    fn plan(&self) -> InitialMembers {
        let member = |id: u64| MemberAddresses {
            api: format!("{}:{API_PORT}", name(id)).parse().unwrap(),
            peer: format!("{}:{PEER_PORT}", (self.peer_host)(id))
                .parse()
                .unwrap(),
        };
        let members = (1..=self.nodes).map(|id| (NodeId::from(id), member(id)));
        InitialMembers {
            node: NodeId::from(self.id),
            members: members.collect(),
            peer_auth: PeerAuth::default(),
        }
    }
}

/// Waits for one of the conditions that make a real node exit, and returns the reason.
async fn wait_for_exit_reason(
    failed: FailureReceiver,
    consensus: Consensus,
    plan: &InitialMembers,
    record: &FormationRecord,
) -> String {
    let refused = async {
        match consensus::initialize(&consensus, plan, Some(record)).await {
            Ok(()) => pending().await,
            Err(refused) => refused,
        }
    };
    tokio::select! {
        biased;
        failure = failed.wait() => format!("{failure:?}"),
        reason = consensus.wait_for_stop() => reason,
        refused = refused => error_chain(&refused),
        diverged = consensus.monitor.poll_members() => error_chain(&diverged),
        disowned = consensus.membership.wait_for_rejection() => error_chain(&disowned),
    }
}

fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let path = entry.path();
        let copy = to.join(entry.file_name());
        if path.is_dir() {
            copy_tree(&path, &copy);
        } else {
            fs::copy(path, copy).unwrap();
        }
    }
}

/// Formats an error with its chain of causes.
fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

fn listener(
    plan: &InitialMembers,
    identity: watch::Receiver<Identity>,
    service: watch::Receiver<Option<Inbound>>,
    tasks: &Tasks,
) -> Listener<Inbound> {
    Listener {
        node: plan.node,
        file_hash: plan.file_hash(),
        identity,
        service,
        peer_auth: PeerAuth::default(),
        timing: Timing::default(),
        tasks: tasks.clone(),
        audit: Audit::default(),
        foreign_dials: consensus::ForeignDials::default(),
    }
}

async fn bind(port: u16) -> TcpListener {
    TcpListener::bind(("0.0.0.0", port)).await.unwrap()
}

/// An adapter from turmoil's listener to axum's.
struct HttpListener(TcpListener);

impl axum::serve::Listener for HttpListener {
    type Io = TcpStream;
    type Addr = std::net::SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        self.0.accept().await.unwrap()
    }

    fn local_addr(&self) -> std::io::Result<Self::Addr> {
        self.0.local_addr()
    }
}
