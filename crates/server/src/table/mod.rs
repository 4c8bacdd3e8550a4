//! The deterministic state machine: the table of sequences, its commands and their value types.
//!
//! The store passes each committed log entry to `Table::apply`, which updates the table and returns
//! one outcome per command.
//!
//! This module uses no I/O, clock, randomness or async code, so every replica that applies the same
//! log holds the same state (determinism, I8). Raft, storage and HTTP belong to the layers above.

mod batch;
mod command;
mod import;
mod level;
mod parts;
mod refusal;
mod state;
mod state_hash;
mod window;

pub(crate) use batch::{
    Batch, BatchHash, BatchOutcome, BatchResult, EntryId, EntryOutcome, Origin, SessionId,
};
pub use command::Changes;
pub(crate) use command::{Command, Grant, KeyedReply, Outcome, RequestKey};
pub(crate) use import::{ImportOutcome, ImportPart, ImportParts, ImportPartsError, NamedSettings};
pub use level::FeatureLevel;
pub(crate) use level::UnsupportedLevel;

#[cfg(test)]
pub(crate) use parts::GRANT_PARTS_MAX;
pub(crate) use parts::{
    GrantPart, GrantParts, GrantPartsError, WindowPart, WindowParts, WindowRange,
};

pub(crate) use refusal::{FixedSetting, Refusal, UNAUTHENTICATED};

pub use state::TokenHash;
pub(crate) use state::{
    Credential, KnownNode, NameShare, NodeInfo, Position, RestoreStep, RestoreSteps, Session,
    StoredReply, StoredResult, TableHeader, Token, TokenChange, TokenId, Tokens,
};
pub(crate) use state::{KEY_GRANTS_MAX, KEY_RETENTION_MIN_MS, Reservable};
pub use state::{Sequence, Skip, Table};
pub(crate) use state_hash::StateHash;

pub(crate) use window::{Reservation, Window};

/// Helpers for tests that build and apply batches.
#[cfg(test)]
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
