//! Replies to the calls that only the leader serves.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::membership::{MemberChangeOutcome, MemberRefusal};
use crate::table::FeatureLevel;
use crate::types::NodeId;

/// A node's reply to a leader-only call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LeaderReply<D, R> {
    /// The operation succeeded.
    Done(D),
    /// The node is not the leader and changed nothing.
    NotLeader,
    /// The leader rejected the operation and changed nothing.
    Refused(R),
    /// The operation may still take effect.
    Unknown { reason: String },
    /// The node started the operation and is no longer the leader. The next leader must continue
    /// it.
    Started,
}

/// The leader's reply to a membership change.
pub(crate) type MemberReply = LeaderReply<MemberChangeOutcome, MemberRefusal>;

/// The leader's reply to a transfer request. On success it contains the new leader.
pub(crate) type LeaderTransferReply = LeaderReply<NodeId, LeaderTransferRefusal>;

/// The leader's reply to a feature level check.
pub(crate) type LevelReply = LeaderReply<(), LevelRefusal>;

/// The reason why the leader rejected a leadership transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum LeaderTransferRefusal {
    /// The requested successor is not a voter.
    #[error("node {to} is not a voter in this cluster")]
    NotVoter {
        /// The requested successor.
        to: NodeId,
    },
    /// No eligible voter was able to take over.
    #[error("{reason}")]
    NoEligibleVoter { reason: String },
}

/// The reason why the feature level cannot be raised.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("feature level {level} is required, but {}", describe_lacking(lacking))]
pub(crate) struct LevelRefusal {
    /// The required level.
    pub(crate) level: FeatureLevel,
    /// The nodes that lack the level, each with its highest supported level, or `None` if it did
    /// not reply.
    pub(crate) lacking: BTreeMap<NodeId, Option<FeatureLevel>>,
}

fn describe_lacking(lacking: &BTreeMap<NodeId, Option<FeatureLevel>>) -> String {
    let lacking = lacking.iter().map(|(node, known)| match known {
        Some(known) => format!("node {node} supports only up to level {known}"),
        None => format!("node {node} is unreachable"),
    });
    lacking.collect::<Vec<_>>().join(", ")
}
