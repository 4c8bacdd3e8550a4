//! The deterministic state machine: the table of sequences, its commands and their value types.
//!
//! The table is the last step on the path of a lease. The lease arrives as a `Command` in a `Batch`
//! of a committed log entry. The store passes the entry to `Table::apply`, which raises the
//! sequence's high-water mark and returns the `Grant` as the command's `Outcome`. A lease from a
//! cached sequence usually bypasses the table: the leader serves it from a `Window` that it has
//! already reserved here.
//!
//! - `command`, with `parts` and `import`: the commands and their outcomes.
//! - `batch`: batches of commands, and the results of applying them.
//! - `refusal`: the reasons for rejecting a command.
//! - `state`: the `Table` and its contents. `state/apply` executes the commands.
//! - `window`: the reserved ranges of cached sequences.
//! - `level`: feature levels, which determine the commands that the log may contain.
//! - `state_hash`: a hash of the whole table, which detects divergence between replicas.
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
pub(crate) use command::{Changes, Command, Grant, KeyedReply, Outcome, RequestKey};
pub(crate) use import::{ImportOutcome, ImportPart, ImportParts, ImportPartsError, NamedSettings};
pub use level::FeatureLevel;
pub(crate) use level::UnsupportedLevel;
pub(crate) use parts::GRANT_PARTS_MAX;
pub(crate) use parts::{
    GrantPart, GrantParts, GrantPartsError, WindowPart, WindowParts, WindowRange,
};
pub(crate) use refusal::{FixedSetting, Refusal, TimeRefusal, UNAUTHENTICATED};
pub(crate) use state::{
    Credential, KEY_GRANTS_MAX, KEY_RETENTION_MIN_MS, KnownNode, NameMap, NameRange, NameShare,
    NodeInfo, Position, RESULTS_MAX, RedoError, Reservable, RestoreStep, RestoreSteps, Session,
    StoredReply, StoredResult, TableHeader, Token, TokenChange, TokenId, Tokens,
};
pub use state::{MergeConflicts, Sequence, Skip, Table, TokenHash};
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
