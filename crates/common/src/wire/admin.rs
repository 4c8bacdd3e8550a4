//! Bodies that only the server and the CLI use: the pending restore and per-token sequence limits.

use serde::{Deserialize, Serialize};

use super::{ClusterBody, HealthBody, Number};
use crate::sequence::{SequenceName, TokenName};

/// The response to `GET /v1/cluster`. Unknown values are null.
// A new field in the public `ClusterBody` would break programs that construct or destructure it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "test-util",
    derive(schemars::JsonSchema),
    schemars(rename = "ClusterBody")
)]
pub struct ClusterStatusBody {
    /// The fields of release 0.1.0.
    #[serde(flatten)]
    pub cluster: ClusterBody,
    /// The verdict on the cluster's health. A node before release 0.10.0 omits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthBody>,
    /// Present if a restore affects sequences that are created from now on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreBody>,
    /// The reason why a restored cluster grants no ids yet, and the fix. Omitted once it grants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_wait: Option<String>,
    /// The reachable members to which the responding node cannot open a new peer connection.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peer_tls_failures: Vec<PeerTlsFailureBody>,
    /// The running members to which other members have been unable to connect, or to send
    /// full-size packets, for a few seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peer_connection_failures: Vec<PeerConnectionFailureBody>,
    /// The problems of the members' hosts, for each member that the responding node reaches.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_warnings: Vec<HostWarningBody>,
    /// The ids of the members that respond, but have stopped acknowledging the log entries that wait
    /// for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stalled_members: Vec<u64>,
    /// The ids of the members that are catching up, and lack a log entry that has waited for 5 seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lagging_members: Vec<u64>,
    /// The ids of the members whose reply is late, but which are still in contact. Their `reachable`
    /// is false, and their other fields are the last known ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub late_members: Vec<u64>,
    /// The members' rates without rounding. Omits a member whose status is unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rates: Vec<MemberRatesBody>,
}

impl ClusterStatusBody {
    /// Returns the node's verdict.
    ///
    /// # Errors
    /// [`OutdatedNode`] if the responding node is too old to report one.
    pub fn health(&self) -> Result<&HealthBody, OutdatedNode> {
        let node = self.cluster.node;
        self.health.as_ref().ok_or(OutdatedNode { node })
    }
}

/// The error for a status from a node before release 0.10.0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "node {node} runs a release before 0.10.0, which this version does not support; upgrade the \
     nodes as docs/operate/upgrade.md describes"
)]
pub struct OutdatedNode {
    node: u64,
}

#[cfg(any(test, feature = "test-util"))]
impl From<ClusterBody> for ClusterStatusBody {
    fn from(cluster: ClusterBody) -> Self {
        Self {
            cluster,
            health: None,
            restore: None,
            restore_wait: None,
            peer_tls_failures: Vec::new(),
            peer_connection_failures: Vec::new(),
            host_warnings: Vec::new(),
            stalled_members: Vec::new(),
            lagging_members: Vec::new(),
            late_members: Vec::new(),
            rates: Vec::new(),
        }
    }
}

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
