//! One entry's way into the table: its batches in order, each command by itself.

mod creating;

#[cfg(test)]
use std::collections::BTreeMap;
#[cfg(test)]
use std::hash::{BuildHasher, RandomState};

use super::Table;
use super::sequence::{Advance, Sequence};
use super::sessions::Turn;
use super::trial::Trial;
#[cfg(test)]
use crate::sequence::Applied;
use crate::sequence::{
    Answered, Batch, BatchOutcome, Command, EntryId, FeatureLevel, GrantPart, Imported,
    KeyedAnswer, NodeCard, Origin, Outcome, RangeCount, Refusal, RequestKey, SequenceName,
    SessionId, Settings, Taken, TokenChange, Window, WindowParts,
};

/// One entry while it is applied.
pub(super) struct Applying<'table> {
    table: &'table mut Table,
    entry: EntryId,
    /// What it touched last: a run of grants of one sequence is hashed once.
    touched: Option<Touched>,
}

/// A sequence that an entry touched.
struct Touched {
    name: SequenceName,
    /// What it was, if it was there.
    before: Option<Sequence>,
    now: Sequence,
}

impl<'table> Applying<'table> {
    pub(super) fn new(table: &'table mut Table, entry: EntryId) -> Self {
        Self {
            table,
            entry,
            touched: None,
        }
    }

    /// Brings what is counted over all sequences, the state hash above all, up to what the entry has done so far.
    pub(super) fn settle(&mut self) {
        if let Some(Touched { name, before, now }) = self.touched.take()
            && before.as_ref() != Some(&now)
        {
            self.table.replaced(&name, before.as_ref(), Some(&now));
        }
    }

    /// Applies the batches in no order that another node would have.
    #[cfg(test)]
    pub(super) fn batches_in_hash_order(mut self, batches: &[Batch]) -> Applied {
        let chance = RandomState::new();
        let mut places: Vec<usize> = (0..batches.len()).collect();
        places.sort_by_key(|place| chance.hash_one(place));
        let outcomes: BTreeMap<_, _> = places
            .into_iter()
            .map(|place| (place, self.batch(&batches[place])))
            .collect();
        self.settle();
        Applied {
            batches: outcomes.into_values().collect(),
        }
    }

    /// Applies a batch, once.
    pub(super) fn batch(&mut self, batch: &Batch) -> BatchOutcome {
        if batch.session == SessionId::NONE {
            return BatchOutcome::Applied(self.commands(batch));
        }
        let Table { sessions, sum, .. } = &mut *self.table;
        match sessions.take(batch, sum) {
            Turn::Stale => BatchOutcome::Stale,
            Turn::Again(answered) => BatchOutcome::Applied(answered),
            Turn::Apply => {
                let answered = self.commands(batch);
                let Table { sessions, sum, .. } = &mut *self.table;
                sessions.keep(batch, answered.clone(), sum);
                BatchOutcome::Applied(answered)
            }
        }
    }

    fn commands(&mut self, batch: &Batch) -> Answered {
        let commands = batch.commands.iter();
        Answered {
            entry: self.entry,
            outcomes: commands.map(|command| self.command(command)).collect(),
        }
    }

    /// Applies a command. Of what it changes, the windows end.
    pub(super) fn command(&mut self, command: &Command) -> Outcome {
        let outcome = self.carry_out(command);
        // Of an import some parts may be refused.
        let is_whole = !matches!(command, Command::Import { .. });
        if is_whole && !self.table.windows.is_empty() && !outcome.is_unchanged() {
            command.each_closed(|name| self.table.set_window(name, None));
        }
        outcome
    }

    fn carry_out(&mut self, command: &Command) -> Outcome {
        let done = match command {
            Command::Grant { sequence, count } => self.grant(sequence, *count),
            Command::Create { sequence, settings } => self.create(sequence, settings),
            Command::Advance { sequence, to } => self.advance(sequence, *to),
            Command::Alter { sequence, changes } => self.alter(sequence, changes),
            Command::Retire { sequence } => self.retire(sequence),
            Command::GrantAll { parts, create } => {
                return self.grant_all(parts.iter().map(bare), create.as_ref());
            }
            Command::GrantAllKeyed { key, parts, create } => {
                let grants = parts.iter().count();
                return self.once(*key, grants, |applying| {
                    applying.grant_all(parts.iter().map(bare), create.as_ref())
                });
            }
            Command::GrantTaken { key, parts, create } => {
                return self.grant_taken(*key, parts, create.as_ref());
            }
            Command::Reserve { sequence, count } => self.reserve(sequence, *count),
            Command::AdvanceKeyed { key, sequence, to } => {
                return self.once(*key, 1, |applying| {
                    let advanced = applying.advance(sequence, *to);
                    advanced.unwrap_or_else(Outcome::Refused)
                });
            }
            Command::OpenSession { origin } => Ok(self.open_session(*origin)),
            Command::Admit { node } => self.admit(node),
            Command::Import { parts } => {
                let parts = parts.iter().map(|part| self.import(part));
                return Outcome::Imported {
                    parts: parts
                        .map(|done| done.unwrap_or_else(Imported::Refused))
                        .collect(),
                };
            }
            Command::RaiseLevel { to } => Ok(self.raise_level(*to)),
            Command::Token(change) => self.change_token(change),
            Command::GrantEntitled {
                token,
                sequence,
                count,
            } => {
                let valid = self.table.tokens.check(*token);
                valid.and_then(|()| self.grant(sequence, *count))
            }
            Command::GrantAllEntitled {
                token,
                key,
                parts,
                create,
            } => self.grant_all_entitled(*token, *key, parts, create.as_ref()),
            Command::FinishRestore => Ok(self.finish_restore()),
            Command::LimitNames { token, limit } => self.limit_names(token, *limit),
        };
        done.unwrap_or_else(Outcome::Refused)
    }

    fn grant(&mut self, name: &SequenceName, count: RangeCount) -> Result<Outcome, Refusal> {
        let index = self.entry.index;
        let granted = self.change(name, |found| found.living()?.grant(index, count));
        granted.map(Outcome::Granted)
    }

    fn advance(&mut self, name: &SequenceName, to: u64) -> Result<Outcome, Refusal> {
        self.change(name, |found| {
            let Advance { previous, high } = found.living()?.advance(to)?;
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
        let reserved = self.change(name, |found| found.living()?.reserve(index, count))?;
        let first = reserved.range.first();
        self.table.set_window(name, Some(Window { index, first }));
        Ok(Outcome::Reserved(reserved))
    }

    fn grant_taken(
        &mut self,
        key: Option<RequestKey>,
        parts: &WindowParts,
        create: Option<&Settings>,
    ) -> Outcome {
        let with_taken = || parts.iter().map(|part| (&part.part, part.taken.as_ref()));
        match key {
            Some(key) => self.once(key, parts.iter().len(), |applying| {
                applying.grant_all(with_taken(), create)
            }),
            None => self.grant_all(with_taken(), create),
        }
    }

    fn grant_all<'part>(
        &mut self,
        parts: impl Iterator<Item = (&'part GrantPart, Option<&'part Taken>)>,
        create: Option<&Settings>,
    ) -> Outcome {
        let index = self.entry.index;
        let mut trial = Trial::default();
        let mut grants = Vec::new();
        for (position, (GrantPart { sequence, count }, taken)) in (0..).zip(parts) {
            let found = trial.copy(self.table, sequence, create);
            let granted = found.and_then(|found| match taken {
                None => found.living()?.grant(index, *count),
                Some(taken) => {
                    let window = self.table.windows.get(sequence);
                    found.living()?.give(index, *count, (taken, window))
                }
            });
            match granted {
                Ok(grant) => grants.push(grant),
                Err(refusal) => return Outcome::RefusedAt { position, refusal },
            }
        }
        for (name, sequence) in trial.copies {
            self.put(name, sequence);
        }
        Outcome::GrantedAll { grants }
    }

    /// Does what was not done under this key before. What is refused may be tried under it again.
    fn once(
        &mut self,
        key: RequestKey,
        grants: usize,
        work: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        let now_ms = self.table.header.state_time_ms;
        match self.table.keys.find(key) {
            Ok(None) => {}
            Ok(Some(kept)) => {
                return Outcome::Replayed {
                    entry: kept.entry,
                    answer: kept.answer.clone(),
                };
            }
            Err(refusal) => return Outcome::Refused(refusal),
        }
        if let Err(refusal) = self.table.keys.check_room(grants, now_ms) {
            return Outcome::Refused(refusal);
        }
        let outcome = work(self);
        let answer = match &outcome {
            Outcome::GrantedAll { grants } => KeyedAnswer::Granted(grants.clone()),
            Outcome::Advanced {
                previous,
                high,
                id_form,
            } => KeyedAnswer::Advanced {
                previous: *previous,
                high: *high,
                id_form: *id_form,
            },
            _ => return outcome,
        };
        let Table { keys, sum, .. } = &mut *self.table;
        keys.keep(key, (self.entry, now_ms), answer, sum);
        outcome
    }

    fn open_session(&mut self, origin: Origin) -> Outcome {
        let Table { sessions, sum, .. } = &mut *self.table;
        let id = SessionId::opened_at(self.entry.index);
        Outcome::Opened {
            session: sessions.open(origin, id, sum),
        }
    }

    fn admit(&mut self, node: &NodeCard) -> Result<Outcome, Refusal> {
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

    /// Does something to a sequence. Where that is refused, it has changed nothing.
    fn change<T>(
        &mut self,
        name: &SequenceName,
        work: impl FnOnce(&mut Sequence) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let changed = self.table.sequences.change(name, |found| {
            let before = found.clone();
            work(found).map(|done| (done, before, found.clone()))
        });
        let (done, before, now) = changed.ok_or(Refusal::UnknownSequence)??;
        self.touch(name, Some(before), now);
        Ok(done)
    }

    fn put(&mut self, name: &SequenceName, sequence: Sequence) {
        let now = sequence.clone();
        let before = self.table.sequences.insert(name.clone(), sequence);
        if before.is_none() {
            self.table.clear_restore_steps(Some(name));
        }
        self.touch(name, before, now);
    }

    fn touch(&mut self, name: &SequenceName, before: Option<Sequence>, now: Sequence) {
        match &mut self.touched {
            Some(touched) if touched.name == *name => touched.now = now,
            _ => {
                self.settle();
                let name = name.clone();
                self.touched = Some(Touched { name, before, now });
            }
        }
    }
}

/// A lease of what comes next.
fn bare(part: &GrantPart) -> (&GrantPart, Option<&Taken>) {
    (part, None)
}
