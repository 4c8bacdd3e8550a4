//! One sequence and the operations on it: grant, reserve, advance, alter, widen and retire.
//!
//! The entry applier calls these methods to execute commands. A grant takes the next values above
//! the high-water mark and raises the mark to the last of them. The mark never decreases, which
//! gives uniqueness (I1) and ordering (I2). A method that fails leaves the sequence unchanged (I5).
//!
//! Marks are compared as `Option`s, so a sequence without a mark is below every value.
//!
//! An advance raises the mark even if it stays below `start`. The name may be retired and created
//! again with a lower `start`, and the skipped values must not be granted then either.

use highwater_common::sequence::{IdForm, Range, RangeCount, Settings, TimeLayout};

use super::time::check_settings;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::table::{Changes, FixedSetting, Grant, Refusal, Reservation, Window, WindowRange};

/// The state of one sequence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sequence {
    /// The current settings.
    pub settings: Settings,
    /// The high-water mark: the highest value covered by a grant or an advance, or `None` before
    /// the first. It never decreases. A restore may raise it above `max_value`.
    pub high: Option<u64>,
    /// The log index of the last grant.
    pub last_grant_index: Option<u64>,
    /// A retired sequence keeps its mark, unless its name is purged.
    pub retired: bool,
    /// The layout, if the sequence is time-based.
    pub time: Option<TimeLayout>,
}

/// The mark before and after an advance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Advance {
    pub(super) previous: Option<u64>,
    pub(super) high: Option<u64>,
}

impl Sequence {
    pub(super) fn new(settings: Settings) -> Self {
        Self {
            settings,
            high: None,
            last_grant_index: None,
            retired: false,
            time: None,
        }
    }

    /// Returns whether the sequence has a cache and is not retired.
    pub(crate) fn is_cached(&self) -> bool {
        self.settings.cache() > 0 && !self.retired
    }

    /// Returns whether the sequence has a time layout and is not retired.
    pub(super) fn is_time_based(&self) -> bool {
        self.time.is_some() && !self.retired
    }

    /// Returns the sequence, or [`Refusal::Retired`] if it is retired.
    pub(super) fn active(&mut self) -> Result<&mut Self, Refusal> {
        if self.retired {
            Err(Refusal::Retired)
        } else {
            Ok(self)
        }
    }

    /// Grants the next values in the entry with this index and the time `now`.
    pub(super) fn grant(
        &mut self,
        index: u64,
        now: Option<u64>,
        count: RangeCount,
    ) -> Result<Grant, Refusal> {
        self.check_lease_size(count)?;
        let range = self.next_range(self.grant_position(now)?, count)?;
        self.consume(index, range);
        Ok(Grant {
            range,
            id_form: self.settings.id_form(),
        })
    }

    /// Reserves the next values for a window: `cache` or `count` values, whichever is more, but no
    /// more than remain. Fails if fewer than `count` remain.
    pub(super) fn reserve(
        &mut self,
        index: u64,
        count: RangeCount,
    ) -> Result<Reservation, Refusal> {
        self.check_lease_size(count)?;
        // The sequence became time-based after the leader decided to reserve.
        if self.time.is_some() {
            return Err(Refusal::WindowClosed);
        }
        let mut range = self.next_range(self.high, count)?;
        let left = u64::try_from(self.settings.remaining_above(self.high)).unwrap_or(u64::MAX);
        let cache = self.settings.cache().min(left).min(u32::MAX.into());
        if let Ok(cache) = RangeCount::try_from(cache)
            && count < cache
        {
            range = self.next_range(self.high, cache)?;
        }
        self.consume(index, range);
        Ok(Reservation {
            range,
            id_form: self.settings.id_form(),
            max_lease: self.settings.max_lease(),
        })
    }

    /// Grants a range that the leader took from a window. Fails with [`Refusal::WindowClosed`]
    /// unless that window is still open, contains the range, and the range has `count` values.
    pub(super) fn grant_from_window(
        &mut self,
        index: u64,
        count: RangeCount,
        taken: &WindowRange,
        window: Option<&Window>,
    ) -> Result<Grant, Refusal> {
        self.check_lease_size(count)?;
        let range = taken.range;
        let increment = self.settings.increment();
        let is_inside = window.is_some_and(|window| {
            window.index == taken.index
                && window.first <= range.first()
                && (range.first() - window.first).is_multiple_of(increment.get())
                && Some(range.last()) <= self.high
        });
        if !is_inside || Range::starting_at(range.first(), count, increment) != Some(range) {
            return Err(Refusal::WindowClosed);
        }
        self.last_grant_index = Some(index);
        Ok(Grant {
            range,
            id_form: self.settings.id_form(),
        })
    }

    fn check_lease_size(&self, requested: RangeCount) -> Result<(), Refusal> {
        let limit = self.settings.max_lease();
        if limit < requested {
            return Err(Refusal::LeaseTooLarge { requested, limit });
        }
        Ok(())
    }

    /// Returns the next `count` values above `position`, without raising the mark.
    fn next_range(&self, position: Option<u64>, count: RangeCount) -> Result<Range, Refusal> {
        let range = self
            .settings
            .next_above(position)
            .and_then(|first| Range::starting_at(first, count, self.settings.increment()))
            .filter(|range| range.last() <= self.settings.max_value());
        range.ok_or_else(|| {
            // Fewer than `count` values remain, so their number fits in 32 bits.
            let left = self
                .settings
                .remaining_above(position)
                .min(u128::from(u32::MAX));
            let left = u32::try_from(left).unwrap_or(u32::MAX);
            Refusal::Exhausted {
                requested: count,
                left,
            }
        })
    }

    /// Raises the mark to the end of a range from [`Self::next_range`].
    fn consume(&mut self, index: u64, range: Range) {
        assert!(
            self.high < Some(range.first()),
            "I1: {range} is not above the mark {:?}",
            self.high
        );
        debug_assert!(
            self.settings.start() <= range.first(),
            "{range} begins below the sequence's start"
        );
        debug_assert!(
            range.last() <= self.settings.max_value(),
            "{range} exceeds the sequence's maximum"
        );
        let last = range.last();
        #[cfg(test)]
        let last = last - u64::from(Bug::RangeEnd.is_injected());
        self.raise(last);
        self.last_grant_index = Some(index);
    }

    pub(super) fn advance(&mut self, to: u64) -> Result<Advance, Refusal> {
        let max_value = self.settings.max_value();
        if max_value < to {
            return Err(Refusal::AboveMaximum { to, max_value });
        }
        let previous = self.high;
        // Raise the mark even if `to` is below `start`: the sequence may be re-created with a lower
        // `start`.
        self.raise_to_floor(Some(to));
        Ok(Advance {
            previous,
            high: self.high,
        })
    }

    /// Changes the settings, but not the JSON form of the values.
    pub(super) fn alter(&mut self, changes: &Changes) -> Result<(), Refusal> {
        self.alter_to_form(changes, self.settings.id_form())
    }

    /// Changes the settings such that the values are JSON strings.
    pub(super) fn widen(&mut self, changes: &Changes) -> Result<(), Refusal> {
        self.alter_to_form(changes, IdForm::Text)
    }

    fn alter_to_form(&mut self, changes: &Changes, id_form: IdForm) -> Result<(), Refusal> {
        check_unchanged(FixedSetting::Start, self.settings.start(), changes.start)?;
        let increment = self.settings.increment().get();
        check_unchanged(FixedSetting::Increment, increment, changes.increment)?;
        let max_value = changes.max_value.unwrap_or(self.settings.max_value());
        self.check_max_value(max_value)?;
        let start = self.settings.start();
        let max_lease = changes.max_lease.unwrap_or(self.settings.max_lease());
        let cache = changes.cache.unwrap_or(self.settings.cache());
        let Ok(altered) = Settings::new(start, increment, max_value, max_lease) else {
            return Err(Refusal::BelowStart { max_value, start });
        };
        if altered.id_form() != id_form {
            return Err(Refusal::FormFixed { max_value, id_form });
        }
        let altered = altered.with_cache(cache);
        check_settings(self.time, &altered)?;
        self.settings = altered;
        Ok(())
    }

    /// Re-creates a retired sequence with new settings. It keeps its mark and continues above it.
    pub(super) fn revive(&mut self, settings: Settings) -> Result<(), Refusal> {
        self.check_max_value(settings.max_value())?;
        self.settings = settings;
        self.retired = false;
        Ok(())
    }

    pub(super) fn retire(&mut self) {
        self.retired = true;
    }

    fn check_max_value(&self, max_value: u64) -> Result<(), Refusal> {
        match self.high {
            Some(high) if max_value < high => Err(Refusal::BelowGranted { max_value, high }),
            _ => Ok(()),
        }
    }

    /// Raises the mark to `floor` if it is lower. `None` is no floor.
    pub(super) fn raise_to_floor(&mut self, floor: Option<u64>) {
        if let Some(to) = floor
            && self.high < floor
        {
            self.raise(to);
        }
    }

    /// Raises the mark. No other code assigns it.
    fn raise(&mut self, to: u64) {
        assert!(
            self.high < Some(to),
            "I1: the mark would fall from {:?} to {to}",
            self.high
        );
        self.high = Some(to);
    }
}

fn check_unchanged(
    setting: FixedSetting,
    fixed: u64,
    requested: Option<u64>,
) -> Result<(), Refusal> {
    match requested {
        Some(requested) if requested != fixed => Err(Refusal::ImmutableSetting {
            setting,
            fixed,
            requested,
        }),
        _ => Ok(()),
    }
}
