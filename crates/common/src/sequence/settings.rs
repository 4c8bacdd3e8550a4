//! The settings of a sequence, modeled on SQL's `CREATE SEQUENCE` (ISO/IEC 9075-2, sequence
//! generators).

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use super::RangeCount;

/// 2^53 − 1, the largest integer that all JSON implementations represent exactly (RFC 8259 §6).
/// Test: `ids_are_strings_if_max_value_exceeds_safe_integer`.
pub const NUMBER_SAFE_MAX: u64 = (1 << 53) - 1;

/// The settings of a sequence. Its values are `start + k·increment` for k = 0, 1, 2, …, up to
/// `max_value`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "RawSettings")]
pub struct Settings {
    start: u64,
    increment: NonZeroU64,
    max_value: u64,
    cache: u64,
    max_lease: RangeCount,
}

impl Settings {
    /// The default `max_lease`. It keeps a typo in one lease from exhausting the sequence.
    pub const MAX_LEASE_DEFAULT: RangeCount = RangeCount::constant(1_000_000);

    /// Creates settings without a cache.
    ///
    /// # Errors
    /// Returns [`SettingsError`] if `increment` is 0 or `max_value` is below `start`.
    pub fn new(
        start: u64,
        increment: u64,
        max_value: u64,
        max_lease: RangeCount,
    ) -> Result<Self, SettingsError> {
        RawSettings {
            start,
            increment,
            max_value,
            cache: 0,
            max_lease,
        }
        .try_into()
    }

    /// Returns these settings with `cache` values reserved ahead. 0 disables caching.
    #[must_use]
    pub fn with_cache(self, cache: u64) -> Self {
        Self { cache, ..self }
    }

    /// Returns the first value.
    #[must_use]
    pub fn start(&self) -> u64 {
        self.start
    }

    /// Returns the step between consecutive values.
    #[must_use]
    pub fn increment(&self) -> NonZeroU64 {
        self.increment
    }

    /// Returns the maximum. No value above it is ever granted.
    #[must_use]
    pub fn max_value(&self) -> u64 {
        self.max_value
    }

    /// Returns the number of values that the leader reserves ahead. With 0, every grant is
    /// committed to the log.
    #[must_use]
    pub fn cache(&self) -> u64 {
        self.cache
    }

    /// Returns the maximum number of values per lease.
    #[must_use]
    pub fn max_lease(&self) -> RangeCount {
        self.max_lease
    }

    /// Returns how the sequence's values are written in JSON. Widening a sequence changes this from
    /// numbers to strings.
    #[must_use]
    pub fn id_form(&self) -> IdForm {
        if self.max_value <= NUMBER_SAFE_MAX {
            IdForm::Number
        } else {
            IdForm::Text
        }
    }

    /// Returns all settings as numbers in a fixed order, for hashing and comparison.
    #[doc(hidden)]
    pub fn numbers(&self) -> [u64; 5] {
        let Self {
            start,
            increment,
            max_value,
            cache,
            max_lease,
        } = self;
        let max_lease = max_lease.get().into();
        [*start, increment.get(), *max_value, *cache, max_lease]
    }

    /// Returns the sequence's smallest value above the mark `high`, or `None` if that would exceed
    /// `max_value`.
    #[must_use]
    pub fn next_above(&self, high: Option<u64>) -> Option<u64> {
        let next = match high {
            Some(high) if self.start <= high => {
                let steps = (high - self.start) / self.increment.get();
                let last = self
                    .start
                    .checked_add(steps.checked_mul(self.increment.get())?)?;
                last.checked_add(self.increment.get())?
            }
            _ => self.start,
        };
        (next <= self.max_value).then_some(next)
    }

    /// Returns the mark that leaves room for a block above the id `used`.
    ///
    /// A client may use the `increment` ids that end at each value, as Hibernate's pooled optimizer
    /// does. If the next value's block would hold `used`, that value becomes the mark.
    #[doc(hidden)]
    #[must_use]
    pub fn round_up(&self, used: u64) -> u64 {
        // The mark 0 states that no id is used. A block holds only positive ids.
        if used == 0 {
            return used;
        }
        match self.next_above(Some(used)) {
            Some(next) if next - used < self.increment.get() => next,
            _ => used,
        }
    }

    /// Returns the number of values that remain above the mark `high`. It can be 2^64, hence
    /// `u128`.
    #[must_use]
    pub fn remaining_above(&self, high: Option<u64>) -> u128 {
        match self.next_above(high) {
            Some(next) => u128::from((self.max_value - next) / self.increment.get()) + 1,
            None => 0,
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            start: 1,
            increment: NonZeroU64::MIN,
            max_value: NUMBER_SAFE_MAX,
            cache: 0,
            max_lease: Self::MAX_LEASE_DEFAULT,
        }
    }
}

/// How ids are written in JSON. Large ids are strings, because clients that parse numbers as
/// doubles would round them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdForm {
    /// As a JSON number.
    Number,
    /// As a JSON string of decimal digits.
    Text,
}

/// The reason why settings are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// The increment is 0, which would grant the same value repeatedly.
    #[error("increment must be at least 1")]
    Increment,
    /// `max_value` is below `start`.
    #[error("max_value {max_value} is below start {start}, so the sequence would have no ids")]
    Empty {
        /// The requested first value.
        start: u64,
        /// The requested maximum.
        max_value: u64,
    },
}

/// [`Settings`] as decoded from a request or the log, before validation.
#[derive(Deserialize)]
struct RawSettings {
    start: u64,
    increment: u64,
    max_value: u64,
    cache: u64,
    max_lease: RangeCount,
}

impl TryFrom<RawSettings> for Settings {
    type Error = SettingsError;

    fn try_from(raw: RawSettings) -> Result<Self, SettingsError> {
        let RawSettings {
            start,
            increment,
            max_value,
            cache,
            max_lease,
        } = raw;
        let increment = NonZeroU64::new(increment).ok_or(SettingsError::Increment)?;
        if max_value < start {
            return Err(SettingsError::Empty { start, max_value });
        }
        Ok(Self {
            start,
            increment,
            max_value,
            cache,
            max_lease,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(start: u64, increment: u64, max_value: u64) -> Settings {
        Settings::new(start, increment, max_value, RangeCount::ONE).unwrap()
    }

    #[test]
    fn next_value_is_smallest_step_above_mark() {
        let by_ten = settings(5, 10, 100);

        assert_eq!(by_ten.next_above(None), Some(5));
        assert_eq!(by_ten.next_above(Some(4)), Some(5));
        assert_eq!(by_ten.next_above(Some(5)), Some(15));
        assert_eq!(by_ten.next_above(Some(14)), Some(15));
        assert_eq!(by_ten.next_above(Some(15)), Some(25));
        assert_eq!(by_ten.next_above(Some(95)), None);
    }

    #[test]
    fn rounded_mark_skips_only_a_value_whose_block_holds_a_used_id() {
        for (start, increment) in [(0, 1), (1, 1), (0, 7), (1, 7), (7, 7), (30, 7)] {
            let settings = settings(start, increment, 60);
            for used in 0..=70 {
                let mark = settings.round_up(used);

                let mut values = (start..=60).step_by(increment.try_into().unwrap());
                let has_room =
                    |value: &u64| used < *value && (used == 0 || used + increment <= *value);
                assert_eq!(settings.next_above(Some(mark)), values.find(has_room));
                assert!(mark == used || Some(mark) == settings.next_above(Some(used)));
                assert_eq!(settings.round_up(mark), mark);
            }
        }
        assert_eq!(
            settings(1, 50, u64::MAX).round_up(u64::MAX - 1),
            u64::MAX - 1
        );
    }

    #[test]
    fn arithmetic_is_exact_at_0_and_u64_max() {
        let all = settings(0, 1, u64::MAX);

        assert_eq!(all.next_above(None), Some(0));
        assert_eq!(all.remaining_above(None), 1 << 64);
        assert_eq!(all.next_above(Some(u64::MAX - 1)), Some(u64::MAX));
        assert_eq!(all.remaining_above(Some(u64::MAX - 1)), 1);
        assert_eq!(all.next_above(Some(u64::MAX)), None);
        assert_eq!(all.remaining_above(Some(u64::MAX)), 0);

        let wide = settings(u64::MAX - 1, u64::MAX, u64::MAX);
        assert_eq!(wide.next_above(None), Some(u64::MAX - 1));
        assert_eq!(wide.next_above(Some(u64::MAX - 1)), None);
    }

    #[test]
    fn invalid_settings_are_rejected() {
        let one = RangeCount::ONE;

        assert_eq!(Settings::new(1, 0, 9, one), Err(SettingsError::Increment));
        assert_eq!(
            Settings::new(9, 1, 8, one),
            Err(SettingsError::Empty {
                start: 9,
                max_value: 8
            })
        );
        assert_eq!(
            SettingsError::Empty {
                start: 9,
                max_value: 8
            }
            .to_string(),
            "max_value 8 is below start 9, so the sequence would have no ids"
        );
    }

    #[test]
    fn ids_are_strings_if_max_value_exceeds_safe_integer() {
        assert_eq!(settings(1, 1, NUMBER_SAFE_MAX).id_form(), IdForm::Number);
        assert_eq!(settings(1, 1, NUMBER_SAFE_MAX + 1).id_form(), IdForm::Text);
    }
}
