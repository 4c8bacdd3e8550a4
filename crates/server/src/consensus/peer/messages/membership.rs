//! Membership change requests, their outcomes and the reasons for rejecting them.

use serde::{Deserialize, Serialize};

use crate::types::{Member, NodeId};

/// A membership change. Each variant describes a target state, so requests are idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MemberChange {
    /// Makes a learner a voter.
    Promote { node: NodeId },
    /// Makes a voter a learner.
    Demote { node: NodeId },
    /// Removes a member.
    Remove { node: NodeId },
    /// Promotes a learner and removes the member that it replaces.
    Replace {
        /// The member to remove.
        old: NodeId,
        /// The learner to promote.
        new: NodeId,
    },
    /// Changes the addresses of a member, which keeps its id and data directory.
    Move {
        node: NodeId,
        /// The new addresses, and the incarnation that identifies the node.
        member: Member,
    },
    /// Makes a learner a voter if all voters are available.
    AutoPromote { node: NodeId },
}

/// The outcome of a successful membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MemberChangeOutcome {
    /// The membership was already in the target state.
    Unchanged,
    /// The membership was changed.
    Changed,
}

/// The reason why a membership change was rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum MemberRefusal {
    /// No member has this id.
    #[error("node {node} is not a member of this cluster")]
    NotMember { node: NodeId },
    /// The node has been removed, and its id is never reused.
    #[error("node {node} has left this cluster, and its id cannot be reused")]
    HasLeft { node: NodeId },
    /// The node's incarnation differs from the one in the membership.
    #[error("node {node} has a different data directory from the one on record in the cluster")]
    OtherIncarnation { node: NodeId },
    /// The learner is too far behind to become a voter.
    #[error("node {node} cannot become a voter yet: {}", describe_lag(*lag))]
    NotCaughtUp {
        node: NodeId,
        /// The number of entries that it lacks, or `None` if it is unreachable or its disk is
        /// stalled.
        lag: Option<u64>,
    },
    /// The change would leave too few available voters for a quorum.
    #[error("the change would leave {}", describe_voters(voters, *answering, *needed, silent))]
    LosesQuorum {
        /// The voters after the change.
        voters: Vec<NodeId>,
        /// The number of those voters that are available.
        answering: u64,
        /// The quorum size.
        needed: u64,
        /// The unavailable voters.
        silent: Vec<NodeId>,
    },
    /// The change removes or demotes the leader, and the leadership transfer failed.
    #[error("node {node} is the leader and could not transfer leadership: {reason}")]
    LeaderTransferFailed {
        /// The leader.
        node: NodeId,
        /// The reason why the transfer failed.
        reason: String,
    },
    /// Another membership change is in progress.
    #[error("another membership change is in progress")]
    Busy,
    /// A voter is unavailable. Sent only in reply to [`MemberChange::AutoPromote`].
    #[error("voter {voter} is unavailable")]
    VoterUnavailable { voter: NodeId },
}

fn describe_lag(lag: Option<u64>) -> String {
    match lag {
        Some(lag) => format!("it is {lag} log entries behind"),
        None => "it is unreachable, has a stalled disk or is catching up".to_owned(),
    }
}

fn join_ids(nodes: &[NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    ids.join(", ")
}

fn describe_voters(voters: &[NodeId], answering: u64, needed: u64, silent: &[NodeId]) -> String {
    if voters.is_empty() {
        return "no voters, and a cluster needs at least one".to_owned();
    }
    let voters = join_ids(voters);
    let silent = join_ids(silent);
    format!(
        "voters {voters} with {answering} available, and a quorum needs {needed}: start or \
         repair the unavailable voters ({silent})"
    )
}
