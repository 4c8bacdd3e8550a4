//! What a log entry asks of the table, and what the table answers.
//!
//! These types are stored and sent with a positional codec: a change of order or type is a change of format.

use serde::{Deserialize, Serialize};

use super::{
    EntryId, FeatureLevel, GrantParts, IdForm, ImportOutcome, ImportParts, NameShare, NodeInfo,
    Origin, Range, RangeCount, Refusal, Reservation, Sequence, SequenceName, SessionId, Settings,
    TokenChange, TokenId, TokenName, WindowParts,
};

/// One change of the table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Give the next `count` values.
    Grant {
        /// Of which sequence.
        sequence: SequenceName,
        /// How many.
        count: RangeCount,
    },
    /// Make a sequence, or find it there with the same settings.
    Create {
        /// Its name.
        sequence: SequenceName,
        /// Its settings for ever, but for those that can be altered.
        settings: Settings,
    },
    /// Raise the mark to at least `to`; never lower it.
    Advance {
        /// Of which sequence.
        sequence: SequenceName,
        /// No value up to this one is granted afterwards.
        to: u64,
    },
    /// Change settings, but never what was granted.
    Alter {
        /// Of which sequence.
        sequence: SequenceName,
        /// What is to be different.
        changes: Changes,
    },
    /// End the sequence: nothing is granted until it is created again, and then only above its mark.
    Retire {
        /// Which sequence.
        sequence: SequenceName,
    },
    /// Give several ranges at once, all of them or none.
    GrantAll {
        /// Which, in order. A later one sees what an earlier one took.
        parts: GrantParts,
        /// What a sequence that is not there is created with; `None`: it is refused.
        create: Option<Settings>,
    },
    /// [`Command::GrantAll`] under a request key.
    GrantAllKeyed {
        /// What makes a repetition the same request.
        key: RequestKey,
        /// Which, in order.
        parts: GrantParts,
        /// What a sequence that is not there is created with; `None`: it is refused.
        create: Option<Settings>,
    },
    /// [`Command::Advance`] under a request key.
    AdvanceKeyed {
        /// What makes a repetition the same request.
        key: RequestKey,
        /// Of which sequence.
        sequence: SequenceName,
        /// No value up to this one is granted afterwards.
        to: u64,
    },
    /// Open a session. For an origin that has one it changes nothing, so it can be sent again.
    OpenSession {
        /// Whose batches it will count.
        origin: Origin,
    },
    /// Give a node its id, before it becomes a member. One that has an id keeps it, so it can ask again.
    Admit {
        /// Who it is.
        node: NodeInfo,
    },
    /// Make sequences that are not there, and raise the marks of all; each by itself. It is one command, because a value
    /// granted between a creation and its advance would be one that was granted before the import.
    Import {
        /// Which, in order.
        parts: ImportParts,
    },
    /// Let the log hold the commands of this feature level, for ever. Proposed where every member knows it.
    RaiseLevel {
        /// At least.
        to: FeatureLevel,
    },
    /// Raise the mark over a window of the sequence's `cache` values, or `count` where that is more: all that is left, where
    /// fewer are. Who proposed it grants from the window.
    Reserve {
        /// Of which sequence.
        sequence: SequenceName,
        /// Values of the lease that it is for.
        count: RangeCount,
    },
    /// Give several ranges at once, all of them or none, of which some were taken out of windows: those are given only where
    /// the window's reservation is the latest command on its sequence.
    GrantFromWindows {
        /// What makes a repetition the same request, where it has a key.
        key: Option<RequestKey>,
        /// Which, in order.
        parts: WindowParts,
        /// What a sequence that is not there is created with; `None`: it is refused.
        create: Option<Settings>,
    },
    /// Change who may ask for what.
    Token(TokenChange),
    /// [`Command::Grant`] to whoever showed a token: refused where that is revoked by now, at whichever node it was shown.
    GrantWithToken {
        /// What was shown.
        token: TokenId,
        /// Of which sequence.
        sequence: SequenceName,
        /// How many.
        count: RangeCount,
    },
    /// [`Command::GrantTaken`] in the same way.
    GrantAllWithToken {
        /// What was shown.
        token: TokenId,
        /// What makes a repetition the same request, where it has a key.
        key: Option<RequestKey>,
        /// Which, in order.
        parts: WindowParts,
        /// What a sequence that is not there is created with; `None`: it is refused.
        create: Option<Settings>,
    },
    /// Stop applying the advance of a restore to new names.
    FinishRestore,
    /// Set how many names a token may create.
    LimitNames {
        /// The token.
        token: TokenName,
        /// The limit, which includes the names already counted.
        limit: u64,
    },
}

impl Command {
    /// The lease, to be granted only as long as this token is there. What is no lease stays as it is.
    pub(crate) fn with_token(self, token: Option<TokenId>) -> Self {
        let Some(token) = token else { return self };
        let (key, parts, create) = match self {
            Self::Grant { sequence, count } => {
                return Self::GrantWithToken {
                    token,
                    sequence,
                    count,
                };
            }
            Self::GrantAll { parts, create } => (None, parts.into_window_parts(), create),
            Self::GrantAllKeyed { key, parts, create } => {
                (Some(key), parts.into_window_parts(), create)
            }
            Self::GrantFromWindows { key, parts, create } => (key, parts, create),
            other => return other,
        };
        Self::GrantAllWithToken {
            token,
            key,
            parts,
            create,
        }
    }
}

/// A request key, and which request it was first given to (I4).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RequestKey {
    /// Names the key: 128 bits of BLAKE3 of who asks, for which operation on which names, and the key's text.
    pub(crate) id: u128,
    /// 128 bits of BLAKE3 of the whole request: another one may not use the key.
    pub(crate) request: u128,
}

/// What [`Command::Alter`] changes. What is `None` stays.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Changes {
    /// Immutable: anything but the present value is refused.
    pub(crate) start: Option<u64>,
    /// Immutable: anything but the present value is refused.
    pub(crate) increment: Option<u64>,
    /// The new bound, at or above the mark, on the same side of 2^53 − 1.
    pub(crate) max_value: Option<u64>,
    /// Values reserved ahead.
    pub(crate) cache: Option<u64>,
    /// The most values of one lease.
    pub(crate) max_lease: Option<RangeCount>,
}

/// A range given.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    /// Its values.
    pub(crate) range: Range,
    /// How the sequence's values are written in JSON.
    pub(crate) id_form: IdForm,
}

/// The table's answer to one command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// The range given.
    Granted(Grant),
    /// The sequence is there, with the settings asked for.
    Created {
        /// False where it was there before.
        fresh: bool,
        /// What it is now.
        sequence: Sequence,
    },
    /// The mark is at least where it was asked to be.
    Advanced {
        /// The mark before.
        previous: Option<u64>,
        /// The mark now.
        high: Option<u64>,
        /// How the sequence's values are written in JSON.
        id_form: IdForm,
    },
    /// Nothing changed (I5).
    Refused(Refusal),
    /// The settings are what they were asked to be.
    Altered {
        /// What the sequence is now.
        sequence: Sequence,
    },
    /// The sequence is retired.
    Retired {
        /// What it is now.
        sequence: Sequence,
    },
    /// All the ranges asked for, in their order.
    GrantedAll {
        /// One for each part.
        grants: Vec<Grant>,
    },
    /// One part was refused, so nothing changed (I5).
    RefusedAt {
        /// Which part, counted from 0.
        position: u32,
        /// Why.
        refusal: Refusal,
    },
    /// The request was answered before, under the same key. Nothing changed.
    Replayed {
        /// The entry that applied it.
        entry: EntryId,
        /// What it was answered.
        reply: KeyedReply,
    },
    /// The origin's session is open.
    Opened {
        /// The session; `None`: the entry has opened another origin's, and an entry can open one.
        session: Option<SessionId>,
    },
    /// The node is known.
    Admitted {
        /// Under this id, for ever.
        id: u64,
    },
    /// What became of each sequence of an import.
    Imported {
        /// One for each part, in order.
        parts: Vec<ImportOutcome>,
    },
    /// The log may hold the commands of this feature level.
    LevelRaised {
        /// The one in use, which may be later than the one asked for.
        level: FeatureLevel,
    },
    /// A window is reserved.
    Reserved(Reservation),
    /// The tokens are as they were to be.
    TokensChanged,
    /// No restore is pending.
    RestoreFinished {
        /// False if none was pending before.
        changed: bool,
    },
    /// The token's share with its new limit.
    NamesLimited(NameShare),
}

/// What a request under a key was answered; refusals are not kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum KeyedReply {
    /// The ranges given, in the order of the leases.
    Granted(Vec<Grant>),
    /// Where the mark was, and where it is.
    Advanced {
        /// The mark before.
        previous: Option<u64>,
        /// The mark then.
        high: Option<u64>,
        /// How the sequence's values are written in JSON.
        id_form: IdForm,
    },
}
