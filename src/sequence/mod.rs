//! The deterministic state machine: the table of sequences, its commands and their value types.
//!
//! The store passes each committed log entry to `Table::apply`, which updates the table and returns
//! one outcome per command.
//!
//! This module uses no I/O, clock, randomness or async code, so every replica that applies the same
//! log holds the same state (determinism, I8). Raft, storage and HTTP belong to the layers above.

#[cfg(feature = "server")]
mod batch;
#[cfg(feature = "server")]
mod command;
#[cfg(feature = "server")]
mod import;
#[cfg(feature = "server")]
mod level;
mod name;
#[cfg(feature = "server")]
mod parts;
mod range;
#[cfg(feature = "server")]
mod refusal;
mod settings;
#[cfg(feature = "server")]
mod state_hash;
#[cfg(feature = "server")]
mod table;
mod token;
#[cfg(feature = "server")]
mod window;

#[cfg(feature = "server")]
pub(crate) use batch::{
    Batch, BatchHash, BatchOutcome, BatchResult, EntryId, EntryOutcome, Origin, SessionId,
};
#[cfg(feature = "server")]
pub(crate) use command::{Changes, Command, Grant, KeyedReply, Outcome, RequestKey};
#[cfg(feature = "server")]
pub(crate) use import::{ImportOutcome, ImportPart, ImportParts, ImportPartsError, NamedSettings};
#[cfg(feature = "server")]
pub(crate) use level::{FeatureLevel, UnsupportedLevel};
#[cfg(all(test, feature = "server"))]
pub(crate) use name::comparisons;
pub use name::{NAME_LENGTH_MAX, NameError, SequenceName};
#[cfg(all(test, feature = "server"))]
pub(crate) use parts::GRANT_PARTS_MAX;
#[cfg(feature = "server")]
pub(crate) use parts::{
    GrantPart, GrantParts, GrantPartsError, WindowPart, WindowParts, WindowRange,
};
pub use range::{Range, RangeCount, RangeError};
#[cfg(feature = "server")]
pub(crate) use refusal::{FixedSetting, Refusal, UNAUTHENTICATED};
pub use settings::{IdForm, NUMBER_SAFE_MAX, Settings, SettingsError};
#[cfg(feature = "server")]
pub(crate) use state_hash::StateHash;
#[cfg(feature = "server")]
pub(crate) use table::{
    Credential, KnownNode, NameShare, NodeInfo, Position, RestoreStep, RestoreSteps, Sequence,
    Session, Skip, StoredReply, StoredResult, Table, TableHeader, Token, TokenChange, TokenHash,
    TokenId, Tokens,
};
#[cfg(feature = "server")]
pub(crate) use table::{KEY_GRANTS_MAX, KEY_RETENTION_MIN_MS, Reservable};
pub use token::{Scope, ScopeError, Scopes, ScopesError, TokenLimits, TokenName, TokenNameError};
#[cfg(feature = "server")]
pub(crate) use window::{Reservation, Window};

/// The maximum number of sequences in one import. With the longest names they fill half a batch and
/// fit in one request body.
pub const IMPORT_PARTS_MAX: usize = 128;

/// Helpers for tests that build and apply batches.
#[cfg(all(test, feature = "server"))]
pub(crate) mod testing {
    use super::{
        Batch, BatchHash, BatchOutcome, Command, EntryId, EntryOutcome, Outcome, Position,
        SessionId,
    };

    /// Returns the position of the entry at this index, in term 1 and with no elapsed time.
    pub(crate) fn at(index: u64) -> Position {
        Position {
            entry: EntryId { term: 1, index },
            elapsed_ms: 0,
        }
    }

    /// Returns the command outcomes of each batch. A stale batch has none.
    pub(crate) fn outcomes(applied: EntryOutcome) -> Vec<Vec<Outcome>> {
        let outcomes = |batch| match batch {
            BatchOutcome::Applied(result) => result.outcomes,
            BatchOutcome::Stale => Vec::new(),
        };
        applied.batches.into_iter().map(outcomes).collect()
    }

    /// Builds a batch without a session.
    pub(crate) fn batch(commands: Vec<Command>) -> Batch {
        Batch {
            session: SessionId::NONE,
            number: 1,
            ack: 0,
            hash: BatchHash([0; 16]),
            commands,
        }
    }
}
