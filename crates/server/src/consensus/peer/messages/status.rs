//! The status of one node and of the whole cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::formats::LogIdFormat;
use crate::store::DiskState;
use crate::table::{FeatureLevel, StateHash};
use crate::telemetry::metrics::Load;
use crate::types::{Member, NodeId};

/// The status that a node reports about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeStatus {
    /// The version of the binary.
    pub(crate) version: String,
    /// The last entry applied to the table.
    pub(crate) applied: Option<LogIdFormat>,
    /// The index of the last log entry.
    pub(crate) last_log_index: Option<u64>,
    /// The hash of the table after the entry `applied`.
    pub(crate) state_hash: StateHash,
    /// The table's hashes at earlier checkpoint indexes, which all nodes pass.
    pub(crate) checkpoints: Vec<(u64, StateHash)>,
    /// The health of the disk.
    pub(crate) disk: DiskState,
    /// The size of the log.
    pub(crate) log: LogStatus,
    /// The highest supported feature level.
    pub(crate) level_max: FeatureLevel,
    /// Whether an unsecured port of the node is exposed to untrusted clients.
    pub(crate) insecure: bool,
    /// The recent load.
    pub(crate) load: Load,
}

/// The state of a node's peer connections.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Connectivity {
    /// Whether the node has connections in both directions with a quorum of the voters.
    pub(crate) is_connected_to_quorum: bool,
    /// The members to which the node cannot connect, or cannot send full-size packets.
    pub(crate) unreachable: BTreeSet<NodeId>,
}

/// The faults that the members' own status does not show. Only the leader knows which members
/// acknowledge its entries, and only the leader reaches every available voter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaderReport {
    /// The members that have stopped acknowledging the entries that wait for them.
    pub(crate) stalled: BTreeSet<NodeId>,
    /// The members that lack an entry which has waited for seconds.
    pub(crate) lagging: BTreeSet<NodeId>,
    /// Whether entries wait for a commit that does not come.
    pub(crate) is_commit_stalled: bool,
    /// The running members to which others cannot connect, with those other members.
    pub(crate) failed_connections: BTreeMap<NodeId, BTreeSet<NodeId>>,
}

/// The size of a node's log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogStatus {
    /// The number of retained entries.
    pub(crate) entries: u64,
    /// The size of the retained entries in bytes.
    pub(crate) bytes: u64,
    /// The total bytes appended since the node started.
    pub(crate) appended_bytes: u64,
    /// The last index in the current snapshot.
    pub(crate) snapshot_index: Option<u64>,
}

/// The cluster as seen by the leader, or by the queried node if no leader is available.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterView {
    /// The leader.
    pub(crate) leader: Option<NodeId>,
    /// The term of the view.
    pub(crate) term: u64,
    /// All members.
    pub(crate) members: BTreeMap<NodeId, MemberView>,
    /// The faults between the members. They travel in a call of their own, because the encoding
    /// of this message must not change.
    #[serde(skip)]
    pub(crate) report: LeaderReport,
}

impl ClusterView {
    /// Returns whether the leader has reported this view. A follower's own view can also name it.
    pub(crate) fn is_from_leader(&self) -> bool {
        self.members.values().any(|it| it.leader_last.is_some())
    }
}

/// One node in a [`ClusterView`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberView {
    /// The member's addresses and incarnation.
    pub(crate) member: Member,
    /// Whether the member is a voter.
    pub(crate) votes: bool,
    /// Whether the member replied to the status query, or `None` if it was not queried.
    pub(crate) reachable: Option<bool>,
    /// The last index known to be durable on the member.
    pub(crate) matched: Option<u64>,
    /// The leader's last index.
    pub(crate) leader_last: Option<u64>,
    /// The status that the member reported, or its last known one if it is late.
    pub(crate) status: Option<NodeStatus>,
}

impl MemberView {
    /// Returns whether the member has not replied in time, but is in contact. The view marks it
    /// as unreachable, so no decision relies on it.
    pub(crate) fn is_late(&self) -> bool {
        self.reachable == Some(false) && self.status.is_some()
    }

    /// Returns the number of the leader's entries that the member lacks.
    pub(crate) fn lag(&self) -> Option<u64> {
        let last = self.leader_last?;
        Some(last.saturating_sub(self.matched?))
    }
}
