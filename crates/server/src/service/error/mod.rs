//! Errors of the service layer.
//!
//! Each [`ServiceError`] maps to a problem code and a hint. The code states the outcome: either the
//! request was not applied and changed nothing (I5), or its outcome is unknown. A front end must
//! keep these two distinct in its own error format.

mod cluster;
mod table;

use highwater_common::wire::{ProblemCode, ProblemFacts, ProblemOutcome, facts, hint};

use super::purge::UnsafePurge;
use super::quota::QuotaError;
use super::spellings::NameConflict;
use crate::batcher::SubmitError;
use crate::consensus::{
    HistoryConflict, LeaderTransferError, LevelError, MemberError, ReadError, RestoreWait,
};
use crate::table::{Refusal, UNAUTHENTICATED, UnsupportedLevel};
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
    #[error("this node is starting and has not caught up with the cluster yet")]
    Starting,
    #[error("the new cluster is waiting for {0}")]
    Forming(String),
    /// An `--auto-join` node has no data. With any other error, a node may belong to a cluster.
    #[error("{}", facts::WAITING_FOR_CLUSTER)]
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

    /// Returns the facts that clients and other nodes act on.
    pub(crate) fn facts(&self) -> ProblemFacts {
        let mut facts = ProblemFacts::default();
        match self {
            Self::At { error, .. } => return error.facts(),
            Self::NoCluster => facts.waiting_for_cluster = true,
            Self::Quota(QuotaError::Ids { limit, .. }) => facts.ids_per_second = Some(limit.get()),
            Self::Quota(QuotaError::Lease { limit, .. }) => facts.lease_max = Some(*limit),
            _ => {}
        }
        facts
    }

    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Refused(refusal) => table::refusal_kind(refusal),
            Self::ExhaustedAtLimit(_) => kind(ProblemCode::Exhausted, hint::REPLACE_SEQUENCE),
            Self::ExhaustedAsNumbers(_) => kind(ProblemCode::Exhausted, hint::WIDEN_EXHAUSTED),
            Self::MixedAutoCreate => kind(ProblemCode::UnknownSequence, hint::CREATE_SEPARATELY),
            Self::RecreatedWider { .. } => kind(ProblemCode::Retired, hint::RECREATE_THEN_WIDEN),
            Self::SkipsYears => kind(
                ProblemCode::InvalidBody,
                "keep its workers stopped, and retry when the clock has passed every id that was \
                 ever leased from it",
            ),
            Self::UnsafePurge(error) => kind(ProblemCode::InvalidBody, error.hint()),
            Self::NameConflict(conflict) => kind(ProblemCode::InvalidName, conflict.hint()),
            Self::At { error, .. } => error.kind(),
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
            Self::LeaderTransfer(error) => cluster::leader_transfer_kind(error),
            Self::Members(error) => cluster::members_kind(error),
            Self::Level(error) => cluster::level_kind(error),
            Self::OlderNode(_) => kind(ProblemCode::OlderNode, hint::MATCH_VERSION),
            Self::Unauthenticated => kind(ProblemCode::Unauthenticated, hint::USE_CURRENT_TOKEN),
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

/// Logs and returns the error for an outcome that does not match its command. An entry's outcomes
/// are in command order, so this indicates a bug. The error reports the request's outcome as
/// unknown.
pub(super) fn unexpected_outcome() -> ServiceError {
    tracing::error!("outcome does not match its command");
    SubmitError::LeaderLost.into()
}
