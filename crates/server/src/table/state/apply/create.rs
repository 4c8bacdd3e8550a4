//! The commands that a pending restore or a name share affects, and those that change these rules.

use highwater_common::sequence::{SequenceName, Settings, TimeLayout, TokenName};

use super::EntryApplier;
use crate::table::state::sequence::{Advance, Sequence};
use crate::table::{
    Changes, FeatureLevel, ImportOutcome, ImportPart, NameShare, Outcome, Refusal, RequestKey,
    TimeRefusal, TokenId, WindowParts,
};

impl EntryApplier<'_> {
    pub(super) fn create(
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
                found.high = found.high.max(restored_high);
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

    pub(super) fn create_with_token(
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

    pub(super) fn alter(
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

    pub(super) fn make_time_based(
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

    pub(super) fn import(&mut self, part: &ImportPart) -> Result<ImportOutcome, Refusal> {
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
    pub(super) fn grant_all_with_token(
        &mut self,
        token: TokenId,
        key: Option<RequestKey>,
        parts: &WindowParts,
        create: Option<&Settings>,
    ) -> Result<Outcome, Refusal> {
        self.table.tokens.check(token)?;
        // Below this level, older versions apply the same command without counting, and all
        // replicas must agree (determinism, I8).
        let is_counted = create.is_some() && FeatureLevel::NEW_NAMES <= self.table.header.level;
        let names = if is_counted {
            self.table.missing_names(parts)
        } else {
            0
        };
        let mut charge = None;
        if 0 < names
            && let Some(token) = self.table.non_admin_token(token)
        {
            charge = Some((token.clone(), self.table.charged_share(token, names)?));
        }
        let outcome = self.grant_from_windows(key, parts, create);
        if let (Some((token, share)), Outcome::GrantedAll { .. }) = (charge, &outcome) {
            self.table.set_name_share(&token, Some(share));
        }
        Ok(outcome)
    }

    pub(super) fn limit_names(
        &mut self,
        token: &TokenName,
        limit: u64,
    ) -> Result<Outcome, Refusal> {
        self.table.tokens.get(token).ok_or(Refusal::UnknownToken)?;
        let share = NameShare {
            limit,
            ..self.table.name_share(token)
        };
        self.table.set_name_share(token, Some(share));
        Ok(Outcome::NamesLimited(share))
    }

    pub(super) fn finish_restore(&mut self) -> Outcome {
        let changed = self.table.clear_restore_steps(None);
        Outcome::RestoreFinished { changed }
    }
}
