//! Reads the ids that the shards of one shared sequence have used or hold.

use std::collections::BTreeSet;

use super::group::{Group, Part, Scope};
use super::ranges::RangeReading;
use super::unused::Holder;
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
    /// The highest id that a buffer or a native range has had.
    pub(super) held_id: u64,
    /// The holders of unused ids that would repeat.
    pub(super) repeating: BTreeSet<Holder>,
    /// The cluster that has granted the ids, if the present one has yet to recover them.
    pub(super) former_cluster: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Leased {
    pub(super) id: u64,
    pub(super) is_stored: bool,
    pub(super) shard: String,
}

impl Part<'_> {
    async fn read(&self, group: &Group<'_>) -> Result<Reading, Error> {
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
        for local in &self.locals {
            let mut counter = positions::counter(shard, local.sequence, &local.keys).await?;
            if let Some(range) = local.range {
                reading
                    .ranges
                    .push(RangeReading::new(shard, local, range, &counter));
                continue;
            }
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
        reading.held_id = held_id;
        let native_ids = reading.ranges.iter().map(|it| it.highest_id);
        stored_id = native_ids.fold(stored_id, u64::max);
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
    pub(super) async fn read(&self, former_cluster: Option<String>) -> Result<Reading, Error> {
        let mut all = Reading {
            former_cluster,
            ..Reading::default()
        };
        if self.scope == Scope::Selected {
            all.repeating = self.find_repeating().await?;
        }
        for reading in each(&self.parts, async |part| part.read(self).await).await? {
            all.counters.extend(reading.counters);
            all.ranges.extend(reading.ranges);
            all.held_id = all.held_id.max(reading.held_id);
            all.stand_in_id = all.stand_in_id.max(reading.stand_in_id);
            all.leased = all.leased.max(reading.leased);
            all.has_unknown_leases |= reading.has_unknown_leases;
        }
        Ok(all)
    }
}
