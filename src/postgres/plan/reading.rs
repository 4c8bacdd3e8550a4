//! Reads the ids that the shards of one shared sequence have used or hold.

use super::group::{Group, Part, Scope};
use super::ranges::RangeReading;
use crate::postgres::error::Error;
use crate::postgres::margin::Counter;
use crate::postgres::positions;
use crate::postgres::shard::each;

/// The ids that the shards of a group have used. The sequence must be read afterwards, because both rise.
#[derive(Debug, Default)]
pub(super) struct Reading {
    pub(super) counters: Vec<Counter>,
    pub(super) ranges: Vec<RangeReading>,
    /// The highest id that a stand-in has stored, or `None` if no key uses one.
    pub(super) stand_in_id: Option<u64>,
    /// The highest id that a shard has from the cluster, stored or not.
    pub(super) leased: Option<Leased>,
    /// Whether a shard has leased ids without a buffer, so that only its stored ones are known.
    pub(super) has_unknown_leases: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Leased {
    pub(super) id: u64,
    pub(super) is_stored: bool,
    pub(super) shard: String,
}

impl Part<'_> {
    async fn read(&self, group: &Group<'_>, ranges: &[RangeReading]) -> Result<Reading, Error> {
        let shard = self.shard();
        let mut reading = Reading::default();
        // The role may be unable to read a table that is not selected.
        let is_selected = group.scope == Scope::Selected;
        let keys = if is_selected {
            self.converted.as_slice()
        } else {
            &[]
        };
        let mut stored_id = positions::stored_id(shard, keys).await?;
        for local in self.locals.iter().filter(|it| it.range.is_none()) {
            let mut counter = positions::counter(shard, local.sequence, &local.keys).await?;
            if let Some(original) = self.survey.records.before_cap(local.sequence) {
                counter.max_value = original.max_value.unsigned_abs();
            }
            reading.counters.push(counter);
        }
        let mut held_id = 0;
        // The cluster has not granted a stand-in's ids, so they do not show that it has lost any.
        if shard.setup.has_stand_in {
            reading.stand_in_id = self.uses_stand_in().then_some(stored_id);
            stored_id = 0;
        } else if self.buffer.is_some() {
            held_id = positions::held_id(shard, &group.name, group.column_max()).await?;
        }
        let locals = self.record.iter().flat_map(|record| &record.locals);
        held_id = locals
            .filter_map(|it| Some(it.range.as_ref()?.mark))
            .fold(held_id, u64::max);
        reading.has_unknown_leases = stored_id > 0 && held_id == 0;
        let own_ranges = ranges.iter().filter(|it| it.is_on(shard));
        stored_id = own_ranges.map(|it| it.highest_id).fold(stored_id, u64::max);
        let leased = Leased {
            id: stored_id.max(held_id),
            is_stored: stored_id >= held_id,
            shard: shard.to_string(),
        };
        reading.leased = (leased.id > 0).then_some(leased);
        Ok(reading)
    }
}

impl Group<'_> {
    pub(super) async fn read(&self) -> Result<Reading, Error> {
        let mut all = Reading::default();
        // Each range needs the connections of all shards, so they take turns.
        for part in &self.parts {
            for local in &part.locals {
                if let Some(range) = local.range {
                    all.ranges
                        .push(RangeReading::new(self, part, local, range).await?);
                }
            }
        }
        for reading in each(&self.parts, async |part| part.read(self, &all.ranges).await).await? {
            all.counters.extend(reading.counters);

            all.stand_in_id = all.stand_in_id.max(reading.stand_in_id);
            all.leased = all.leased.max(reading.leased);
            all.has_unknown_leases |= reading.has_unknown_leases;
        }
        Ok(all)
    }
}
