//! The advances and floors that restores leave behind for changes that were made after the backup.
//!
//! The old cluster may have moved a sequence to a new position and granted ids from there. When the
//! operator redoes that change, the mark is raised as if the backup had held the new position
//! (uniqueness, I1). [`raise`] computes that mark for every command:
//!
//! | Change | Position | Raised by |
//! |---|---|---|
//! | Create, auto-create | `start` | [`Table::after_restores`] |
//! | Import | `at_least` | [`Sequence::advance_after_restore`] |
//! | Advance | `to` | [`Table::prepare_redo`] |
//! | A higher `max_value` | The mark | [`Sequence::skip_widened_range`] |
//!
//! "Pending restores" in `docs/reference/recovery.md` has these rules. This state exists only from
//! feature level 3 on.
//!
//! A floor for a name that is not in the backup is stored as a step, because the sequence's
//! settings are unknown. For an advance, the node that receives the request raises the target
//! before it proposes, so that all releases apply the log alike.
//!
//! A percentage would put a time-based sequence years ahead, so its estimate is a span of time
//! ([`Sequence::margin`]). Applying the log uses the percentage, because stored entries must give
//! the same state. The node therefore replaces or rejects each command for which the two differ.
//!
//! The node also replaces an advance or import of an existing counter that can stay below 2^53
//! ([`Sequence::reduced_margin`]).
//!
//! These types are stored with a positional codec: changing the order or type of a field or variant
//! changes the format.

use highwater_common::sequence::{NUMBER_SAFE_MAX, SequenceName, Settings};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::sequence::Advance;
use super::{Sequence, Table};
use crate::table::state_hash::Part;
use crate::table::{Command, FeatureLevel, ImportPart, Outcome, Refusal};

/// The estimated advance of a time-based sequence that is ahead of the clock. With the smallest
/// shift, it covers 4 hours at 1,000,000 ids per second.
const TIME_MARGIN_MS: u64 = 60 * 60 * 1_000;

/// The fewest ids that a counter skips if its advance is reduced to stay below 2^53. They last
/// 11 days at 1,000,000 ids per second.
const REDUCED_MARGIN_IDS_MIN: u64 = 1_000_000_000_000;

/// How far a restore advances a sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Skip {
    /// By this distance.
    Distance(u64),
    /// By [`Skip::PERCENT`] of the sequence's remaining ids.
    Percent,
}

impl Skip {
    /// Leaves the mark unchanged.
    pub(crate) const NONE: Self = Self::Distance(0);
    /// The size of [`Skip::Percent`]: 9 × 10^14 ids with default settings, and 90% of any sequence
    /// stays usable.
    pub const PERCENT: u64 = 10;

    /// Returns the distance for a sequence with these settings and this mark.
    pub fn distance(self, settings: &Settings, high: Option<u64>) -> u64 {
        match self {
            Self::Distance(distance) => distance,
            Self::Percent => {
                let remaining = settings.remaining_above(high);
                let ids = (remaining * u128::from(Self::PERCENT)).div_ceil(100);
                let ids = u64::try_from(ids).unwrap_or(u64::MAX);
                ids.saturating_mul(settings.increment().get())
            }
        }
    }
}

/// The effect of one restore on one sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreStep {
    /// The advance.
    pub(crate) skip: Skip,
    /// The lowest mark after the restore.
    pub(crate) floor: Option<u64>,
}

impl RestoreStep {
    /// Returns the highest of the mark, the advanced mark and the floor.
    ///
    /// The result may exceed `max_value`, because the old cluster may have raised `max_value` after
    /// the backup.
    pub(crate) fn raise(self, settings: &Settings, high: Option<u64>) -> Option<u64> {
        let distance = self.skip.distance(settings, high);
        // If the advance and the floor both apply, the higher result takes effect. `None`, which is
        // no mark or no floor, is below every value.
        if distance == 0 {
            return high.max(self.floor);
        }
        // A mark can be far below `start`, and grants begin at `start`.
        let before_start = settings.start().saturating_sub(1);
        let from = high.unwrap_or(0).max(before_start);
        let advanced = from.saturating_add(distance);
        Some(advanced).max(self.floor)
    }
}

/// Returns the mark that a sequence would have if it had been at `position` before these restores.
///
/// Without the time `now`, a time-based position counts as ahead of the clock.
fn raise<'a>(
    steps: impl IntoIterator<Item = &'a RestoreStep>,
    sequence: &Sequence,
    position: Option<u64>,
    now: Option<u64>,
) -> Option<u64> {
    let unix_ms = now.unwrap_or(0);
    let mut high = position;
    for step in steps {
        let moved = Sequence { high, ..*sequence };
        let skip = match step.skip {
            // A position that the clock has reached needs no estimate, and a percentage would put
            // it years ahead.
            Skip::Percent if moved.follows_clock(unix_ms) => Skip::NONE,
            Skip::Percent | Skip::Distance(_) => step.skip,
        };
        high = RestoreStep { skip, ..*step }.raise(&sequence.settings, high);
    }
    high
}

/// The reason why a command must not be proposed while a restore is pending.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RedoError {
    Refused(Refusal),
    /// The command re-creates a retired sequence with a `max_value` above this one, and would not
    /// skip enough of the new range.
    Widens {
        max_value: u64,
    },
    /// The command would advance a time-based sequence by a percentage.
    SkipsYears,
}

/// One step per restore, oldest first: a restored cluster can be backed up and restored again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreSteps {
    /// Apply to every name without steps of its own, until the operator finishes the restore.
    pending: Vec<RestoreStep>,
    /// The steps of names that have a floor. They are kept until the name is created or purged.
    named: OrdMap<SequenceName, Vec<RestoreStep>>,
}

impl RestoreSteps {
    /// Returns whether creating a sequence is unaffected by restores.
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.named.is_empty()
    }

    /// Returns the steps for names without a floor.
    pub fn pending(&self) -> &[RestoreStep] {
        &self.pending
    }

    /// Returns the steps that apply to this name.
    pub(super) fn for_name(&self, name: &SequenceName) -> &[RestoreStep] {
        self.named.get(name).unwrap_or(&self.pending)
    }

    /// Iterates in order over the names that have a floor and do not exist yet.
    pub(crate) fn names(&self) -> impl ExactSizeIterator<Item = &SequenceName> {
        self.named.keys()
    }

    /// Returns the first name at or after `from` that has a floor and does not exist yet.
    pub(super) fn next_name(&self, from: &SequenceName) -> Option<&SequenceName> {
        self.named.get_next(from).map(|(name, _)| name)
    }

    /// Returns the highest floor of a name that does not exist yet.
    pub(crate) fn floor(&self, name: &SequenceName) -> Option<u64> {
        self.named
            .get(name)?
            .iter()
            .filter_map(|step| step.floor)
            .max()
    }

    /// Iterates over all steps, in the form that [`Table::push_restore_step`] takes.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Option<&SequenceName>, RestoreStep)> {
        let pending = self.pending.iter().map(|step| (None, *step));
        let named = self.named.iter();
        let named =
            named.flat_map(|(name, steps)| steps.iter().map(move |step| (Some(name), *step)));
        pending.chain(named)
    }
}

impl Table {
    /// Returns the steps that apply to names created from now on.
    pub fn restore_steps(&self) -> &RestoreSteps {
        &self.restore_steps
    }

    /// Appends a step for one name, or for all other names. Raises the feature level to the one
    /// that stores steps.
    pub(crate) fn push_restore_step(&mut self, name: Option<&SequenceName>, step: RestoreStep) {
        self.header.level = self.header.level.max(FeatureLevel::NEW_NAMES);
        let steps = match name {
            Some(name) => self.restore_steps.named.entry(name.clone()).or_default(),
            None => &mut self.restore_steps.pending,
        };
        self.sum.add(Part::RestoreStep(name, steps.len(), step));
        steps.push(step);
    }

    /// Removes the steps of one name, or those for all other names. Returns whether there were any.
    pub(super) fn clear_restore_steps(&mut self, name: Option<&SequenceName>) -> bool {
        let steps = match name {
            Some(name) => self.restore_steps.named.remove(name).unwrap_or_default(),
            None => std::mem::take(&mut self.restore_steps.pending),
        };
        for (position, step) in steps.iter().enumerate() {
            self.sum.remove(Part::RestoreStep(name, position, *step));
        }
        !steps.is_empty()
    }

    /// Raises a new sequence as the restores require for its name.
    ///
    /// # Errors
    /// [`Refusal::RestoreExhausts`] if the steps leave no id.
    pub(super) fn after_restores(
        &self,
        name: &SequenceName,
        mut sequence: Sequence,
        now: Option<u64>,
    ) -> Result<Sequence, Refusal> {
        sequence.replay(self.restore_steps.for_name(name), None, now)?;
        Ok(sequence)
    }

    /// Returns the value that later grants must exceed once this sequence is advanced or imported
    /// to `position`. That is `position` itself unless a restore is pending.
    pub(crate) fn floor_after(&self, name: &SequenceName, position: u64, now: Option<u64>) -> u64 {
        let Some(found) = self.get(name) else {
            return position;
        };
        let steps = self.restore_steps.for_name(name);
        raise(steps, &found, Some(position), now).unwrap_or(position)
    }

    /// Returns whether this part of an import must be proposed as an advance, because an import
    /// could skip a percentage of a time-based sequence, or needlessly take a counter above 2^53.
    pub(crate) fn imports_by_advance(&self, part: &ImportPart) -> bool {
        // An import applies a fixed distance correctly to any sequence.
        let pending = self.restore_steps.pending();
        if !pending.iter().any(|step| step.skip == Skip::Percent) {
            return false;
        }
        // An import creates a missing sequence as a counter.
        let Some(found) = self.get(&part.sequence) else {
            return false;
        };
        let moved = Sequence {
            high: Some(part.at_least),
            ..found
        };
        // The percentage is the right estimate for any other counter.
        if !moved.is_time_based() && moved.redo_margin() == moved.margin() {
            return false;
        }
        // An advance does not compare the settings, so a part that differs stays an import, which
        // rejects it.
        part.matches_settings(&found.settings)
    }

    /// Returns the command to propose in place of `command` while a restore is pending.
    ///
    /// Applying an advance adds no margin, and neither does re-creating a sequence with a higher
    /// `max_value`. Every release must apply these commands alike (determinism, I8), so the node
    /// adjusts or rejects them before they reach the log. The table must be up to date.
    pub(crate) fn prepare_redo(
        &self,
        mut command: Command,
        unix_ms: u64,
    ) -> Result<Command, RedoError> {
        match self.dry_run(&command, unix_ms) {
            // If it were proposed, a concurrent change could let it succeed without a margin.
            Outcome::Refused(refusal) => return Err(RedoError::Refused(refusal)),
            Outcome::Advanced { .. } => {
                if let Command::Advance { sequence, to }
                | Command::AdvanceKeyed { sequence, to, .. } = &mut command
                {
                    *to = self.redone_target(sequence, *to, unix_ms)?;
                }
            }
            Outcome::Created {
                sequence: result, ..
            }
            | Outcome::Altered { sequence: result } => match &command {
                Command::Create { sequence, .. } => {
                    self.check_recreation(sequence, &result, unix_ms)?;
                }
                Command::CreateTimeBased { sequence, .. }
                | Command::MakeTimeBased { sequence, .. }
                | Command::Alter { sequence, .. }
                | Command::Widen { sequence, .. } => {
                    self.check_time_based_skip(sequence, &result, unix_ms)?;
                }
                _ => {}
            },
            _ => {}
        }
        Ok(command)
    }

    /// Returns the target that an advance to `to` needs in order to pass the ids that the old
    /// cluster may have granted from there. Fails if that would leave the sequence no id.
    fn redone_target(&self, name: &SequenceName, to: u64, unix_ms: u64) -> Result<u64, RedoError> {
        let Some(mut found) = self.get(name) else {
            return Ok(to);
        };
        let steps = self.restore_steps.pending();
        let floor = found.redo_with(Sequence::redo_margin, steps, Some(to), unix_ms);

        // Try the advance on this copy, because a mark that exhausts the sequence is final.
        let step = RestoreStep {
            skip: Skip::NONE,
            floor,
        };
        found
            .advance_after_restore(&[step], to, Some(unix_ms))
            .map_err(RedoError::Refused)?;

        // The floor exceeds `max_value` only if the mark already does.
        Ok(floor.unwrap_or(to).min(found.settings.max_value()))
    }

    /// Fails if `created` replaces a retired sequence, has a higher `max_value`, and skips less
    /// than raising `max_value` would.
    fn check_recreation(
        &self,
        name: &SequenceName,
        created: &Sequence,
        unix_ms: u64,
    ) -> Result<(), RedoError> {
        // A new name skips a part of its whole range.
        let Some(previous) = self.get(name) else {
            return Ok(());
        };
        let previous_max = previous.settings.max_value();
        let mut widened = Sequence {
            settings: created.settings,
            time: created.time,
            ..previous
        };
        widened.skip_widened_range(self.restore_steps.pending(), previous_max, Some(unix_ms));

        // `None`, which is no mark, is below every value.
        if widened.high <= created.high {
            return Ok(());
        }
        // A restore can raise the mark above `max_value`, and no lower `max_value` is valid then.
        let max_value = previous_max.max(previous.high.unwrap_or(0));
        Err(RedoError::Widens { max_value })
    }

    /// Fails if `changed` is time-based, and the command would raise its mark further than the
    /// restores require. Only a percentage does that.
    fn check_time_based_skip(
        &self,
        name: &SequenceName,
        changed: &Sequence,
        unix_ms: u64,
    ) -> Result<(), RedoError> {
        // A percentage is the right estimate for a counter.
        if changed.time.is_none() {
            return Ok(());
        }
        let current = self.get(name).and_then(|found| found.high);
        let required = changed.redo(self.restore_steps.for_name(name), None, unix_ms);
        // `None`, which is no mark, is below every value.
        if current.max(required) < changed.high {
            return Err(RedoError::SkipsYears);
        }
        Ok(())
    }
}

impl Sequence {
    /// Returns the estimated advance of a sequence that does not follow the clock, if its rate is
    /// unknown.
    pub(crate) fn margin(&self) -> u64 {
        match self.time {
            Some(layout) => TIME_MARGIN_MS << layout.shift(),
            None => Skip::Percent.distance(&self.settings, self.high),
        }
    }

    /// Returns a sufficient advance of at least `needed` after which a counter's next id is below 2^53,
    /// or `None` if there is none. JavaScript reads different ids above 2^53 as equal, and a mark can
    /// never be lowered.
    pub(crate) fn reduced_margin(&self, needed: u64) -> Option<u64> {
        let increment = self.settings.increment().get();
        let before_start = self.settings.start().saturating_sub(1);
        let position = self.high.unwrap_or(0).max(before_start);
        let room = NUMBER_SAFE_MAX.checked_sub(position)?;

        // A counter with the default `max_value` skips this share.
        let share_of_room = (room * Skip::PERCENT)
            .div_ceil(100)
            .next_multiple_of(increment);
        // The share is small if the mark is close to 2^53, or if the increment is large.
        let fewest = REDUCED_MARGIN_IDS_MIN.saturating_mul(increment);

        let advance = share_of_room.max(fewest).max(needed);
        (advance.saturating_add(increment) <= room).then_some(advance)
    }

    /// Returns the estimate for a redone advance, which the node can reduce before it proposes.
    fn redo_margin(&self) -> u64 {
        let full = self.margin();
        if self.is_time_based() || self.settings.max_value() <= NUMBER_SAFE_MAX {
            return full;
        }
        self.reduced_margin(0).map_or(full, |it| it.min(full))
    }

    /// Returns the mark that these restores give `position`, with [`Self::margin`] as the estimate.
    pub(super) fn redo(
        &self,
        steps: &[RestoreStep],
        position: Option<u64>,
        unix_ms: u64,
    ) -> Option<u64> {
        self.redo_with(Self::margin, steps, position, unix_ms)
    }

    fn redo_with(
        &self,
        margin: fn(&Self) -> u64,
        steps: &[RestoreStep],
        position: Option<u64>,
        unix_ms: u64,
    ) -> Option<u64> {
        let mut high = position;
        for step in steps {
            let moved = Self { high, ..*self };
            let skip = match step.skip {
                // The clock has passed every id that the old cluster granted.
                Skip::Percent if moved.follows_clock(unix_ms) => Skip::NONE,
                // A counter skips 10% of its ids, and a sequence ahead of the clock skips 1 hour.
                Skip::Percent => Skip::Distance(margin(&moved)),
                Skip::Distance(_) => step.skip,
            };
            high = RestoreStep { skip, ..*step }.raise(&self.settings, high);
        }
        high
    }

    /// Advances to `position`, and then past the ids that the old cluster may have granted from
    /// there. A failure changes nothing.
    pub(super) fn advance_after_restore(
        &mut self,
        steps: &[RestoreStep],
        position: u64,
        now: Option<u64>,
    ) -> Result<Advance, Refusal> {
        let mut raised = self.clone();
        let previous = raised.advance(position)?.previous;
        raised.replay(steps, Some(position), now)?;
        *self = raised;
        let high = self.high;
        Ok(Advance { previous, high })
    }

    /// Raises the mark as if the backup had held this sequence with the mark `from`. Repeating the
    /// call changes nothing.
    ///
    /// # Errors
    /// [`Refusal::RestoreExhausts`] if that would leave no id. The mark is unchanged then, because
    /// it could never be lowered again.
    fn replay(
        &mut self,
        steps: &[RestoreStep],
        from: Option<u64>,
        now: Option<u64>,
    ) -> Result<(), Refusal> {
        // The restores give the sequence no mark.
        let Some(high) = raise(steps, self, from, now) else {
            return Ok(());
        };
        // The restores add nothing to the position.
        if from.is_some_and(|from| high <= from) {
            return Ok(());
        }
        // The mark has already passed the result, as it has when a command is repeated.
        if self.high.is_some_and(|current| high <= current) {
            return Ok(());
        }
        if self.settings.next_above(Some(high)).is_none() {
            let max_value = self.settings.max_value();
            return Err(Refusal::RestoreExhausts { high, max_value });
        }
        self.raise_to_floor(Some(high));
        Ok(())
    }

    /// Skips a percentage of the remaining ids if `max_value` is now above `previous_max`. The old
    /// cluster may have used the new range, and a percentage of the narrower range does not cover
    /// it. A fixed distance was already applied in full.
    pub(super) fn skip_widened_range(
        &mut self,
        steps: &[RestoreStep],
        previous_max: u64,
        now: Option<u64>,
    ) {
        if previous_max < self.settings.max_value() {
            let percentages = steps.iter().filter(|step| step.skip == Skip::Percent);
            self.raise_to_floor(raise(percentages, self, self.high, now));
        }
    }
}

#[cfg(test)]
mod tests;
