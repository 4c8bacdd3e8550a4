//! The table: the state that Raft replicates. It holds the sequences, windows, sessions,
//! idempotency keys, nodes and tokens.
//!
//! The store's state machine calls [`Table::apply`] with the batches of each committed entry, in
//! log order. The outcomes go back through the leader's proposer to the nodes that sent the
//! batches, and from there to the clients. The table lives in memory, and is recovered from a
//! snapshot and the log.
//!
//! Invariants:
//!
//! - Every replica computes the same outcomes and the same next state from an entry (determinism,
//!   I8).
//! - A sequence's high-water mark only rises, so values are granted at most once and in increasing
//!   order (uniqueness, I1; ordering, I2).
//! - A sequence is removed only together with forbidding its name, so it never restarts (I1).
//! - A rejected command changes nothing (I5).

mod apply;
mod column;
mod coverage;
mod excerpt;
mod key_queue;
mod keys;
mod merge;
mod name_map;
mod name_shares;
mod nodes;
mod preview;
mod purge;
mod restore_steps;
mod sequence;
mod sequence_format;
mod sequences;
mod sessions;
mod staged_grants;
#[cfg(test)]
mod tests;
mod time;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use highwater_common::sequence::{SequenceName, TokenName};
use imbl::{OrdMap, OrdSet};

use super::state_hash::{Part, PartsSum, StateHash};
use super::{
    Batch, Command, EntryId, EntryOutcome, FeatureLevel, Outcome, Refusal, SessionId, Window,
    WindowParts,
};
#[cfg(test)]
use crate::injected_bugs::Bug;

pub(crate) use keys::{
    GRANTS_MAX as KEY_GRANTS_MAX, Keys, RETENTION_MIN_MS as KEY_RETENTION_MIN_MS, StoredReply,
};
pub use merge::MergeConflicts;
pub(crate) use name_map::NameMap;
pub(crate) use name_shares::NameShare;
pub(crate) use nodes::{KnownNode, NodeInfo};
pub(crate) use preview::Reservable;
pub(crate) use purge::NameRange;
pub use restore_steps::Skip;
pub(crate) use restore_steps::{RedoError, RestoreStep, RestoreSteps};
pub use sequence::Sequence;
pub(crate) use sessions::{RESULTS_MAX, Session, Sessions, StoredResult};
pub use tokens::TokenHash;
pub(crate) use tokens::{Credential, Token, TokenChange, TokenId, Tokens};

use apply::EntryApplier;
use nodes::Nodes;
use sequences::Sequences;

/// The maximum number of sequences, including retired ones. Each takes a few hundred bytes on every
/// node, and clients' typos must not grow memory without limit (bounded resources, I9).
/// Test: `full_table_rejects_new_names_and_counts_retired_ones`.
pub(crate) const SEQUENCES_MAX: usize = 1_000_000;

/// The most that one entry can advance state time, in milliseconds.
/// Test: `state_time_sums_capped_steps`.
const STATE_TIME_STEP_MAX_MS: u32 = 60_000;

/// The position of an entry in the log and in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) entry: EntryId,
    /// The time since the previous proposal, by the proposing leader's monotonic clock. It is 0 for
    /// a leader's first proposal.
    pub(crate) elapsed_ms: u32,
}

/// The table's global fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableHeader {
    /// The generation of the cluster's history. A restore increases it.
    pub epoch: u64,
    /// State time: the sum of the elapsed times of all entries. It is used only for expiry and is
    /// not a wall clock.
    pub(crate) state_time_ms: u64,
    /// Determines which commands the log may contain. It never decreases.
    pub(crate) level: FeatureLevel,
}

impl Default for TableHeader {
    fn default() -> Self {
        Self {
            epoch: 1,
            state_time_ms: 0,
            level: FeatureLevel::FIRST,
        }
    }
}

/// The replicated state. Cloning is cheap, because a clone shares structure with the original.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Table {
    header: TableHeader,
    sequences: Sequences,
    /// The names of the cached sequences. Every lease checks this set, and it is usually much
    /// smaller, and so faster to search, than `sequences`.
    cached: OrdSet<SequenceName>,
    /// The number of time-based sequences that are not retired.
    time_based: usize,
    /// The open windows. A sequence has one while its latest command is a reservation.
    windows: OrdMap<SequenceName, Window>,
    sessions: Sessions,
    keys: Keys,
    nodes: Nodes,
    tokens: Tokens,
    name_shares: OrdMap<TokenName, NameShare>,
    restore_steps: RestoreSteps,
    /// The purged ranges, each from its first name to the first name after it. They neither overlap
    /// nor touch, and hold no sequence.
    purged: OrdMap<SequenceName, SequenceName>,
    /// The sum of the hashes of all parts above, updated with each entry.
    sum: PartsSum,
}

impl Table {
    /// Applies the batches of one entry in order, skipping those that their session has already
    /// applied. Each command succeeds or is rejected independently.
    pub(crate) fn apply(&mut self, position: Position, batches: &[Batch]) -> EntryOutcome {
        let step = u64::from(position.elapsed_ms.min(STATE_TIME_STEP_MAX_MS));
        self.header.state_time_ms = self.header.state_time_ms.saturating_add(step);
        #[cfg(test)]
        if Bug::StateTimeFromClock.is_injected() {
            let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
            self.header.state_time_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        }
        self.keys.expire(self.header.state_time_ms, &mut self.sum);
        let commands = batches.iter().flat_map(|batch| &batch.commands);
        self.sequences.prefetch(commands);
        let mut applying = EntryApplier::new(self, position.entry);
        #[cfg(test)]
        if Bug::HashOrder.is_injected() {
            return applying.apply_in_hash_order(batches);
        }
        let outcomes = batches.iter().map(|batch| applying.apply_batch(batch));
        let batches = outcomes.collect();
        applying.flush();
        EntryOutcome { batches }
    }

    /// Returns the outcome that the command would have at the time `unix_ms`, without changing the
    /// table.
    pub(crate) fn dry_run(&self, command: &Command, unix_ms: u64) -> Outcome {
        let mut copy = self.clone();
        let mut applier = EntryApplier::new(&mut copy, EntryId { term: 0, index: 0 });
        applier.apply_command(&Command::Clock { unix_ms });
        applier.apply_command(command)
    }

    /// Returns the hash of the whole table. It is equal on all nodes that have applied the same
    /// entries (determinism, I8).
    pub(crate) fn state_hash(&self) -> StateHash {
        self.sum.finish(self.header, self.nodes.next())
    }

    pub fn header(&self) -> TableHeader {
        self.header
    }

    /// Returns whether the cluster was not restored and has applied no command. In every release, a
    /// node opens a session before it reports ready or submits any other command.
    pub(crate) fn is_new(&self) -> bool {
        self.header == TableHeader::default() && self.sessions.len() == 0
    }

    /// Returns the sequence with this name.
    pub fn get(&self, name: &SequenceName) -> Option<Sequence> {
        self.sequences.get(name)
    }

    /// Returns whether the sequence exists, is not retired and has a cache.
    pub(crate) fn is_cached(&self, name: &SequenceName) -> bool {
        self.cached.contains(name)
    }

    /// Returns whether any active sequence is time-based.
    pub(crate) fn needs_clock(&self) -> bool {
        self.time_based > 0
    }

    /// Iterates over all sequences in name order.
    pub fn iter(&self) -> impl Iterator<Item = (&SequenceName, Sequence)> {
        self.sequences.iter()
    }

    /// Computes a value for each sequence, in name order. The result shares the memory of the names.
    pub(crate) fn map<T: Clone + Default>(
        &self,
        convert: impl FnMut(&SequenceName, Sequence) -> T,
    ) -> NameMap<T> {
        self.sequences.map(convert)
    }

    /// Returns the number of sequences, including retired ones.
    #[expect(
        clippy::len_without_is_empty,
        reason = "a table without sequences still has other state"
    )]
    pub fn len(&self) -> usize {
        self.sequences.len()
    }

    /// Returns the names that were added since the table had `len` sequences. It omits one of them
    /// for each sequence that was purged since then.
    pub(crate) fn names_added_since(&self, len: usize) -> impl Iterator<Item = &SequenceName> {
        self.sequences.names_from_row(len)
    }

    /// Creates an empty table, to be filled from a snapshot.
    pub(crate) fn with_header(header: TableHeader) -> Self {
        Self {
            header,
            ..Self::default()
        }
    }

    /// Copies sequences, purged ranges, tokens, name shares, restore steps and the feature level into
    /// a new epoch. Drops sessions, windows, nodes and idempotency keys.
    pub(crate) fn restored(&self, epoch: u64) -> Self {
        let header = TableHeader {
            epoch,
            level: self.header.level,
            ..TableHeader::default()
        };
        let mut restored = Self {
            sequences: self.sequences.clone(),
            ..Self::with_header(header)
        };
        for (name, sequence) in self.iter() {
            restored.update_derived_state(name, None, Some(&sequence));
        }
        let tokens = self.tokens.iter();
        let tokens = tokens.map(|(name, token)| (name.clone(), token.clone()));
        restored.restore_tokens(self.tokens.changes(), tokens);
        for (token, share) in self.name_shares() {
            restored.set_name_share(token, Some(*share));
        }
        for (name, step) in self.restore_steps.iter() {
            restored.push_restore_step(name, step);
        }
        for (from, before) in self.purged_ranges() {
            restored.forbid(from.clone(), before.clone());
        }
        restored
    }

    /// Iterates over all windows in name order.
    pub(crate) fn windows(&self) -> impl ExactSizeIterator<Item = (&SequenceName, &Window)> {
        self.windows.iter()
    }

    /// Returns whether the sequence has a window from which a command may grant values.
    pub(crate) fn has_window(&self, name: &SequenceName) -> bool {
        self.windows.contains_key(name)
    }

    /// Sets or removes the window of a sequence.
    pub(crate) fn set_window(&mut self, name: &SequenceName, window: Option<Window>) {
        let before = match window {
            Some(window) => {
                self.sum.add(Part::Window(name, &window));
                self.windows.insert(name.clone(), window)
            }
            None => self.windows.remove(name),
        };
        if let Some(before) = before {
            self.sum.remove(Part::Window(name, &before));
        }
    }

    /// Inserts a sequence from a snapshot.
    pub fn restore(&mut self, name: SequenceName, sequence: Sequence) {
        let before = self.sequences.insert(name.clone(), sequence.clone());
        self.update_derived_state(&name, before.as_ref(), Some(&sequence));
    }

    /// Updates the state hash, the cached names and the number of time-based sequences after a sequence
    /// has changed.
    fn update_derived_state(
        &mut self,
        name: &SequenceName,
        before: Option<&Sequence>,
        now: Option<&Sequence>,
    ) {
        if let Some(before) = before {
            self.sum.remove(Part::Sequence(name, before));
            self.time_based -= usize::from(before.is_time_based());
            if before.is_cached() {
                self.cached.remove(name);
            }
        }
        if let Some(now) = now {
            self.sum.add(Part::Sequence(name, now));
            self.time_based += usize::from(now.is_time_based());
            if now.is_cached() {
                self.cached.insert(name.clone());
            }
        }
    }

    /// Returns the memory address of the first page of marks.
    #[cfg(test)]
    pub(crate) fn address_of_marks(&self) -> usize {
        self.sequences.address_of_marks()
    }

    /// Removes all sessions.
    #[cfg(test)]
    pub(crate) fn clear_sessions(&mut self) {
        self.sessions.retain_nodes(|_| false, &mut self.sum);
    }

    pub(crate) fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Inserts a session from a snapshot.
    pub(crate) fn restore_session(&mut self, id: SessionId, session: Session) {
        self.sessions.restore(id, session, &mut self.sum);
    }

    /// Returns the idempotency keys.
    pub(crate) fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Inserts an idempotency key from a snapshot.
    pub(crate) fn restore_key(&mut self, stored: StoredReply) {
        self.keys.restore(stored, &mut self.sum);
    }

    pub(crate) fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    /// Loads the nodes and the next node id from a snapshot.
    pub(crate) fn restore_nodes(
        &mut self,
        next: u64,
        nodes: impl IntoIterator<Item = (u64, KnownNode)>,
    ) {
        self.nodes.restore(next, nodes, &mut self.sum);
    }

    pub(crate) fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    /// Loads the tokens and their change count from a snapshot.
    pub(crate) fn restore_tokens(
        &mut self,
        changes: u64,
        tokens: impl IntoIterator<Item = (TokenName, Token)>,
    ) {
        self.tokens.restore(changes, tokens, &mut self.sum);
    }

    /// Applies a committed membership, and removes the sessions of nodes that are not in it.
    pub(crate) fn set_members(&mut self, members: BTreeMap<u64, NodeInfo>) {
        let is_member = |node| members.contains_key(&node);
        self.sessions.retain_nodes(is_member, &mut self.sum);
        self.nodes.set_members(&members, &mut self.sum);
    }

    /// Iterates in name order over the sequences whose names start with `prefix` and sort after
    /// `after`.
    pub(crate) fn page(
        &self,
        prefix: Option<&SequenceName>,
        after: Option<&SequenceName>,
    ) -> impl Iterator<Item = (&SequenceName, Sequence)> {
        let prefix_text = prefix.map_or("", SequenceName::as_str);
        let from = match (prefix, after) {
            (Some(prefix), Some(after)) if after < prefix => Bound::Included(prefix),
            (_, Some(after)) => Bound::Excluded(after),
            (Some(prefix), None) => Bound::Included(prefix),
            (None, None) => Bound::Unbounded,
        };
        self.sequences
            .iter_from(from)
            .take_while(move |(name, _)| name.as_str().starts_with(prefix_text))
    }

    /// Counts the distinct names in these leases that do not exist and could be created.
    pub(crate) fn missing_names(&self, parts: &WindowParts) -> usize {
        let names = parts.iter().map(|part| &part.part.sequence);
        let missing: BTreeSet<_> = names.filter(|name| self.is_unused(name)).collect();
        missing.len()
    }

    /// Checks that one more sequence fits, in addition to `staged` others that are about to be
    /// inserted.
    fn check_capacity(&self, staged: usize) -> Result<(), Refusal> {
        if self.len() + staged < SEQUENCES_MAX {
            Ok(())
        } else {
            Err(Refusal::TooManySequences {
                limit: SEQUENCES_MAX as u64,
            })
        }
    }
}
