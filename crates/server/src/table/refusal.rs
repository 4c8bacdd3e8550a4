//! The reasons for which the table rejects a command. A rejected command changes nothing (I5).
//!
//! These types are stored and sent with a positional codec: changing the order or type of a field
//! or variant changes the format.

use std::fmt;

use highwater_common::sequence::{IdForm, RangeCount, TimeLayout};
use serde::{Deserialize, Serialize};

/// The reason why the table rejected a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    /// The sequence was never created. A typo must not start a second id space.
    #[error("the sequence does not exist")]
    UnknownSequence,
    /// The sequence exists with different settings.
    #[error("the sequence already exists with different settings")]
    SequenceExists,
    /// The count exceeds the sequence's `max_lease`.
    #[error(
        "a lease of {requested} ids exceeds the sequence's max_lease: lease at most {limit} per \
         request"
    )]
    LeaseTooLarge {
        /// The requested count.
        requested: RangeCount,
        /// The sequence's `max_lease`.
        limit: RangeCount,
    },
    /// The requested range does not fit entirely at or below `max_value`.
    #[error("the sequence is exhausted: {requested} requested, {left} remaining up to max_value")]
    Exhausted {
        /// The requested count.
        requested: RangeCount,
        /// The number of values that remain.
        left: u32,
    },
    /// The requested mark is above `max_value`.
    #[error("cannot advance to {to}: max_value is {max_value}")]
    AboveMaximum {
        /// The requested mark.
        to: u64,
        /// The sequence's maximum.
        max_value: u64,
    },
    /// The sequence is retired. It keeps its mark and grants nothing.
    #[error("the sequence is retired")]
    Retired,
    /// `start` and `increment` cannot change, because they define the values of all grants.
    #[error(
        "cannot change {setting} from {fixed} to {requested}: it is fixed when the sequence is \
         created"
    )]
    ImmutableSetting {
        setting: FixedSetting,
        /// The current value.
        fixed: u64,
        /// The requested value.
        requested: u64,
    },
    /// The requested maximum is on the other side of 2^53 − 1, which would change the JSON type of
    /// the ids.
    #[error("cannot change max_value to {max_value}: {}", id_form_advice(*id_form))]
    FormFixed {
        /// The requested maximum.
        max_value: u64,
        /// The JSON form that the sequence must have.
        id_form: IdForm,
    },
    /// The requested maximum is below the high-water mark.
    #[error("max_value {max_value} is below the high-water mark: use {high} or more")]
    BelowGranted {
        /// The requested maximum.
        max_value: u64,
        /// The high-water mark.
        high: u64,
    },
    /// The requested maximum is below `start`, so no value could be granted.
    #[error("max_value {max_value} is below start {start}, so the sequence would have no ids")]
    BelowStart {
        /// The requested maximum.
        max_value: u64,
        /// The sequence's first value.
        start: u64,
    },
    /// The table is full. Retired sequences count, because their marks are kept.
    #[error("the cluster has reached its limit of {limit} sequences, including retired ones")]
    TooManySequences { limit: u64 },
    /// The idempotency key was used for a different request.
    #[error("the idempotency key was already used for a different request")]
    KeyReused,
    /// The store of idempotency keys is full, and the oldest keys are too recent to evict: their
    /// requests may still be retried.
    #[error(
        "the cluster has reached its limit of {limit} grants with idempotency keys in {seconds} s"
    )]
    TooManyKeys {
        /// The maximum number of grants stored for keys.
        limit: u64,
        /// The minimum time for which a key is retained.
        seconds: u64,
    },
    /// The cluster has the maximum number of nodes.
    #[error("the cluster has reached its limit of {limit} nodes")]
    TooManyNodes { limit: u64 },
    /// The range was taken from a window that has since closed.
    #[error("the sequence changed while this lease was in progress")]
    WindowClosed,
    /// The presented token has been revoked.
    #[error("{UNAUTHENTICATED}")]
    Revoked,
    /// A different token has this name.
    #[error("a token with this name already exists")]
    TokenExists,
    /// The secret belongs to another token or to the admin token file, or is this token's previous
    /// secret.
    #[error("this secret is already in use, or was in use before a rotation")]
    TokenReused,
    /// No token has this name.
    #[error("the token does not exist")]
    UnknownToken,
    /// The cluster has the maximum number of tokens.
    #[error("the cluster has reached its limit of {limit} tokens, including expired ones")]
    TooManyTokens { limit: u64 },
    /// A restore would exhaust a new sequence.
    #[error(
        "this sequence may have granted ids up to {high} before the cluster was restored, so none \
         remain up to max_value {max_value}"
    )]
    RestoreExhausts {
        /// The mark that the sequence would get.
        high: u64,
        /// Its `max_value`.
        max_value: u64,
    },
    /// The token has used its share of the name table.
    #[error("this token may create at most {limit} sequences")]
    NameShareExceeded {
        /// The token's limit.
        limit: u64,
    },
    /// The remaining space in the name table is reserved for admins.
    #[error("only an admin token may create sequences beyond the first {limit}")]
    NamesReserved {
        /// The table size at which the reserve begins.
        limit: u64,
    },
    /// The name is in a purged range. Its mark is no longer known, so it can never be used again.
    #[error("the name is in a purged range and can never be used again")]
    Purged,
    /// The table has the maximum number of purged ranges, and this one touches none of them.
    #[error("the cluster has reached its limit of {limit} purged ranges")]
    TooManyPurgedRanges { limit: u64 },
    /// A rule of time-based sequences applies.
    #[error(transparent)]
    Time(#[from] TimeRefusal),
}

/// The reason why the table rejected a command on a time-based sequence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum TimeRefusal {
    /// The entry has no time.
    #[error("the leader does not know the time of a majority of the voters yet")]
    NoClock,
    /// The mark leads the clock by 1 to 2 seconds.
    #[error("the sequence has used the ids of the next second, and waits for the clock")]
    TooFast,
    /// The time of a window would go stale.
    #[error("a time-based sequence cannot have a cache")]
    Cached,
    #[error("the increment spans more than 500 ms of this time layout")]
    IncrementTooLarge,
    #[error("max_lease spans more than 500 ms of this time layout: use {limit} or less")]
    MaxLeaseTooLarge { limit: u64 },
    #[error("the time layout starts in the future")]
    StartsInFuture,
    #[error("the time layout reaches max_value {max_value} within a year, or already has")]
    EndsSoon { max_value: u64 },
    #[error(
        "the sequence's start or high-water mark is above {current}, the current id of this time layout"
    )]
    Ahead { current: u64 },
    #[error("cannot change the time layout: the sequence already has the layout {layout}")]
    LayoutFixed { layout: TimeLayout },
    #[error("one request may take at most {limit} ids from this time-based sequence")]
    SpanTooLong { limit: u64 },
}

/// The message for every invalid token. It does not say which reason applies, which would help an
/// attacker who guesses tokens.
pub(crate) const UNAUTHENTICATED: &str = "the token is unknown, expired or revoked";

/// A setting that cannot be altered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FixedSetting {
    /// The first value.
    Start,
    /// The step between consecutive values.
    Increment,
}

impl fmt::Display for FixedSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Start => "start",
            Self::Increment => "increment",
        })
    }
}

fn id_form_advice(id_form: IdForm) -> &'static str {
    match id_form {
        IdForm::Number => {
            "the sequence's ids are JSON numbers, so max_value must stay at or below 2^53 - 1"
        }
        IdForm::Text => {
            "the sequence's ids are JSON strings, so max_value must stay above 2^53 - 1"
        }
    }
}
