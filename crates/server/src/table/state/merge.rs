//! Merges the tables of several backups for a restore.
//!
//! After a rollback, backups can hold different histories, and the longest need not be the intact
//! one. The rule is that nothing which one backup has used up becomes usable again: no id, no purged
//! name and no secret. Merging a table with its own earlier states changes nothing.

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
        let tables = || [self].into_iter().chain(others.iter().copied());
        let mut merged = Self::with_header(self.header);
        for table in tables() {
            merged.header.level = merged.header.level.max(table.header.level);
            for (from, before) in table.purged_ranges() {
                merged.forbid(from.clone(), before.clone());
            }
        }
        let mut conflicts = MergeConflicts::default();
        for (name, mut sequence) in tables().flat_map(Self::iter) {
            let kept = merged.get(name);
            let is_purged = merged.is_purged(name);
            let definition = |found: &Sequence| (found.settings, found.time, found.retired);
            let differs = |kept| definition(kept) != definition(&sequence);
            if kept.as_ref().is_some_and(differs) || (is_purged && self.get(name).is_some()) {
                conflicts.differing_sequences.insert(name.clone());
            }
            // The settings that granted the highest ids are the ones that can continue above them.
            if !is_purged && kept.is_none_or(|kept| kept.high < sequence.high) {
                if self.get(name).is_none() {
                    let steps = self.restore_steps.for_name(name);
                    sequence.high = sequence.high.max(sequence.redo(steps, None, 0));
                }
                merged.restore(name.clone(), sequence);
            }
        }
        for step in self.restore_steps.pending() {
            merged.push_restore_step(None, *step);
        }
        tables().for_each(|table| merged.merge_floors(table));

        // Only the table with the most token changes can have a secret that all others allow.
        let latest = tables().rev().max_by_key(|table| table.tokens.changes());
        let latest = latest.unwrap_or(self);
        let changes = latest.tokens.changes();
        merged.restore_tokens(changes, []);
        for (name, token) in latest.tokens.iter() {
            if tables().all(|table| allows(&table.tokens, name, token)) {
                merged.restore_tokens(changes, [(name.clone(), token.clone())]);
                merged.set_name_share(name, latest.name_shares.get(name).copied());
            }
        }
        for (name, token) in self.tokens.iter().chain(latest.tokens.iter()) {
            if merged.tokens.get(name).map(|kept| &kept.credential) != Some(&token.credential) {
                conflicts.revoked_tokens.insert(name.clone());
            }
        }
        (merged, conflicts)
    }

    /// Keeps the floors that earlier restores left in `other` for names that it lacks.
    fn merge_floors(&mut self, other: &Self) {
        for name in other.restore_steps.names() {
            let floor = |table: &Self| {
                let steps = table.restore_steps.for_name(name).iter();
                steps.filter_map(|step| step.floor).max()
            };
            if let Some(mut sequence) = self.get(name) {
                sequence.high = sequence.high.max(floor(other));
                self.restore(name.clone(), sequence);
            } else if !self.is_purged(name) && floor(self) < floor(other) {
                for step in other.restore_steps.for_name(name) {
                    self.push_restore_step(Some(name), *step);
                }
            }
        }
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
