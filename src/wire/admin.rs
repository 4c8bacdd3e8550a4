//! Bodies that only the server and the command line use: the pending restore and per-token sequence limits.

use serde::{Deserialize, Serialize};

use super::{ClusterBody, Number};
use crate::sequence::{SequenceName, TokenName};

/// The answer to `GET /v1/cluster`. What is unknown is null.
// A new field in the public `ClusterBody` would break programs that construct or destructure it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "ClusterBody"))]
pub(crate) struct ClusterStatusBody {
    #[serde(flatten)]
    pub(crate) cluster: ClusterBody,
    /// Present if a restore affects sequences that are created from now on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) restore: Option<RestoreBody>,
}

/// The effect of a restore on sequences that were not in the backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct RestoreBody {
    /// True until `POST /v1/cluster/finish-restore`: every new sequence is advanced.
    pub(crate) pending: bool,
    /// The distance that a new sequence skips.
    pub(crate) advance_by: Number,
    /// The percentage of its ids that a new sequence skips in addition.
    pub(crate) advance_percent: u64,
    /// The number of floors whose sequence has not been created yet.
    pub(crate) unused_floors: u64,
}

/// The response to `POST /v1/cluster/finish-restore`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct FinishedRestoreBody {
    /// False if no restore was pending.
    pub(crate) changed: bool,
    /// The number of floors whose sequence has not been created yet. They stay in effect.
    pub(crate) unused_floors: u64,
    /// The first 100 of their names.
    pub(crate) unused_floor_names: Vec<SequenceName>,
}

/// The body of `PUT /v1/tokens/{name}/sequence-limit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub(crate) struct SetSequenceLimitBody {
    /// The most sequences that the token may create through auto-create.
    pub(crate) limit: u64,
}

/// A token's share of the sequence names. It does not restrict an admin token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct SequenceLimitBody {
    /// The token's name.
    pub(crate) name: TokenName,
    /// The sequences it has created since the cluster reached feature level 3.
    pub(crate) created: u64,
    /// The most sequences it may create.
    pub(crate) limit: u64,
}
