//! Bodies for cluster status, membership changes and leadership transfer.

use serde::{Deserialize, Serialize};

use super::{
    HealthBody, HostWarningBody, MemberRatesBody, PeerConnectionFailureBody, PeerTlsFailureBody,
    RestoreBody,
};

/// The request header in which a client names its cluster.
pub const CLUSTER_HEADER: &str = "highwater-cluster";

/// The response to `GET /v1/cluster`. Unknown values are null.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct ClusterBody {
    /// The cluster's id.
    pub cluster: String,
    /// The cluster's epoch, which increases when the cluster is restored.
    pub epoch: u64,
    /// The id of the responding node.
    pub node: u64,
    /// The id of the leader. Null if no leader is known.
    pub leader: Option<u64>,
    /// The leader's Raft term.
    pub term: u64,
    /// All members, ordered by id.
    pub members: Vec<MemberBody>,
    /// The number of additional voters that can fail and still leave a connected quorum. A voter that
    /// is unreachable, has a stalled disk, has stopped acknowledging entries or is catching up counts
    /// as failed. Null if there is no leader.
    pub tolerates_loss_of: Option<u64>,
    /// The active feature level, which determines the commands that the log may contain.
    pub feature_level: u32,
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

impl ClusterBody {
    /// Returns the node's verdict.
    ///
    /// # Errors
    /// [`OutdatedNode`] if the responding node is too old to report one.
    pub fn health(&self) -> Result<&HealthBody, OutdatedNode> {
        let node = self.node;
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

/// The status of one cluster member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct MemberBody {
    /// The node's id.
    pub id: u64,
    /// The node's Raft role.
    pub role: MemberRole,
    /// The id of the node's data directory, as 32 hexadecimal digits.
    pub incarnation: String,
    /// The address of the node's HTTP API.
    pub api: String,
    /// The address on which the node accepts peer connections.
    pub peer: String,
    /// Whether the node responded just now to the leader or, without a leader, to the responding
    /// node.
    pub reachable: Option<bool>,
    /// The last log index known to be on the node's disk.
    pub match_index: Option<u64>,
    /// The number of log entries by which the node trails the leader.
    pub lag: Option<u64>,
    /// The node's software version.
    pub version: Option<String>,
    /// The highest feature level that the node supports.
    pub feature_level_max: Option<u32>,
    /// Whether the node runs with `--insecure`, which lets it accept connections from other hosts
    /// without TLS or authentication.
    pub insecure: Option<bool>,
    /// The last log index applied to the node's state machine.
    pub applied_index: Option<u64>,
    /// The hash of the state machine, as 32 hexadecimal digits. Nodes with the same applied index
    /// must have the same hash.
    pub state_hash: Option<String>,
    /// The number of entries in the node's log.
    pub log_entries: Option<u64>,
    /// The size of the node's log, in bytes.
    pub log_bytes: Option<u64>,
    /// The number of bytes appended to the log since the node started.
    pub log_bytes_appended: Option<u64>,
    /// The last log index included in the node's snapshot.
    pub snapshot_index: Option<u64>,
    /// The health of the node's disk.
    pub disk: Option<MemberDisk>,
    /// The median fsync latency over the last few seconds, in milliseconds.
    pub sync_ms: Option<f64>,
    /// The time since the node started, in seconds.
    pub uptime_seconds: Option<u64>,
    /// The ranges granted per second to clients of this node.
    pub grants_per_second: Option<u64>,
    /// The ids granted per second to clients of this node.
    pub ids_per_second: Option<u64>,
    /// The requests per second that this node rejected or failed to serve.
    pub refusals_per_second: Option<u64>,
    /// The median lease latency over the last few seconds, in milliseconds.
    pub p50_ms: Option<f64>,
    /// The 99th percentile of lease latency over the last few seconds, in milliseconds.
    pub p99_ms: Option<f64>,
}

#[cfg(any(test, feature = "test-util"))]
impl MemberBody {
    /// Returns a test member with no optional fields set.
    #[doc(hidden)]
    pub fn unknown(id: u64, role: MemberRole) -> Self {
        Self {
            id,
            role,
            incarnation: format!("{id:032x}"),
            api: format!("127.0.0.1:{}", 7100 + id),
            peer: format!("127.0.0.1:{}", 7200 + id),
            reachable: None,
            match_index: None,
            lag: None,
            version: None,
            feature_level_max: None,
            insecure: None,
            applied_index: None,
            state_hash: None,
            log_entries: None,
            log_bytes: None,
            log_bytes_appended: None,
            snapshot_index: None,
            disk: None,
            sync_ms: None,
            uptime_seconds: None,
            grants_per_second: None,
            ids_per_second: None,
            refusals_per_second: None,
            p50_ms: None,
            p99_ms: None,
        }
    }
}

/// The request body of `POST /v1/cluster/transfer-leader`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct TransferBody {
    /// The id of the voter that should become leader. If omitted, the leader picks a healthy voter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<u64>,
}

/// The response to `POST /v1/cluster/transfer-leader`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct TransferredBody {
    /// The id of the leader after the transfer.
    pub leader: u64,
}

/// The response to `GET /v1/cluster/members`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct MembersBody {
    /// All members, ordered by id.
    pub members: Vec<MemberBody>,
}

/// The request body of `POST /v1/cluster/members`. A new node with an empty data directory sends it
/// to obtain a node id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct AdmitBody {
    /// The id of the node's data directory, as 32 hexadecimal digits.
    pub incarnation: String,
    /// The address of the node's HTTP API, as `host:port`.
    pub api: String,
    /// The address on which the node accepts peer connections, as `host:port`.
    pub peer: String,
    /// The highest feature level that the node supports. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature_level_max: Option<u32>,
}

/// The response to `POST /v1/cluster/members`: the information that a new node needs to join the
/// cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct AdmittedBody {
    /// The new node's permanent id.
    pub id: u64,
    /// The cluster's id.
    pub cluster: String,
    /// The cluster's members.
    pub members: Vec<AdmittedMemberBody>,
}

/// A cluster member, as reported to a joining node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct AdmittedMemberBody {
    /// The node's id.
    pub id: u64,
    /// The id of the node's data directory, as 32 hexadecimal digits.
    pub incarnation: String,
    /// The address of the node's HTTP API.
    pub api: String,
    /// The address on which the node accepts peer connections.
    pub peer: String,
}

/// The request body of `POST /v1/cluster/members/{id}/replace`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct ReplaceBody {
    /// The id of the learner that becomes a voter in place of the removed node.
    pub with: u64,
}

/// The response to a membership change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct MemberChangedBody {
    /// Whether the request changed the membership. False if it was already in the requested state.
    pub changed: bool,
}

/// A node's Raft role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    /// The voter that proposes log entries and issues grants.
    Leader,
    /// A voter that replicates the leader's log.
    Follower,
    /// A node that replicates the log but does not vote and cannot become leader.
    Learner,
}

/// The health of a node's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum MemberDisk {
    /// The disk is healthy.
    Fit,
    /// Free space is below the configured threshold, so the node does not propose writes.
    Full,
    /// A disk write has been stalled for several seconds.
    Stuck,
}
