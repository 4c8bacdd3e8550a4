//! Divides the ids between the local sequences, which keep running until their switch, and the
//! shared sequence.
//!
//! As in an import, a margin ends just below the shared sequence's `start`. A later run finds it
//! there, so it needs no file.
//!
//! The rules are those of "First ids" in docs/reference/shards.md.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use highwater_common::sequence::{NUMBER_SAFE_MAX, Settings};
use serde::Deserialize;

use crate::state::database::ShardId;
use crate::state::keys::LocalSequence;
use highwater_import::margin::largest_size;

const DEFAULT_MARGIN: u64 = 1_000_000;
/// The default margin is at most this fraction of the largest one, so 10% of the remaining ids.
const DEFAULT_MARGIN_DIVISOR: u64 = 5;

/// The shard and the number of a local sequence.
pub(crate) type CounterId = (ShardId, u32);

/// A local sequence. Its numbers are below 2^63, so the sum of two cannot overflow.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct Counter {
    #[serde(skip)]
    id: CounterId,
    /// The latest value, including cached ones.
    value: u64,
    /// Whether the sequence has returned that value, or will return it next.
    is_called: bool,
    increment: u64,
    pub(crate) max_value: u64,
    /// The highest id in the keys that it supplies.
    pub(crate) stored_id: u64,
    /// Whether those keys have ids between its values, as they do if each value is a block of ids.
    has_blocks: bool,
}

impl Counter {
    pub(crate) fn with_id(self, id: CounterId) -> Self {
        Self { id, ..self }
    }

    /// Returns the last id of the block that starts at `value`.
    fn block_end(&self, value: u64) -> u64 {
        value + self.increment - 1
    }

    /// Returns the lowest id that neither the sequence nor a client's block has reached.
    pub(crate) fn first_unused_id(&self) -> u64 {
        if self.is_called {
            self.value + self.increment
        } else {
            self.value
        }
    }

    pub(crate) fn highest_id(&self) -> u64 {
        self.block_end(self.value.max(self.stored_id))
    }

    /// Returns the highest value whose block ends within `limit`.
    fn cap(&self, limit: u64) -> u64 {
        limit.saturating_sub(self.increment - 1).min(self.max_value)
    }
}

/// The series of ids of a shared sequence.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Series {
    pub(crate) settings: Settings,
    pub(crate) high: Option<u64>,
}

/// The ids that the shards of one key have used.
#[derive(Debug)]
pub(crate) struct Usage {
    pub(crate) counters: Vec<Counter>,
    /// The highest id that a stand-in has stored, or `None` if no key uses one.
    pub(crate) stand_in_id: Option<u64>,
    /// The highest value of the narrowest column.
    pub(crate) column_max: u64,
    /// The highest value of a narrower column that refers to a native key. It limits only the margin.
    pub(crate) reference_max: Option<u64>,
}

/// The division of the ids.
#[derive(Debug)]
pub(crate) struct Limits {
    pub(crate) settings: Settings,
    /// The shared sequence must grant only higher ids.
    pub(crate) mark: u64,
    pub(crate) first_id: u64,
    /// The highest id that fits both the shared sequence and all keys.
    pub(crate) max_value: u64,
    /// The unused ids that the default margin skips.
    pub(crate) skipped_ids: u64,
    pub(crate) caps: BTreeMap<CounterId, Cap>,
    /// Whether a shard has stored local ids where the shared sequence has already granted some.
    pub(crate) overlaps: bool,
}

/// The new maximum of a counter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cap {
    counter: Counter,
    max_value: u64,
}

impl Limits {
    pub(crate) fn cap_of(&self, shard: ShardId, sequence: &LocalSequence) -> Option<u64> {
        Some(self.caps.get(&(shard, sequence.oid))?.max_value)
    }

    /// Returns the number of ids that a sequence has left below its present maximum.
    pub(crate) fn room_now(&self, shard: ShardId, sequence: &LocalSequence) -> Option<u64> {
        let counter = self.caps.get(&(shard, sequence.oid))?.counter;
        Some(
            sequence
                .max_value
                .unsigned_abs()
                .saturating_sub(counter.value),
        )
    }

    /// Returns the fewest ids that a counter will have left below its cap.
    pub(crate) fn smallest_room(&self) -> Option<u64> {
        let caps = self.caps.values();
        caps.map(|it| it.max_value.saturating_sub(it.counter.value))
            .min()
    }
}

/// The reason why the ids cannot be divided.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Conflict {
    NoRoom {
        highest_id: u64,
        max_value: u64,
    },
    /// The shared sequence's values are too close together for the blocks of a counter.
    Blocks {
        size: u64,
    },
}

impl Usage {
    /// Divides the ids. `shared` is the shared sequence, if it exists.
    pub(crate) fn limits(
        &self,
        shared: Option<Series>,
        margin: Option<NonZeroU64>,
    ) -> Result<Limits, Conflict> {
        let shared = match shared {
            Some(shared) => shared,
            None => self.new_series(margin)?,
        };
        let Series { settings, high } = shared;
        let increment = settings.increment().get();
        let max_value = settings.max_value().min(self.column_max);
        let is_too_wide = |it: &&Counter| it.has_blocks && it.increment > increment;
        if let Some(counter) = self.counters.iter().find(is_too_wide) {
            let size = counter.increment;
            return Err(Conflict::Blocks { size });
        }

        // A client may use the ids below a value as its block.
        let recorded_limit = settings.start().saturating_sub(increment);
        let has_granted = high.is_some_and(|high| high >= settings.start());
        let is_default_margin = margin.is_none();
        let margin = self.margin(max_value, margin);
        let new_limit = self.highest_id().saturating_add(margin);
        // Until the first grant, a margin that is mostly used can still grow.
        let grows = !has_granted && recorded_limit < new_limit - margin / 2;
        let has_passed = |counter: &Counter| counter.block_end(counter.value) >= recorded_limit;

        let mut caps = BTreeMap::new();
        let mut highest_local_id = self.highest_id();
        for counter in &self.counters {
            // No cap can keep a counter below a limit that it has already passed.
            let is_raised = grows || has_passed(counter);
            let cap = counter.cap(if is_raised { new_limit } else { recorded_limit });
            highest_local_id = highest_local_id.max(counter.block_end(cap));
            caps.insert(
                counter.id,
                Cap {
                    counter: *counter,
                    max_value: cap,
                },
            );
        }
        let mark = match highest_local_id {
            0 => 0,
            id => id.saturating_add(increment - 1),
        };
        let first_id = settings.next_above(high.max(Some(mark)));
        let first_id = first_id
            .filter(|id| *id <= max_value)
            .ok_or(Conflict::NoRoom {
                highest_id: self.highest_id().max(high.unwrap_or(0)),
                max_value,
            })?;
        // A client may also use the ids below the first one, as its block.
        assert!(
            highest_local_id == 0 || highest_local_id + increment <= first_id,
            "a local sequence can reach {highest_local_id}, but the shared ids start at {first_id}"
        );
        let passed = self.counters.iter().filter(|it| has_passed(it));
        let mut local_ids = passed.map(|it| it.stored_id).chain(self.stand_in_id);
        let used_id = self.highest_id().max(high.unwrap_or(0));
        let skipped_ids = first_id.saturating_sub(used_id + 1).min(margin);
        Ok(Limits {
            skipped_ids: if is_default_margin { skipped_ids } else { 0 },
            settings,
            mark,
            first_id,
            max_value,
            caps,
            overlaps: has_granted && local_ids.any(|id| id >= settings.start().max(1)),
        })
    }

    pub(crate) fn ignore_blocks(&mut self) {
        for counter in &mut self.counters {
            counter.has_blocks = false;
        }
    }

    /// Returns the settings of a new shared sequence, which starts above the margin.
    fn new_series(&self, margin: Option<NonZeroU64>) -> Result<Series, Conflict> {
        let highest_id = self.highest_id();
        let max_value = self.max_value();
        let increment = self.increment();
        let settings =
            |start| Settings::new(start, increment, max_value, Settings::MAX_LEASE_DEFAULT);
        // The sequence continues in step with the counters.
        let value = self.counters.first().map_or(1, |counter| counter.value);
        let limit = highest_id.saturating_add(self.margin(max_value, margin));
        let below_start = Some(limit.saturating_add(increment - 1));
        let start = (settings(value % increment).ok()).and_then(|it| it.next_above(below_start));
        let settings = start.and_then(|start| settings(start).ok());
        Ok(Series {
            settings: settings.ok_or(Conflict::NoRoom {
                highest_id,
                max_value,
            })?,
            high: None,
        })
    }

    pub(crate) fn highest_id(&self) -> u64 {
        let ids = self.counters.iter().map(Counter::highest_id);
        ids.chain(self.stand_in_id).max().unwrap_or(0)
    }

    fn margin(&self, max_value: u64, requested: Option<NonZeroU64>) -> u64 {
        // Nothing counts locally.
        if self.counters.is_empty() && self.stand_in_id.is_none() {
            return 0;
        }
        let max_value = max_value.min(self.reference_max.unwrap_or(u64::MAX));
        self.margin_above(self.highest_id(), max_value, requested)
    }

    /// Returns the size of a margin above this id.
    pub(crate) fn margin_above(
        &self,
        id: u64,
        max_value: u64,
        requested: Option<NonZeroU64>,
    ) -> u64 {
        let max_value = max_value.min(self.column_max);
        let ids = Settings::new(0, 1, max_value, Settings::MAX_LEASE_DEFAULT);
        let largest = ids.map_or(0, |ids| largest_size(&ids, id));
        match requested {
            Some(requested) => requested.get().min(largest),
            None => DEFAULT_MARGIN.min(largest / DEFAULT_MARGIN_DIVISOR),
        }
    }

    /// Returns the maximum of a new shared sequence.
    pub(crate) fn max_value(&self) -> u64 {
        // Different maximums are the ends of the shards' own ranges, which no longer apply.
        let maximums = self.counters.iter().map(|counter| counter.max_value);
        let is_common = maximums.clone().min() == maximums.clone().max();
        let common = maximums.max().filter(|_| is_common);
        let max_value = common.unwrap_or(u64::MAX).min(self.column_max);
        // Ids stay JSON numbers, unless the shards already use larger ones.
        if self.highest_id() > NUMBER_SAFE_MAX / 2 {
            return max_value;
        }
        max_value.min(NUMBER_SAFE_MAX)
    }

    fn increment(&self) -> u64 {
        if self.has_offsets() && !self.counters.iter().any(|it| it.has_blocks) {
            return 1;
        }
        let increments = self.counters.iter().map(|counter| counter.increment);
        increments.max().unwrap_or(1)
    }

    /// Returns whether the counters have one increment, but different remainders.
    fn has_offsets(&self) -> bool {
        let Some((first, others)) = self.counters.split_first() else {
            return false;
        };
        let remainder = |counter: &Counter| counter.value % counter.increment;
        others.iter().all(|it| it.increment == first.increment)
            && others.iter().any(|it| remainder(it) != remainder(first))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BIGINT_MAX: u64 = u64::MAX / 2;

    fn usage(counters: &[(u64, u64)], column_max: u64) -> Usage {
        let counter = |(&(value, increment), oid)| Counter {
            id: (ShardId::default(), oid),
            value,
            increment,
            max_value: column_max,
            stored_id: value,
            is_called: true,
            has_blocks: false,
        };
        Usage {
            counters: counters.iter().zip(0..).map(counter).collect(),
            stand_in_id: None,
            reference_max: None,
            column_max,
        }
    }

    fn caps(limits: &Limits) -> Vec<u64> {
        limits.caps.values().map(|cap| cap.max_value).collect()
    }

    #[test]
    fn new_sequence_starts_a_margin_above_the_highest_shard() {
        let limits = usage(&[(10, 1), (5_000, 1)], BIGINT_MAX)
            .limits(None, None)
            .unwrap();

        assert_eq!(limits.first_id, 1_005_001);
        assert_eq!(caps(&limits), [1_005_000; 2]);
        assert_eq!(limits.settings.max_value(), NUMBER_SAFE_MAX);
    }

    #[test]
    fn margin_of_a_narrow_key_is_a_tenth_of_its_remaining_ids() {
        let limits = usage(&[(2_767, 1)], 32_767).limits(None, None).unwrap();

        assert_eq!(limits.first_id, 5_768);
    }

    #[test]
    fn offsets_are_merged_unless_a_shard_uses_blocks() {
        let mut offsets = usage(&[(101, 50), (102, 50)], BIGINT_MAX);
        assert_eq!(offsets.increment(), 1);

        offsets.counters[1].has_blocks = true;
        assert_eq!(offsets.increment(), 50);
    }

    #[test]
    fn late_shard_overlaps_only_if_it_has_counted_into_the_granted_ids() {
        let first = usage(&[(10, 1)], BIGINT_MAX).limits(None, None).unwrap();
        let shared = Some(Series {
            settings: first.settings,
            high: Some(1_500_000),
        });
        let late = |value| {
            usage(&[(value, 1)], BIGINT_MAX)
                .limits(shared, None)
                .unwrap()
        };

        assert_eq!(
            (late(900_000).overlaps, caps(&late(900_000))),
            (false, caps(&first))
        );
        assert_eq!(
            (late(1_200_000).overlaps, late(1_200_000).first_id),
            (true, 2_200_001)
        );
    }

    proptest! {
        #[test]
        fn no_local_block_reaches_the_first_shared_block(
            counters in prop::collection::vec((0..40_000_u64, 1..60_u64), 1..4),
            shared in prop::option::of((0..50_000_u64, 1..60_u64, prop::option::of(0..50_000_u64))),
            margin in 0..5_000_u64,
        ) {
            let usage = usage(&counters, 100_000);
            let shared = shared.map(|(start, increment, high)| Series {
                settings: Settings::new(start, increment, 100_000, Settings::MAX_LEASE_DEFAULT).unwrap(),
                high,
            });

            let limits = usage.limits(shared, NonZeroU64::new(margin)).unwrap();

            let block_start = limits.first_id + 1 - limits.settings.increment().get();
            for (counter, cap) in usage.counters.iter().zip(caps(&limits)) {
                prop_assert!(counter.value <= cap && counter.block_end(cap) < block_start);
            }
        }
    }
}
