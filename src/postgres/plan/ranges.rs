//! Decides which native sequences need a new range, and how large it is.
//!
//! A range is never repaired in place. Nothing shows which of its ids a copy or a rebuilt sequence
//! has used, so every defect has the same remedy: a new range.
//!
//! The rules are those of "Native sequences" in docs/reference/shards.md.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::num::NonZeroU64;

use super::group::{Group, Local, Part};
use crate::postgres::error::{Error, Finding};
use crate::postgres::margin::{CounterId, Limits};
use crate::postgres::positions;
use crate::postgres::record::NativeRange;
use crate::postgres::shard::{Shard, each};

/// The size of a range for a wide key. The default maximum has room for 9,000 of them.
const WIDE_RANGE_IDS: u64 = 1_000_000_000_000;
/// A range for a narrow key has this fraction of the remaining ids.
const NARROW_RANGE_DIVISOR: u64 = 128;
/// A range is renewed once less than this fraction of it is left.
const RENEWAL_DIVISOR: u64 = 4;
/// The smallest range, in steps of its sequence. Half of it is left after its two free ends.
const RANGE_STEPS_MIN: u64 = 16;

/// The reason why a native sequence needs a new range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::postgres) enum Defect {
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
pub(super) struct RangeReading {
    id: CounterId,
    range: NativeRange,
    /// The highest id that the sequence has reached or its keys have stored, in its range or not.
    pub(super) highest_id: u64,
    defect: Option<Defect>,
}

/// The new ranges of one shared sequence.
#[derive(Debug, Default)]
pub(in crate::postgres) struct Ranges {
    pub(in crate::postgres) defects: BTreeMap<CounterId, Defect>,
    /// The number of ids in each, including its free ends.
    pub(in crate::postgres) size: u64,
    pub(in crate::postgres) count: u64,
}

impl RangeReading {
    pub(super) fn is_on(&self, shard: &Shard) -> bool {
        self.id.0 == shard.id
    }

    pub(super) async fn new(
        group: &Group<'_>,
        part: &Part<'_>,
        local: &Local<'_>,
        range: &NativeRange,
    ) -> Result<Self, Error> {
        let shard = part.shard();
        let sequence = local.sequence;
        // Rows move, and fixtures have ids of their own, so any shard can store an id of the range. The
        // stored ids come first, because the position rises.
        let stored_ids = each(&group.parts, async |other| {
            positions::stored_id_within(other.shard(), &Vec::from_iter(other.keys()), range).await
        });
        let stored_id = stored_ids.await?.into_iter().max().unwrap_or(0);
        let counter = positions::counter(shard, sequence, &local.keys).await?;
        let ids_left = range.last.saturating_sub(counter.first_unused_id());
        let size = (range.last - range.first).max(1);
        let defect = if !range.confines(sequence) {
            Some(Defect::BoundsLost)
        } else if !range.belongs_to(&shard.setup, &local.keys) {
            Some(Defect::Copied)
        } else if stored_id >= counter.first_unused_id() {
            Some(Defect::Behind)
        } else if ids_left < size / RENEWAL_DIVISOR {
            let percent_left =
                u64::try_from(u128::from(ids_left) * 100 / u128::from(size)).unwrap_or(0);
            Some(Defect::Low { percent_left })
        } else {
            None
        };
        Ok(Self {
            id: (shard.id, sequence.oid),
            range: range.clone(),
            highest_id: counter.highest_id(),
            defect,
        })
    }
}

impl Ranges {
    /// Decides the ranges for a group whose keys are or become native.
    pub(super) fn new(
        group: &Group<'_>,
        readings: &[RangeReading],
        limits: &Limits,
        requested: Option<NonZeroU64>,
    ) -> Result<Self, Finding> {
        let requested = requested.map(NonZeroU64::get);
        let mut defects = BTreeMap::new();
        for reading in readings {
            let range = &reading.range;
            // Either copy may have used the ids that the other has left.
            let others = readings.iter().filter(|it| it.id != reading.id);
            let former = group.parts.iter().flat_map(Part::former_ranges);
            let mut taken = others.map(|it| it.range.bounds()).chain(former);
            let overlaps = taken.any(|bounds| range.overlaps(bounds));
            let is_outgrown = requested.is_some_and(|size| range.size < size);
            let defect = (overlaps.then_some(Defect::Overlaps))
                .or(reading.defect)
                .or(is_outgrown.then_some(Defect::Outgrown));
            defects.extend(defect.map(|defect| (reading.id, defect)));
        }
        let parts = group.parts.iter();
        let new = parts.map(|it| {
            it.locals.iter().filter(|it| it.range.is_none()).count() + it.restorations().len()
        });
        let count = (new.sum::<usize>() + defects.len()) as u64;

        let remaining = limits.max_value - limits.first_id;
        let chosen = requested.or(group.parts.iter().find_map(|part| part.record?.range_size));
        let usual = WIDE_RANGE_IDS.min(remaining / NARROW_RANGE_DIVISOR);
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
        Ok(Self {
            defects,
            size,
            count,
        })
    }
}

/// Returns the bounds for a sequence that steps by `increment`, given the ids above `previous` up to
/// `high`. The first value has the remainder of `value`.
///
/// A client may use the ids on either side of a value as its block, as Hibernate does. That holds for
/// this sequence and for the neighboring grants, so each end leaves both increments free.
pub(in crate::postgres) fn bounds(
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
