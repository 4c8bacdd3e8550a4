//! `/v1/cluster/members`: lists members and requests membership changes.

use axum::Json;
use axum::extract::{FromRequestParts, Path, State};
use axum::http::request::Parts;
use highwater_common::wire::{
    AdmitBody, AdmittedBody, AdmittedMemberBody, MemberChangedBody, MembersBody, ReplaceBody,
};

use super::cluster::StatusOptions;
use super::restore::FormationOptions;
use crate::frontend::http::Api;
use crate::frontend::http::error::ApiError;
use crate::frontend::http::extract::{NoBody, Options, WriteRequest};
use crate::frontend::http::json::Object;
use crate::service::MemberChange;
use crate::table::{FeatureLevel, NodeInfo};
use crate::types::{Address, Incarnation, NodeId};

/// The node id in the path.
pub(crate) struct MemberId(NodeId);

impl<S: Send + Sync> FromRequestParts<S> for MemberId {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let Ok(Path(text)) = Path::<String>::from_request_parts(parts, state).await else {
            return Err(ApiError::UnknownPath);
        };
        text.parse()
            .map(Self)
            .map_err(|_not_digits| ApiError::InvalidNodeId { text })
    }
}

pub(crate) async fn list(
    State(api): State<Api>,
    Options(options): Options<StatusOptions>,
) -> Result<Json<MembersBody>, ApiError> {
    let context = api.context(options.timeout)?;
    let members = api.handle().cluster_status(context).await?.members;
    Ok(Json(MembersBody { members }))
}

/// Assigns an id to a joining node.
pub(crate) async fn admit(
    write: WriteRequest<FormationOptions, Object<AdmitBody>>,
) -> Result<Json<AdmittedBody>, ApiError> {
    write.reject_idempotency_key()?;
    let node = node_info(&write.body.0)?;
    let service = &write.service;
    let level_max = level_max(&write.body.0);
    let admitted = service.admit(write.context(), node, level_max).await?;
    let member = |(id, node): (u64, NodeInfo)| AdmittedMemberBody {
        id,
        incarnation: Incarnation::from_bits(node.incarnation).to_string(),
        api: node.api,
        peer: node.peer,
    };
    Ok(Json(AdmittedBody {
        id: admitted.id,
        cluster: service.cluster_id().to_owned(),
        members: admitted.members.into_iter().map(member).collect(),
    }))
}

pub(crate) async fn promote(
    MemberId(node): MemberId,
    write: WriteRequest<StatusOptions, NoBody>,
) -> Result<Json<MemberChangedBody>, ApiError> {
    change(&write, MemberChange::Promote { node }).await
}

pub(crate) async fn demote(
    MemberId(node): MemberId,
    write: WriteRequest<StatusOptions, NoBody>,
) -> Result<Json<MemberChangedBody>, ApiError> {
    change(&write, MemberChange::Demote { node }).await
}

pub(crate) async fn remove(
    MemberId(node): MemberId,
    write: WriteRequest<StatusOptions, NoBody>,
) -> Result<Json<MemberChangedBody>, ApiError> {
    change(&write, MemberChange::Remove { node }).await
}

pub(crate) async fn replace(
    MemberId(old): MemberId,
    write: WriteRequest<StatusOptions, Option<Object<ReplaceBody>>>,
) -> Result<Json<MemberChangedBody>, ApiError> {
    // The replacement node has no default, so the body is required.
    let Some(Object(body)) = &write.body else {
        return Err(ApiError::InvalidBody {
            reason: "missing field `with`".to_owned(),
        });
    };
    let new = NodeId::from(body.with);
    if new == old {
        return Err(ApiError::InvalidBody {
            reason: format!("node {old} cannot replace itself"),
        });
    }
    change(&write, MemberChange::Replace { old, new }).await
}

async fn change<B>(
    write: &WriteRequest<StatusOptions, B>,
    change: MemberChange,
) -> Result<Json<MemberChangedBody>, ApiError> {
    write.reject_idempotency_key()?;
    let changed = write.service.change_member(write.context(), change).await?;
    Ok(Json(MemberChangedBody { changed }))
}

fn level_max(body: &AdmitBody) -> Result<FeatureLevel, ApiError> {
    let number = body.feature_level_max.unwrap_or(FeatureLevel::FIRST.get());
    FeatureLevel::from_number(number).ok_or_else(|| ApiError::InvalidBody {
        reason: "feature_level_max must be at least 1".to_owned(),
    })
}

/// Validates an address of a joining node.
fn member_address(text: &str) -> Result<String, ApiError> {
    let invalid = |reason| ApiError::InvalidBody { reason };
    let parsed = text.parse::<Address>();
    let address = parsed.map_err(|error| invalid(error.to_string()))?;
    match address.fault() {
        Some(fault) => Err(invalid(format!("invalid address {text:?}: {fault}"))),
        None => Ok(address.into()),
    }
}

fn node_info(body: &AdmitBody) -> Result<NodeInfo, ApiError> {
    let incarnation: Incarnation =
        body.incarnation
            .parse()
            .map_err(|error| ApiError::InvalidBody {
                reason: format!("{error}"),
            })?;
    Ok(NodeInfo {
        incarnation: incarnation.bits(),
        api: member_address(&body.api)?,
        peer: member_address(&body.peer)?,
    })
}
