//! Decodes committed log entries and applies them to the replicated state.
//!
//! The state machine passes each committed entry here. Its batches go to `Table::apply`, which
//! grants the ranges and returns the outcomes for the proposer. The result depends only on the
//! previous state and the entry, so it is the same on every node and during salvage (I8,
//! determinism).

use std::collections::BTreeSet;
use std::io;

use highwater_common::sequence::SequenceName;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;

use crate::codec;
use crate::store::snapshot::format::State;
use crate::store::snapshot::header::node_infos;
use crate::table::{Batch, Command, EntryId, EntryOutcome, NameRange, Position, Table};
use crate::types::{BATCH_BYTES_MAX, Entry, LogId, Membership, Proposal, StoredMembership};

/// A log entry with its batches decoded. Decoding happens before the table's write lock is taken,
/// so readers are blocked only while the entry is applied.
pub(crate) struct DecodedEntry {
    log_id: LogId,
    decoded: DecodedPayload,
}

enum DecodedPayload {
    Blank,
    Batches(Position, Vec<Batch>),
    Membership(Membership),
}

impl TryFrom<Entry> for DecodedEntry {
    type Error = io::Error;

    fn try_from(entry: Entry) -> io::Result<Self> {
        let log_id = entry.log_id();
        let decoded = match entry.payload {
            EntryPayload::Blank => DecodedPayload::Blank,
            EntryPayload::Normal(proposal) => {
                let position = Position {
                    entry: EntryId {
                        term: log_id.committed_leader_id().term,
                        index: log_id.index(),
                    },
                    elapsed_ms: proposal.elapsed_ms,
                };
                DecodedPayload::Batches(position, batches(log_id, &proposal)?)
            }
            EntryPayload::Membership(membership) => DecodedPayload::Membership(membership),
        };
        Ok(Self { log_id, decoded })
    }
}

fn batches(log_id: LogId, proposal: &Proposal) -> io::Result<Vec<Batch>> {
    let batches = proposal
        .batches
        .iter()
        .map(|bytes| codec::decode::<Batch, BATCH_BYTES_MAX>(bytes));
    batches.collect::<Result<_, _>>().map_err(|error| {
        let text = format!("entry {log_id} contains an invalid batch: {error}");
        io::Error::new(io::ErrorKind::InvalidData, text)
    })
}

impl DecodedEntry {
    /// Returns whether applying this entry may change the feature level.
    pub(super) fn may_raise_level(&self) -> bool {
        self.commands()
            .any(|command| matches!(command, Command::RaiseLevel { .. }))
    }

    /// Returns whether this entry may change the tokens.
    pub(in crate::store) fn changes_tokens(&self) -> bool {
        self.commands()
            .any(|command| matches!(command, Command::Token(_)))
    }

    /// Returns the sequences whose high-water mark this entry may raise without granting the
    /// values.
    pub(super) fn skipping_sequences(&self, table: &Table) -> BTreeSet<SequenceName> {
        let mut names = BTreeSet::new();
        let is_restored = !table.restore_steps().is_empty();
        for command in self.commands() {
            // A restore advances the sequences that this command creates. That does not count
            // toward their usage rate.
            if is_restored {
                command.for_each_closed_window(|name| {
                    if table.get(name).is_none_or(|sequence| sequence.retired) {
                        names.insert(name.clone());
                    }
                });
            }
            match command {
                Command::Advance { sequence, .. } | Command::AdvanceKeyed { sequence, .. } => {
                    names.insert(sequence.clone());
                }
                Command::Alter { sequence, .. } | Command::Widen { sequence, .. }
                    if is_restored =>
                {
                    names.insert(sequence.clone());
                }
                Command::Import { parts } => {
                    names.extend(parts.iter().map(|part| part.sequence.clone()));
                }
                _ => {}
            }
        }
        names
    }

    /// Returns the ranges that this entry may purge.
    pub(super) fn purges(&self) -> Vec<NameRange> {
        let purges = self.commands().filter_map(|command| match command {
            Command::Purge { names } => Some(names.clone()),
            _ => None,
        });
        purges.collect()
    }

    fn commands(&self) -> impl Iterator<Item = &Command> {
        let batches = match &self.decoded {
            DecodedPayload::Batches(_, batches) => &batches[..],
            DecodedPayload::Blank | DecodedPayload::Membership(_) => &[],
        };
        batches.iter().flat_map(|batch| &batch.commands)
    }
}

impl State {
    /// Applies the next entry. Fails if its index is not above the last applied index.
    pub(crate) fn apply(
        &mut self,
        DecodedEntry { log_id, decoded }: DecodedEntry,
    ) -> io::Result<EntryOutcome> {
        // Applying an entry twice would grant values that no other node grants (I8, determinism).
        if let Some(last) = self.meta.last_log_id
            && log_id.index() <= last.index()
        {
            return Err(io::Error::other(format!(
                "I8: entry {log_id} is out of order; the last applied entry is {last}"
            )));
        }
        let applied = match decoded {
            DecodedPayload::Blank => EntryOutcome::default(),
            DecodedPayload::Batches(position, batches) => self.table.apply(position, &batches),
            DecodedPayload::Membership(membership) => {
                self.table.set_members(node_infos(&membership));
                self.meta.last_membership = StoredMembership::new(Some(log_id), membership);
                EntryOutcome::default()
            }
        };
        self.meta.last_log_id = Some(log_id);
        Ok(applied)
    }
}
