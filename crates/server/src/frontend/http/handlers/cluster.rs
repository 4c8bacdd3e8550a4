//! Cluster status (`/v1/cluster`), leadership transfer, and the health probes `/livez` and
//! `/readyz`.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use highwater_common::wire::{
    ClusterBody, ClusterStatusBody, MemberBody, MemberDisk, MemberRole, TransferBody,
    TransferredBody,
};
use serde::Deserialize;
use tokio::time::Instant;

use super::restore;
use crate::consensus::{ClusterView, MemberView};
use crate::frontend::http::error::ApiError;
use crate::frontend::http::extract::{Options, Timeout, WriteOptions, WriteRequest};
use crate::frontend::http::json::Object;
use crate::frontend::http::{Api, Service};
use crate::store::DiskState;
use crate::types::{LogId, NodeId};

/// How long to wait for the members' status: longer than a slow fsync, but short enough for
/// interactive use.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StatusOptions {
    #[serde(default)]
    pub(crate) timeout: Timeout,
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
    let deadline = options.timeout.deadline();
    let service = api.running()?;
    let cluster = collect_status(&service, deadline).await?;
    let tables = service.consensus.tables();
    let restore = tables.with_table(|table| restore::describe(table.restore_steps()));
    Ok(Json(ClusterStatusBody { cluster, restore }))
}

/// Queries every member and returns the current cluster status.
pub(super) async fn collect_status(
    service: &Service,
    deadline: Instant,
) -> Result<ClusterBody, ApiError> {
    let latest = deadline.min(Instant::now() + STATUS_TIMEOUT);
    let view = service.consensus.cluster(latest).await?;
    Ok(describe(service, view))
}

/// Transfers leadership to the named voter, or to any healthy voter if none is named.
pub(crate) async fn transfer_leader(
    write: WriteRequest<StatusOptions, Object<TransferBody>>,
) -> Result<Json<TransferredBody>, ApiError> {
    write.reject_idempotency_key()?;
    let to = write.body.0.to.map(NodeId::from);
    let leader = write
        .service
        .consensus
        .request_leader_transfer(to, write.deadline)
        .await?;
    Ok(Json(TransferredBody {
        leader: leader.get(),
    }))
}

/// Returns 200 while the process serves HTTP. This also covers Raft, because the process exits if
/// Raft stops.
pub(crate) async fn live() -> &'static str {
    "ok\n"
}

/// Returns 200 if a request sent now would reach a leader with a quorum and this node's disk is
/// healthy.
pub(crate) async fn ready(State(api): State<Api>) -> (StatusCode, &'static str) {
    let unready = |reason| (StatusCode::SERVICE_UNAVAILABLE, reason);
    let Ok(service) = api.service() else {
        return unready("starting\n");
    };
    if service.stopping.is_cancelled() {
        return unready("draining\n");
    }
    match service.consensus.disk().state() {
        // Check this first, because a stuck disk also keeps the node from hearing from its leader.
        DiskState::Stuck => unready("disk does not answer\n"),
        _ if !service.consensus.has_leader_contact() => unready("no leader\n"),
        DiskState::Full => unready("disk full\n"),
        DiskState::Fit if !service.batcher.has_session() => unready("starting\n"),
        DiskState::Fit => (StatusCode::OK, "ok\n"),
    }
}

fn describe(service: &Service, view: ClusterView) -> ClusterBody {
    let leader = view.leader;
    let voters = view.members.values().filter(|member| member.votes).count();
    let reachable = view
        .members
        .values()
        .filter(|member| member.votes && member.reachable == Some(true))
        .count();
    let quorum = voters / 2 + 1;
    let spare = u64::try_from(reachable.saturating_sub(quorum)).unwrap_or(u64::MAX);
    ClusterBody {
        cluster: service.cluster.to_string(),
        epoch: service.epoch(),
        node: service.consensus.node().get(),
        leader: leader.map(NodeId::get),
        term: view.term,
        members: view
            .members
            .into_iter()
            .map(|(id, member)| describe_member(id, leader, member))
            .collect(),
        tolerates_loss_of: leader.map(|_| spare),
        feature_level: service.consensus.level().get(),
    }
}

fn describe_member(id: NodeId, leader: Option<NodeId>, view: MemberView) -> MemberBody {
    let role = match (leader == Some(id), view.votes) {
        (true, _) => MemberRole::Leader,
        (false, true) => MemberRole::Follower,
        (false, false) => MemberRole::Learner,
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
        disk: view.status.as_ref().map(|status| match status.disk {
            DiskState::Fit => MemberDisk::Fit,
            DiskState::Full => MemberDisk::Full,
            DiskState::Stuck => MemberDisk::Stuck,
        }),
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
