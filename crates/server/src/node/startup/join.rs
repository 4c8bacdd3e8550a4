//! Joins an existing cluster with an empty data directory.
//!
//! The node requests an id from any of the `--join` nodes and retries until it gets one. The
//! request is idempotent, because the directory's incarnation identifies the node, so a lost
//! response is harmless.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_client::{BuildError, Client, ClientError, Setback, SetbackReason};
use highwater_common::connection::ConnectionFailure;
use highwater_common::secrets::TokenSecret;
use highwater_common::wire::{AdmitBody, AdmittedBody, AdmittedMemberBody};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::JoinError;
use super::auto_join::JoinProgress;
use super::rules;
use crate::config::{Config, JoinConfig};
use crate::consensus::{Consensus, MemberAddresses};
use crate::store::FormationRecord;
use crate::tasks::Tasks;
use crate::telemetry::log_throttle::LogThrottle;
use crate::types::{Member, NodeId};

/// The deadline for one request to the `--join` nodes. A failure is logged, and the request is
/// retried.
/// Test: `joiner_waits_for_unreachable_cluster`.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between attempts.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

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

/// Returns whether a `--join` node has responded in plain HTTP at an address that means HTTPS.
pub(super) fn lacks_tls(failure: &Setback) -> bool {
    let SetbackReason::NotConnected { cause } = &failure.reason else {
        return false;
    };
    ConnectionFailure::from_message(cause) == Some(ConnectionFailure::NotTls)
}

/// Describes a failed request to a `--join` node for the log.
pub(super) fn describe(failure: &Setback) -> String {
    if lacks_tls(failure) {
        return format!("{failure}; use http:// in --join, or enable TLS on that node");
    }
    failure.to_string()
}

/// The work that `--join` and `--auto-join` add to a running node.
pub(in crate::node) struct Joiner {
    pub(super) config: JoinConfig,
    pub(super) token: Option<TokenSecret>,
    pub(super) record: FormationRecord,
    /// This node's advertised addresses.
    pub(super) addresses: MemberAddresses,
    pub(super) consensus: Consensus,
    pub(super) progress: JoinProgress,
}

impl Joiner {
    /// Starts the tasks that complete this node's membership.
    pub(in crate::node) fn spawn_tasks(&self, tasks: &Tasks, stopping: &CancellationToken) {
        self.announce_until_reached(tasks);
        if self.config.is_automatic {
            self.promote_automatically(tasks, stopping.clone());
        }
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
                describe(&last)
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
