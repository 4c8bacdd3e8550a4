//! The wait of an `--auto-join` node that has no data.
//!
//! The node does not hold the directory's lock while it waits, so that `highwater init` and
//! `highwater restore` can use the directory. It serves the API, for health checks and so that the
//! other nodes can tell it from a node that has data.

use std::future::pending;
use std::time::Duration;

use highwater_common::health::Members;
use highwater_common::secrets::TokenSecret;
use highwater_common::wire::ClusterBody;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::config::{Config, JoinConfig};
use crate::consensus::{self, InitialMembers};
use crate::frontend::net::accept::Shutdown;
use crate::host;
use crate::node::listeners::ApiServer;
use crate::node::sockets::Sockets;
use crate::node::startup::join::RETRY_INTERVAL;
use crate::node::startup::join_addresses::wait_for_addresses;
use crate::node::startup::survey::{Report, Survey};
use crate::node::{DRAIN_TIMEOUT_FAILED, ServerError, startup, supervisor};
use crate::security::{ApiTls, PeerAuth};
use crate::service::{ServiceError, ServiceHandle};
use crate::store::{BootstrapState, DataDir, StoreError};
use crate::tasks::Tasks;
use crate::telemetry::audit::{Audit, GrantLog};
use crate::telemetry::events::Events;
use crate::telemetry::log_throttle::LogThrottle;
use crate::telemetry::metrics::Metrics;
use crate::types::NodeId;

/// The interval between checks of the data directory.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a node with the permission of `highwater init` waits for all `--join` nodes to respond.
/// It then discards the permission, which must not take effect at some unexpected later time.
const PERMISSION_LIFETIME: Duration = Duration::from_secs(300);

/// The parts of a node that exist before its data directory is open.
pub(in crate::node) struct Lobby<'a> {
    pub(in crate::node) config: &'a Config,
    pub(in crate::node) join_config: &'a JoinConfig,
    pub(in crate::node) sockets: &'a Sockets,
    pub(in crate::node) connections_max: usize,
    pub(in crate::node) metrics: &'a Metrics,
    pub(in crate::node) admin_token: Option<&'a TokenSecret>,
    pub(in crate::node) leaf_token: Option<&'a TokenSecret>,
    pub(in crate::node) tls: Option<&'a ApiTls>,
    pub(in crate::node) peer_auth: &'a PeerAuth,
}

impl Lobby<'_> {
    /// Returns the directory once it belongs to a cluster, or there is a cluster to join.
    pub(in crate::node) async fn open_directory(&self) -> Result<DataDir, ServerError> {
        DataDir::set_aside_if_removed(&self.config.data_dir)?;
        if !DataDir::is_vacant(&self.config.data_dir) {
            let dir = startup::open_directory(self.config)?;
            if dir.identity().formation.is_some() {
                return Ok(dir);
            }
        }
        let survey = Survey::new(self.join_config, self.admin_token)?;
        let data_dir = startup::absolute(&self.config.data_dir);
        tracing::info!(data_dir = %data_dir.display(), "the data directory has no data");
        supervisor::notify_ready("waiting for a cluster");
        loop {
            let waited = self.serve_during(ServiceError::NoCluster, self.wait(&survey));
            let mut dir = waited.await??;
            // Without a bootstrap state, the wait ended for a restore or a cluster to join.
            if dir.identity().formation.is_some() || dir.bootstrap_state()?.is_none() {
                return Ok(dir);
            }
            // Each node announces its intent before it queries the others. Of two nodes with a
            // permission, at least one therefore sees the other.
            let intent = ServiceError::Initializing(dir.identity().incarnation);
            let objection = self.find_objection(&survey, &dir, intent.to_string());
            let Some(error) = self.serve_during(intent, objection).await? else {
                self.bootstrap(&mut dir).await?;
                return Ok(dir);
            };
            dir.set_bootstrap_state(None)?;
            tracing::warn!(
                error,
                "not starting a new cluster; discarded the permission of highwater init"
            );
        }
    }

    /// Waits until the directory is no longer vacant or this node can join a cluster, and locks the
    /// directory.
    async fn wait(&self, survey: &Survey) -> Result<DataDir, ServerError> {
        let path = &self.config.data_dir;
        let mut throttle = LogThrottle::default();
        loop {
            let changed = async {
                while DataDir::is_vacant(path) {
                    sleep(POLL_INTERVAL).await;
                }
            };
            let cluster = tokio::select! {
                biased;
                () = changed => None,
                cluster = wait_for_cluster(survey, &mut throttle) => Some(cluster),
            };
            let config = self.config.clone();
            let opened = host::blocking(move || startup::open_directory(&config)).await;
            let dir = match opened.map_err(StoreError::io("open", path))? {
                // `init` or `restore` is still running.
                Err(ServerError::Store(StoreError::Locked { .. })) => continue,
                opened => opened?,
            };
            if !DataDir::is_vacant(path) {
                return Ok(dir);
            }
            if let Some(cluster) = cluster {
                let Some(error) = self.find_successor(&dir, &cluster).await else {
                    return Ok(dir);
                };
                log_wait(&mut throttle, &error);
            }
            drop(dir);
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns a message if this node was removed and another member has its peer address. By
    /// joining, it would replace that member, which could then do the same.
    async fn find_successor(&self, dir: &DataDir, cluster: &ClusterBody) -> Option<String> {
        if !dir.has_removed_copy() {
            return None;
        }
        let own = self.sockets.advertised_addresses();
        let own = wait_for_addresses(&own, &self.join_config.urls).await;
        let peer = own.peer.as_str();
        let incarnation = dir.identity().incarnation.to_string();
        let mut members = cluster.members.iter();
        let other = members.find(|other| other.peer == peer && other.incarnation != incarnation)?;
        let id = other.id;
        Some(format!(
            "this node was removed, and node {id} now has its peer address {peer}; give each node \
             its own --peer-advertise, or run highwater member remove {id} if that node is gone"
        ))
    }

    /// Returns the reason why this node must not start a cluster, if there is one. `own_intent` is
    /// the message with which this node itself responds.
    async fn find_objection(
        &self,
        survey: &Survey,
        dir: &DataDir,
        own_intent: String,
    ) -> Option<String> {
        if !matches!(dir.bootstrap_state(), Ok(Some(BootstrapState::Allowed))) {
            return Some("the directory's bootstrap file is not a valid permission".to_owned());
        }
        if self.config.bootstrap.cluster_id.is_some() {
            return Some("--cluster-id forbids creating a new cluster".to_owned());
        }
        let mut throttle = LogThrottle::default();
        let deadline = Instant::now() + PERMISSION_LIFETIME;
        loop {
            let mut unclear = None;
            let mut is_listed = false;
            let objection = survey.find(|target, report| match report {
                Report::Member(status) => Some(format!(
                    "{} belongs to cluster {}",
                    target.url, status.cluster
                )),
                Report::Starting(message) if message != own_intent => {
                    Some(format!("{} responded: {message}", target.url))
                }
                Report::Starting(_) => {
                    is_listed = true;
                    None
                }
                Report::Vacant => None,
                Report::Unreachable(reason) | Report::Unclear(reason) => {
                    unclear = Some(reason);
                    None
                }
            });
            let objection = objection.await;
            let error = match (objection, unclear) {
                (None, Some(error)) => error,
                (None, None) if !is_listed => {
                    return Some("this node is not one of the --join nodes".to_owned());
                }
                (objection, _) => return objection,
            };
            if deadline <= Instant::now() {
                return Some(error);
            }
            if throttle.is_due(&error, Instant::now()) {
                tracing::warn!(
                    error,
                    "waiting to learn whether a --join node belongs to a cluster"
                );
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Makes the directory the only member of a new cluster. From here on it starts like any
    /// directory with data, which also turns the permission into probation.
    async fn bootstrap(&self, dir: &mut DataDir) -> Result<(), ServerError> {
        let node = NodeId::from(1);
        let plan = InitialMembers {
            node,
            members: [(node, self.sockets.advertised_addresses())].into(),
            peer_auth: self.peer_auth.clone(),
        };
        let identity = watch::Sender::new(dir.identity().clone());
        consensus::form(dir, &plan, &identity, drop).await?;
        Ok(())
    }

    /// Runs `work` while the API rejects requests with `absence`. The sockets stay bound afterwards,
    /// so a later connection waits for the next server.
    async fn serve_during<T>(
        &self,
        absence: ServiceError,
        work: impl Future<Output = T>,
    ) -> Result<T, ServerError> {
        let shutdown = Shutdown::default();
        let tasks = Tasks::default();
        let events = Events::default();
        let (_no_service, service) = watch::channel(None);
        let metrics = self.metrics.clone();
        let handle = ServiceHandle::new(Default::default(), service, metrics, self.admin_token);
        let server = ApiServer {
            config: self.config,
            sockets: self.sockets,
            connections_max: self.connections_max,
            tls: self.tls,
            leaf_token: self.leaf_token,
            // The logs may be in the data directory, which must stay empty.
            audit: &Audit::default(),
            grant_log: &GrantLog::default(),
            shutdown: &shutdown,
            tasks: &tasks,
        };
        server.serve(handle.with_absence(watch::channel(absence).1), &events)?;
        let watchdog = async {
            supervisor::ping_watchdog().await;
            pending().await
        };
        let result = tokio::select! {
            result = self.sockets.reject_peers_during(work) => result,
            never = watchdog => never,
        };
        events.close();
        shutdown.begin(DRAIN_TIMEOUT_FAILED);
        tasks.finish().await;
        result
    }
}

/// Waits until a `--join` node reports a cluster that can admit a node.
async fn wait_for_cluster(survey: &Survey, throttle: &mut LogThrottle) -> ClusterBody {
    loop {
        let mut reason = None;
        let mut unreachable = None;
        let found = survey.find(|target, report| {
            let known = match report {
                Report::Member(status) if has_quorum(&status) => {
                    return Some(*status);
                }
                Report::Member(status) => format!(
                    "cluster {} at {} has no quorum; start its voters, or restore a backup if \
                     most of them have lost their data",
                    status.cluster, target.url
                ),
                Report::Unclear(reason) => reason,
                Report::Unreachable(error) => {
                    // The same one in each round, so that the log is throttled.
                    unreachable = unreachable.take().max(Some(error));
                    return None;
                }
                Report::Starting(_) | Report::Vacant => return None,
            };
            reason = Some(known);
            None
        });
        if let Some(cluster) = found.await {
            return cluster;
        }
        let advice = "no --join node has data; to start a new cluster, run highwater init on one \
            node, but never to replace lost data";
        log_wait(
            throttle,
            reason.or(unreachable).as_deref().unwrap_or(advice),
        );
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether the cluster has a leader and a quorum of available voters.
fn has_quorum(status: &ClusterBody) -> bool {
    status.leader.is_some() && Members::listed(&status.members).voters().has_quorum()
}

fn log_wait(throttle: &mut LogThrottle, error: &str) {
    if throttle.is_due(error, Instant::now()) {
        tracing::info!(error, "waiting for a cluster to join");
    }
}
