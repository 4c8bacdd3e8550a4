//! A Highwater node: its components, and the order in which they start and stop.
//!
//! [`run`] starts the listeners first, then the store, Raft and the service. At shutdown it drains
//! client requests before it stops Raft and closes the store.

mod check;
pub(crate) mod engine;
mod error;
mod host_watch;
mod listeners;
mod open_files;
mod prerequisites;
mod protocols;
mod signals;
mod sockets;
mod startup;
mod supervisor;
#[cfg(test)]
mod tests;
mod threads;

use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{BoxFuture, Either, select};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use self::check::check;
use self::engine::{Engine, EngineStore};
pub use self::error::ServerError;
use self::prerequisites::{access_file, open_optional};
use self::startup::{HostCheck, JoinProgress, Joiner, Lobby, Probation, StartMode};
use crate::config::{Config, ConfigError};
use crate::consensus::{Consensus, InitialMembers};
use crate::frontend::net::accept::Shutdown;
use crate::service::{Service, ServiceError};
use crate::telemetry::audit::{Audit, GrantLog};
use highwater_common::secrets::{self, TokenSecret};

use self::sockets::Sockets;
use crate::security::{ApiTls, PeerAuth};
use crate::store::{
    DataDir, DirectoryWatch, DiskSpace, FailureReceiver, FormationRecord, StoreClosed,
};
use crate::tasks::Tasks;
use crate::telemetry::events::{Event, Events};
use crate::telemetry::metrics::Metrics;
use crate::types::NodeId;

/// How long a graceful shutdown waits for in-flight requests. The remaining connections are then
/// closed.
/// Test: `shutdown_does_not_wait_for_request_blocked_on_quorum`.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a failed node waits for in-flight requests. It can only respond to them with errors.
/// The remaining connections are then closed.
/// Test: `exit_on_io_error_does_not_wait_for_blocked_request`.
const DRAIN_TIMEOUT_FAILED: Duration = Duration::from_millis(500);

/// How long to wait for Raft to stop. Raft waits for any write in progress, which never finishes on
/// a hung disk.
/// Test: `node_blocked_persisting_vote_exits_on_sigterm`.
const RAFT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for the store to close its files.
/// Test: `node_with_hung_disk_is_unready_and_exits_on_sigterm`.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a node until `stop` resolves. Returns an error if the node cannot or must not continue. At
/// each notification on `reloads`, the node reloads its certificates and reopens its logs.
///
/// Both futures are boxed so that the node is compiled in this crate, with its optimization level.
pub fn run(
    config: Config,
    stop: BoxFuture<'_, ()>,
    reloads: watch::Receiver<()>,
) -> BoxFuture<'_, Result<(), ServerError>> {
    Box::pin(async move {
        threads::reserve();
        let ended = Box::pin(run_until_stopped(config, stop, reloads)).await;
        supervisor::flush().await;
        ended
    })
}

async fn run_until_stopped(
    config: Config,
    stop: impl Future<Output = ()>,
    reloads: watch::Receiver<()>,
) -> Result<(), ServerError> {
    let mut stop = pin!(stop);
    let mut node = match select(stop.as_mut(), pin!(Node::listen(config, reloads))).await {
        Either::Left(((), _)) => {
            tracing::info!("stopping");
            return Ok(());
        }
        Either::Right((node, _)) => node?,
    };
    let audit = node.audit.clone();
    let grant_log = node.grant_log.clone();
    let drain = node.drain();
    let started = match select(stop.as_mut(), pin!(node.start())).await {
        Either::Left(((), _)) => {
            drain.begin();
            Ok(None)
        }
        Either::Right((started, _)) => started.map(Some),
    };
    let (consensus, ended) = match started {
        Ok(Some(started)) => {
            // The node serves during the drain delay, so a fatal error must still stop it.
            let drained = async {
                stop.await;
                drain.begin();
                drain.wait(&started.consensus).await;
            };
            let failed = async {
                let error = node.wait_for_failure(&started).await;
                node.handle_removal(error).await
            };
            let ended = match select(pin!(drained), pin!(failed)).await {
                Either::Left(((), _)) => Ok(()),
                Either::Right((ended, _)) => ended,
            };
            (Some(started.consensus), ended)
        }
        Ok(None) => (None, Ok(())),
        Err(error) => (None, Err(error)),
    };
    match &ended {
        Ok(()) => {
            // After a drain delay, the node may have been elected again.
            if let Some(consensus) = &consensus {
                consensus.transfer.resign().await;
            }
            node.stop(consensus, DRAIN_TIMEOUT).await;
        }
        Err(_) => node.stop(consensus, DRAIN_TIMEOUT_FAILED).await,
    }
    let why = ended.as_ref().err().map(ToString::to_string);
    audit.record(|| crate::telemetry::audit::Event::Stopped { why });
    audit.flush().await;
    grant_log.flush().await;
    ended
}

/// A node whose sockets are bound and whose data directory is locked.
struct Node {
    /// This node's id, once it is known.
    id: Arc<OnceLock<NodeId>>,
    config: Config,
    dir: DataDir,
    sockets: Sockets,
    connections_max: usize,
    service: watch::Sender<Option<Arc<Service>>>,
    metrics: Metrics,
    audit: Audit,
    events: Events,
    grant_log: GrantLog,
    /// The initial admin token, from the node's token file.
    admin_token: Option<TokenSecret>,
    /// The token for requests to the Leaf listener, which cannot send one.
    leaf_token: Option<TokenSecret>,
    /// TLS for client connections, if configured.
    tls: Option<ApiTls>,
    /// Authenticates connections to and from peers.
    peer_auth: PeerAuth,
    /// Cancelled when a graceful shutdown begins.
    stopping: CancellationToken,
    /// Unused without `--auto-join`.
    join_progress: JoinProgress,
    /// Closes the listeners, after the drain delay.
    shutdown: Shutdown,
    failed: Option<FailureReceiver>,
    closed: Option<StoreClosed>,
    directory_watch: Option<DirectoryWatch>,
    probation: Probation,
    /// The error for a request while there is no service.
    absence: watch::Sender<ServiceError>,
    /// The tasks of the API listeners. They finish once their connections are drained.
    api_tasks: Tasks,
    /// All other tasks.
    tasks: Tasks,
}

/// The parts of a node that exist once it has started.
struct Started {
    consensus: Consensus,
    plan: InitialMembers,
    record: FormationRecord,
    joiner: Option<Joiner>,
}

impl Node {
    async fn listen(config: Config, reloads: watch::Receiver<()>) -> Result<Self, ServerError> {
        // Validate the configuration before creating the data directory.
        let connections_max = open_files::connections_max()?;
        let admin_token = config.admin_token_file.as_deref();
        let admin_token = open_optional("token file", admin_token, secrets::read_or_create_token);
        let admin_token = admin_token.await.map_err(ConfigError::for_admin_token)?;
        let leaf_token = prerequisites::read_leaf_token(&config).await?;
        let metrics = Metrics::default();
        let credentials = prerequisites::load_credentials(&config, &metrics).await?;
        let sockets = prerequisites::wait_for_sockets(&config).await?;
        let tasks = Tasks::default();
        tasks.spawn(credentials.reloader.run(reloads.clone()));
        let dir = match config.auto_join() {
            None => {
                let file = format!("the data directory {}", config.data_dir.display());
                let config = config.clone();
                access_file(&file, move || startup::open_directory(&config)).await?
            }
            Some(join_config) => {
                let lobby = Lobby {
                    config: &config,
                    join_config,
                    sockets: &sockets,
                    connections_max,
                    metrics: &metrics,
                    admin_token: admin_token.as_ref(),
                    leaf_token: leaf_token.as_ref(),
                    tls: credentials.api.as_ref(),
                    peer_auth: &credentials.peer_auth,
                };
                Box::pin(lobby.open_directory()).await?
            }
        };
        let audit = open_optional("audit log", config.audit_log.as_deref(), |path| {
            Audit::open(path).map_err(ServerError::audit_log(path))
        });
        let audit = audit.await?.unwrap_or_default();
        let grant_log = open_optional("grant log", config.grant_log.as_deref(), |path| {
            GrantLog::open(path).map_err(ServerError::grant_log(path))
        });
        let grant_log = grant_log.await?.unwrap_or_default();
        let node = Self {
            id: Arc::default(),
            config,
            dir,
            sockets,
            connections_max,
            service: watch::Sender::new(None),
            metrics,
            tls: credentials.api,
            peer_auth: credentials.peer_auth,
            audit,
            events: Events::default(),
            grant_log,
            admin_token,
            leaf_token,
            stopping: CancellationToken::new(),
            join_progress: JoinProgress::default(),
            shutdown: Shutdown::default(),
            failed: None,
            closed: None,
            directory_watch: None,
            probation: Probation::default(),
            absence: watch::Sender::new(ServiceError::Starting),
            api_tasks: Tasks::default(),
            tasks,
        };
        node.reopen_logs_on(reloads);
        node.watch_host();
        Ok(node)
    }

    /// Starts the node from the outside in: the listeners, which respond with `starting`; cluster
    /// formation or joining; the store; Raft; and finally the service.
    async fn start(&mut self) -> Result<Started, ServerError> {
        self.sockets.warn_of_exposure();
        self.sockets.warn_of_wildcards();
        let (identity, identity_receiver) = watch::channel(self.dir.identity().clone());
        let (inbound, inbound_receiver) = watch::channel(None);
        let start_mode = self.start_mode();
        if let StartMode::Known(plan) = &start_mode {
            self.serve_peers(plan, identity_receiver.clone(), inbound_receiver.clone())?;
        }
        self.serve_api()?;
        self.tasks.spawn(supervisor::ping_watchdog());
        // The steps from here on write to the disk.
        let space = DiskSpace::of(&self.dir)?;
        space.wait_for_space().await;
        space.wait_for_inodes().await;
        self.probation.update(&self.config, &self.dir)?;

        if self.waits_for_others() {
            supervisor::notify_ready("waiting for the other cluster members");
        }
        let plan = match start_mode {
            StartMode::Known(plan) => plan,
            StartMode::Join(join_config) => {
                let plan = self.join(&join_config, &identity).await?;
                self.serve_peers(&plan, identity_receiver, inbound_receiver)?;
                plan
            }
        };
        let (record, store) = self.form_and_open(&plan, &identity).await?;
        self.directory_watch = Some(store.watch_directory(&self.dir).await?);
        // A rejected directory must be left unchanged, so this write comes after every check that
        // can reject it.
        self.sockets.write_ready_file(self.dir.path(), plan.node)?;
        supervisor::notify_ready(&format!("node {}", plan.node));
        self.report_started(plan.node, &record);
        let (disk, disk_watch) = store.disk(space, self.config.disk_free_min.bytes());
        self.tasks.spawn(disk_watch.run(self.events.clone()));
        self.tasks.spawn(store.probe(disk.clone()).run());
        let (store, failed, closed) = EngineStore::split(store, disk);
        self.failed = Some(failed);
        self.closed = Some(closed);
        let started = self
            .engine(plan.clone(), record.clone())?
            .start(store, &inbound)
            .await;
        let (consensus, service) = started
            .map_err(|error| ServerError::raft(error, self.failed.as_mut(), self.dir.path()))?;
        if let Some(addresses) = self.sockets.sentinel_addresses(&self.config.protocols) {
            consensus.sentinels.set_own(addresses);
        }
        HostCheck::new(self, &record)
            .before_serving(&consensus)
            .await?;
        let joiner = self.joiner(record.clone(), &consensus);
        if let Some(joiner) = &joiner {
            joiner.spawn_tasks(&self.tasks, &self.stopping);
        }
        self.service.send_replace(Some(Arc::new(service)));
        Ok(Started {
            consensus,
            plan,
            record,
            joiner,
        })
    }

    fn engine(
        &self,
        mut plan: InitialMembers,
        record: FormationRecord,
    ) -> Result<Engine, ServerError> {
        // The engine announces this entry. The advertised addresses override the cluster file.
        let own = self.sockets.advertised_addresses();
        plan.members.insert(plan.node, own);
        Ok(Engine {
            plan,
            record,
            dir: self.dir.clone(),
            bootstrap_state: self.dir.bootstrap_state()?,
            redial_time: self.redial_time()?,
            exposure: self.sockets.exposure(),
            peer_auth: self.peer_auth.clone(),
            config: (&self.config).into(),
            metrics: self.metrics.clone(),
            stopping: self.stopping.clone(),
            tasks: self.tasks.clone(),
            audit: self.audit.clone(),
            events: self.events.clone(),
            grant_log: self.grant_log.clone(),
        })
    }

    /// Initializes the first membership of a new cluster, then waits for a fatal error. Examples
    /// are a store that cannot write, a stopped Raft (liveness or exit, I10), and a node that
    /// cannot be part of the cluster.
    async fn wait_for_failure(&mut self, started: &Started) -> ServerError {
        let Started {
            consensus,
            plan,
            record,
            joiner,
        } = started;
        let failed = self.failed.take();
        let failed = async {
            match failed {
                Some(failed) => failed.wait().await,
                None => std::future::pending().await,
            }
        };
        let directory_watch = self.directory_watch.take();
        let lost = async {
            match directory_watch {
                Some(watch) => watch.lost().await,
                None => std::future::pending().await,
            }
        };
        let host_check = HostCheck::new(self, record);
        let refused = async {
            match crate::consensus::initialize(consensus, plan, Some(record)).await {
                Ok(()) => host_check.wait_for_failure(consensus).await,
                Err(refused) => refused.into(),
            }
        };
        let removed = async {
            match joiner {
                Some(joiner) => joiner.wait_for_removal().await,
                None => std::future::pending().await,
            }
        };
        let stop_granting = || drop(self.service.send_replace(None));
        let error = tokio::select! {
            // A disk failure also stops Raft. Poll in order, so that the root cause is reported.
            biased;
            failure = failed => ServerError::store(self.dir.path(), failure),
            reason = consensus.wait_for_stop() => ServerError::RaftStopped { reason },
            refused = refused => refused,
            removed = removed => Box::new(removed).into(),
            lost = lost => lost.into(),
            conflict = self.probation.wait_for_conflict(&self.dir, stop_granting) => conflict.into(),
            diverged = consensus.monitor.poll_members() => diverged.into(),
            disowned = consensus.membership.wait_for_rejection() => Box::new(disowned).into(),
        };
        if let ServerError::Disk { .. }
        | ServerError::DiskFull { .. }
        | ServerError::DirectoryLost(_) = error
        {
            // Do not wait for the store to close on a failed disk.
            self.closed = None;
        }
        error
    }

    /// Stops the node from the outside in: stops accepting requests, finishes in-flight requests
    /// while Raft still runs, then stops Raft.
    async fn stop(self, consensus: Option<Consensus>, drain: Duration) {
        self.events.close();
        self.shutdown.begin(drain);
        self.api_tasks.finish().await;
        self.service.send_replace(None);
        // Stop the peer tasks before Raft, because openraft treats a stream that outlives its Raft
        // as an error.
        self.tasks.stop().await;
        if let Some(consensus) = consensus {
            // A timeout means that the disk hangs. The node acknowledges nothing any more, so
            // nothing is lost.
            drop(tokio::time::timeout(RAFT_TIMEOUT, consensus.shutdown()).await);
        }
        if let Some(closed) = self.closed {
            // A timeout is safe: everything acknowledged is already durable, even if the store is
            // not closed.
            drop(tokio::time::timeout(CLOSE_TIMEOUT, closed.wait()).await);
        }
    }

    /// Reports the node's identity, addresses and limits, which an operator needs first when
    /// troubleshooting.
    fn report_started(&self, node: NodeId, record: &FormationRecord) {
        let node = node.get();
        let version = env!("CARGO_PKG_VERSION");
        let reached_at = self.sockets.advertised_addresses();
        tracing::info!(
            node,
            cluster = %record.cluster,
            version,
            api = %reached_at.api,
            peer = %reached_at.peer,
            data_dir = %startup::absolute(self.dir.path()).display(),
            connections_max = self.connections_max,
            disk_free_min_mib = self.config.disk_free_min.bytes() >> 20,
            asks_for_tokens = self.admin_token.is_some(),
            "node started"
        );
        self.audit
            .record(|| crate::telemetry::audit::Event::Started {
                node,
                cluster: record.cluster.to_string(),
                version,
            });
        self.events.publish(Event::Started { node, version });
    }
}
