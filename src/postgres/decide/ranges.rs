//! Decides which native sequences need a new range, and how large it is.
//!
//! A range is never repaired in place. Nothing shows which of its ids a copy or a rebuilt sequence
//! has used, so every defect has the same remedy: a new range.
//!
//! The rules are those of "Native sequences" in docs/reference/shards.md.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::num::NonZeroU64;

use crate::postgres::decide::group::{Group, Local, Part};
use crate::postgres::decide::margin::{Counter, CounterId, Limits};
use crate::postgres::decide::reading::Reading;
use crate::postgres::decide::unused::{self, Holder};
use crate::postgres::error::Finding;
use crate::postgres::state::database::{Database, ShardId};
use crate::postgres::state::record::NativeRange;

/// The size of a range for a wide key. The default maximum has room for 9,000 of them.
const WIDE_RANGE_IDS: u64 = 1_000_000_000_000;
/// A range for a narrow key has this fraction of the remaining ids.
const NARROW_RANGE_DIVISOR: u64 = 128;
/// The ranges of all shards together have at most this fraction of the remaining ids, so that they
/// can be renewed.
const ALL_RANGES_DIVISOR: u64 = 4;
/// A smaller range may run out between two checks, so it gets a warning.
const SMALL_RANGE_IDS: u64 = 10_000;
/// A range is renewed once less than this fraction of it is left.
const RENEWAL_DIVISOR: u64 = 4;
/// The smallest range, in steps of its sequence. Half of it is left after its two free ends.
const RANGE_STEPS_MIN: u64 = 16;

/// The reason why a native sequence needs a new range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Defect {
    BoundsLost,
    Overlaps,
    Copied,
    /// A shard has stored an id from the unused part of the range.
    Behind,
    Low {
        percent_left: u64,
    },
    /// The operator has chosen a larger size.
    Outgrown,
}

impl Display for Defect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BoundsLost => f.write_str("has lost the bounds of its range"),
            Self::Overlaps => f.write_str("shares its range with another sequence"),
            Self::Copied => f.write_str("has the range of the database that this one is a copy of"),
            Self::Behind => f.write_str("is below a stored id of its range"),
            Self::Low { percent_left } => write!(f, "has only {percent_left}% of its range left"),
            Self::Outgrown => f.write_str("has a smaller range than --range"),
        }
    }
}

/// The state of one native sequence.
#[derive(Debug)]
pub(crate) struct RangeReading {
    id: CounterId,
    range: NativeRange,
    next_id: u64,
    /// The ids that it may have used since it lost its bounds, unless a table shows them.
    unconfined: Option<[u64; 2]>,
    defect: Option<Defect>,
}

/// The new ranges of one shared sequence.
#[derive(Debug)]
pub(crate) struct Ranges {
    pub(crate) defects: BTreeMap<CounterId, Defect>,
    /// The next id of each sequence that keeps its range.
    pub(crate) kept: BTreeMap<CounterId, u64>,
    /// The number of ids in each, including its free ends.
    pub(crate) size: u64,
    pub(crate) count: u64,
    /// The ids that each sequence without the bounds of a range may use until it gets one.
    pub(crate) unconfined: BTreeMap<CounterId, [u64; 2]>,
    /// The first and the last id of each shard's new ranges, unless other grants come first.
    pub(crate) expected: BTreeMap<ShardId, [u64; 2]>,
}

impl RangeReading {
    pub(crate) fn new(
        shard: &Database,
        local: &Local<'_>,
        range: &NativeRange,
        counter: &Counter,
    ) -> Self {
        let sequence = local.sequence;
        let ids_left = range.last.saturating_sub(counter.first_unused_id());
        let size = (range.last - range.first).max(1);
        let defect = if !range.confines(sequence) {
            Some(Defect::BoundsLost)
        } else if !range.belongs_to(&shard.setup, &local.keys) {
            Some(Defect::Copied)
        } else if ids_left < size / RENEWAL_DIVISOR {
            let percent_left =
                u64::try_from(u128::from(ids_left) * 100 / u128::from(size)).unwrap_or(0);
            Some(Defect::Low { percent_left })
        } else {
            None
        };
        let position = counter.first_unused_id().saturating_sub(1);
        let is_free = local.keys.iter().all(|key| key.is_free_sequence());
        // Nothing shows which ranges a free sequence has crossed on its way.
        let lowest_id = if is_free && !unused::overlap(range.bounds(), [position, position + 1]) {
            u64::try_from(sequence.min_value).unwrap_or(0)
        } else {
            position
        };
        Self {
            id: (shard.id, sequence.oid),
            range: range.clone(),
            next_id: counter.first_unused_id(),
            unconfined: (defect == Some(Defect::BoundsLost)).then_some([lowest_id, position]),
            defect,
        }
    }
}

impl Ranges {
    /// Decides the ranges for a group whose keys are or become native.
    pub(crate) fn new(
        group: &Group<'_>,
        reading: &Reading,
        limits: &Limits,
        requested: Option<NonZeroU64>,
    ) -> Result<Self, Finding> {
        let requested = requested.map(NonZeroU64::get);
        let unconfined = unconfined(group, &reading.ranges, limits);
        let defects = defects(group, reading, &unconfined, requested);
        let count_of = |part: &Part<'_>| {
            let needs_range = |it: &&Local<'_>| {
                it.range.is_none() || defects.contains_key(&(part.shard().id, it.sequence.oid))
            };
            (part.locals.iter().filter(needs_range).count() + part.restorations().len()) as u64
        };
        let count: u64 = group.parts.iter().map(count_of).sum();
        let kept = reading
            .ranges
            .iter()
            .filter(|range| !defects.contains_key(&range.id));
        let kept: BTreeMap<_, _> = kept.map(|range| (range.id, range.next_id)).collect();

        let remaining = limits.max_value - limits.first_id;
        let chosen = requested.or(group.parts.iter().find_map(|part| part.record?.range_size));
        let divisor = NARROW_RANGE_DIVISOR.max((count + kept.len() as u64) * ALL_RANGES_DIVISOR);
        let usual = WIDE_RANGE_IDS.min(remaining / divisor);
        let smallest = RANGE_STEPS_MIN.saturating_mul(
            group
                .largest_increment()
                .max(limits.settings.increment().get()),
        );
        let size = chosen.unwrap_or(usual).max(smallest);
        if count > 0 && size.saturating_mul(count) > remaining {
            return Err(Finding::new(
                format!(
                    "{} has {remaining} ids left, which is too few for {count} ranges of {size}",
                    group.name
                ),
                "choose a smaller --range, or see docs/reference/shards.md#widen-a-key",
            ));
        }

        let mut expected = BTreeMap::new();
        let mut first = limits.first_id;
        for part in group.parts.iter().filter(|part| count_of(part) > 0) {
            let end = first + size * count_of(part);
            expected.insert(part.shard().id, [first, end - 1]);
            first = end;
        }
        Ok(Self {
            defects,
            kept,
            size,
            count,
            unconfined,
            expected,
        })
    }

    pub(crate) fn are_small(&self) -> bool {
        self.size < SMALL_RANGE_IDS
    }
}

/// Returns the ids of the sequences that no range confines. No table shows those of a free sequence.
fn unconfined(
    group: &Group<'_>,
    readings: &[RangeReading],
    limits: &Limits,
) -> BTreeMap<CounterId, [u64; 2]> {
    let mut unconfined = BTreeMap::new();
    for part in &group.parts {
        let shard = part.shard().id;
        for Local { sequence, .. } in &part.locals {
            let first = u64::try_from(sequence.min_value).unwrap_or(0);
            let cap = limits.cap_of(shard, sequence);
            unconfined.extend(cap.map(|cap| ((shard, sequence.oid), [first, cap])));
        }
    }
    unconfined.extend(
        readings
            .iter()
            .filter_map(|it| Some((it.id, it.unconfined?))),
    );
    unconfined
}

fn defects(
    group: &Group<'_>,
    reading: &Reading,
    unconfined: &BTreeMap<CounterId, [u64; 2]>,
    requested: Option<u64>,
) -> BTreeMap<CounterId, Defect> {
    let mut defects = BTreeMap::new();
    for RangeReading {
        id, range, defect, ..
    } in &reading.ranges
    {
        // Either copy may have used the ids that the other has left.
        let present = reading.ranges.iter().map(|it| (it.id, it.range.bounds()));
        let others = present
            .chain(unconfined.clone())
            .filter(|(other, _)| other != id);
        let former = group.parts.iter().flat_map(Part::former_ranges);
        let mut taken = others.map(|(_, bounds)| bounds).chain(former);
        let overlaps = taken.any(|bounds| unused::overlap(range.bounds(), bounds));
        let is_behind = reading.repeating.contains(&Holder::Sequence(*id));
        let is_outgrown = requested.is_some_and(|size| range.size < size);
        let defect = (overlaps.then_some(Defect::Overlaps))
            .or(*defect)
            .or(is_behind.then_some(Defect::Behind))
            .or(is_outgrown.then_some(Defect::Outgrown));
        defects.extend(defect.map(|defect| (*id, defect)));
    }
    defects
}

/// Returns the bounds for a sequence that steps by `increment`, given the ids above `previous` up to
/// `high`. The first value has the remainder of `value`.
///
/// A client may use the ids on either side of a value as its block, as Hibernate does. That holds for
/// this sequence and for the neighboring grants, so each end leaves both increments free.
pub(crate) fn bounds(
    [previous, high]: [u64; 2],
    shared_increment: u64,
    increment: u64,
    value: u64,
) -> Option<[u64; 2]> {
    let free = shared_increment + increment;
    let lowest = previous.checked_add(free)?;
    let first = lowest + (value % increment + increment - lowest % increment) % increment;
    let last = high.checked_sub(free)?;
    (first < last).then_some([first, last])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_block_of_a_range_touches_a_block_of_its_neighbors(
            previous in 0..10_000_u64,
            shared in 1..60_u64,
            increment in 1..60_u64,
            value in 0..1_000_u64,
        ) {
            let high = previous + RANGE_STEPS_MIN / 2 * shared.max(increment);

            let [first, last] = bounds([previous, high], shared, increment, value).unwrap();

            prop_assert_eq!(first % increment, value % increment);
            prop_assert!(first + 1 - increment > previous + shared - 1);
            prop_assert!(last + increment - 1 < high + 1 - (shared - 1));
        }
    }
}
