//! Decides the sizes of the new native ranges of one shared sequence.
//!
//! Invariant: one run takes at most a quarter of the remaining ids, unless the operator has selected
//! this key alone. A mark can never be lowered, so a larger run could use up a key for good.
//!
//! The rules are those of "Range sizes" in docs/reference/shards.md.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use highwater_common::sequence::NUMBER_SAFE_MAX;

use crate::decide::group::{Group, INTEGER_MAX, Part};
use crate::decide::margin::{CounterId, Limits};
use crate::decide::ranges::Defect;
use crate::error::Finding;
use crate::state::keys::Reference;

/// The size of a range for a wide key. The default maximum has room for 9,000 of them.
pub(crate) const WIDE_RANGE_IDS: u64 = 1_000_000_000_000;
/// A range for a narrow key has this fraction of the remaining ids.
const NARROW_RANGE_DIVISOR: u64 = 128;
/// One run takes at most this fraction of the remaining ids. The usual ranges of all sequences fit into
/// it, so that one run can renew them all.
const BUDGET_DIVISOR: u64 = 4;
/// A smaller range may run out between two checks, so it gets a warning.
const SMALL_RANGE_IDS: u64 = 10_000;
/// The smallest range, in steps of its sequence. Half of it is left after its two free ends.
pub(crate) const RANGE_STEPS_MIN: u64 = 16;

/// The sizes of the new ranges, each including its free ends.
#[derive(Debug)]
pub(crate) struct Sizes {
    /// The size for each existing sequence that gets a new range.
    pub(crate) moved: BTreeMap<CounterId, u64>,
    /// The size for a sequence that converted keys get back.
    pub(crate) restored: u64,
    /// The size that the operator has asked for in this run.
    pub(crate) requested: Option<u64>,
    /// The highest id that fits the shared sequence, the keys and the columns that refer to them.
    pub(crate) max_id: u64,
}

/// The numbers from which the sizes follow.
#[derive(Debug)]
struct Room<'a> {
    group: &'a Group<'a>,
    limits: &'a Limits,
    /// A column that ends before the keys do.
    reference: Option<&'a Reference>,
    max_id: u64,
    /// The number of native sequences after the run.
    sequences: u64,
    /// The smallest size that an earlier run has chosen. It may protect a narrow column.
    remembered: Option<u64>,
}

impl Sizes {
    /// Sizes a range for each sequence that has none, has a defect, or is outgrown by `requested`.
    pub(crate) fn new(
        group: &Group<'_>,
        limits: &Limits,
        defects: &BTreeMap<CounterId, Defect>,
        requested: Option<NonZeroU64>,
        warnings: &mut Vec<Finding>,
    ) -> Result<Self, Finding> {
        let room = Room::new(group, limits);
        let requested = requested.map(NonZeroU64::get);
        let mut sizes = Self {
            moved: BTreeMap::new(),
            restored: requested.unwrap_or_else(|| room.inherited_size()),
            requested,
            max_id: room.max_id,
        };
        // The present size of each intact range that is smaller than the requested one.
        let mut outgrown = BTreeMap::new();
        for (part, local) in group.locals() {
            let id = part.id_of(local);
            let chosen = part.chosen_size(local);
            if let Some(range) = local.range.filter(|_| !defects.contains_key(&id)) {
                // A pipeline that repeats a reduced --range must not take a range in each run.
                let was_asked = requested <= chosen && !group.is_only_table;
                if requested <= Some(range.size) || was_asked {
                    continue;
                }
                outgrown.insert(id, range.size);
            }
            // A size that the budget has reduced grows again only if the key has been widened.
            let own = chosen
                .zip(local.range)
                .map(|(chosen, range)| chosen.min(range.size.max(room.usual_size())));
            sizes
                .moved
                .insert(id, requested.or(own).unwrap_or(sizes.restored));
        }

        let is_exempt = group.is_only_table && requested.is_some();
        if !is_exempt && sizes.total(group) > room.budget() {
            let wanted = sizes.largest(group);
            sizes.reduce(&room);
            warnings.extend(room.reduction_warning(&sizes, wanted));
        }
        let smallest_size = room.smallest_size();
        sizes.change(|size| size.max(smallest_size));
        sizes.moved.retain(|id, size| outgrown.get(id) < Some(size));

        room.require_fit(&sizes)?;
        warnings.extend(room.size_warnings(&sizes));
        Ok(sizes)
    }

    /// Returns the size of each new range of a shard.
    pub(crate) fn of_part(&self, part: &Part<'_>) -> impl Iterator<Item = u64> {
        let moved =
            (part.locals.iter()).filter_map(|local| self.moved.get(&part.id_of(local)).copied());
        moved.chain(part.restorations().into_iter().map(|_| self.restored))
    }

    pub(crate) fn all(&self, group: &Group<'_>) -> impl Iterator<Item = u64> {
        group.parts.iter().flat_map(|part| self.of_part(part))
    }

    pub(crate) fn total(&self, group: &Group<'_>) -> u64 {
        self.all(group).fold(0, u64::saturating_add)
    }

    fn largest(&self, group: &Group<'_>) -> u64 {
        self.all(group).max().unwrap_or(0)
    }

    /// Fits the sizes into the budget. A size that does not fit may be meant for a wider key, so it
    /// enlarges no range beyond the usual size. A shard may need a size that it already has.
    fn reduce(&mut self, room: &Room<'_>) {
        let group = room.group;
        let share = room.budget() / (self.all(group).count() as u64).max(1);
        let limit = |present: u64| room.usual_size().max(present).min(share);
        for (part, local) in group.locals() {
            if let Some(size) = self.moved.get_mut(&part.id_of(local)) {
                *size = limit(local.range.map_or(0, |range| range.size)).min(*size);
            }
        }
        self.restored = limit(0).min(self.restored);
    }

    fn change(&mut self, new_size: impl Fn(u64) -> u64) {
        for size in self.moved.values_mut().chain([&mut self.restored]) {
            *size = new_size(*size);
        }
    }
}

impl<'a> Room<'a> {
    fn new(group: &'a Group<'a>, limits: &'a Limits) -> Self {
        let reference = group.narrowest_reference(limits.first_id);
        let reference = reference.filter(|reference| reference.max_value < limits.max_value);
        let parts = group.parts.iter();
        let sequences = parts
            .clone()
            .map(|part| part.locals.len() + part.restorations().len());
        Self {
            group,
            limits,
            reference,
            max_id: reference.map_or(limits.max_value, |reference| reference.max_value),
            sequences: sequences.sum::<usize>() as u64,
            remembered: parts.filter_map(|part| part.record?.range_size).min(),
        }
    }

    fn remaining(&self) -> u64 {
        self.max_id - self.limits.first_id
    }

    /// Returns the ids that the ranges of this run may take. The default margin has taken its part.
    fn budget(&self) -> u64 {
        let skipped = self.limits.skipped_ids;
        ((self.remaining() + skipped) / BUDGET_DIVISOR).saturating_sub(skipped)
    }

    fn divisor(&self) -> u64 {
        NARROW_RANGE_DIVISOR.max(self.sequences * BUDGET_DIVISOR)
    }

    fn usual_size(&self) -> u64 {
        WIDE_RANGE_IDS.min(self.remaining() / self.divisor())
    }

    /// Returns the size for a sequence without a choice of its own, which another one's can only lower.
    fn inherited_size(&self) -> u64 {
        self.usual_size().min(self.remembered.unwrap_or(u64::MAX))
    }

    fn smallest_size(&self) -> u64 {
        let shared_increment = self.limits.settings.increment().get();
        RANGE_STEPS_MIN.saturating_mul(self.group.largest_increment().max(shared_increment))
    }

    /// Fails if the ranges exceed the remaining ids, or if even the smallest ones exceed the budget.
    fn require_fit(&self, sizes: &Sizes) -> Result<(), Finding> {
        let group = self.group;
        let total = sizes.total(group);
        let hint = if total > self.remaining() {
            "choose a smaller --range, or see docs/operate/shards.md#widen-a-key"
        } else if total > self.budget() && !group.is_only_table {
            "to let one run take more than 25% of them, select only this key with --table; otherwise see \
             docs/operate/shards.md#widen-a-key"
        } else {
            return Ok(());
        };
        let mut what = format!(
            "{} has {} ids left, which is too few for {} ranges of {}",
            group.name,
            self.remaining(),
            sizes.all(group).count(),
            sizes.largest(group)
        );
        what.extend(
            self.reference
                .map(|reference| format!(", because {} refers to it", reference.name)),
        );
        Err(Finding::new(what, hint))
    }

    /// Returns a warning if the operator has chosen `size`, which the reduced `sizes` replace.
    fn reduction_warning(&self, sizes: &Sizes, size: u64) -> Option<Finding> {
        let largest = sizes.largest(self.group);
        let subject = sizes.requested.map_or("the earlier --range", |_| "--range");
        (sizes.requested.is_some() || size > self.usual_size()).then(|| {
            Finding::new(
                format!(
                    "{subject} {size} is reduced to {largest} for {}, because that size would take more than \
                     25% of the key's remaining ids",
                    self.group.name
                ),
                "to take more, pass --range, and select only this key with --table, by its table or its sequence",
            ).caused_by(format_args!("reduced {subject}"), &self.group.name)
        })
    }

    /// Returns the reasons why a new range is smaller than the types of its keys suggest.
    fn size_warnings(&self, sizes: &Sizes) -> Vec<Finding> {
        let name = &self.group.name;
        let Some(size) = sizes.all(self.group).min() else {
            return Vec::new();
        };
        let what = format!("a new range of {name} has only {size} ids");
        let mut warnings = Vec::new();
        // An operator who has got the requested size needs no reason.
        if size < sizes.requested.unwrap_or(WIDE_RANGE_IDS) {
            let because = |(reason, hint): (String, String)| {
                let cause = format!("{reason}: {hint}");
                Finding::new(format!("{what}, because {reason}"), hint).caused_by(cause, name)
            };
            warnings.extend(self.reason_for_maximum().map(because));
            warnings.extend(
                self.reason_for_share()
                    .filter(|_| sizes.requested.is_none())
                    .map(because),
            );
        }
        if size < SMALL_RANGE_IDS && warnings.is_empty() {
            let hint = "if a shard may use more before the next `convert`, select only this key with --table, and pass \
                a larger --range";
            warnings.push(Finding::new(what, hint).caused_by("small range", name));
        }
        warnings
    }

    /// Returns the reason why the ids end before the keys do, and its fix.
    fn reason_for_maximum(&self) -> Option<(String, String)> {
        let name = &self.group.name;
        let max_id = self.max_id;
        if let Some(reference) = self.reference {
            return Some((
                format!("{} refers to its key, and ends at {max_id}", reference.name),
                "after you widen that column on all shards, the next ranges are larger".to_owned(),
            ));
        }
        let wider_max = self.group.column_max().min(NUMBER_SAFE_MAX);
        if max_id >= wider_max || self.usual_size() == WIDE_RANGE_IDS {
            return None;
        }
        let widen = format!(
            "run `highwater sequence alter {name} --max-value {wider_max}`, and then `convert` with --renew"
        );
        let narrow_key = self.group.narrow_key_without_default();
        Some(match narrow_key.filter(|_| max_id == INTEGER_MAX) {
            Some(key) => (
                format!("it may supply {key}, a narrow key without a default"),
                format!("if it supplies no such key, {widen}"),
            ),
            None => (
                format!("the sequence ends at {max_id}"),
                format!("if its ids may exceed that, {widen}"),
            ),
        })
    }

    /// Returns the reason why a range has less than its usual share of the ids, and its fix.
    fn reason_for_share(&self) -> Option<(String, String)> {
        let reason = if self.inherited_size() < self.usual_size() {
            "an earlier --range has chosen a small size".to_owned()
        } else if self.divisor() > NARROW_RANGE_DIVISOR && self.usual_size() < WIDE_RANGE_IDS {
            format!(
                "{} sequences share 25% of the remaining ids",
                self.sequences
            )
        } else {
            return None;
        };
        Some((
            reason,
            "if a table needs more, select it with --table, and pass --range".to_owned(),
        ))
    }
}
