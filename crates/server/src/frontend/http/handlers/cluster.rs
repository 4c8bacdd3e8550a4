//! Cluster status (`/v1/cluster`), leadership transfer, and the health probes `/livez` and
//! `/readyz`.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use highwater_common::health::Failure;
use highwater_common::wire::{
    ClusterBody, ClusterStatusBody, HostWarningBody, MemberBody, MemberRole,
    PeerConnectionFailureBody, PeerTlsFailureBody, TransferBody, TransferredBody,
};
use serde::Deserialize;

use super::restore;
use crate::consensus::MemberView;
use crate::frontend::http::Api;
use crate::frontend::http::error::ApiError;
use crate::frontend::http::extract::{Options, Timeout, WriteOptions, WriteRequest};
use crate::frontend::http::json::Object;
use crate::service::{ClusterStatus, NotReady, Stall};
use crate::types::{LogId, NodeId};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StatusOptions {
    #[serde(default)]
    pub(super) timeout: Timeout,
}

impl WriteOptions for StatusOptions {
    fn timeout(&self) -> Timeout {
        self.timeout
    }
}

pub(crate) async fn show(
    State(api): State<Api>,
    Options(options): Options<StatusOptions>,
) -> Result<Json<ClusterStatusBody>, ApiError> {
    let context = api.context(options.timeout)?;
    let status = api.handle().members(context).await?;
    let failures = status
        .tls_failures
        .iter()
        .map(|(node, reason)| PeerTlsFailureBody {
            node: node.get(),
            reason: reason.clone(),
        });
    let peer_tls_failures = failures.collect();
    let failures = status.view.report.failed_connections.iter();
    let failures = failures.map(|(node, sources)| PeerConnectionFailureBody {
        node: node.get(),
        unreachable_from: sources.iter().copied().map(NodeId::get).collect(),
    });
    let peer_connection_failures = failures.collect();
    let host_warnings = describe_warnings(&status);
    let with_failure = |ids: &BTreeSet<NodeId>, failure| {
        let failed = ids
            .iter()
            .filter(|id| status.view.failure(**id) == Some(failure));
        failed.map(|id| id.get()).collect()
    };
    let stalled_members = with_failure(&status.view.report.stalled, Failure::StalledReplication);
    let lagging_members = with_failure(&status.view.report.lagging, Failure::CatchingUp);
    let restore_wait = status.restore_wait.as_ref();
    let restore_wait = restore_wait.map(|wait| format!("{wait}; {}", wait.advice()));
    let cluster = describe(status);
    let restore = api.handle().with_restore_steps(restore::describe).flatten();
    Ok(Json(ClusterStatusBody {
        cluster,
        restore,
        restore_wait,
        peer_tls_failures,
        peer_connection_failures,
        host_warnings,
        stalled_members,
        lagging_members,
    }))
}

fn describe_warnings(status: &ClusterStatus) -> Vec<HostWarningBody> {
    let bodies = status.host_warnings.iter().flat_map(|(node, warnings)| {
        warnings.iter().map(|warning| HostWarningBody {
            node: node.get(),
            source: warning.source.clone(),
            message: warning.message.clone(),
        })
    });
    bodies.collect()
}

/// Transfers leadership to the named voter, or to any healthy voter if none is named.
pub(crate) async fn transfer_leader(
    write: WriteRequest<StatusOptions, Object<TransferBody>>,
) -> Result<Json<TransferredBody>, ApiError> {
    write.reject_idempotency_key()?;
    let to = write.body.0.to.map(NodeId::from);
    let leader = write.service.transfer_leader(write.context(), to).await?;
    Ok(Json(TransferredBody {
        leader: leader.get(),
    }))
}

/// Returns 200 while the process serves HTTP. This also covers Raft, because the process exits if
/// Raft stops.
pub(crate) async fn live() -> &'static str {
    "ok\n"
}

/// Returns 200 if a request sent now would reach a leader that commits, and neither this node's disk
/// nor its log is stalled.
pub(crate) async fn ready(State(api): State<Api>) -> (StatusCode, &'static str) {
    let reason = match api.handle().readiness() {
        Ok(()) => return (StatusCode::OK, "ok\n"),
        Err(NotReady::Starting) => "starting\n",
        Err(NotReady::HistoryConflict) => "history conflict\n",
        Err(NotReady::Draining) => "draining\n",
        Err(NotReady::DiskStuck) => "disk does not answer\n",
        Err(NotReady::NoLeader) => "no leader\n",
        Err(NotReady::LeaderUnreachable) => "no leader: this node cannot connect to the leader\n",
        Err(NotReady::UnreachableFromLeader) => {
            "no leader: the leader cannot connect to this node\n"
        }
        Err(NotReady::Stalled(Stall::Disks)) => {
            "no quorum: too few voters can write to their disks\n"
        }
        Err(NotReady::Stalled(Stall::Commits)) => {
            "no quorum: too few voters acknowledge log entries\n"
        }
        Err(NotReady::Stalled(Stall::OwnLog)) => {
            "replication stalled: this node acknowledges no log entries\n"
        }
        Err(NotReady::DiskFull) => "disk full\n",
        Err(NotReady::Joining) => "joining\n",
        Err(NotReady::VoterUnavailable) => {
            "joining: a voter is unavailable; start it, or see this node's log if it is gone\n"
        }
        Err(NotReady::SharedPeerAddress) => {
            "joining: another member has this peer address; give each node its own --peer-advertise\n"
        }
    };
    (StatusCode::SERVICE_UNAVAILABLE, reason)
}

pub(super) fn describe(status: ClusterStatus) -> ClusterBody {
    let view = status.view;
    let leader = view.leader;
    let spare = u64::try_from(view.voters().spare().unwrap_or(0)).unwrap_or(u64::MAX);
    ClusterBody {
        cluster: status.cluster.to_string(),
        epoch: status.epoch,
        node: status.node.get(),
        leader: leader.map(NodeId::get),
        term: view.term,
        members: view
            .members
            .into_iter()
            .map(|(id, member)| describe_member(id, leader, member))
            .collect(),
        tolerates_loss_of: leader.map(|_| spare),
        feature_level: status.level.get(),
    }
}

fn describe_member(id: NodeId, leader: Option<NodeId>, view: MemberView) -> MemberBody {
    let role = if leader == Some(id) {
        MemberRole::Leader
    } else if view.votes {
        MemberRole::Follower
    } else {
        MemberRole::Learner
    };
    let log = view.status.as_ref().map(|status| status.log);
    let load = view.status.as_ref().map(|status| status.load);
    MemberBody {
        id: id.get(),
        role,
        incarnation: view.member.incarnation.to_string(),
        api: view.member.api.to_string(),
        peer: view.member.peer.to_string(),
        reachable: view.reachable,
        match_index: view.matched,
        lag: view.lag(),
        applied_index: view
            .status
            .as_ref()
            .and_then(|status| Some(LogId::from(status.applied?).index())),
        state_hash: view
            .status
            .as_ref()
            .map(|status| status.state_hash.to_string()),
        log_entries: log.map(|log| log.entries),
        log_bytes: log.map(|log| log.bytes),
        log_bytes_appended: log.map(|log| log.appended_bytes),
        snapshot_index: log.and_then(|log| log.snapshot_index),
        insecure: view.status.as_ref().map(|status| status.insecure),
        feature_level_max: view.status.as_ref().map(|status| status.level_max.get()),
        disk: view.status.as_ref().map(|status| status.disk.into()),
        sync_ms: load.and_then(|load| millis(load.sync_us)),
        uptime_seconds: load.map(|load| load.uptime_seconds),
        grants_per_second: load.map(|load| load.grants_per_second),
        ids_per_second: load.map(|load| load.ids_per_second),
        refusals_per_second: load.map(|load| load.refusals_per_second),
        p50_ms: load.and_then(|load| millis(load.p50_us)),
        p99_ms: load.and_then(|load| millis(load.p99_us)),
        version: view.status.map(|status| status.version),
    }
}

fn millis(micros: Option<u64>) -> Option<f64> {
    Some(Duration::from_micros(micros?).as_secs_f64() * 1_000.0)
}
