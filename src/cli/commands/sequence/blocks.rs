//! Warns if a sequence's next block would overlap the ids up to a mark.
//!
//! Hibernate's pooled optimizer uses the `increment` ids that end at each value. Other clients use
//! the value alone, or the ids above it. A command cannot know which kind it serves, so it sets the
//! mark that it was given, and prints a note.

use std::collections::BTreeSet;

use highwater_common::sequence::SequenceName;
use highwater_common::wire::{ImportBody, Number, SequenceBody};

use super::list_names;
use crate::cli::output::Output;

/// The values that a sequence can still grant.
#[derive(Debug, Clone, Copy)]
pub(super) struct Values {
    start: u64,
    increment: u64,
    /// No value at or below this one can be granted.
    floor: u64,
}

impl Values {
    /// Returns the values of a sequence whose mark is `high`.
    pub(super) fn of(sequence: &SequenceBody, high: Option<Number>) -> Self {
        // A cached sequence can still grant values below its mark.
        let floor = high.filter(|_| sequence.cache == 0);
        Self::new(Some(sequence.start), Some(sequence.increment), floor)
    }

    /// Returns the values of the sequence that an import has created with the mark `high`.
    pub(super) fn of_new(body: &ImportBody, high: Option<Number>) -> Self {
        Self::new(body.start, body.increment, high)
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
    pub(super) fn overlap(self, used: u64) -> bool {
        let increment = i128::from(self.increment.max(1));
        let start = i128::from(self.start);
        let lowest = (i128::from(used.max(self.floor)) + 1).max(start);
        let next = lowest + (start - lowest).rem_euclid(increment);
        (next - increment).max(0) < used.into()
    }
}

/// Prints the note for the sequences whose next block overlaps, if there are any.
pub(super) fn note<'a>(names: impl IntoIterator<Item = &'a SequenceName>, output: &Output) {
    let names = BTreeSet::from_iter(names);
    if names.is_empty() {
        return;
    }
    output.note(format_args!(
        "note: a client that uses the ids below each value as a block, as Hibernate does, can \
         repeat stored ids of {}; see docs/guide/protocols.md#blocks-in-sql",
        list_names(&names)
    ));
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
