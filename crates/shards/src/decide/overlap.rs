//! Decides whether the tables of one shared sequence store the same ids, from a sample of each.
//!
//! A new sequence starts low, so it collides at the lowest ids. The sequence of a rebuilt table
//! continues above the table's rows, so it collides with the last ids of another table that it has
//! reached. Bounds alone would also report interleaved ids, and a row that only one shard has below
//! its band.
//!
//! Equal rows under one id are harmless, as in a lookup table. Different rows are a collision.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::decide::group::{Local, Part};
use crate::state::keys::Key;
use crate::state::survey::Survey;

/// The number of ids that a sample has from each end of a table.
pub(crate) const SAMPLED_IDS: usize = 1_000;

/// The state of a key before a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyState {
    /// It takes its ids from the cluster or from a native range.
    Converted,
    /// It has counted locally since before its shard was converted, so its collisions are expected.
    Unconverted,
    /// A migration has created or rebuilt it on a converted shard, and it counts locally.
    New,
}

impl KeyState {
    /// Returns the state of a key that a local sequence supplies.
    pub(crate) fn of_local(part: &Part<'_>, local: &Local<'_>, key: &Key) -> Self {
        let Local { sequence, keys, .. } = local;
        let Some(range) = local.range else {
            if postdates_conversion(part.survey, key.relation_oid.max(sequence.oid)) {
                return Self::New;
            }
            return Self::Unconverted;
        };
        // The sequence of a copy has stayed within the range.
        if range.confines(sequence) {
            return Self::Converted;
        }
        // The operator removes the bounds of a sequence to load fixtures.
        if range.belongs_to(&part.shard().setup, sequence, keys) {
            return Self::Converted;
        }
        Self::New
    }

    /// Returns the state of the keys that have the shared default.
    pub(crate) fn of_shared(part: &Part<'_>) -> Self {
        if part.uses_stand_in() {
            Self::Unconverted
        } else {
            Self::Converted
        }
    }
}

/// Returns whether the relation with this number was created after the conversion of its shard.
///
/// No record lists the keys that an interrupted or a partial conversion has left, but PostgreSQL
/// numbers its objects in the order of their creation. The restore of a dump creates the schemas
/// first, so all keys then count as later ones. If the 32-bit counter has wrapped around since the
/// conversion, a later key can count as an earlier one.
fn postdates_conversion(survey: &Survey, oid: u32) -> bool {
    // The stand-in has supplied the ids of this database.
    if survey.is_detached() {
        return false;
    }
    // Release 0.7.0 and the scripts have left no record, but only converted keys.
    if survey.records.shard.is_none() && survey.converted().next().is_none() {
        return false;
    }
    let schema_oid = survey.shard.setup.schema_oid;
    schema_oid.is_some_and(|schema_oid| oid > schema_oid)
}

/// The ids that one table stores.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Sample {
    lowest_ids: BTreeSet<u64>,
    highest_ids: BTreeSet<u64>,
    /// The last ids that the local keys of other tables have passed.
    #[serde(skip)]
    pub(crate) passed_ids: BTreeSet<u64>,
    /// The ids between those two ends that a lookup has found.
    #[serde(skip)]
    pub(crate) found_ids: BTreeSet<u64>,
    /// Whether its key counts locally.
    is_local: bool,
}

/// The rows that one table of a converted shard stores under some ids.
#[derive(Debug)]
pub(crate) struct Rows {
    pub(crate) state: KeyState,
    /// A hash of the values in each cell.
    pub(crate) hashes: BTreeMap<Cell, String>,
}

/// One column of the rows that have one id. Tables are compared only in the columns that both have,
/// because a migration reaches the shards one at a time.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cell {
    pub(crate) id: u64,
    pub(crate) column: String,
}

/// The evidence that a local key shares ids with another table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Overlap {
    /// Two tables store this id.
    Repeated(u64),
    /// The ids above the lowest ones overlap from this id on, but may be interleaved.
    Possible(u64),
}

/// One of a table's lowest ids, or the bounds of its other ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Span {
    first: u64,
    last: u64,
    is_local: bool,
}

impl Sample {
    /// Returns all ids that the table is known to store.
    pub(crate) fn known_ids(&self) -> BTreeSet<u64> {
        &(&self.lowest_ids | &self.sought_ids()) | &self.found_ids
    }

    /// Returns the ids to look up in the other tables.
    pub(crate) fn sought_ids(&self) -> BTreeSet<u64> {
        &self.highest_ids | &self.passed_ids
    }

    /// Returns the id up to which a local key has counted.
    pub(crate) fn local_end(&self) -> Option<u64> {
        self.highest_ids.last().copied().filter(|_| self.is_local)
    }

    /// Returns those of these ends of local keys that have passed an id of this table, but none of its
    /// highest ids.
    pub(crate) fn inner_ends(&self, ends: &BTreeSet<u64>) -> Vec<u64> {
        match self.lowest_ids.first().zip(self.highest_ids.first()) {
            Some((lowest, highest)) => ends.range(lowest..highest).copied().collect(),
            None => Vec::new(),
        }
    }

    /// Returns those of these ids that lie between the two ends, so that they need a lookup.
    pub(crate) fn unread_ids(&self, ids: &BTreeSet<u64>) -> Vec<u64> {
        match self.lowest_ids.last().zip(self.highest_ids.first()) {
            Some((below, above)) if below < above => {
                ids.range(below + 1..*above).copied().collect()
            }
            _ => Vec::new(),
        }
    }

    fn lowest(&self) -> impl Iterator<Item = Span> + Clone {
        self.lowest_ids.iter().map(|&id| self.span(id, id))
    }

    fn rest(&self) -> Option<Span> {
        let first = self.lowest_ids.last()? + 1;
        let last = *self.highest_ids.last().filter(|last| **last >= first)?;
        Some(self.span(first, last))
    }

    const fn span(&self, first: u64, last: u64) -> Span {
        Span {
            first,
            last,
            is_local: self.is_local,
        }
    }
}

/// Returns the overlap of a local key with another table, if there is one.
pub(crate) fn find<'a>(samples: impl IntoIterator<Item = &'a Sample>) -> Option<Overlap> {
    let samples = Vec::from_iter(samples);
    let ids = samples.iter().copied().flat_map(Sample::lowest);
    if let Some(id) = first_shared_id(ids.clone().collect()) {
        return Some(Overlap::Repeated(id));
    }
    let spans = ids.chain(samples.iter().copied().filter_map(Sample::rest));
    first_shared_id(spans.collect()).map(Overlap::Possible)
}

/// Returns the ids that are in the sample of a local key and in another sample.
pub(crate) fn repeated_ids<'a>(samples: impl Iterator<Item = &'a Sample>) -> BTreeSet<u64> {
    let mut seen = BTreeSet::new();
    let mut repeated = BTreeSet::new();
    let mut local = BTreeSet::new();
    for sample in samples {
        for id in sample.known_ids() {
            if !seen.insert(id) {
                repeated.insert(id);
            }
            if sample.is_local {
                local.insert(id);
            }
        }
    }
    &repeated & &local
}

/// Returns the lowest id under which a new key and another table store different rows.
pub(crate) fn first_collision(tables: &[Rows]) -> Option<u64> {
    let mut versions: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for (cell, hash) in tables.iter().flat_map(|table| &table.hashes) {
        versions.entry(cell).or_default().insert(hash);
    }
    let new = tables.iter().filter(|table| table.state == KeyState::New);
    new.flat_map(|table| table.hashes.keys())
        .filter(|cell| versions.get(cell).is_some_and(|hashes| hashes.len() > 1))
        .map(|cell| cell.id)
        .min()
}

/// Returns the lowest id that is in a span of a local key and in another span.
fn first_shared_id(mut spans: Vec<Span>) -> Option<u64> {
    spans.sort_unstable();
    let mut highest_id = None;
    let mut highest_local_id = None;
    for span in spans {
        let reached = if span.is_local {
            highest_id
        } else {
            highest_local_id
        };
        if reached >= Some(span.first) {
            return Some(span.first);
        }
        highest_id = highest_id.max(Some(span.last));
        highest_local_id = highest_local_id.max(span.is_local.then_some(span.last));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local(lowest_ids: &[u64], highest_id: u64) -> Sample {
        Sample {
            lowest_ids: lowest_ids.iter().copied().collect(),
            highest_ids: BTreeSet::from([highest_id]),
            is_local: true,
            ..Sample::default()
        }
    }

    fn converted(lowest_ids: &[u64], highest_id: u64) -> Sample {
        Sample {
            is_local: false,
            ..local(lowest_ids, highest_id)
        }
    }

    #[test]
    fn distinct_ids_do_not_overlap() {
        assert_eq!(find(&[local(&[1, 3], 3), local(&[2, 4], 4)]), None);
        assert_eq!(find(&[local(&[1, 500], 600), local(&[100], 200)]), None);
    }

    #[test]
    fn converted_keys_are_not_compared_with_each_other() {
        let samples = [converted(&[1], 9), converted(&[1], 9), local(&[10], 10)];

        assert_eq!(find(&samples), None);
    }

    #[test]
    fn id_in_two_samples_is_repeated() {
        let samples = [local(&[1], 9), converted(&[5, 20], 20), local(&[20], 20)];

        assert_eq!(find(&samples), Some(Overlap::Repeated(20)));
    }

    #[test]
    fn id_within_the_unread_ids_of_another_table_may_be_repeated() {
        let samples = [local(&[1], 9), converted(&[5], 5)];

        assert_eq!(find(&samples), Some(Overlap::Possible(5)));
    }

    #[test]
    fn only_the_ids_of_a_local_key_are_listed_as_repeated() {
        let samples = [converted(&[1, 2], 2), converted(&[1], 1), local(&[2, 3], 3)];

        assert_eq!(repeated_ids(samples.iter()), BTreeSet::from([2]));
    }

    #[test]
    fn id_at_either_end_or_from_a_lookup_is_listed_as_repeated() {
        let mut wider = converted(&[1, 2], 9);
        wider.found_ids.insert(5);
        let samples = [wider, local(&[2], 5), local(&[9], 20)];

        assert_eq!(repeated_ids(samples.iter()), BTreeSet::from([2, 5, 9]));
    }

    #[test]
    fn only_ids_between_the_two_ends_need_a_lookup() {
        let ids = (0..10).collect();

        assert_eq!(local(&[1, 3], 7).unread_ids(&ids), [4, 5, 6]);
        for complete in [local(&[1, 3], 3), local(&[1, 3], 4), Sample::default()] {
            assert_eq!(complete.unread_ids(&ids), [0_u64; 0]);
        }
    }

    fn rows(state: KeyState, hashes: &[(u64, &str)]) -> Rows {
        let cell = |id| Cell {
            id,
            column: "name".to_owned(),
        };
        let hashes = hashes.iter().map(|&(id, hash)| (cell(id), hash.to_owned()));
        Rows {
            state,
            hashes: hashes.collect(),
        }
    }

    #[test]
    fn collision_needs_a_new_key_and_a_different_row() {
        let tables = [
            rows(KeyState::Converted, &[(1, "a"), (3, "a")]),
            rows(KeyState::Converted, &[(1, "b")]),
            rows(KeyState::New, &[(2, "a"), (3, "b"), (4, "a")]),
            rows(KeyState::New, &[(2, "a"), (4, "b")]),
        ];

        assert_eq!(first_collision(&tables[..2]), None);
        assert_eq!(first_collision(&tables), Some(3));
        assert_eq!(first_collision(&tables[1..]), Some(4));
    }
}
