//! Problem codes and hints for leadership transfers, membership changes and feature levels.

use highwater_common::wire::ProblemCode;

use super::{Kind, kind};
use crate::consensus::{
    LeaderTransferError, LeaderTransferRefusal, LevelError, MemberError, MemberRefusal,
};

pub(super) fn leader_transfer_kind(error: &LeaderTransferError) -> Kind {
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

pub(super) fn members_kind(error: &MemberError) -> Kind {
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

pub(super) fn level_kind(error: &LevelError) -> Kind {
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

pub(super) fn older_node_kind() -> Kind {
    kind(
        ProblemCode::OlderNode,
        "GET /v1/cluster to see which version the members run",
    )
}
