//! Finds the buffers and native sequences whose unused ids are not theirs alone.
//!
//! A mark says nothing about the ids that it has already passed. Rows that were loaded with their ids, a
//! late shard or a restarted sequence can therefore store an id that a shard has yet to return.

use std::collections::BTreeSet;

use crate::postgres::decide::margin::CounterId;
use crate::postgres::state::database::ShardId;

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

/// Returns each holder of an unused id that is among the stored ones, or that another holder has too.
pub(crate) fn repeating(unused: &[Unused], stored_ids: &[u64]) -> BTreeSet<Holder> {
    let repeats = |own: &&Unused| {
        let mut others = unused.iter().filter(|other| other.holder != own.holder);
        stored_ids.iter().any(|id| overlap(own.bounds, [*id, *id]))
            || others.any(|other| overlap(own.bounds, other.bounds))
    };
    unused
        .iter()
        .filter(repeats)
        .map(|own| own.holder)
        .collect()
}
