//! Ranges of ids, and the number of values that a lease requests.

use std::fmt;
use std::num::{NonZeroU32, NonZeroU64};

use serde::{Deserialize, Serialize};

/// The number of values that one lease requests: 1 to 2^32 − 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RangeCount(NonZeroU32);

impl RangeCount {
    /// A count of 1.
    pub const ONE: Self = Self(NonZeroU32::MIN);

    /// Returns the count as a number.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0.get()
    }

    /// Creates a count from a constant.
    ///
    /// # Panics
    /// Panics if `count` is 0. In a constant expression, that is a compile error.
    #[must_use]
    #[expect(
        clippy::expect_used,
        reason = "used only in constants, so a panic fails the build"
    )]
    pub const fn constant(count: u32) -> Self {
        Self(NonZeroU32::new(count).expect("a range must contain at least one id"))
    }
}

impl TryFrom<u64> for RangeCount {
    type Error = RangeError;

    fn try_from(count: u64) -> Result<Self, RangeError> {
        u32::try_from(count)
            .ok()
            .and_then(NonZeroU32::new)
            .map(Self)
            .ok_or(RangeError::Count { count })
    }
}

impl fmt::Display for RangeCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The values `first, first + increment, …, last`. A range is never empty and never exceeds 2^64 −
/// 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Range {
    first: u64,
    last: u64,
    increment: NonZeroU64,
}

impl Range {
    /// Returns the range of `count` values that starts at `first`, or `None` if it would exceed
    /// 2^64 − 1.
    #[must_use]
    pub fn starting_at(first: u64, count: RangeCount, increment: NonZeroU64) -> Option<Self> {
        let span = u64::from(count.get() - 1).checked_mul(increment.get())?;
        let last = first.checked_add(span)?;
        Some(Self {
            first,
            last,
            increment,
        })
    }

    /// Returns the range `first..=last` in steps of `increment`.
    ///
    /// # Errors
    /// Returns [`RangeError::Bounds`] if `last` is below `first`, or if `last - first` is not a
    /// multiple of `increment`.
    pub fn from_bounds(first: u64, last: u64, increment: NonZeroU64) -> Result<Self, RangeError> {
        let is_aligned = last
            .checked_sub(first)
            .is_some_and(|span| span % increment == 0);
        if is_aligned {
            Ok(Self {
                first,
                last,
                increment,
            })
        } else {
            Err(RangeError::Bounds {
                first,
                last,
                increment,
            })
        }
    }

    /// Returns the lowest value.
    #[must_use]
    pub fn first(&self) -> u64 {
        self.first
    }

    /// Returns the highest value.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Returns the step between consecutive values.
    #[must_use]
    pub fn increment(&self) -> NonZeroU64 {
        self.increment
    }

    /// Returns the number of values. It saturates at 2^64 − 1 for the range that holds every `u64`.
    #[must_use]
    pub fn count(&self) -> u64 {
        ((self.last - self.first) / self.increment).saturating_add(1)
    }

    /// Iterates over the values in ascending order.
    pub fn values(&self) -> impl Iterator<Item = u64> + use<> {
        let Self {
            first,
            last,
            increment,
        } = *self;
        let next = move |value: &u64| value.checked_add(increment.get());
        std::iter::successors(Some(first), next).take_while(move |value| *value <= last)
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..={}", self.first, self.last)
    }
}

/// The reason why a range or a count is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RangeError {
    /// The count is 0 or above 2^32 − 1.
    #[error("invalid count {count}: expected an integer from 1 to {max}", max = u32::MAX)]
    Count {
        /// The requested count.
        count: u64,
    },
    /// `last` cannot be reached from `first` in steps of `increment`.
    #[error("{first}..={last} is not a valid range with increment {increment}")]
    Bounds {
        /// The given lower bound.
        first: u64,
        /// The given upper bound.
        last: u64,
        /// The given step.
        increment: NonZeroU64,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(increment: u64) -> NonZeroU64 {
        NonZeroU64::new(increment).unwrap()
    }

    #[test]
    fn last_value_follows_from_count_and_increment() {
        let range = Range::starting_at(5, RangeCount::constant(4), step(10)).unwrap();

        assert_eq!((range.first(), range.last()), (5, 35));
    }

    #[test]
    fn range_may_end_at_u64_max_but_not_overflow() {
        let two = RangeCount::constant(2);

        assert_eq!(
            Range::starting_at(u64::MAX - 1, two, step(1))
                .unwrap()
                .last(),
            u64::MAX
        );
        assert_eq!(Range::starting_at(u64::MAX, two, step(1)), None);
        assert_eq!(
            Range::starting_at(0, RangeCount::constant(u32::MAX), step(u64::MAX)),
            None
        );
    }

    #[test]
    fn out_of_range_counts_are_rejected() {
        for count in [0, u64::from(u32::MAX) + 1, u64::MAX] {
            assert_eq!(
                RangeCount::try_from(count),
                Err(RangeError::Count { count })
            );
        }
        assert_eq!(
            RangeError::Count { count: 0 }.to_string(),
            "invalid count 0: expected an integer from 1 to 4294967295"
        );
    }

    #[test]
    fn misaligned_or_reversed_bounds_are_rejected() {
        assert!(Range::from_bounds(1, 11, step(5)).is_ok());
        assert!(Range::from_bounds(1, 12, step(5)).is_err());
        assert!(Range::from_bounds(2, 1, step(1)).is_err());
    }
}
