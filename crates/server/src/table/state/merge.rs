//! Merges the tables of several backups for a restore.
//!
//! After a rollback, backups can hold different histories, and the longest need not be the intact
//! one. The rule is that nothing which one backup has used up becomes usable again: no id, no purged
//! name and no secret. Merging a table with its own earlier states changes nothing.
//!
//! "Several backups" in `docs/reference/recovery.md` has the rules.

use std::collections::BTreeSet;

use highwater_common::sequence::{SequenceName, TokenName};
use serde::Serialize;

use super::{Sequence, Table, Token, Tokens};

/// The results of a merge that the operator must check.
#[derive(Debug, Clone, Default, Serialize)]
pub struct MergeConflicts {
    /// Sequences whose settings or retirement differ, or that only a less recent backup has purged.
    pub differing_sequences: BTreeSet<SequenceName>,
    /// Tokens whose secret is not restored, because another backup may have revoked or rotated it.
    pub revoked_tokens: BTreeSet<TokenName>,
}

impl Table {
    /// Merges this table with less recent ones, which are ordered from the most recent.
    pub fn merge(&self, others: &[&Self]) -> (Self, MergeConflicts) {
        let mut tables = vec![self];
        tables.extend_from_slice(others);
        let mut merged = Self::with_header(self.header);
        for table in &tables {
            merged.header.level = merged.header.level.max(table.header.level);
            // A name that any backup has purged stays purged.
            for (from, before) in table.purged_ranges() {
                merged.forbid(from.clone(), before.clone());
            }
        }
        let differing_sequences = merged.merge_sequences(self, &tables);
        for step in self.restore_steps.pending() {
            merged.push_restore_step(None, *step);
        }
        for table in &tables {
            merged.merge_floors(table);
        }
        let revoked_tokens = merged.merge_tokens(self, &tables);
        let conflicts = MergeConflicts {
            differing_sequences,
            revoked_tokens,
        };
        (merged, conflicts)
    }

    /// Adds every sequence with its highest mark, and returns the names about which the tables
    /// differ. `newest` is the first of `tables`.
    fn merge_sequences(&mut self, newest: &Self, tables: &[&Self]) -> BTreeSet<SequenceName> {
        let definition = |found: &Sequence| (found.settings, found.time, found.retired);
        let mut differing = BTreeSet::new();
        for (name, mut sequence) in tables.iter().flat_map(|table| table.iter()) {
            if self.is_purged(name) {
                // The purge is from a less recent backup, so the operator may not expect it.
                if newest.get(name).is_some() {
                    differing.insert(name.clone());
                }
                continue;
            }
            if let Some(kept) = self.get(name) {
                if definition(&kept) != definition(&sequence) {
                    differing.insert(name.clone());
                }
                // The settings that granted the highest ids are the ones that can continue above
                // them. Among equal marks, the most recent backup takes precedence. `None`, which
                // is no mark, is below every value.
                if sequence.high <= kept.high {
                    continue;
                }
            }
            // Once the name exists, the restore steps of the newest table no longer apply to it.
            if newest.get(name).is_none() {
                let steps = newest.restore_steps.for_name(name);
                sequence.raise_to_floor(sequence.redo(steps, None, 0));
            }
            self.restore(name.clone(), sequence);
        }
        differing
    }

    /// Keeps the floors that earlier restores left in `other` for names that it lacks.
    fn merge_floors(&mut self, other: &Self) {
        for name in other.restore_steps.names() {
            // A table without a floor gives `None`, which is below every value.
            let floor = |table: &Self| {
                let steps = table.restore_steps.for_name(name).iter();
                steps.filter_map(|step| step.floor).max()
            };
            if let Some(mut sequence) = self.get(name) {
                sequence.raise_to_floor(floor(other));
                self.restore(name.clone(), sequence);
            } else if !self.is_purged(name) && floor(self) < floor(other) {
                for step in other.restore_steps.for_name(name) {
                    self.push_restore_step(Some(name), *step);
                }
            }
        }
    }

    /// Adds the tokens that no table may have revoked or rotated, and returns the names of those
    /// that are left out. `newest` is the first of `tables`.
    fn merge_tokens(&mut self, newest: &Self, tables: &[&Self]) -> BTreeSet<TokenName> {
        // Only the table with the most token changes can have a secret that all others allow. The
        // reversal selects the most recent one among equals.
        let oldest_first = tables.iter().copied().rev();
        let most_changed = oldest_first.max_by_key(|table| table.tokens.changes());
        let most_changed = most_changed.unwrap_or(newest);
        let changes = most_changed.tokens.changes();
        self.restore_tokens(changes, []);
        for (name, token) in most_changed.tokens.iter() {
            if tables
                .iter()
                .all(|table| allows(&table.tokens, name, token))
            {
                self.restore_tokens(changes, [(name.clone(), token.clone())]);
                self.set_name_share(name, most_changed.name_shares.get(name).copied());
            }
        }

        let mut left_out = BTreeSet::new();
        for (name, token) in newest.tokens.iter().chain(most_changed.tokens.iter()) {
            if self.tokens.get(name).map(|kept| &kept.credential) != Some(&token.credential) {
                left_out.insert(name.clone());
            }
        }
        left_out
    }
}

/// Returns whether `tokens` cannot have revoked or rotated a token of another table.
///
/// A revocation leaves no record, but a secret's id is the number of the change that created it. A
/// table with that many changes and without the secret has removed it, or has another history.
fn allows(tokens: &Tokens, name: &TokenName, token: &Token) -> bool {
    let current = tokens.get(name).map(|found| found.credential.hash);
    let known = (token.credentials()).find(|secret| secret.id.get() <= tokens.changes());
    known.is_none_or(|secret| current == Some(secret.hash))
}
