//! Sums up the ids that the shards of one shared sequence have used or hold.

use std::collections::BTreeSet;

use crate::decide::group::{Group, Part};
use crate::decide::margin::Counter;
use crate::decide::ranges::RangeReading;
use crate::decide::unused::{Holder, Unused};

/// The ids that the shards of a group have used. The sequence must be read afterwards, because both rise.
#[derive(Debug, Default)]
pub(crate) struct Reading {
    pub(crate) counters: Vec<Counter>,
    pub(crate) ranges: Vec<RangeReading>,
    /// The highest id that a stand-in has stored, or `None` if no key uses one.
    pub(crate) stand_in_id: Option<u64>,
    /// The highest id that a shard has from the cluster, stored or not.
    pub(crate) leased: Option<Leased>,
    /// Whether a shard has leased ids without a buffer, so that only its stored ones are known.
    pub(crate) has_unknown_leases: bool,
    /// The highest id that a buffer or a native range has had, or that a record shows as granted.
    pub(crate) held_id: u64,
    /// The holders of unused ids that would repeat.
    pub(crate) repeating: BTreeSet<Holder>,
    /// The cluster that has granted the ids, if the present one has yet to recover them.
    pub(crate) former_cluster: Option<String>,
    /// A shard whose buffer has seen the cluster grant ids again.
    pub(crate) stopped_shard: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Leased {
    pub(crate) id: u64,
    pub(crate) is_stored: bool,
    pub(crate) shard: String,
}

/// The ids that were read from one part of a group.
#[derive(Debug, Default)]
pub(crate) struct Positions {
    /// The highest id in the converted keys.
    pub(crate) stored_id: u64,
    /// The highest id that the buffer has leased.
    pub(crate) buffer_id: u64,
    /// One for each local sequence of the part, in the same order.
    pub(crate) counters: Vec<Counter>,
}

impl Positions {
    /// Returns the unused ids of the part's native sequences.
    pub(crate) fn unused(&self, part: &Part<'_>) -> Vec<Unused> {
        let unused = part
            .locals
            .iter()
            .zip(&self.counters)
            .filter_map(|(local, counter)| {
                let range = local.range.filter(|range| range.confines(local.sequence))?;
                Some(Unused {
                    holder: Holder::Sequence((part.shard().id, local.sequence.oid)),
                    bounds: [counter.first_unused_id(), range.last],
                })
            });
        unused.collect()
    }
}

impl Reading {
    /// Sums up the positions, which are in the order of the group's parts.
    pub(crate) fn new(
        group: &Group<'_>,
        positions: &[Positions],
        repeating: BTreeSet<Holder>,
    ) -> Self {
        let mut reading = Self {
            repeating,
            ..Self::default()
        };
        for (part, positions) in group.parts.iter().zip(positions) {
            reading.add(part, positions);
        }
        reading
    }

    fn add(&mut self, part: &Part<'_>, positions: &Positions) {
        let shard = part.shard();
        let mut native_id = 0;
        for (local, &(mut counter)) in part.locals.iter().zip(&positions.counters) {
            if let Some(range) = local.range {
                native_id = native_id.max(counter.highest_id());
                self.ranges
                    .push(RangeReading::new(shard, local, range, &counter));
                continue;
            }
            if let Some(original) = part.survey.records.before_cap(local.sequence) {
                counter.max_value = original.max_value.unsigned_abs();
            }
            self.counters.push(counter);
        }
        let mut stored_id = positions.stored_id;
        // The cluster has not granted a stand-in's ids, so they do not show that it has lost any.
        if shard.setup.has_stand_in {
            self.stand_in_id = self
                .stand_in_id
                .max(part.uses_stand_in().then_some(stored_id));
            stored_id = 0;
        }
        let locals = part.record.iter().flat_map(|record| &record.locals);
        let range_ends = locals.filter_map(|local| Some(local.range.as_ref()?.mark));
        let own_id = range_ends.fold(positions.buffer_id, u64::max);
        self.has_unknown_leases |= stored_id > 0 && own_id == 0;
        let held_id = own_id.max(part.recorded_mark().unwrap_or(0));
        self.held_id = self.held_id.max(held_id);
        stored_id = stored_id.max(native_id);
        let leased = Leased {
            id: stored_id.max(held_id),
            is_stored: stored_id >= held_id,
            shard: shard.to_string(),
        };
        self.leased = self.leased.take().max((leased.id > 0).then_some(leased));
    }
}
