//! Problem codes and hints for leadership transfers, membership changes and feature levels.

use highwater_common::wire::ProblemCode;

use super::{Kind, kind, no_leader};
use crate::consensus::{
    LeaderTransferError, LeaderTransferRefusal, LevelError, MemberError, MemberRefusal,
};

pub(super) fn leader_transfer_kind(error: &LeaderTransferError) -> Kind {
    match error {
        LeaderTransferError::NoLeader => no_leader(),
        LeaderTransferError::Refused(LeaderTransferRefusal::NotVoter { .. }) => kind(
            ProblemCode::UnknownVoter,
            "GET /v1/cluster lists the voters",
        ),
        LeaderTransferError::Refused(LeaderTransferRefusal::NoEligibleVoter { .. }) => kind(
            ProblemCode::NoSuccessor,
            "the leader is unchanged; retry when GET /v1/cluster shows another healthy voter",
        ),
        LeaderTransferError::Unknown { .. } => kind(
            ProblemCode::TimedOut,
            "check the current leader with GET /v1/cluster",
        ),
    }
}

pub(super) fn members_kind(error: &MemberError) -> Kind {
    const LIST_MEMBERS_HINT: &str = "GET /v1/cluster/members lists the members";
    let refusal = match error {
        MemberError::NoLeader => return no_leader(),
        MemberError::Unknown { .. } => {
            return kind(
                ProblemCode::TimedOut,
                "retry the request, which continues the change from its last completed step",
            );
        }
        MemberError::Refused(refusal) => refusal,
    };
    match refusal {
        MemberRefusal::NotMember { .. } => kind(ProblemCode::UnknownMember, LIST_MEMBERS_HINT),
        MemberRefusal::HasLeft { .. } => kind(
            ProblemCode::MemberLeft,
            "start the node with --join and an empty data directory, so that it gets a new id",
        ),
        MemberRefusal::OtherIncarnation { .. } => {
            kind(ProblemCode::OtherIncarnation, LIST_MEMBERS_HINT)
        }
        MemberRefusal::LosesQuorum { voters, .. } if voters.is_empty() => kind(
            ProblemCode::QuorumAtRisk,
            "add another voter first, starting it with `highwater serve --join`; to shut the \
             cluster down, stop the node instead",
        ),
        MemberRefusal::LosesQuorum { .. } | MemberRefusal::VoterUnavailable { .. } => kind(
            ProblemCode::QuorumAtRisk,
            "start or replace the unreachable voters first; GET /v1/cluster shows them",
        ),
        MemberRefusal::NotCaughtUp { .. } => kind(
            ProblemCode::NotCaughtUp,
            "retry when the node has caught up; GET /v1/cluster shows its lag",
        ),
        MemberRefusal::LeaderTransferFailed { .. } => kind(
            ProblemCode::NoSuccessor,
            "retry when GET /v1/cluster shows another healthy voter",
        ),
        MemberRefusal::Busy => kind(
            ProblemCode::ChangeInProgress,
            "retry when the current membership change has finished",
        ),
    }
}

pub(super) fn level_kind(error: &LevelError) -> Kind {
    match error {
        // Checking level support changes nothing, so a check without a response counts as not
        // applied.
        LevelError::NoLeader | LevelError::Unknown { .. } => no_leader(),
        LevelError::Refused(_) => kind(
            ProblemCode::UpgradeUnfinished,
            "finish the upgrade, then retry; GET /v1/cluster shows each node's version",
        ),
    }
}

pub(super) fn older_node_kind() -> Kind {
    kind(
        ProblemCode::OlderNode,
        "run the same version as the members; GET /v1/cluster shows it",
    )
}
