//! Joins an existing cluster with an empty data directory.
//!
//! The node requests an id from any of the `--join` nodes and retries until it gets one. The
//! request is idempotent, because the directory's incarnation identifies the node, so a lost
//! response is harmless. On later starts, the node checks that the `--join` nodes do not conflict
//! with the cluster in its directory. A node with a cluster file checks the nodes in that file.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use highwater_client::{BuildError, Client, ClientError};
use highwater_common::secrets::TokenSecret;
use highwater_common::wire::{AdmitBody, AdmittedBody, AdmittedMemberBody, ClusterBody};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::JoinError;
use super::auto_join::{JoinProgress, Report, Survey};
use super::rules::{self, JoinMode, OtherCluster, OwnCluster};
use crate::config::{Config, JoinConfig};
use crate::consensus::{Consensus, InitialMembers, ListedNodes, LogThrottle, MemberAddresses};
use crate::node::ServerError;
use crate::store::FormationRecord;
use crate::tasks::Tasks;
use crate::types::{Member, NodeId};

/// The deadline for one request to the `--join` nodes. A failure is logged, and the request is
/// retried.
/// Test: `joiner_waits_for_unreachable_cluster`.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between attempts.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between surveys of an `--auto-join` node that has other members.
const MEMBER_INTERVAL: Duration = Duration::from_secs(5);

/// Builds a client for the `--join` nodes. It presents the initial admin token, which all nodes
/// share.
pub(super) fn client(
    JoinConfig { urls, ca_file, .. }: &JoinConfig,
    token: Option<&TokenSecret>,
) -> Result<Client, BuildError> {
    let mut builder = Client::builder().nodes(urls).deadline(REQUEST_TIMEOUT);
    if let Some(token) = token {
        builder = builder.token(token.clone());
    }
    if let Some(file) = ca_file {
        builder = builder.ca_certificate(file);
    }
    builder.build()
}

/// The work that `--cluster`, `--join` and `--auto-join` add to a running node.
pub(in crate::node) struct Joiner {
    pub(super) config: JoinConfig,
    /// The members in the cluster file, if this node formed its cluster with them.
    pub(super) listed: Option<InitialMembers>,
    pub(super) token: Option<TokenSecret>,
    /// Whether the node has `--cluster-id`.
    pub(super) is_pinned: bool,
    pub(super) record: FormationRecord,
    /// This node's advertised addresses.
    pub(super) addresses: MemberAddresses,
    pub(super) consensus: Consensus,
    pub(super) progress: JoinProgress,
}

impl Joiner {
    /// Gives the `--join` nodes a short time to respond before a node serves that is alone in its
    /// own cluster, or that runs with `--auto-join`. If they do not respond, `wait_for_failure`
    /// repeats the check.
    pub(in crate::node) async fn check_before_serving(&self) -> Result<(), JoinError> {
        let check = async {
            if let Some(listed) = &self.listed {
                return self.check_listed(listed).await.map(drop);
            }
            match self.survey()? {
                Some(survey) => self.check_each(&survey).await,
                None if !self.is_pinned && self.is_alone().await => self.check_any().await,
                None => Ok(()),
            }
        };
        timeout(REQUEST_TIMEOUT, check).await.unwrap_or(Ok(()))
    }

    /// Starts the tasks that complete this node's membership.
    pub(in crate::node) fn spawn_tasks(&self, tasks: &Tasks, stopping: &CancellationToken) {
        if self.listed.is_none() {
            self.announce_until_reached(tasks);
        }
        if self.config.is_automatic {
            self.promote_automatically(tasks, stopping.clone());
        }
    }

    /// Resolves if the `--join` nodes show that this node must not serve the cluster in its
    /// directory.
    pub(in crate::node) async fn wait_for_failure(&self) -> ServerError {
        if let Some(listed) = &self.listed {
            loop {
                match self.check_listed(listed).await {
                    Ok(ListedNodes::Unchanged) => pending().await,
                    Ok(ListedNodes::Unknown) => sleep(RETRY_INTERVAL).await,
                    Ok(ListedNodes::Changed) => sleep(MEMBER_INTERVAL).await,
                    Err(error) => return error.into(),
                }
            }
        }
        let error = match self.survey() {
            Ok(Some(survey)) => tokio::select! {
                biased;
                error = self.watch_each(&survey) => error,
                removed = self.wait_for_removal(&survey) => return Box::new(removed).into(),
            },
            Ok(None) => match self.check_any().await {
                Ok(()) => pending().await,
                Err(error) => error,
            },
            Err(error) => error,
        };
        error.into()
    }

    /// Fails if a host in the cluster file runs a restored successor of this node's cluster. Only the
    /// API reports the epoch, so it is queried once a probe has found an unexpected node.
    async fn check_listed(&self, listed: &InitialMembers) -> Result<ListedNodes, JoinError> {
        let found = ListedNodes::probe(listed, &self.record).await;
        // A cluster file may have API addresses that are not valid in a URL.
        if found == ListedNodes::Changed
            && let Ok(survey) = Survey::new(&self.config, self.token.as_ref())
            && let Err(error @ JoinError::Superseded { .. }) = self.check_each(&survey).await
        {
            return Err(error);
        }
        Ok(found)
    }

    /// Returns the `--join` nodes, if this node runs with `--auto-join`.
    fn survey(&self) -> Result<Option<Survey>, JoinError> {
        let survey = || Survey::new(&self.config, self.token.as_ref());
        self.config.is_automatic.then(survey).transpose()
    }

    /// Waits until any `--join` node responds, and checks its cluster.
    async fn check_any(&self) -> Result<(), JoinError> {
        let client = client(&self.config, self.token.as_ref())?;
        let status = loop {
            match client.cluster().await {
                Ok(status) => break status,
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        };
        let own = self.own_cluster().await;
        if let Some(error) = rules::conflict(&own, &cluster_in(&status), JoinMode::Manual) {
            return Err(error);
        }
        if status.cluster != own.id.to_string() {
            let (cluster, other) = (own.id, status.cluster);
            tracing::warn!(%cluster, other, "ignoring --join because its nodes belong to another cluster");
        }
        Ok(())
    }

    /// Queries each `--join` node once, and checks the clusters of those that respond.
    async fn check_each(&self, survey: &Survey) -> Result<(), JoinError> {
        // No response could stop this node, so do not delay its start.
        if self.is_pinned {
            return Ok(());
        }
        let own = self.own_cluster().await;
        let conflict = survey.find(|_, report| match report {
            Report::Member(status) => {
                rules::conflict(&own, &cluster_in(&status), JoinMode::Automatic)
            }
            _ => None,
        });
        conflict.await.map_or(Ok(()), Err)
    }

    /// Repeats `check_each` until it fails. An old cluster can return at any time.
    async fn watch_each(&self, survey: &Survey) -> JoinError {
        loop {
            if let Err(error) = self.check_each(survey).await {
                return error;
            }
            let is_alone = self.is_alone().await;
            sleep(if is_alone {
                RETRY_INTERVAL
            } else {
                MEMBER_INTERVAL
            })
            .await;
        }
    }

    async fn own_cluster(&self) -> OwnCluster {
        OwnCluster {
            id: self.record.cluster,
            epoch: self.consensus.tables().epoch(),
            is_pinned: self.is_pinned,
            is_alone: self.is_alone().await,
        }
    }

    async fn is_alone(&self) -> bool {
        self.record.members.len() == 1 && crate::consensus::member_count(&self.consensus).await == 1
    }
}

fn cluster_in(status: &ClusterBody) -> OtherCluster<'_> {
    OtherCluster {
        id: &status.cluster,
        epoch: status.epoch,
    }
}

/// Requests admission until a node grants it. Fails only if retrying cannot help. The caller must
/// persist the returned record before it does anything else.
pub(super) async fn request_admission(
    client: &Client,
    own: Member,
    config: &Config,
) -> Result<FormationRecord, JoinError> {
    let body = AdmitBody {
        incarnation: own.incarnation.to_string(),
        api: own.api.to_string(),
        peer: own.peer.to_string(),
        feature_level_max: Some(config.level_max.get()),
    };
    let mut throttle = LogThrottle::default();
    let pinned = config.bootstrap.cluster_id;
    loop {
        // Checked before the request too, so that the wrong cluster is not left with a learner that
        // never starts.
        let admitted = match pinned {
            None => client.members().admit(&body).await,
            Some(_) => match client.cluster().await {
                Ok(status) => {
                    rules::check_pinned(pinned, &status.cluster)?;
                    client.members().admit(&body).await
                }
                Err(error) => Err(error),
            },
        };
        let error = match admitted {
            Ok(admitted) => {
                rules::check_pinned(pinned, &admitted.cluster)?;
                return record(admitted, own);
            }
            Err(ClientError::Refused { problem }) => {
                return Err(JoinError::Refused {
                    reason: problem.detail,
                });
            }
            // An unknown outcome is safe to retry, because admission is idempotent.
            Err(ClientError::Unavailable { last, .. } | ClientError::Unknown { last, .. }) => {
                last.to_string()
            }
            Err(error) => error.to_string(),
        };
        if throttle.is_due(&error, Instant::now()) {
            tracing::info!(error, "waiting for the cluster to admit this node");
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn record(admitted: AdmittedBody, own: Member) -> Result<FormationRecord, JoinError> {
    let invalid_response = |reason: String| JoinError::InvalidResponse { reason };
    let node = NodeId::from(admitted.id);
    let members = admitted.members.into_iter().map(parse_member);
    let mut members = members
        .collect::<Result<BTreeMap<_, _>, _>>()
        .map_err(invalid_response)?;
    members.insert(node, own);
    let cluster = admitted.cluster.parse();
    let cluster = cluster.map_err(|error| invalid_response(format!("{error}")))?;
    tracing::info!(%node, %cluster, "admitted");
    Ok(FormationRecord {
        cluster,
        node,
        members,
    })
}

fn parse_member(body: AdmittedMemberBody) -> Result<(NodeId, Member), String> {
    let incarnation = body.incarnation.parse();
    let member = Member {
        api: body.api.parse().map_err(|error| format!("{error}"))?,
        peer: body.peer.parse().map_err(|error| format!("{error}"))?,
        incarnation: incarnation.map_err(|error| format!("{error}"))?,
    };
    Ok((body.id.into(), member))
}
