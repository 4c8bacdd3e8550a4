//! Bodies that only the server and the CLI use: the pending restore and per-token sequence limits.

use serde::{Deserialize, Serialize};

use super::Number;
use crate::sequence::{SequenceName, TokenName};

/// A member's request rates over the last few seconds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct MemberRatesBody {
    /// The member's id.
    pub node: u64,
    /// The ranges granted per second to clients of this node.
    pub exact_grants_per_second: f64,
    /// The leases per second that this node rejected or failed to serve.
    pub lease_errors_per_second: f64,
}

/// A problem of a member's host, such as a log volume that hangs. The member keeps running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct HostWarningBody {
    /// The member's id.
    pub node: u64,
    /// The affected part of the host, such as `credentials`. A later release may add sources.
    pub source: String,
    /// The problem and its fix, on one line.
    pub message: String,
}

/// A running member that some of its peers cannot reach, for example because of a firewall.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct PeerConnectionFailureBody {
    /// The member's id.
    pub node: u64,
    /// The ids of the members that cannot connect to its peer address.
    pub unreachable_from: Vec<u64>,
}

/// A failed TLS handshake between the responding node and another member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct PeerTlsFailureBody {
    /// The other member's id.
    pub node: u64,
    /// The cause, such as an expired certificate.
    pub reason: String,
}

/// The effect of a restore on sequences that were not in the backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct RestoreBody {
    /// Whether the restore is pending. Until `POST /v1/cluster/finish-restore`, every new sequence
    /// is advanced.
    pub pending: bool,
    /// The distance by which a new sequence is advanced.
    pub advance_by: Number,
    /// The percentage of its ids that a new sequence skips in addition.
    pub advance_percent: u64,
    /// The number of floors whose sequence has not been created yet.
    pub unused_floors: u64,
}

/// The response to `POST /v1/cluster/finish-restore`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct FinishedRestoreBody {
    /// Whether this request finished a restore. False if no restore was pending.
    pub changed: bool,
    /// The number of floors whose sequence has not been created yet. They stay in effect.
    pub unused_floors: u64,
    /// The names of the first 100 such sequences.
    pub unused_floor_names: Vec<SequenceName>,
}

/// The response to `POST /v1/cluster/force-quorum`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct ForcedQuorumBody {
    /// Whether this request ended the wait. False if the cluster was not waiting for its hosts.
    pub changed: bool,
}

/// The request body of `PUT /v1/tokens/{name}/sequence-limit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct SetSequenceLimitBody {
    /// The maximum number of sequences that the token may create through auto-create.
    pub limit: u64,
}

/// A token's limit on creating sequences, and its usage. The limit does not apply to an admin
/// token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct SequenceLimitBody {
    /// The token's name.
    pub name: TokenName,
    /// The number of sequences that count toward the token's limit.
    pub created: u64,
    /// The maximum number of sequences that the token may create.
    pub limit: u64,
}
