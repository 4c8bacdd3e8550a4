//! Detects that a sequence's next block would overlap the ids up to a mark.
//!
//! Hibernate's pooled optimizer uses the `increment` ids that end at each value. Other clients use
//! the value alone, or the ids above it. A command cannot know which kind it serves, so it sets the
//! mark that it was given, and prints a note.

use highwater_common::wire::{CreateBody, Number, SequenceBody};

/// The values that a sequence can still grant.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Values {
    start: u64,
    increment: u64,
    /// No value at or below this one can be granted.
    floor: u64,
}

impl Values {
    /// Returns the values of a sequence whose mark is `high`.
    pub(crate) fn of(sequence: &SequenceBody, high: Option<Number>) -> Self {
        // A cached sequence can still grant values below its mark.
        let floor = high.filter(|_| sequence.cache == 0);
        Self::new(Some(sequence.start), Some(sequence.increment), floor)
    }

    /// Returns the values of the sequence that an import has created with the mark `high`.
    pub(crate) fn of_new(settings: &CreateBody, high: Option<Number>) -> Self {
        Self::new(settings.start, settings.increment, high)
    }

    fn new(start: Option<Number>, increment: Option<Number>, floor: Option<Number>) -> Self {
        Self {
            start: start.and_then(Number::get).unwrap_or(1),
            increment: increment.and_then(Number::get).unwrap_or(1),
            floor: floor.and_then(Number::get).unwrap_or(0),
        }
    }

    /// Returns whether the block that ends at the next value above `used` has a positive id at or
    /// below `used`.
    pub(crate) fn overlap(self, used: u64) -> bool {
        let increment = i128::from(self.increment.max(1));
        let start = i128::from(self.start);
        let lowest = (i128::from(used.max(self.floor)) + 1).max(start);
        let next = lowest + (start - lowest).rem_euclid(increment);
        (next - increment).max(0) < used.into()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn overlap_matches_the_ids_of_the_next_block(
            start in 0..200_u64,
            increment in 1..60_u64,
            floor in 0..400_u64,
            used in 0..400_u64,
        ) {
            let mut values = (start..).step_by(increment.try_into().unwrap());
            let next = values.find(|&value| used.max(floor) < value).unwrap();
            let first = (next + 1).saturating_sub(increment).max(1);

            prop_assert_eq!(Values { start, increment, floor }.overlap(used), first <= used);
        }
    }
}
