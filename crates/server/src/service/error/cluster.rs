//! Problem codes and hints for leadership transfers, membership changes and feature levels.

use highwater_common::wire::{ProblemCode, hint};

use super::{Kind, kind, no_leader};
use crate::consensus::{
    LeaderTransferError, LeaderTransferRefusal, LevelError, MemberError, MemberRefusal,
};

pub(super) fn leader_transfer_kind(error: &LeaderTransferError) -> Kind {
    match error {
        LeaderTransferError::NoLeader => no_leader(),
        LeaderTransferError::Refused(LeaderTransferRefusal::NotVoter { .. }) => {
            kind(ProblemCode::UnknownVoter, hint::LIST_VOTERS)
        }
        LeaderTransferError::Refused(LeaderTransferRefusal::NoEligibleVoter { .. }) => {
            kind(ProblemCode::NoSuccessor, hint::LEADER_UNCHANGED)
        }
        LeaderTransferError::Unknown { .. } => kind(ProblemCode::TimedOut, hint::CHECK_LEADER),
    }
}

pub(super) fn members_kind(error: &MemberError) -> Kind {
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
        MemberRefusal::NotMember { .. } => kind(ProblemCode::UnknownMember, hint::LIST_MEMBERS),
        MemberRefusal::HasLeft { .. } => kind(
            ProblemCode::MemberLeft,
            "start the node with --join and an empty data directory, so that it gets a new id",
        ),
        MemberRefusal::OtherIncarnation { .. } => {
            kind(ProblemCode::OtherIncarnation, hint::LIST_MEMBERS)
        }
        MemberRefusal::LosesQuorum { voters, .. } if voters.is_empty() => kind(
            ProblemCode::QuorumAtRisk,
            "add another voter first, as in docs/operate/members.md#from-one-node-to-three; to \
             shut the cluster down, stop the node instead",
        ),
        MemberRefusal::LosesQuorum { .. } | MemberRefusal::VoterUnavailable { .. } => {
            kind(ProblemCode::QuorumAtRisk, hint::START_VOTERS)
        }
        MemberRefusal::NotCaughtUp { .. } => {
            kind(ProblemCode::NotCaughtUp, hint::WAIT_FOR_CATCH_UP)
        }
        MemberRefusal::LeaderTransferFailed { .. } => {
            kind(ProblemCode::NoSuccessor, hint::WAIT_FOR_VOTER)
        }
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
        LevelError::Refused(refusal) if refusal.lacking.values().all(Option::is_none) => {
            kind(ProblemCode::UpgradeUnfinished, hint::START_NODES)
        }
        LevelError::Refused(_) => kind(ProblemCode::UpgradeUnfinished, hint::FINISH_UPGRADE),
    }
}
