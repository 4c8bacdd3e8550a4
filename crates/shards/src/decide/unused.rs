//! Finds the buffers and native sequences whose unused ids are not theirs alone.
//!
//! A mark says nothing about the ids that it has already passed. Rows that were loaded with their ids, a
//! late shard or a restarted sequence can therefore store an id that a shard has yet to return.

use std::collections::BTreeSet;

use crate::decide::margin::CounterId;
use crate::state::database::ShardId;

/// A buffer or a native sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holder {
    Buffer(ShardId),
    Sequence(CounterId),
}

/// Consecutive ids that their holder has not returned yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Unused {
    pub(crate) holder: Holder,
    pub(crate) bounds: [u64; 2],
}

/// Returns whether two ranges, each given by its first and its last id, have an id in common.
pub(crate) const fn overlap([first, last]: [u64; 2], [other_first, other_last]: [u64; 2]) -> bool {
    first <= other_last && other_first <= last
}

/// Ranges of ids, which are searched for an overlap in logarithmic time.
#[derive(Debug)]
pub(crate) struct Taken {
    /// The ranges in the order of their first ids.
    entries: Vec<Entry>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Entry {
    first: u64,
    /// The highest id of this range and the earlier ones, and its holder.
    last: Option<u64>,
    holder: Option<Holder>,
    /// The highest id of those ranges that does not belong to that holder.
    last_of_others: Option<u64>,
}

impl Taken {
    /// Takes the bounds of each range, and its holder if it has one.
    pub(crate) fn new(ranges: impl Iterator<Item = ([u64; 2], Option<Holder>)>) -> Self {
        let mut entry = Entry::default();
        let add = |([first, last], holder): ([u64; 2], Option<Holder>)| {
            entry.first = first;
            if holder != entry.holder {
                entry.last_of_others = entry.last_of_others.max(entry.last.min(Some(last)));
            }
            if Some(last) > entry.last {
                entry.last = Some(last);
                entry.holder = holder;
            }
            entry
        };
        let entries = BTreeSet::from_iter(ranges).into_iter().map(add).collect();
        Self { entries }
    }

    /// Returns whether these ids are also in a range that does not belong to their holder.
    pub(crate) fn overlaps(&self, [first, last]: [u64; 2], holder: Holder) -> bool {
        let count = self.entries.partition_point(|it| it.first <= last);
        let Some(entry) = self.entries.get(..count).and_then(<[_]>::last) else {
            return false;
        };
        if entry.holder == Some(holder) {
            return entry.last_of_others >= Some(first);
        }
        entry.last >= Some(first)
    }
}

/// Returns each holder of an unused id that is among the stored ones, or that another holder has too.
pub(crate) fn repeating(unused: &[Unused], stored_ids: &[u64]) -> BTreeSet<Holder> {
    let held = unused.iter().map(|it| (it.bounds, Some(it.holder)));
    let taken = Taken::new(held.chain(stored_ids.iter().map(|&id| ([id, id], None))));
    let repeating = unused
        .iter()
        .filter(|it| taken.overlaps(it.bounds, it.holder));
    repeating.map(|it| it.holder).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn holder() -> impl Strategy<Value = Holder> {
        (0..3_usize).prop_map(|shard| Holder::Buffer(ShardId(shard)))
    }

    proptest! {
        #[test]
        fn search_agrees_with_a_comparison_of_each_range(
            ranges in prop::collection::vec(([0..30_u64, 0..30], prop::option::of(holder())), 0..8),
            bounds in [0..30_u64, 0..30],
            own in holder(),
        ) {
            let mut others = ranges.iter().filter(|(_, holder)| *holder != Some(own));
            let expected = others.any(|(other, _)| overlap(bounds, *other));

            prop_assert_eq!(Taken::new(ranges.iter().copied()).overlaps(bounds, own), expected);
        }
    }
}
