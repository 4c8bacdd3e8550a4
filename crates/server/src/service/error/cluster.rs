//! Problem codes and hints for leadership transfers, membership changes and feature levels.

use highwater_common::wire::ProblemCode;

use crate::consensus::{
    LeaderTransferError, LeaderTransferRefusal, LevelError, MemberError, MemberRefusal,
};
use crate::frontend::http::error::{Kind, kind};

pub(crate) fn leader_transfer_kind(error: &LeaderTransferError) -> Kind {
    match error {
        LeaderTransferError::NoLeader => kind(
            ProblemCode::NoLeader,
            "send it again; if it lasts, look for a quorum of nodes",
        ),
        LeaderTransferError::Refused(LeaderTransferRefusal::NotVoter { .. }) => kind(
            ProblemCode::UnknownVoter,
            "GET /v1/cluster to see the members",
        ),
        LeaderTransferError::Refused(LeaderTransferRefusal::NoEligibleVoter { .. }) => kind(
            ProblemCode::NoSuccessor,
            "the leader leads on: send it again once another voter is well",
        ),
        LeaderTransferError::Unknown { .. } => {
            kind(ProblemCode::TimedOut, "GET /v1/cluster to see who leads")
        }
    }
}

pub(crate) fn members_kind(error: &MemberError) -> Kind {
    const LIST_MEMBERS_HINT: &str = "GET /v1/cluster/members to see the members";
    let refusal = match error {
        MemberError::NoLeader => {
            return kind(
                ProblemCode::NoLeader,
                "send it again; if it lasts, look for a quorum of nodes",
            );
        }
        MemberError::Unknown { .. } => {
            return kind(
                ProblemCode::TimedOut,
                "send it again, which is safe: what is done already stays done",
            );
        }
        MemberError::Refused(refusal) => refusal,
    };
    match refusal {
        MemberRefusal::NotMember { .. } => kind(ProblemCode::UnknownMember, LIST_MEMBERS_HINT),
        MemberRefusal::HasLeft { .. } => kind(
            ProblemCode::MemberLeft,
            "start the node with an empty data directory and --join: it is given a new id",
        ),
        MemberRefusal::OtherIncarnation { .. } => {
            kind(ProblemCode::OtherIncarnation, LIST_MEMBERS_HINT)
        }
        MemberRefusal::LosesQuorum { .. } => kind(
            ProblemCode::QuorumAtRisk,
            "grants would stop: make the named nodes answer first",
        ),
        MemberRefusal::NotCaughtUp { .. } => kind(
            ProblemCode::NotCaughtUp,
            "send it again; a node that is new or was away needs a moment",
        ),
        MemberRefusal::LeaderTransferFailed { .. } => kind(
            ProblemCode::NoSuccessor,
            "send it again once another voter is fit to lead",
        ),
        MemberRefusal::Busy => kind(ProblemCode::ChangeInProgress, "send it again after a pause"),
    }
}

pub(crate) fn level_kind(error: &LevelError) -> Kind {
    match error {
        // Checking level support changes nothing, so a check without a response counts as not
        // applied.
        LevelError::NoLeader | LevelError::Unknown { .. } => kind(
            ProblemCode::NoLeader,
            "send it again; if it lasts, look for a quorum of nodes",
        ),
        LevelError::Refused(_) => kind(
            ProblemCode::UpgradeUnfinished,
            "send it again once every node runs this version; highwater cluster status shows who does not",
        ),
    }
}

pub(crate) fn older_node_kind() -> Kind {
    kind(
        ProblemCode::OlderNode,
        "GET /v1/cluster to see which version the members run",
    )
}

/// Cases for the parent module's test of all errors.
#[cfg(test)]
pub(crate) mod cases {
    use super::*;
    use crate::consensus::LevelRefusal;
    use crate::frontend::http::error::ApiError;
    use crate::frontend::http::error::tests::Case;
    use crate::table::{FeatureLevel, UnsupportedLevel};
    use crate::types::NodeId;

    /// Failed leadership transfers.
    pub(crate) fn leader_transfer_errors() -> Vec<Case> {
        let reason = || "node 2 does not answer".to_owned();
        let refused = |refusal| ApiError::LeaderTransfer(LeaderTransferError::Refused(refusal));
        vec![
            (
                ApiError::LeaderTransfer(LeaderTransferError::NoLeader),
                503,
                "no_leader",
                "no leader was found before the deadline",
            ),
            (
                refused(LeaderTransferRefusal::NotVoter { to: 9.into() }),
                404,
                "unknown_voter",
                "node 9 is no voter of this cluster",
            ),
            (
                refused(LeaderTransferRefusal::NoEligibleVoter { reason: reason() }),
                503,
                "no_successor",
                "node 2 does not answer",
            ),
            (
                ApiError::LeaderTransfer(LeaderTransferError::Unknown { reason: reason() }),
                504,
                "timed_out",
                "node 2 does not answer",
            ),
        ]
    }

    /// Membership changes that got no decision from a leader.
    pub(crate) fn member_request_errors() -> Vec<Case> {
        let reason = || "no other voter is fit to lead: node 2 does not answer".to_owned();
        vec![
            (
                ApiError::InvalidNodeId {
                    text: "x".to_owned(),
                },
                400,
                "invalid_node_id",
                "\"x\" is no node id: it is a whole number",
            ),
            (
                ApiError::Members(MemberError::NoLeader),
                503,
                "no_leader",
                "no leader was found before the deadline",
            ),
            (
                ApiError::Members(MemberError::Unknown { reason: reason() }),
                504,
                "timed_out",
                "no other voter is fit to lead: node 2 does not answer",
            ),
        ]
    }

    /// Membership changes that the leader rejects because of the node's state.
    pub(crate) fn member_state_errors() -> Vec<Case> {
        let refused = |refusal| ApiError::Members(MemberError::Refused(refusal));
        let node = NodeId::from(4);
        vec![
            (
                refused(MemberRefusal::NotMember { node }),
                404,
                "unknown_member",
                "node 4 is no member of this cluster",
            ),
            (
                refused(MemberRefusal::HasLeft { node }),
                410,
                "member_left",
                "node 4 has left this cluster, and its id is never used again",
            ),
            (
                refused(MemberRefusal::OtherIncarnation { node }),
                409,
                "other_incarnation",
                "node 4 has another data directory than the one the cluster knows",
            ),
            (
                refused(MemberRefusal::NotCaughtUp { node, lag: None }),
                503,
                "not_caught_up",
                "node 4 is to vote, and does not answer yet",
            ),
            (
                refused(MemberRefusal::NotCaughtUp {
                    node,
                    lag: Some(17),
                }),
                503,
                "not_caught_up",
                "node 4 is to vote, and lacks 17 entries yet",
            ),
        ]
    }

    /// Failed feature level checks.
    pub(crate) fn feature_level_errors() -> Vec<Case> {
        let [first, second] = [1, 2].map(|number| FeatureLevel::from_number(number).unwrap());
        let lacking = [(2.into(), Some(first)), (3.into(), None)].into();
        let refusal = LevelRefusal {
            level: second,
            lacking,
        };
        vec![
            (
                ApiError::Level(LevelError::NoLeader),
                503,
                "no_leader",
                "no leader was found before the deadline",
            ),
            (
                ApiError::Level(LevelError::Unknown {
                    reason: "the leader answered another question".to_owned(),
                }),
                503,
                "no_leader",
                "the leader answered another question",
            ),
            (
                ApiError::Level(LevelError::Refused(refusal)),
                503,
                "upgrade_unfinished",
                "feature level 2 is needed, and node 2 knows levels up to 1, node 3 does not answer",
            ),
            (
                ApiError::OlderNode(UnsupportedLevel {
                    found: second,
                    known: first,
                }),
                409,
                "older_node",
                "the cluster is at feature level 2, and this node knows levels up to 1: start the version that the other nodes run, \
                 without --feature-level-max",
            ),
        ]
    }

    /// Membership changes that would lose the quorum or cannot run now.
    pub(crate) fn member_safety_errors() -> Vec<Case> {
        let refused = |refusal| ApiError::Members(MemberError::Refused(refusal));
        vec![
            (
                refused(MemberRefusal::LosesQuorum {
                    voters: vec![1.into(), 3.into()],
                    answering: 1,
                    needed: 2,
                    silent: vec![3.into()],
                }),
                409,
                "quorum_at_risk",
                "that would leave voters 1, 3, of which 1 answer now, and 2 must: start 3, or replace it",
            ),
            (
                refused(MemberRefusal::LosesQuorum {
                    voters: Vec::new(),
                    answering: 0,
                    needed: 1,
                    silent: Vec::new(),
                }),
                409,
                "quorum_at_risk",
                "that would leave no voter, and a cluster has at least one",
            ),
            (
                refused(MemberRefusal::LeaderTransferFailed {
                    node: 4.into(),
                    reason: "no other voter is fit".to_owned(),
                }),
                503,
                "no_successor",
                "node 4 leads, and does not hand over: no other voter is fit",
            ),
            (
                refused(MemberRefusal::Busy),
                503,
                "change_in_progress",
                "another change of the members is under way",
            ),
        ]
    }
}
