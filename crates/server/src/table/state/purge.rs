//! Purges: the sequences in a range of names are replaced by one record that forbids the range.
//!
//! A purged name can never be created again, so it never restarts (uniqueness, I1). A purged range
//! holds no sequence, so only a command that misses a name has to check the ranges.
//!
//! [`NameRange`] is stored and sent with a positional codec: changing the order or type of a field
//! changes the format.

use std::ops::Bound;

use highwater_common::sequence::SequenceName;
use serde::{Deserialize, Serialize};

use super::{Sequence, Table};
use crate::table::state_hash::Part;
use crate::table::{Outcome, Refusal};

/// The maximum number of purged ranges, after merging.
/// Test: `at_the_range_limit_only_a_purge_that_extends_a_range_succeeds`.
const PURGED_RANGES_MAX: usize = 10_000;
/// The maximum number of names that one entry removes, so that leases do not wait for a large
/// purge. The next entry removes more.
/// Test: `one_entry_purges_a_limited_number_of_names_and_none_restarts`.
pub(super) const PURGED_PER_ENTRY_MAX: usize = 1_000;

/// The names from `from` up to, but not including, `before`, in byte order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NameRange {
    pub(crate) from: SequenceName,
    pub(crate) before: SequenceName,
}

impl NameRange {
    pub(crate) fn contains(&self, name: &SequenceName) -> bool {
        (&self.from..&self.before).contains(&name)
    }
}

impl Table {
    /// Iterates in order over the purged ranges: the first name of each, and the first after it.
    pub fn purged_ranges(&self) -> impl ExactSizeIterator<Item = (&SequenceName, &SequenceName)> {
        self.purged.iter()
    }

    /// Returns whether the name is in a purged range.
    pub fn is_purged(&self, name: &SequenceName) -> bool {
        let range = self.purged.get_prev(name);
        range.is_some_and(|(_, before)| name < before)
    }

    /// Returns whether the name is neither a sequence nor purged. Once false, it stays false.
    pub fn is_unused(&self, name: &SequenceName) -> bool {
        self.get(name).is_none() && !self.is_purged(name)
    }

    /// Returns whether a sequence, a purged name or a name with a floor starts with `prefix`.
    pub(crate) fn has_prefix(&self, prefix: &SequenceName) -> bool {
        let purged = self.purged.get_next(prefix);
        let with_floor = self.restore_steps.next_name(prefix);
        let has_prefix = |name: &SequenceName| name.as_str().starts_with(prefix.as_str());
        self.page(Some(prefix), None).next().is_some()
            || with_floor.is_some_and(has_prefix)
            || self.is_purged(prefix)
            || purged.is_some_and(|(from, _)| has_prefix(from))
    }

    /// Returns whether every mark of `earlier` is at least as high here, or its name is purged. That
    /// holds for any later state of the same log.
    pub(crate) fn keeps_marks_of(&self, earlier: &Self) -> bool {
        earlier.iter().all(|(name, sequence)| {
            sequence.high <= self.get(name).and_then(|own| own.high) || self.is_purged(name)
        })
    }

    /// Returns the rejection for a name that is not a sequence.
    pub(crate) fn absence(&self, name: &SequenceName) -> Refusal {
        if self.is_purged(name) {
            Refusal::Purged
        } else {
            Refusal::UnknownSequence
        }
    }

    /// Iterates in name order over the sequences in a range.
    pub(crate) fn in_range<'a>(
        &'a self,
        names: &'a NameRange,
    ) -> impl Iterator<Item = (&'a SequenceName, Sequence)> {
        let rest = self.sequences.iter_from(Bound::Included(&names.from));
        rest.take_while(|(name, _)| names.contains(name))
    }

    /// Removes at most `budget` sequences from the beginning of the range, and forbids the names up
    /// to the first one that remains. Subtracts the removed names from `budget`.
    pub(super) fn purge(
        &mut self,
        names: &NameRange,
        budget: &mut usize,
    ) -> Result<Outcome, Refusal> {
        let mut rest = self.in_range(names).map(|(name, _)| name.clone());
        let removed: Vec<_> = rest.by_ref().take(*budget).collect();
        let before = rest.next().unwrap_or_else(|| names.before.clone());
        drop(rest);
        let from = names.from.clone();
        if self.purged.len() >= PURGED_RANGES_MAX && self.touching(&from, &before).is_none() {
            let limit = PURGED_RANGES_MAX as u64;
            return Err(Refusal::TooManyPurgedRanges { limit });
        }
        *budget -= removed.len();
        for name in &removed {
            let sequence = self.sequences.remove(name);
            self.update_derived_state(name, sequence.as_ref(), None);
            self.set_window(name, None);
        }
        self.cap_name_shares();
        self.forbid(from.clone(), before.clone());
        // The floor that a restore left for a forbidden name can never apply.
        let purged = NameRange { from, before };
        while let Some(name) = self.restore_steps.next_name(&purged.from).cloned()
            && purged.contains(&name)
        {
            let Some(left) = budget.checked_sub(1) else {
                return Ok(Outcome::Purged { complete: false });
            };
            *budget = left;
            self.clear_restore_steps(Some(&name));
        }
        let complete = purged == *names;
        Ok(Outcome::Purged { complete })
    }

    /// Adds a purged range, and merges it with those that it overlaps or touches.
    pub(crate) fn forbid(&mut self, mut from: SequenceName, mut before: SequenceName) {
        if before <= from {
            return;
        }
        while let Some(other) = self.touching(&from, &before) {
            self.sum
                .remove(Part::PurgedRange(&other.from, &other.before));
            self.purged.remove(&other.from);
            from = from.min(other.from);
            before = before.max(other.before);
        }
        self.sum.add(Part::PurgedRange(&from, &before));
        self.purged.insert(from, before);
    }

    /// Returns the last purged range that overlaps or touches this one.
    fn touching(&self, from: &SequenceName, before: &SequenceName) -> Option<NameRange> {
        let (start, end) = self.purged.get_prev(before)?;
        (from <= end).then(|| NameRange {
            from: start.clone(),
            before: end.clone(),
        })
    }
}

#[cfg(test)]
mod tests;
