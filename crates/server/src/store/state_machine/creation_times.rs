//! The times at which this node applied the creation of its newest sequences.
//!
//! A sequence that is younger than the window of the usage rates is measured over its own age.
//! The times are local to the node, and are not part of the replicated state.

use std::ops::Bound;

use highwater_common::sequence::SequenceName;
use tokio::time::Instant;

use crate::table::NameMap;

/// The number of times kept. A further new sequence has no rate until the oldest sample includes it.
/// Test: `new_sequences_beyond_the_limit_have_no_rate_but_count_for_a_restore`.
pub(in crate::store) const CREATION_TIMES_MAX: usize = 10_000;

/// The creation times since the oldest sample. Clones share structure.
#[derive(Debug, Clone, Default)]
pub(super) struct CreationTimes(NameMap<Instant>);

impl CreationTimes {
    /// Records that these sequences were created now.
    pub(super) fn add<'a>(&mut self, names: impl Iterator<Item = &'a SequenceName>) {
        let now = Instant::now();
        let room = CREATION_TIMES_MAX.saturating_sub(self.0.len());
        for name in names.take(room) {
            match self.0.get_mut(name) {
                Some(created) => *created = now,
                None => self.0.push(name.clone(), now),
            }
        }
    }

    /// Returns the time of a sequence's creation, if it is kept.
    pub(super) fn get(&self, name: &SequenceName) -> Option<Instant> {
        self.0.get(name).copied()
    }

    /// Removes the times before `limit`.
    pub(super) fn forget_before(&mut self, limit: Instant) {
        let all = std::mem::take(&mut self.0);
        for (name, created) in all.iter_from(Bound::Unbounded) {
            if *created >= limit {
                self.0.push(name.clone(), *created);
            }
        }
    }
}
