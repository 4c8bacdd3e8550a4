//! Batches of commands, and the results of applying them.
//!
//! A node's batcher collects commands into a [`Batch`] and sends it to the leader, which proposes
//! one or more batches as a log entry. Applying the entry yields an [`EntryOutcome`], whose parts
//! travel back to the batchers.
//!
//! These types are stored and sent with a positional codec: changing the order or type of a field
//! or variant changes the format.

use serde::{Deserialize, Serialize};

use super::{Command, Outcome};

/// The id of a session: the log index of the entry that opened it, or 0 for no session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct SessionId(u64);

impl SessionId {
    /// No session. Such a batch is not deduplicated: it is applied each time it is committed.
    pub(crate) const NONE: Self = Self(0);

    /// Returns the id of the session opened by the entry at this index.
    pub(crate) fn opened_at(index: u64) -> Self {
        Self(index)
    }

    /// Returns the id as a number, for the state hash.
    pub(super) fn get(self) -> u64 {
        self.0
    }
}

/// The owner of a session: one process of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) node: u64,
    /// A random value that each process picks at startup.
    pub(crate) nonce: u128,
}

/// The id of a log entry: its index, and the term in which it was proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryId {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// The BLAKE3 hash of a batch's encoded commands, truncated to 128 bits. It detects a batch number
/// that is reused for different commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct BatchHash(pub(crate) [u8; 16]);

/// The commands that one node sends to the leader together. Once a batch may have been appended to
/// the log, its bytes must not change, so that it can be retried safely.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Batch {
    /// The session to which `number` and `ack` refer (Raft dissertation §6.3).
    pub(crate) session: SessionId,
    /// Increases by one with each batch of the session.
    pub(crate) number: u64,
    /// The origin waits for no batch up to this number, so their results can be discarded.
    pub(crate) ack: u64,
    /// Detects the reuse of `number` for different commands.
    pub(crate) hash: BatchHash,
    /// Applied in order. Each command succeeds or is rejected independently.
    pub(crate) commands: Vec<Command>,
}

impl Batch {
    /// Returns the batch that sets the time of its entry.
    pub(crate) fn clock(unix_ms: u64) -> Self {
        Self::without_session(Command::Clock { unix_ms })
    }

    /// Returns a batch that is applied each time it is proposed.
    pub(crate) fn without_session(command: Command) -> Self {
        Self {
            session: SessionId::NONE,
            number: 0,
            ack: 0,
            hash: BatchHash([0; 16]),
            commands: vec![command],
        }
    }
}

/// The outcome of one batch of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BatchOutcome {
    /// The batch was applied, by this entry or by an earlier one.
    Applied(BatchResult),
    /// This entry did not apply the batch, because its session has ended or its origin no longer
    /// waits for it.
    Stale,
}

/// The result of an applied batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BatchResult {
    /// The entry that applied the batch.
    pub(crate) entry: EntryId,
    /// One outcome per command, in order.
    pub(crate) outcomes: Vec<Outcome>,
}

/// The result of applying one log entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct EntryOutcome {
    /// One outcome per batch of the entry, in order.
    pub(crate) batches: Vec<BatchOutcome>,
}
