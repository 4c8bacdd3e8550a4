//! Decides which native sequences need a new range. `range_size` decides how large it is.
//!
//! A range belongs to one sequence in one database on one server, at a known address. It is never
//! repaired in place. Nothing shows which of its ids a copy or a rebuilt sequence has used, so every
//! defect has the same remedy: a new range.
//!
//! The rules are those of "Native sequences" in docs/reference/shards.md.

use std::collections::BTreeMap;
use std::fmt::{self, Display};

use crate::decide::Wanted;
use crate::decide::group::{Group, Local, Part};
use crate::decide::margin::{Counter, CounterId, Limits};
use crate::decide::peers;
use crate::decide::range_size::Sizes;
use crate::decide::reading::Reading;
use crate::decide::rules::STAGING;
use crate::decide::unused::{self, Holder, Taken};
use crate::error::{Finding, Risk};
use crate::state::database::{Database, ShardId};
use crate::state::keys::{LocalSequence, Reference};
use crate::state::record::NativeRange;
use crate::state::survey::Survey;

/// A range is renewed once less than this fraction of it is left.
const RENEWAL_DIVISOR: u64 = 4;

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
    /// The operator knows of a rewind that nothing shows.
    Requested,
}

impl Defect {
    pub(crate) fn risk(self) -> Risk {
        match self {
            Self::BoundsLost | Self::Overlaps | Self::Copied | Self::Behind => Risk::RepeatedIds,
            Self::Low { .. } | Self::Outgrown | Self::Requested => Risk::Other,
        }
    }
}

impl Display for Defect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BoundsLost => f.write_str("has lost the bounds of its range"),
            Self::Overlaps => f.write_str("shares its range with another sequence"),
            Self::Copied => f.write_str(
                "has the range of another database: this one is a copy of it, or has replaced it through a \
                 restore, a move or pg_upgrade"),
            Self::Behind => f.write_str("is below a stored id of its range"),
            Self::Low { percent_left } => write!(f, "has only {percent_left}% of its range left"),
            Self::Outgrown => f.write_str("has a smaller range than --range"),
            Self::Requested => f.write_str("is selected for --renew"),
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

/// The ranges of one shared sequence.
#[derive(Debug)]
pub(crate) struct Ranges {
    pub(crate) defects: BTreeMap<CounterId, Defect>,
    pub(crate) kept: BTreeMap<CounterId, KeptRange>,
    pub(crate) sizes: Sizes,
    /// The number of new ranges.
    pub(crate) count: u64,
    /// The ids that each sequence without the bounds of a range may use until it gets one.
    pub(crate) unconfined: BTreeMap<CounterId, [u64; 2]>,
    /// The first and the last id of each shard's new ranges, unless other grants come first.
    pub(crate) expected: BTreeMap<ShardId, [u64; 2]>,
}

/// A range that its sequence keeps.
#[derive(Debug)]
pub(crate) struct KeptRange {
    /// The range as the shard must record it from now on.
    pub(crate) range: NativeRange,
    pub(crate) next_id: u64,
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
        } else if !range.belongs_to(&shard.setup, sequence, &local.keys) {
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
        wanted: &Wanted,
        warnings: &mut Vec<Finding>,
    ) -> Result<Self, Finding> {
        let unconfined = unconfined(group, &reading.ranges, limits);
        let mut defects = defects(group, reading, &unconfined, wanted);
        let sizes = Sizes::new(group, limits, &defects, wanted.range_size, warnings)?;

        let mut kept = BTreeMap::new();
        let mut expected = BTreeMap::new();
        let mut count = 0;
        let mut next = limits.first_id;
        for part in &group.parts {
            let shard = part.shard().id;
            let first = next;
            for size in sizes.of_part(part) {
                count += 1;
                next += size;
            }
            expected.extend((next > first).then(|| (shard, [first, next - 1])));
        }
        let readings: BTreeMap<_, _> = reading.ranges.iter().map(|it| (it.id, it)).collect();
        for (part, local) in group.locals() {
            let id = part.id_of(local);
            let Some(read) = readings.get(&id) else {
                continue;
            };
            if sizes.moved.contains_key(&id) {
                defects.entry(id).or_insert(Defect::Outgrown);
                continue;
            }
            warnings.extend(narrow_references(part, local, &read.range));
            let range = NativeRange {
                sequence_oid: Some(local.sequence.oid),
                address: Some(owner_address(group, part, &read.range, wanted)?),
                chosen_size: sizes.requested.or(part.chosen_size(local)),
                ..read.range.clone()
            };
            kept.insert(
                id,
                KeptRange {
                    range,
                    next_id: read.next_id,
                },
            );
        }
        Ok(Self {
            defects,
            kept,
            sizes,
            count,
            unconfined,
            expected,
        })
    }

    /// Returns each sequence of a part that keeps its range, but lacks the `START` of that range.
    pub(crate) fn misplaced_starts<'a>(
        &'a self,
        part: &'a Part<'_>,
    ) -> impl Iterator<Item = (&'a LocalSequence, &'a NativeRange)> {
        part.locals.iter().filter_map(|local| {
            let KeptRange { range, .. } = self.kept.get(&part.id_of(local))?;
            (!range.sets_start_of(local.sequence)).then_some((local.sequence, range))
        })
    }
}

/// Returns a warning for each foreign key that cannot store all ids of a range. A migration can add
/// such a column after the range was sized.
fn narrow_references(part: &Part<'_>, local: &Local<'_>, range: &NativeRange) -> Vec<Finding> {
    let references = local.keys.iter().flat_map(|key| &key.narrow_references);
    references
        .filter(|reference| reference.max_value < range.last)
        .map(|Reference { name, max_value }| {
            let what = format!(
                "{name} ends at {max_value}, so it cannot refer to every id in the range of {}",
                local.sequence.relation
            );
            Finding::new(what, "change that column to bigint on all shards").on(part.shard())
        })
        .collect()
}

/// Returns the address at which an intact range belongs. A promoted replica and a clone of a disk
/// differ from their original only in the address, so this fails until the operator has decided
/// which one this is.
fn owner_address(
    group: &Group<'_>,
    part: &Part<'_>,
    range: &NativeRange,
    wanted: &Wanted,
) -> Result<String, Finding> {
    let shard = part.shard();
    let Some(old) = recorded_address(group.surveys, part.survey, range) else {
        return Ok(shard.address.clone());
    };
    // If a listed database had the same range, both would have a defect.
    let is_listed = group
        .surveys
        .iter()
        .any(|survey| survey.shard.address == *old);
    if is_listed || wanted.forgotten.contains(old) {
        return Ok(shard.address.clone());
    }
    let what = format!(
        "this database has the ranges of {old}, so it may be a promoted replica or a clone"
    );
    let hint = format!(
        "if this database is a staging copy, see {STAGING}; otherwise, if that database is still a shard, \
         list it too; if it still takes inserts, or this one has lost commits as in an asynchronous failover, \
         run `convert` with --renew on only this shard, and then without it on all shards; if it is this \
         database, or was stopped and no commit was lost, {}",
        peers::forget_hint(&[old])
    );
    Err(Finding::new(what, hint)
        .risking(Risk::RepeatedIds)
        .on(shard))
}

/// Returns the address at which a shard has received a range, as far as the listed shards know it.
pub(crate) fn recorded_address<'a>(
    surveys: &'a [Survey],
    survey: &Survey,
    range: &'a NativeRange,
) -> Option<&'a String> {
    range.address.as_ref().or_else(|| {
        let id = &survey.records.shard.as_ref()?.id;
        let mut records = surveys.iter().filter_map(|it| it.records.shard.as_ref());
        records.find_map(|record| record.peers.get(id))
    })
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
    wanted: &Wanted,
) -> BTreeMap<CounterId, Defect> {
    let present = reading.ranges.iter().map(|it| (it.id, it.range.bounds()));
    let held = present.chain(unconfined.clone());
    let held = held.map(|(id, bounds)| (bounds, Some(Holder::Sequence(id))));
    let former = group.parts.iter().flat_map(Part::former_ranges);
    let taken = Taken::new(held.chain(former.map(|bounds| (bounds, None))));
    let mut defects = BTreeMap::new();
    for RangeReading {
        id, range, defect, ..
    } in &reading.ranges
    {
        // Either copy may have used the ids that the other has left.
        let overlaps = taken.overlaps(range.bounds(), Holder::Sequence(*id));
        let is_behind = reading.repeating.contains(&Holder::Sequence(*id));
        let defect = (overlaps.then_some(Defect::Overlaps))
            .or(*defect)
            .or(is_behind.then_some(Defect::Behind))
            .or(wanted.renews.then_some(Defect::Requested));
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
            let high = previous + crate::decide::range_size::RANGE_STEPS_MIN / 2 * shared.max(increment);

            let [first, last] = bounds([previous, high], shared, increment, value).unwrap();

            prop_assert_eq!(first % increment, value % increment);
            prop_assert!(first + 1 - increment > previous + shared - 1);
            prop_assert!(last + increment - 1 < high + 1 - (shared - 1));
        }
    }
}
