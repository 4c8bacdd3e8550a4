//! `POST /v1/cluster/force-quorum` and `POST /v1/cluster/finish-restore`.

use std::sync::Arc;

use axum::Json;
use highwater_common::wire::{FinishedRestoreBody, ForcedQuorumBody};
use serde::Deserialize;

use super::cluster::StatusOptions;
use crate::frontend::http::Api;
use crate::frontend::http::error::ApiError;
use crate::frontend::http::extract::{NoBody, Timeout, WriteOptions, WriteRequest};
use crate::service::Service;

/// Maximum number of names listed in a response. Further ones are only counted.
/// Test: `floor_of_an_unknown_name_is_reported_and_applies_when_the_name_is_created`.
const LISTED_FLOORS_MAX: usize = 100;

/// The options of a request that a restored cluster accepts while it waits for its hosts.
#[derive(Debug, Deserialize)]
#[serde(transparent)]
pub(crate) struct FormationOptions(StatusOptions);

impl WriteOptions for FormationOptions {
    fn timeout(&self) -> Timeout {
        self.0.timeout
    }

    fn service(api: &Api) -> Result<Arc<Service>, ApiError> {
        Ok(api.handle().recovered()?)
    }
}

/// Lets a restored cluster grant without a majority of its hosts.
pub(crate) async fn force_quorum(
    write: WriteRequest<FormationOptions, NoBody>,
) -> Result<Json<ForcedQuorumBody>, ApiError> {
    write.reject_idempotency_key()?;
    let changed = write.service.force_quorum(write.context()).await?;
    Ok(Json(ForcedQuorumBody { changed }))
}

/// Records that every sequence of the old cluster is accounted for.
pub(crate) async fn finish(
    write: WriteRequest<StatusOptions, NoBody>,
) -> Result<Json<FinishedRestoreBody>, ApiError> {
    write.reject_idempotency_key()?;
    let (changed, steps) = write.service.finish_restore(write.context()).await?;
    Ok(Json(FinishedRestoreBody {
        changed,
        unused_floors: steps.names().len() as u64,
        unused_floor_names: steps.names().take(LISTED_FLOORS_MAX).cloned().collect(),
    }))
}
