//! Cluster status (`/v1/cluster`), leadership transfer, and the health probes `/livez` and
//! `/readyz`.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use highwater_common::wire::{ClusterBody, TransferBody, TransferredBody};
use serde::Deserialize;

use crate::frontend::http::Api;
use crate::frontend::http::error::ApiError;
use crate::frontend::http::extract::{Options, Timeout, WriteOptions, WriteRequest};
use crate::frontend::http::json::Object;
use crate::service::{NotReady, Stall};
use crate::types::NodeId;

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
) -> Result<Json<ClusterBody>, ApiError> {
    let context = api.context(options.timeout)?;
    Ok(Json(api.handle().cluster_status(context).await?))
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
