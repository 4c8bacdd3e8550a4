//! Why the table does not do what it is asked. Nothing changes then (I5).
//!
//! These types are stored and sent with a positional codec: a change of order or type is a change of format.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{IdForm, RangeCount};

/// Why the table did not do what it was asked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    /// A name that was never created: a typing error must not start a second number space.
    #[error("no such sequence: create it first")]
    UnknownSequence,
    /// The name is there with other settings.
    #[error("the sequence exists with other settings")]
    SequenceExists,
    /// The count is above the sequence's `max_lease`.
    #[error("a lease of {requested} values is too large: lease at most {limit} at once")]
    LeaseTooLarge {
        /// The count asked for.
        requested: RangeCount,
        /// The sequence's `max_lease`.
        limit: RangeCount,
    },
    /// The whole range does not fit below `max_value`.
    #[error("{requested} values do not fit: {left} are left up to max_value")]
    Exhausted {
        /// The count asked for.
        requested: RangeCount,
        /// How many could still be granted.
        left: u32,
    },
    /// The mark asked for is above `max_value`.
    #[error("cannot advance to {to}: max_value is {max_value}")]
    AboveMaximum {
        /// The mark asked for.
        to: u64,
        /// The sequence's bound.
        max_value: u64,
    },
    /// The name is retired: it keeps its mark and gives nothing.
    #[error("the sequence is retired: create it again, and it continues above its mark")]
    Retired,
    /// `start` and `increment` are the lattice that all grants lie on.
    #[error("{setting} is {fixed} for the sequence's whole life: it cannot become {requested}")]
    ImmutableSetting {
        /// Which one.
        setting: FixedSetting,
        /// What it is.
        fixed: u64,
        /// What it was to be.
        requested: u64,
    },
    /// The bound asked for is on the other side of 2^53 − 1: readers would find ids of another JSON type.
    #[error("max_value cannot become {max_value}: {}", id_form_advice(*id_form))]
    FormFixed {
        /// The bound asked for.
        max_value: u64,
        /// How the sequence's values are written, and stay.
        id_form: IdForm,
    },
    /// The bound asked for is below what is granted.
    #[error("max_value {max_value} is below the high-water mark: use {high} or more")]
    BelowGranted {
        /// The bound asked for.
        max_value: u64,
        /// The mark.
        high: u64,
    },
    /// The bound asked for leaves no value at all.
    #[error("max_value {max_value} is below start {start}: no value could be granted")]
    BelowStart {
        /// The bound asked for.
        max_value: u64,
        /// The sequence's first value.
        start: u64,
    },
    /// The table is full. Retired names count: their marks are kept for ever.
    #[error("the cluster holds {limit} sequences, retired ones among them: use one that is there")]
    TooManySequences {
        /// How many fit.
        limit: u64,
    },
    /// The key was given to another request.
    #[error("the request key was used for another request: use a new key for each")]
    KeyReused,
    /// All keys that fit are so young that their requests may be on their way.
    #[error("{limit} keyed grants of the last {seconds} s are kept already")]
    TooManyKeys {
        /// How many fit.
        limit: u64,
        /// How long none is forgotten.
        seconds: u64,
    },
    /// No further node has room.
    #[error("the cluster knows {limit} nodes, and no more fit: remove one that is not needed")]
    TooManyNodes {
        /// How many do.
        limit: u64,
    },
    /// The range was taken out of a window that is no more.
    #[error("the sequence was changed since the values were taken for this lease")]
    WindowClosed,
    /// What was shown is no token any more.
    #[error("{UNAUTHENTICATED}")]
    Revoked,
    /// The name is another token's.
    #[error("the token exists: rotate it to give it another secret, or use another name")]
    TokenExists,
    /// The secret is another token's, or was this one's.
    #[error("the secret is known already: make a new one for each token and rotation")]
    TokenReused,
    /// Nobody has this name.
    #[error("no such token")]
    UnknownToken,
    /// No further token has room.
    #[error(
        "the cluster holds {limit} tokens, expired ones among them: revoke one that is not needed"
    )]
    TooManyTokens {
        /// How many fit.
        limit: u64,
    },
    /// A restore would exhaust a new sequence.
    #[error(
        "the cluster was restored, and this sequence may have granted ids up to {high}: none are left below max_value {max_value}"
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
    /// The remaining room in the name table is reserved.
    #[error("only an admin token may create sequences beyond the first {limit}")]
    NamesReserved {
        /// The table size at which the reserve begins.
        limit: u64,
    },
}

/// What everybody is told who shows no token that counts, whatever the reason: it would help those who guess.
pub(crate) const UNAUTHENTICATED: &str = "this needs a token, and none that is valid now was shown";

/// A setting that never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FixedSetting {
    /// The first value.
    Start,
    /// The distance between neighbours.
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
        IdForm::Number => "the sequence's ids are JSON numbers, so stay at 2^53 - 1 or below",
        IdForm::Text => "the sequence's ids are JSON strings, so stay above 2^53 - 1",
    }
}
