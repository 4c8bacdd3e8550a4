//! Applies one log entry to the table.
//!
//! [`Table::apply`] passes each batch of the entry to an [`EntryApplier`]. The applier uses the
//! batch's session to skip duplicates, executes the commands in order, and returns their outcomes.
//! It also replays the stored reply for a known idempotency key, closes the windows of changed
//! sequences, and keeps the state hash current.

#[cfg(test)]
use std::collections::BTreeMap;
#[cfg(test)]
use std::hash::{BuildHasher, RandomState};

use highwater_common::sequence::{RangeCount, SequenceName, Settings, TimeLayout, TokenName};

use super::Table;
use super::purge::PURGED_PER_ENTRY_MAX;
use super::sequence::{Advance, Sequence};
use super::sessions::BatchAction;
use super::staged_grants::StagedGrants;
#[cfg(test)]
use crate::table::EntryOutcome;
use crate::table::{
    Batch, BatchOutcome, BatchResult, Changes, Command, EntryId, FeatureLevel, GrantPart,
    ImportOutcome, ImportPart, KeyedReply, NameShare, NodeInfo, Origin, Outcome, Refusal,
    RequestKey, SessionId, TimeRefusal, TokenChange, TokenId, Window, WindowParts, WindowRange,
};

/// The state of applying one entry.
pub(super) struct EntryApplier<'table> {
    table: &'table mut Table,
    entry: EntryId,
    /// The time from the entry's [`Command::Clock`].
    now: Option<u64>,
    /// The most recently changed sequence. Deferring its hash update lets consecutive grants of one
    /// sequence share a single update.
    pending: Option<PendingChange>,
    /// The number of names that the purges of this entry may still remove.
    purge_budget: usize,
}

/// A changed sequence whose hash update is pending.
struct PendingChange {
    name: SequenceName,
    /// The state before the first change, or `None` if the sequence is new.
    before: Option<Sequence>,
    after: Sequence,
}

impl<'table> EntryApplier<'table> {
    pub(super) fn new(table: &'table mut Table, entry: EntryId) -> Self {
        Self {
            table,
            entry,
            now: None,
            pending: None,
            purge_budget: PURGED_PER_ENTRY_MAX,
        }
    }

    /// Applies the pending change to the state hash and the set of cached names. Must be called at
    /// the end of the entry.
    pub(super) fn flush(&mut self) {
        if let Some(PendingChange {
            name,
            before,
            after,
        }) = self.pending.take()
            && before.as_ref() != Some(&after)
        {
            self.table
                .update_derived_state(&name, before.as_ref(), Some(&after));
        }
    }

    /// Applies the batches in a random order, for the injected bug `HashOrder`.
    #[cfg(test)]
    pub(super) fn apply_in_hash_order(mut self, batches: &[Batch]) -> EntryOutcome {
        let hasher = RandomState::new();
        let mut indexes: Vec<usize> = (0..batches.len()).collect();
        indexes.sort_by_key(|index| hasher.hash_one(index));
        let outcomes: BTreeMap<_, _> = indexes
            .into_iter()
            .map(|index| (index, self.apply_batch(&batches[index])))
            .collect();
        self.flush();
        EntryOutcome {
            batches: outcomes.into_values().collect(),
        }
    }

    /// Applies a batch, unless its session shows that it is a duplicate or stale.
    pub(super) fn apply_batch(&mut self, batch: &Batch) -> BatchOutcome {
        if batch.session == SessionId::NONE {
            return BatchOutcome::Applied(self.apply_commands(batch));
        }
        let Table { sessions, sum, .. } = &mut *self.table;
        match sessions.classify(batch, sum) {
            BatchAction::Stale => BatchOutcome::Stale,
            BatchAction::Replay(result) => BatchOutcome::Applied(result),
            BatchAction::Apply => {
                let result = self.apply_commands(batch);
                let Table { sessions, sum, .. } = &mut *self.table;
                sessions.store_result(batch, result.clone(), sum);
                BatchOutcome::Applied(result)
            }
        }
    }

    fn apply_commands(&mut self, batch: &Batch) -> BatchResult {
        let commands = batch.commands.iter();
        BatchResult {
            entry: self.entry,
            outcomes: commands
                .map(|command| self.apply_command(command))
                .collect(),
        }
    }

    /// Applies a command, and closes the windows of the sequences that it changes.
    pub(super) fn apply_command(&mut self, command: &Command) -> Outcome {
        let outcome = self.execute(command);
        // An import can be partly rejected, so it closes windows itself, part by part.
        let is_atomic = !matches!(command, Command::Import { .. });
        if is_atomic && !self.table.windows.is_empty() && !outcome.is_unchanged() {
            command.for_each_closed_window(|name| self.table.set_window(name, None));
        }
        outcome
    }

    fn execute(&mut self, command: &Command) -> Outcome {
        let done = match command {
            Command::Grant { sequence, count } => self.grant(sequence, *count),
            Command::Create { sequence, settings } => self.create(sequence, settings, None),
            Command::CreateTimeBased {
                sequence,
                settings,
                layout,
            } => self.create(sequence, settings, Some(*layout)),
            Command::MakeTimeBased {
                sequence,
                changes,
                layout,
                widens,
            } => {
                let alter = if *widens {
                    Sequence::widen
                } else {
                    Sequence::alter
                };
                self.make_time_based(sequence, changes, *layout, alter)
            }
            Command::Clock { unix_ms } => {
                self.now = Some(*unix_ms);
                Ok(Outcome::ClockSet)
            }
            Command::CreateWithToken {
                token,
                sequence,
                settings,
            } => self.create_with_token(*token, sequence, settings),
            Command::Advance { sequence, to } => self.advance(sequence, *to),
            Command::Alter { sequence, changes } => {
                self.alter(sequence, |found| found.alter(changes))
            }
            Command::Widen { sequence, changes } => {
                self.alter(sequence, |found| found.widen(changes))
            }
            Command::Retire { sequence } => self.retire(sequence),
            Command::GrantAll { parts, create } => {
                return self.grant_all(parts.iter().map(without_window), create.as_ref());
            }
            Command::GrantAllKeyed { key, parts, create } => {
                let grants = parts.iter().count();
                return self.with_idempotency_key(*key, grants, |applier| {
                    applier.grant_all(parts.iter().map(without_window), create.as_ref())
                });
            }
            Command::GrantFromWindows { key, parts, create } => {
                return self.grant_from_windows(*key, parts, create.as_ref());
            }
            Command::Reserve { sequence, count } => self.reserve(sequence, *count),
            Command::AdvanceKeyed { key, sequence, to } => {
                return self.with_idempotency_key(*key, 1, |applier| {
                    let advanced = applier.advance(sequence, *to);
                    advanced.unwrap_or_else(Outcome::Refused)
                });
            }
            Command::OpenSession { origin } => Ok(self.open_session(*origin)),
            Command::Admit { node } => self.admit(node),
            Command::Import { parts } => {
                let parts = parts.iter().map(|part| self.import(part));
                return Outcome::Imported {
                    parts: parts
                        .map(|done| done.unwrap_or_else(ImportOutcome::Refused))
                        .collect(),
                };
            }
            Command::RaiseLevel { to } => Ok(self.raise_level(*to)),
            Command::Token(change) => self.change_token(change),
            Command::GrantWithToken {
                token,
                sequence,
                count,
            } => {
                let valid = self.table.tokens.check(*token);
                valid.and_then(|()| self.grant(sequence, *count))
            }
            Command::GrantAllWithToken {
                token,
                key,
                parts,
                create,
            } => self.grant_all_with_token(*token, *key, parts, create.as_ref()),
            Command::FinishRestore => Ok(self.finish_restore()),
            Command::LimitNames { token, limit } => self.limit_names(token, *limit),
            Command::Purge { names } => {
                // A removed sequence must leave the state hash with its current value.
                self.flush();
                self.table.purge(names, &mut self.purge_budget)
            }
        };
        done.unwrap_or_else(Outcome::Refused)
    }

    fn grant(&mut self, name: &SequenceName, count: RangeCount) -> Result<Outcome, Refusal> {
        let index = self.entry.index;
        let now = self.now;
        let granted = self.change(name, |found| found.active()?.grant(index, now, count));
        granted.map(Outcome::Granted)
    }

    fn advance(&mut self, name: &SequenceName, to: u64) -> Result<Outcome, Refusal> {
        self.change(name, |found| {
            let Advance { previous, high } = found.active()?.advance(to)?;
            Ok(Outcome::Advanced {
                previous,
                high,
                id_form: found.settings.id_form(),
            })
        })
    }

    fn retire(&mut self, name: &SequenceName) -> Result<Outcome, Refusal> {
        self.change(name, |found| {
            found.retire();
            let sequence = found.clone();
            Ok(Outcome::Retired { sequence })
        })
    }

    fn reserve(&mut self, name: &SequenceName, count: RangeCount) -> Result<Outcome, Refusal> {
        let index = self.entry.index;
        let reserved = self.change(name, |found| found.active()?.reserve(index, count))?;
        let first = reserved.range.first();
        self.table.set_window(name, Some(Window { index, first }));
        Ok(Outcome::Reserved(reserved))
    }

    fn grant_from_windows(
        &mut self,
        key: Option<RequestKey>,
        parts: &WindowParts,
        create: Option<&Settings>,
    ) -> Outcome {
        let with_taken = || parts.iter().map(|part| (&part.part, part.taken.as_ref()));
        match key {
            Some(key) => self.with_idempotency_key(key, parts.iter().len(), |applier| {
                applier.grant_all(with_taken(), create)
            }),
            None => self.grant_all(with_taken(), create),
        }
    }

    fn grant_all<'part>(
        &mut self,
        parts: impl Iterator<Item = (&'part GrantPart, Option<&'part WindowRange>)> + Clone,
        create: Option<&Settings>,
    ) -> Outcome {
        let index = self.entry.index;
        let mut staged = StagedGrants::default();
        let mut grants = Vec::new();
        for (position, (GrantPart { sequence, count }, taken)) in (0..).zip(parts.clone()) {
            let same = parts.clone().filter(|(part, _)| part.sequence == *sequence);
            let total = || same.map(|(part, _)| u64::from(part.count.get())).sum();
            let found = staged.working_copy(self.table, sequence, create);
            let granted = found.and_then(|found| match taken {
                None => {
                    found.active()?.check_span(total)?;
                    found.grant(index, self.now, *count)
                }
                Some(taken) => {
                    let window = self.table.windows.get(sequence);
                    found
                        .active()?
                        .grant_from_window(index, *count, taken, window)
                }
            });
            match granted {
                Ok(grant) => grants.push(grant),
                Err(refusal) => return Outcome::RefusedAt { position, refusal },
            }
        }
        for (name, sequence) in staged.copies {
            self.put(name, sequence);
        }
        Outcome::GrantedAll { grants }
    }

    /// Runs `work` and stores its reply under `key`, or replays the stored reply if the key is
    /// known. A rejection is not stored, so the client can retry with the same key.
    fn with_idempotency_key(
        &mut self,
        key: RequestKey,
        grants: usize,
        work: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        let now_ms = self.table.header.state_time_ms;
        match self.table.keys.find(key) {
            Ok(None) => {}
            Ok(Some(stored)) => {
                return Outcome::Replayed {
                    entry: stored.entry,
                    reply: stored.reply,
                };
            }
            Err(refusal) => return Outcome::Refused(refusal),
        }
        if let Err(refusal) = self.table.keys.check_capacity(grants, now_ms) {
            return Outcome::Refused(refusal);
        }
        let outcome = work(self);
        let reply = match &outcome {
            Outcome::GrantedAll { grants } => KeyedReply::Granted(grants.clone()),
            Outcome::Advanced {
                previous,
                high,
                id_form,
            } => KeyedReply::Advanced {
                previous: *previous,
                high: *high,
                id_form: *id_form,
            },
            _ => return outcome,
        };
        let Table { keys, sum, .. } = &mut *self.table;
        keys.insert(key, self.entry, now_ms, reply, sum);
        outcome
    }

    fn create(
        &mut self,
        name: &SequenceName,
        settings: &Settings,
        time: Option<TimeLayout>,
    ) -> Result<Outcome, Refusal> {
        let now = self.now;
        let new = Sequence::new(*settings).with_layout(time, now);
        let new = new.and_then(|new| self.table.after_restores(name, new, now));
        let created = self.change(name, |found| {
            let fresh = found.retired;
            if fresh {
                // After the backup, the old cluster may have created the name again with a higher
                // `start`.
                let restored_high = new.clone()?.high;
                let mut revived = found.clone();
                revived.revive(*settings)?;
                *found = revived.with_layout(time, now)?;
                found.raise_to_floor(restored_high);
            } else if (found.settings, found.time) != (*settings, time) {
                return Err(Refusal::SequenceExists);
            }
            Ok((fresh, found.clone()))
        });
        let (fresh, sequence) = match created {
            Err(Refusal::UnknownSequence) => {
                self.table.check_capacity(0)?;
                let sequence = new?;
                self.put(name, sequence.clone());
                (true, sequence)
            }
            created => created?,
        };
        Ok(Outcome::Created { fresh, sequence })
    }

    fn create_with_token(
        &mut self,
        token: TokenId,
        name: &SequenceName,
        settings: &Settings,
    ) -> Result<Outcome, Refusal> {
        self.table.tokens.check(token)?;
        if let Some(mut found) = self.table.get(name) {
            found.active()?;
            return Err(Refusal::SequenceExists);
        }
        let mut charge = None;
        if let Some(token) = self.table.non_admin_token(token) {
            charge = Some((token.clone(), self.table.charged_share(token, 1)?));
        }
        let created = self.create(name, settings, None)?;
        if let Some((token, share)) = charge {
            self.table.set_name_share(&token, Some(share));
        }
        Ok(created)
    }

    fn alter(
        &mut self,
        name: &SequenceName,
        alter: impl FnOnce(&mut Sequence) -> Result<(), Refusal>,
    ) -> Result<Outcome, Refusal> {
        let steps = self.table.restore_steps.pending().to_vec();
        let now = self.now;
        self.change(name, |found| {
            let max_value = found.settings.max_value();
            let mut sequence = found.active()?.clone();
            alter(&mut sequence)?;
            if sequence.settings.max_value() < max_value {
                sequence.check_lifetime(now)?;
            }
            sequence.skip_widened_range(&steps, max_value, now);
            *found = sequence.clone();
            Ok(Outcome::Altered { sequence })
        })
    }

    fn make_time_based(
        &mut self,
        name: &SequenceName,
        changes: &Changes,
        layout: TimeLayout,
        alter: fn(&mut Sequence, &Changes) -> Result<(), Refusal>,
    ) -> Result<Outcome, Refusal> {
        let now = self.now;
        self.alter(name, |found| {
            if let Some(layout) = found.time.filter(|current| *current != layout) {
                return Err(TimeRefusal::LayoutFixed { layout }.into());
            }
            let fitting = layout.fit(found.settings.max_lease(), found.settings.increment());
            let changes = Changes {
                max_lease: changes.max_lease.or(Some(fitting)),
                ..changes.clone()
            };
            alter(found, &changes)?;
            *found = found.clone().with_layout(Some(layout), now)?;
            Ok(())
        })
    }

    fn import(&mut self, part: &ImportPart) -> Result<ImportOutcome, Refusal> {
        let steps = self.table.restore_steps.for_name(&part.sequence).to_vec();
        let now = self.now;
        let raise = |found: &mut Sequence| found.advance_after_restore(&steps, part.at_least, now);
        let advanced = self.change(&part.sequence, |found| {
            let found = found.active()?;
            if !part.matches_settings(&found.settings) {
                return Err(Refusal::SequenceExists);
            }
            Ok((raise(found)?, found.settings.id_form()))
        });
        let fresh = advanced == Err(Refusal::UnknownSequence);
        let (Advance { previous, high }, id_form) = if fresh {
            self.table.check_capacity(0)?;
            let mut sequence = Sequence::new(part.settings);
            let advance = raise(&mut sequence)?;
            self.put(&part.sequence, sequence);
            (advance, part.settings.id_form())
        } else {
            advanced?
        };
        self.table.set_window(&part.sequence, None);
        Ok(ImportOutcome::Done {
            fresh,
            previous,
            high,
            id_form,
        })
    }

    /// Grants leases that carry a token, and charges the names they create to that token.
    fn grant_all_with_token(
        &mut self,
        token: TokenId,
        key: Option<RequestKey>,
        parts: &WindowParts,
        create: Option<&Settings>,
    ) -> Result<Outcome, Refusal> {
        self.table.tokens.check(token)?;
        // Entries below this level were applied without counting, and their replay must give the
        // same state (determinism, I8).
        let is_counted = create.is_some() && self.table.header.level >= FeatureLevel::NEW_NAMES;
        let names = if is_counted {
            self.table.missing_names(parts)
        } else {
            0
        };
        let mut charge = None;
        if names > 0
            && let Some(token) = self.table.non_admin_token(token)
        {
            charge = Some((token.clone(), self.table.charged_share(token, names)?));
        }
        let outcome = self.grant_from_windows(key, parts, create);
        // A rejected request creates no name, so it is not charged.
        if matches!(outcome, Outcome::GrantedAll { .. })
            && let Some((token, share)) = charge
        {
            self.table.set_name_share(&token, Some(share));
        }
        Ok(outcome)
    }

    fn limit_names(&mut self, token: &TokenName, limit: u64) -> Result<Outcome, Refusal> {
        self.table.tokens.get(token).ok_or(Refusal::UnknownToken)?;
        let share = NameShare {
            limit,
            ..self.table.name_share(token)
        };
        self.table.set_name_share(token, Some(share));
        Ok(Outcome::NamesLimited(share))
    }

    fn finish_restore(&mut self) -> Outcome {
        let changed = self.table.clear_restore_steps(None);
        Outcome::RestoreFinished { changed }
    }

    fn open_session(&mut self, origin: Origin) -> Outcome {
        let Table { sessions, sum, .. } = &mut *self.table;
        let id = SessionId::opened_at(self.entry.index);
        Outcome::Opened {
            session: sessions.open(origin, id, sum),
        }
    }

    fn admit(&mut self, node: &NodeInfo) -> Result<Outcome, Refusal> {
        let Table { nodes, sum, .. } = &mut *self.table;
        nodes.admit(node, sum).map(|id| Outcome::Admitted { id })
    }

    fn change_token(&mut self, change: &TokenChange) -> Result<Outcome, Refusal> {
        let Table { tokens, sum, .. } = &mut *self.table;
        tokens.change(change, sum)?;
        if let TokenChange::Revoke { name } = change {
            self.table.set_name_share(name, None);
        }
        Ok(Outcome::TokensChanged)
    }

    fn raise_level(&mut self, to: FeatureLevel) -> Outcome {
        let header = &mut self.table.header;
        header.level = header.level.max(to);
        Outcome::LevelRaised {
            level: header.level,
        }
    }

    /// Runs `work` on a sequence and records the change. `work` must leave the sequence unchanged
    /// if it fails.
    fn change<T>(
        &mut self,
        name: &SequenceName,
        work: impl FnOnce(&mut Sequence) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let changed = self.table.sequences.change(name, |found| {
            let before = found.clone();
            work(found).map(|done| (done, before, found.clone()))
        });
        let (done, before, after) = changed.ok_or_else(|| self.table.absence(name))??;
        self.record_change(name, Some(before), after);
        Ok(done)
    }

    fn put(&mut self, name: &SequenceName, sequence: Sequence) {
        let after = sequence.clone();
        let before = self.table.sequences.insert(name.clone(), sequence);
        if before.is_none() {
            self.table.clear_restore_steps(Some(name));
        }
        self.record_change(name, before, after);
    }

    fn record_change(&mut self, name: &SequenceName, before: Option<Sequence>, after: Sequence) {
        match &mut self.pending {
            Some(pending) if pending.name == *name => pending.after = after,
            _ => {
                self.flush();
                let name = name.clone();
                self.pending = Some(PendingChange {
                    name,
                    before,
                    after,
                });
            }
        }
    }
}

/// Pairs a lease with no window range, so that it gets the next values above the mark.
fn without_window(part: &GrantPart) -> (&GrantPart, Option<&WindowRange>) {
    (part, None)
}
