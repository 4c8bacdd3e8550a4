//! The times at which this node applied the creation of its newest sequences.
//!
//! A sequence that is younger than the window of the usage rates is measured over its own age.
//! The times are local to the node, and are not part of the replicated state.

use highwater_common::sequence::SequenceName;
use tokio::time::Instant;

use crate::table::NameMap;

/// The creation times of the current sampling interval and the previous one. Clones share structure.
#[derive(Debug, Clone, Default)]
pub(super) struct CreationTimes {
    previous: NameMap<Instant>,
    current: NameMap<Instant>,
}

impl CreationTimes {
    /// Records that these sequences were created now.
    pub(super) fn add<'a>(&mut self, names: impl Iterator<Item = &'a SequenceName>) {
        let now = Instant::now();
        for name in names {
            match self.current.get_mut(name) {
                Some(created) => *created = now,
                None => self.current.push(name.clone(), now),
            }
        }
    }

    /// Returns the time of a sequence's creation, or `None` if it preceded both intervals.
    pub(super) fn get(&self, name: &SequenceName) -> Option<Instant> {
        let created = self.current.get(name).or_else(|| self.previous.get(name));
        created.copied()
    }

    /// Starts the next interval. Returns the expired times, so that the caller can free them
    /// without holding a lock.
    pub(super) fn start_interval(&mut self) -> NameMap<Instant> {
        std::mem::replace(&mut self.previous, std::mem::take(&mut self.current))
    }
}
