//! Errors of the service layer.
//!
//! Each [`ServiceError`] maps to a problem code and a hint. The code states the outcome: either the
//! request was not applied and changed nothing (I5), or its outcome is unknown. A front end must
//! keep these two distinct in its own error format.

use highwater_common::sequence::{IdForm, SequenceName};
use highwater_common::wire::{CreateBody, Problem, ProblemCode, ProblemOutcome, hint};

use super::purge::UnsafePurge;
use super::quota::QuotaError;
use super::spellings::NameConflict;
use crate::batcher::SubmitError;
use crate::consensus::{
    HistoryConflict, LeaderTransferError, LeaderTransferRefusal, LevelError, MemberError,
    MemberRefusal, ReadError, RestoreWait,
};
use crate::table::{Refusal, TimeRefusal, UNAUTHENTICATED, UnsupportedLevel};
use crate::types::Incarnation;

/// The reason why a well-formed request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ServiceError {
    #[error(transparent)]
    Refused(Refusal),
    /// The sequence is exhausted, and its `max_value` is already the largest that it can have.
    #[error("{0}")]
    ExhaustedAtLimit(Refusal),
    /// The sequence is exhausted, and a higher `max_value` would turn its ids into JSON strings.
    #[error("{0}")]
    ExhaustedAsNumbers(Refusal),
    #[error(
        "the sequence does not exist, and one request cannot create sequences with different \
         settings"
    )]
    MixedAutoCreate,
    #[error(
        "the sequence is retired, and until the restore is finished it cannot be created again \
         with a max_value above {max_value}"
    )]
    RecreatedWider { max_value: u64 },
    #[error("the sequence is retired, and the request omits settings that it had")]
    OmitsSettings {
        sequence: SequenceName,
        /// The request with those settings.
        complete: Box<CreateBody>,
    },
    #[error(
        "the sequence is ahead of the clock, and after a restore this change would put it years ahead"
    )]
    SkipsYears,
    #[error(transparent)]
    UnsafePurge(#[from] UnsafePurge),
    #[error(transparent)]
    NameConflict(#[from] Box<NameConflict>),
    /// An error in one element of a list of leases or sequences. If it is a list of leases, none
    /// was granted.
    #[error("at position {position}: {error}")]
    At { position: u32, error: Box<Self> },
    /// An error that came after the request may have changed something.
    #[error("{change}: {cause}")]
    PartlyApplied {
        change: &'static str,
        cause: Box<Self>,
    },
    #[error("this node is starting and has not caught up with the cluster yet")]
    Starting,
    #[error("the new cluster is waiting for {0}")]
    Forming(String),
    /// An `--auto-join` node has no data. With any other error, a node may belong to a cluster.
    #[error("this node has no data and is waiting for a cluster")]
    NoCluster,
    /// An `--auto-join` node has the permission of `highwater init`.
    #[error("this node is about to start a new cluster in data directory {0}")]
    Initializing(Incarnation),
    #[error(transparent)]
    HistoryConflict(#[from] Box<HistoryConflict>),
    #[error(transparent)]
    RestoreWait(#[from] Box<RestoreWait>),
    #[error("cannot force a quorum: {0}")]
    NotForced(Box<RestoreWait>),
    #[error(transparent)]
    Submit(#[from] SubmitError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    LeaderTransfer(#[from] LeaderTransferError),
    #[error(transparent)]
    Members(#[from] MemberError),
    #[error(transparent)]
    Level(#[from] LevelError),
    /// A joining node does not support the cluster's feature level.
    #[error(transparent)]
    OlderNode(#[from] UnsupportedLevel),
    #[error("{UNAUTHENTICATED}")]
    Unauthenticated,
    /// The token is not in this node's table, which may lack a recent one.
    #[error(
        "this node cannot verify the token: the token is unknown here, and the node has no contact \
         with a quorum"
    )]
    UnverifiedToken,
    #[error("token {token} does not have the required scope {scope}")]
    Denied { token: String, scope: String },
    #[error(transparent)]
    Quota(#[from] QuotaError),
    #[error("cannot manage tokens: this node was started without --admin-token-file")]
    NoAdmin,
}

/// The problem code and hint for a class of errors.
pub(crate) struct Kind {
    pub(crate) code: ProblemCode,
    pub(crate) hint: &'static str,
}

impl ServiceError {
    /// Attaches the position of the failing list element, if known.
    pub(crate) fn at(self, position: Option<u32>) -> Self {
        match position {
            Some(position) => Self::At {
                position,
                error: Box::new(self),
            },
            None => self,
        }
    }

    /// Marks an error that came after the `change`. A rejection would claim that the request has
    /// changed nothing (I5).
    pub(super) fn after(self, change: &'static str) -> Self {
        if self.outcome() == ProblemOutcome::Unknown {
            return self;
        }
        let cause = Box::new(self);
        Self::PartlyApplied { change, cause }
    }

    /// Removes the list position, for a request that has only one part.
    pub(super) fn without_position(self) -> Self {
        match self {
            Self::At { error, .. } => *error,
            error => error,
        }
    }

    /// Returns whether the request was not applied or has an unknown outcome.
    pub(super) fn outcome(&self) -> ProblemOutcome {
        self.kind().code.outcome()
    }

    /// Returns the position of the failing list element, if the error concerns one.
    pub(crate) fn position(&self) -> Option<u32> {
        match self {
            Self::At { position, .. } => Some(*position),
            _ => None,
        }
    }

    /// Returns the name of the token that lacks a scope, if that is the error.
    pub(crate) fn denied_token(&self) -> Option<&str> {
        match self {
            Self::At { error, .. } => error.denied_token(),
            Self::Denied { token, .. } => Some(token),
            _ => None,
        }
    }

    /// Returns the seconds after which a retry may succeed, if known.
    pub(crate) fn retry_after(&self) -> Option<u64> {
        match self {
            Self::At { error, .. } => error.retry_after(),
            Self::Quota(error) => Some(error.wait()?.as_secs() + 1),
            _ => self.kind().retry_after(),
        }
    }

    /// Adds the fields that clients and other nodes act on, and a hint that depends on the request.
    pub(crate) fn add_facts(&self, problem: &mut Problem) {
        match self {
            Self::At { error, .. } => error.add_facts(problem),
            Self::NoCluster => problem.waiting_for_cluster = true,
            Self::OmitsSettings { sequence, complete } => {
                let body = serde_json::to_string(complete).unwrap_or_default();
                problem.hint =
                    format!("to keep them, send PUT /v1/sequences/{sequence} with the body {body}");
            }
            Self::Quota(QuotaError::Ids { limit, .. }) => {
                problem.ids_per_second = Some(limit.get());
            }
            Self::Quota(QuotaError::Lease { limit, .. }) => problem.lease_max = Some(*limit),
            _ => {}
        }
    }

    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Refused(refusal) => refusal_kind(refusal),
            Self::ExhaustedAtLimit(_) => kind(ProblemCode::Exhausted, hint::REPLACE_SEQUENCE),
            Self::ExhaustedAsNumbers(_) => kind(ProblemCode::Exhausted, hint::WIDEN_EXHAUSTED),
            Self::MixedAutoCreate => kind(ProblemCode::UnknownSequence, hint::CREATE_SEPARATELY),
            Self::RecreatedWider { .. } => kind(ProblemCode::Retired, hint::RECREATE_THEN_WIDEN),
            Self::OmitsSettings { .. } => kind(ProblemCode::Retired, hint::RECREATE),
            Self::SkipsYears => kind(
                ProblemCode::InvalidBody,
                "keep its workers stopped, and retry when the clock has passed every id that was \
                 ever leased from it",
            ),
            Self::UnsafePurge(error) => kind(ProblemCode::InvalidBody, error.hint()),
            Self::NameConflict(conflict) => kind(ProblemCode::InvalidName, conflict.hint()),
            Self::At { error, .. } => error.kind(),
            Self::PartlyApplied { .. } => kind(ProblemCode::PartlyApplied, "retry the request"),
            Self::Starting | Self::NoCluster | Self::Initializing(_) => {
                kind(ProblemCode::Starting, hint::WAIT_UNTIL_READY)
            }
            Self::Forming(_) => kind(
                ProblemCode::Starting,
                "a new cluster needs all of its nodes once; start them with the same cluster file",
            ),
            Self::HistoryConflict(conflict) => kind(ProblemCode::NoLeader, conflict.advice()),
            Self::RestoreWait(wait) => kind(ProblemCode::Starting, wait.advice()),
            Self::NotForced(wait) => kind(ProblemCode::ClusterMismatch, wait.advice()),
            Self::Submit(error) => submit_kind(*error),
            Self::Read(error) => read_kind(error),
            Self::LeaderTransfer(error) => leader_transfer_kind(error),
            Self::Members(error) => members_kind(error),
            Self::Level(error) => level_kind(error),
            Self::OlderNode(_) => kind(ProblemCode::OlderNode, hint::MATCH_VERSION),
            Self::Unauthenticated => kind(ProblemCode::Unauthenticated, hint::USE_CURRENT_TOKEN),
            Self::UnverifiedToken => kind(
                ProblemCode::NoLeader,
                "check the token, or use the one in the node's --admin-token-file, which needs no \
                 quorum",
            ),
            Self::Denied { .. } => kind(ProblemCode::Denied, hint::USE_SCOPED_TOKEN),
            Self::Quota(QuotaError::Keys) => kind(ProblemCode::Quota, hint::USE_FEWER_KEYS),
            Self::Quota(QuotaError::Lease { .. }) => kind(ProblemCode::Quota, hint::FIT_QUOTA),
            Self::Quota(_) => kind(ProblemCode::Quota, hint::WAIT_FOR_QUOTA),
            Self::NoAdmin => kind(
                ProblemCode::Denied,
                "start every node with the same --admin-token-file",
            ),
        }
    }
}

impl Kind {
    /// Returns the seconds after which a retry may succeed, if the code alone determines them.
    pub(crate) fn retry_after(&self) -> Option<u64> {
        self.code.is_unavailable().then_some(1)
    }
}

fn read_kind(error: &ReadError) -> Kind {
    match error {
        ReadError::Overloaded => overloaded(),
        ReadError::NoLeader => no_leader(),
        ReadError::LeaderUnreachable => submit_kind(SubmitError::LeaderUnreachable),
        ReadError::DiskStuck => submit_kind(SubmitError::DiskStuck),
        ReadError::Stopped => kind(ProblemCode::NoLeader, "retry on another node"),
    }
}

pub(crate) fn kind(code: ProblemCode, hint: &'static str) -> Kind {
    Kind { code, hint }
}

pub(crate) fn overloaded() -> Kind {
    kind(ProblemCode::Overloaded, hint::RETRY_LATER)
}

fn no_leader() -> Kind {
    kind(ProblemCode::NoLeader, hint::CHECK_QUORUM)
}

fn submit_kind(error: SubmitError) -> Kind {
    match error {
        SubmitError::Overloaded | SubmitError::ExpiredInQueue => overloaded(),
        SubmitError::NoLeader => no_leader(),
        SubmitError::LeaderUnreachable | SubmitError::UnreachableFromLeader => {
            kind(ProblemCode::NoLeader, hint::OPEN_PEER_PORT)
        }
        SubmitError::DiskFull => kind(ProblemCode::DiskFull, hint::FREE_DISK_SPACE),
        SubmitError::DiskStuck => kind(
            ProblemCode::DiskStuck,
            "retry on another node, and check this node's disk",
        ),
        SubmitError::Stopping => kind(ProblemCode::Draining, "retry on another node"),
        SubmitError::TimedOut => kind(ProblemCode::TimedOut, hint::RETRY_WITH_KEY),
        SubmitError::LeaderLost => kind(ProblemCode::LeaderLost, hint::RETRY_WITH_KEY),
    }
}

fn refusal_kind(refusal: &Refusal) -> Kind {
    let (code, hint) = match refusal {
        Refusal::UnknownSequence => (ProblemCode::UnknownSequence, hint::CREATE_SEQUENCE),
        Refusal::SequenceExists => (ProblemCode::SequenceExists, hint::COMPARE_SETTINGS),
        Refusal::LeaseTooLarge { .. } => (ProblemCode::InvalidCount, hint::RAISE_MAX_LEASE),
        Refusal::Exhausted { left: 0, .. } => (ProblemCode::Exhausted, hint::RAISE_MAX_VALUE),
        Refusal::Exhausted { .. } => (ProblemCode::Exhausted, hint::LEASE_FEWER),
        Refusal::AboveMaximum { .. } => (ProblemCode::AboveMaxValue, hint::ADVANCE_LESS),
        Refusal::Retired => (ProblemCode::Retired, hint::RECREATE),
        Refusal::Purged => (ProblemCode::Retired, hint::CHECK_DATE),
        Refusal::TooManyPurgedRanges { .. } => (
            ProblemCode::TooManySequences,
            "purge only prefixes that were purged before",
        ),
        Refusal::FormFixed {
            id_form: IdForm::Number,
            ..
        } => (ProblemCode::ImmutableSetting, hint::WIDEN),
        Refusal::ImmutableSetting { .. } | Refusal::FormFixed { .. } => {
            (ProblemCode::ImmutableSetting, hint::OMIT_SETTING)
        }
        Refusal::BelowGranted { .. } => (ProblemCode::BelowGranted, hint::SHOW_MARK),
        Refusal::BelowStart { .. } => {
            (ProblemCode::InvalidBody, "set max_value to start or higher")
        }
        Refusal::TooManySequences { .. } => (
            ProblemCode::TooManySequences,
            "use an existing sequence; retiring one does not free its slot",
        ),
        Refusal::NameShareExceeded { .. } => {
            (ProblemCode::TooManySequences, hint::RAISE_SEQUENCE_LIMIT)
        }
        Refusal::NamesReserved { .. } => (
            ProblemCode::TooManySequences,
            "have an admin create this sequence, with the settings of its prefix rule if it has one",
        ),
        Refusal::RestoreExhausts { .. } => (ProblemCode::Exhausted, hint::FINISH_RESTORE),
        Refusal::KeyReused => (ProblemCode::KeyReused, hint::USE_NEW_KEY),
        Refusal::TooManyKeys { .. } | Refusal::WindowClosed => return overloaded(),
        Refusal::Revoked => (ProblemCode::Unauthenticated, hint::USE_CURRENT_TOKEN),
        Refusal::UnknownToken => (ProblemCode::UnknownToken, hint::LIST_TOKENS),
        Refusal::TokenExists => (ProblemCode::TokenExists, hint::ROTATE_TOKEN),
        Refusal::TokenReused => (
            ProblemCode::TokenExists,
            "generate a new random secret for each token and each rotation",
        ),
        Refusal::TooManyTokens { .. } => (ProblemCode::TooManyTokens, hint::REVOKE_TOKEN),
        Refusal::TooManyNodes { .. } => (ProblemCode::TooManyNodes, hint::REMOVE_NODE),
        Refusal::Time(refusal) => return time_kind(refusal),
    };
    kind(code, hint)
}

fn time_kind(refusal: &TimeRefusal) -> Kind {
    use ProblemCode::{ImmutableSetting, InvalidBody, InvalidCount, Overloaded};
    let (code, hint) = match refusal {
        TimeRefusal::NoClock => (Overloaded, "retry after a pause"),
        TimeRefusal::TooFast => (
            Overloaded,
            "retry after a second, and lease fewer ids per second",
        ),
        TimeRefusal::SpanTooLong { .. } => (InvalidCount, "split it into several requests"),
        TimeRefusal::Cached => (InvalidBody, "set cache to 0, or use a counter"),
        TimeRefusal::IncrementTooLarge => (InvalidBody, "use a larger shift, or a counter"),
        TimeRefusal::MaxLeaseTooLarge { .. } => (InvalidBody, "lower max_lease, or omit it"),
        TimeRefusal::StartsInFuture => (
            InvalidBody,
            "set since_ms to a past Unix time in milliseconds",
        ),
        TimeRefusal::EndsSoon { .. } => (InvalidBody, hint::EXTEND_LAYOUT),
        TimeRefusal::Ahead { .. } => (InvalidBody, "use an earlier since_ms or a larger shift"),
        TimeRefusal::LayoutFixed { .. } => (ImmutableSetting, hint::OMIT_SETTING),
    };
    kind(code, hint)
}

fn leader_transfer_kind(error: &LeaderTransferError) -> Kind {
    match error {
        LeaderTransferError::NoLeader => no_leader(),
        LeaderTransferError::Refused(LeaderTransferRefusal::NotVoter { .. }) => {
            kind(ProblemCode::UnknownVoter, hint::LIST_VOTERS)
        }
        LeaderTransferError::Refused(LeaderTransferRefusal::NoEligibleVoter { .. }) => {
            kind(ProblemCode::NoSuccessor, hint::WAIT_FOR_VOTER)
        }
        LeaderTransferError::Unknown { .. } => kind(ProblemCode::TimedOut, hint::CHECK_LEADER),
    }
}

fn members_kind(error: &MemberError) -> Kind {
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

fn level_kind(error: &LevelError) -> Kind {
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

/// Logs and returns the error for an outcome that does not match its command. An entry's outcomes
/// are in command order, so this indicates a bug. The error reports the request's outcome as
/// unknown.
pub(super) fn unexpected_outcome() -> ServiceError {
    tracing::error!("outcome does not match its command");
    SubmitError::LeaderLost.into()
}
