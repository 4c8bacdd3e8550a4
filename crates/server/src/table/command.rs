//! The commands of the state machine, and their outcomes.
//!
//! Each write request becomes one [`Command`], which travels to the leader in a batch and is
//! committed to the log. Every replica applies it to its table and computes the same [`Outcome`],
//! from which the node that received the request builds the response.
//!
//! A lease that creates its sequence is one command. With two, the grant could be rejected after
//! the creation, so a rejected request would have changed something (I5), and another client could
//! retire the name in between. The command carries the settings, so that a version with other
//! defaults computes the same state from an old log.
//!
//! These types are stored and sent with a positional codec: changing the order or type of a field
//! or variant changes the format.

use highwater_common::sequence::{
    IdForm, Range, RangeCount, SequenceName, Settings, TimeLayout, TokenName,
};
use serde::{Deserialize, Serialize};

use super::{
    EntryId, FeatureLevel, GrantParts, ImportOutcome, ImportParts, NameRange, NameShare, NodeInfo,
    Origin, Refusal, Reservation, Sequence, SessionId, TokenChange, TokenId, WindowParts,
};

/// One operation on the table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Grants the next `count` values of a sequence.
    Grant {
        sequence: SequenceName,
        count: RangeCount,
    },
    /// Creates a sequence. Also succeeds if it already exists with the same settings.
    Create {
        sequence: SequenceName,
        /// The initial settings. Only some of them can be altered later.
        settings: Settings,
    },
    /// Raises the high-water mark to at least `to`. Never lowers it.
    Advance {
        sequence: SequenceName,
        /// No value at or below this one is granted afterwards.
        to: u64,
    },
    /// Changes a sequence's settings. Existing grants are not affected.
    Alter {
        sequence: SequenceName,
        changes: Changes,
    },
    /// Retires a sequence. It grants nothing until it is created again, and then continues above
    /// its mark.
    Retire { sequence: SequenceName },
    /// Grants several ranges atomically: all of them or none.
    GrantAll {
        /// The leases, in order. Each one sees the effect of those before it.
        parts: GrantParts,
        /// The settings for auto-creating a missing sequence. If `None`, a missing sequence is an
        /// error.
        create: Option<Settings>,
    },
    /// [`Command::GrantAll`] with an idempotency key.
    GrantAllKeyed {
        /// Identifies retries of this request.
        key: RequestKey,
        /// The leases, in order.
        parts: GrantParts,
        /// The settings for auto-creating a missing sequence. If `None`, a missing sequence is an
        /// error.
        create: Option<Settings>,
    },
    /// [`Command::Advance`] with an idempotency key.
    AdvanceKeyed {
        /// Identifies retries of this request.
        key: RequestKey,
        sequence: SequenceName,
        /// No value at or below this one is granted afterwards.
        to: u64,
    },
    /// Opens a session. Safe to retry: it changes nothing if the origin already has one.
    OpenSession {
        /// The process whose batches the session deduplicates.
        origin: Origin,
    },
    /// Assigns an id to a node before it becomes a member. Safe to retry: a node that has an id
    /// keeps it.
    Admit { node: NodeInfo },
    /// Creates the listed sequences that are missing and raises the marks of all of them. Each part
    /// succeeds or is rejected independently.
    ///
    /// Creating and advancing must be one command. A grant between the two would repeat a value
    /// that was issued before the import.
    Import {
        /// The sequences, in order.
        parts: ImportParts,
    },
    /// Permanently allows the commands of a feature level in the log. It is proposed only if every
    /// member supports that level.
    RaiseLevel {
        /// The minimum level afterwards.
        to: FeatureLevel,
    },
    /// Reserves a window by raising the mark. The window holds `cache` or `count` values, whichever
    /// is more, but no more than remain. The leader that proposed the command then grants from the
    /// window.
    Reserve {
        sequence: SequenceName,
        /// The size of the lease that triggered the reservation.
        count: RangeCount,
    },
    /// Grants several ranges atomically, some of which the leader has taken from windows. Such a
    /// range is granted only if its window's reservation is still the latest command on the
    /// sequence.
    GrantFromWindows {
        /// The request's idempotency key, if any.
        key: Option<RequestKey>,
        /// The leases, in order.
        parts: WindowParts,
        /// The settings for auto-creating a missing sequence. If `None`, a missing sequence is an
        /// error.
        create: Option<Settings>,
    },
    /// Changes the set of tokens.
    Token(TokenChange),
    /// [`Command::Grant`] for a client that presented a token. It is rejected if the token has been
    /// revoked by the time it is applied, whichever node authenticated the client.
    GrantWithToken {
        token: TokenId,
        sequence: SequenceName,
        count: RangeCount,
    },
    /// [`Command::GrantFromWindows`] for a client that presented a token. It is rejected if the
    /// token has been revoked by the time it is applied.
    GrantAllWithToken {
        token: TokenId,
        /// The request's idempotency key, if any.
        key: Option<RequestKey>,
        /// The leases, in order.
        parts: WindowParts,
        /// The settings for auto-creating a missing sequence. If `None`, a missing sequence is an
        /// error.
        create: Option<Settings>,
    },
    /// Stops applying the advance of a restore to new names.
    FinishRestore,
    /// Sets how many names a token may create.
    LimitNames {
        token: TokenName,
        /// The limit, which includes the names already counted.
        limit: u64,
    },
    /// [`Command::Alter`] that may raise the maximum past 2^53 − 1, after which the sequence's
    /// values are JSON strings.
    Widen {
        sequence: SequenceName,
        changes: Changes,
    },
    /// Removes the sequences in a range of names, and permanently forbids those names. If the range
    /// holds too many sequences for one entry, this purges its beginning. Safe to retry.
    Purge { names: NameRange },
    /// Creates a new name for a token without the `admin` scope, and charges the name to that token.
    /// Unlike [`Command::Create`], it fails for any name that is in use or retired.
    CreateWithToken {
        token: TokenId,
        sequence: SequenceName,
        settings: Settings,
    },
    /// Sets the time for the later commands of this entry. Only the leader's proposer issues it.
    Clock {
        /// The cluster time.
        unix_ms: u64,
    },
    /// [`Command::Create`] for a time-based sequence.
    CreateTimeBased {
        sequence: SequenceName,
        settings: Settings,
        layout: TimeLayout,
    },
    /// [`Command::Alter`] that also makes the sequence time-based. Unless `changes` sets `max_lease`,
    /// that setting shrinks to fit the layout.
    MakeTimeBased {
        sequence: SequenceName,
        changes: Changes,
        layout: TimeLayout,
        /// Whether the change applies as in [`Command::Widen`].
        widens: bool,
    },
}

impl Command {
    /// Returns whether the command may create the table's first time-based sequence.
    pub(crate) fn sets_layout(&self) -> bool {
        matches!(
            self,
            Self::CreateTimeBased { .. } | Self::MakeTimeBased { .. }
        )
    }

    /// Attaches a token to a lease, so that the lease is rejected if the token is revoked before it
    /// is applied. Returns other commands unchanged.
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

/// An idempotency key and the request that used it, both as hashes (idempotency, I4).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RequestKey {
    /// Identifies the key: a 128-bit BLAKE3 hash of the caller, the operation, the sequence names
    /// and the key's text.
    pub(crate) id: u128,
    /// A 128-bit BLAKE3 hash of the whole request. A different request must not reuse the key.
    pub(crate) request: u128,
}

/// The settings that [`Command::Alter`] changes. A field that is `None` keeps its value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Changes {
    /// Immutable: any value other than the current one is rejected.
    pub(crate) start: Option<u64>,
    /// Immutable: any value other than the current one is rejected.
    pub(crate) increment: Option<u64>,
    /// The new maximum. It must be at or above the mark, and on the same side of 2^53 − 1 as the
    /// old one unless [`Command::Widen`] raises it.
    pub(crate) max_value: Option<u64>,
    /// The number of values to reserve ahead.
    pub(crate) cache: Option<u64>,
    /// The maximum number of values per lease.
    pub(crate) max_lease: Option<RangeCount>,
}

/// A granted range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    pub(crate) range: Range,
    /// How the sequence's values are written in JSON.
    pub(crate) id_form: IdForm,
}

/// The result of applying one command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// The range was granted.
    Granted(Grant),
    /// The sequence exists with the requested settings.
    Created {
        /// False if it already existed.
        fresh: bool,
        /// The sequence's current state.
        sequence: Sequence,
    },
    /// The mark is at or above the requested value.
    Advanced {
        /// The mark before the command.
        previous: Option<u64>,
        /// The mark after the command.
        high: Option<u64>,
        /// How the sequence's values are written in JSON.
        id_form: IdForm,
    },
    /// The command was rejected and changed nothing (I5).
    Refused(Refusal),
    /// The sequence has the requested settings.
    Altered {
        /// The sequence's new state.
        sequence: Sequence,
    },
    /// The sequence is retired.
    Retired {
        /// The sequence's new state.
        sequence: Sequence,
    },
    /// All requested ranges were granted.
    GrantedAll {
        /// One grant per part, in order.
        grants: Vec<Grant>,
    },
    /// One part was rejected, so the whole command changed nothing (I5).
    RefusedAt {
        /// The zero-based index of the rejected part.
        position: u32,
        refusal: Refusal,
    },
    /// The request was already applied under the same idempotency key. Nothing changed.
    Replayed {
        /// The entry that first applied it.
        entry: EntryId,
        /// The original reply.
        reply: KeyedReply,
    },
    /// The result of opening a session.
    Opened {
        /// The origin's session. `None` if this entry already opened one for another origin: an
        /// entry can open only one.
        session: Option<SessionId>,
    },
    /// The node has an id.
    Admitted {
        /// The node's permanent id.
        id: u64,
    },
    /// The results of an import.
    Imported {
        /// One result per part, in order.
        parts: Vec<ImportOutcome>,
    },
    /// The feature level is at least the requested one.
    LevelRaised {
        /// The current level, which may be higher than requested.
        level: FeatureLevel,
    },
    /// A window was reserved.
    Reserved(Reservation),
    /// The token change was applied, or was already in effect.
    TokensChanged,
    /// No restore is pending.
    RestoreFinished {
        /// False if none was pending before.
        changed: bool,
    },
    /// The token's share with its new limit.
    NamesLimited(NameShare),
    /// The range, or its beginning, is purged.
    Purged {
        /// False if the command must be repeated for the rest of the range.
        complete: bool,
    },
    /// The entry has a time.
    ClockSet,
}

/// The reply that is stored for an idempotency key. Rejections are not stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum KeyedReply {
    /// The granted ranges, in the order of the leases.
    Granted(Vec<Grant>),
    /// The result of an advance.
    Advanced {
        /// The mark before the advance.
        previous: Option<u64>,
        /// The mark right after the advance.
        high: Option<u64>,
        /// How the sequence's values are written in JSON.
        id_form: IdForm,
    },
}
