//! An ordered map from names to sequences, in which a lookup among a million is about as fast as in
//! a table of one.
//!
//! Lookup time is dominated by CPU cache misses, and a search in name order has many. A hash index finds
//! the row faster, but only as a hint that is verified. No outcome depends on a hash (determinism, I8),
//! and names crafted to collide cost only a search.
//!
//! A row holds the two numbers that grants change, and a pointer to everything else, which most
//! sequences share. While a snapshot holds a clone, grants copy only the rows, not the names.
//!
//! The index does not remove cache misses, but an entry performs each step for all of its names
//! together, so that the misses overlap. Names of up to 23 bytes are stored inline, which saves
//! another miss.

use std::fmt;
use std::hint::black_box;
use std::mem::replace;
use std::ops::Bound;
use std::sync::Arc;

use hashbrown::HashTable;
use highwater_common::sequence::{SequenceName, Settings, TimeLayout};
use twox_hash::XxHash3_128;

use super::{NameMap, SEQUENCES_MAX, Sequence};
use crate::table::Command;

/// The number of recently used definitions that a new or changed row can share. Any other costs 80 bytes.
const SHARED_DEFINITIONS: usize = 128;
/// Up to this many sequences stay in the CPU cache without prefetching.
const FEW_ROWS: usize = 256;
/// The number of index shards. Each is resized and copied separately, because doing so for the
/// whole index would stall an entry for milliseconds. With this many, a full table's shards just fit
/// into 4,096 slots. With 256, each would need twice as many.
const SHARDS: usize = 300;
/// The maximum number of hints per shard, twice its expected share. Further names are found by a
/// search.
/// Test: `lookup_falls_back_to_tree_when_shard_is_full`.
const SHARD_HINTS_MAX: usize = 2 * SEQUENCES_MAX / SHARDS;

/// The fields of a sequence that rarely change.
#[derive(PartialEq, Eq)]
struct Definition {
    settings: Settings,
    retired: bool,
    time: Option<TimeLayout>,
    has_mark: bool,
    has_grant: bool,
}

impl Definition {
    fn of(sequence: &Sequence) -> Self {
        Self {
            settings: sequence.settings,
            retired: sequence.retired,
            time: sequence.time,
            has_mark: sequence.high.is_some(),
            has_grant: sequence.last_grant_index.is_some(),
        }
    }
}

/// The recently used definitions, newest first.
#[derive(Clone, Default)]
struct Definitions(Arc<Vec<Arc<Definition>>>);

impl Definitions {
    fn share(&mut self, definition: Definition) -> Arc<Definition> {
        let recent = Arc::make_mut(&mut self.0);
        let found = recent.iter().position(|known| **known == definition);
        let shared = found.map_or_else(|| Arc::new(definition), |at| recent.remove(at));
        recent.truncate(SHARED_DEFINITIONS - 1);
        recent.insert(0, Arc::clone(&shared));
        shared
    }
}

/// A [`Sequence`] in 24 bytes.
#[derive(Clone)]
struct Row {
    high: u64,
    last_grant_index: u64,
    definition: Arc<Definition>,
}

impl Row {
    fn sequence(&self) -> Sequence {
        let definition = &self.definition;
        Sequence {
            settings: definition.settings,
            high: definition.has_mark.then_some(self.high),
            last_grant_index: definition.has_grant.then_some(self.last_grant_index),
            retired: definition.retired,
            time: definition.time,
        }
    }
}

/// An ordered map of sequences. Cloning is cheap, because a clone shares structure with the
/// original.
#[derive(Clone, Default)]
pub(super) struct Sequences {
    rows: NameMap<Row>,
    definitions: Definitions,
    index: Index,
}

impl Sequences {
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn names_from_row(&self, first: usize) -> impl Iterator<Item = &SequenceName> {
        self.rows.names_from_row(first)
    }

    pub(super) fn get(&self, name: &SequenceName) -> Option<Sequence> {
        self.rows.values.get(self.find(name)?).map(Row::sequence)
    }

    /// Runs `work` on the sequence and stores the result. Returns `None` if the sequence does not
    /// exist.
    ///
    /// # Panics
    /// Panics if the mark would fall (uniqueness, I1). Every change of a stored sequence passes
    /// here, whether it comes from the log, a restore or a merge of backups.
    pub(super) fn change<T>(
        &mut self,
        name: &SequenceName,
        work: impl FnOnce(&mut Sequence) -> T,
    ) -> Option<T> {
        let number = self.find(name)?;
        let row = self.rows.values.get_mut(number)?;
        let mut sequence = row.sequence();
        let previous = sequence.high;
        let done = work(&mut sequence);
        // `None`, which is no mark, is below every value.
        assert!(
            previous <= sequence.high,
            "I1: the mark would fall from {previous:?} to {:?} in {name}",
            sequence.high
        );
        row.high = sequence.high.unwrap_or(0);
        row.last_grant_index = sequence.last_grant_index.unwrap_or(0);
        let definition = Definition::of(&sequence);
        if *row.definition != definition {
            row.definition = self.definitions.share(definition);
        }
        Some(done)
    }

    /// Inserts or replaces a sequence, and returns the previous one.
    pub(super) fn insert(&mut self, name: SequenceName, sequence: Sequence) -> Option<Sequence> {
        if let Some(before) = self.change(&name, |found| replace(found, sequence.clone())) {
            return Some(before);
        }
        let number = self.len();
        self.index.add(Digest::of(&name), number);
        let row = Row {
            high: sequence.high.unwrap_or(0),
            last_grant_index: sequence.last_grant_index.unwrap_or(0),
            definition: self.definitions.share(Definition::of(&sequence)),
        };
        self.rows.push(name, row);
        None
    }

    /// Removes a sequence and returns it.
    pub(super) fn remove(&mut self, name: &SequenceName) -> Option<Sequence> {
        let (number, row) = self.rows.remove(name)?;
        self.index.remove(Digest::of(name), number);
        if let Some(moved) = self.rows.names.get(number).map(Digest::of) {
            self.index.remove(moved, self.len());
            self.index.add(moved, number);
        }
        Some(row.sequence())
    }

    /// Computes a value for each sequence, as [`NameMap::map`] does.
    pub(super) fn map<T: Clone + Default>(
        &self,
        mut convert: impl FnMut(&SequenceName, Sequence) -> T,
    ) -> NameMap<T> {
        self.rows.map(|name, row| convert(name, row.sequence()))
    }

    /// Iterates over all sequences in name order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&SequenceName, Sequence)> {
        self.iter_from(Bound::Unbounded)
    }

    /// Iterates in name order, starting at `from`.
    pub(super) fn iter_from<'a>(
        &'a self,
        from: Bound<&SequenceName>,
    ) -> impl Iterator<Item = (&'a SequenceName, Sequence)> + use<'a> {
        self.rows
            .iter_from(from)
            .map(|(name, row)| (name, row.sequence()))
    }

    /// Loads the rows that these commands will use into the CPU cache.
    ///
    /// Each step of a single lookup waits for memory. Running the same step for many lookups
    /// overlaps those waits (group prefetching: Chen et al., "Improving Hash Join Performance
    /// through Prefetching", 2004).
    pub(super) fn prefetch<'a>(&self, commands: impl Iterator<Item = &'a Command>) {
        if self.len() <= FEW_ROWS {
            return;
        }
        let mut digests = Vec::new();
        for command in commands {
            command.for_each_closed_window(|name| digests.push(Digest::of(name)));
        }
        let hints: Vec<_> = digests
            .into_iter()
            .filter_map(|digest| self.index.probable_slot(digest))
            .collect();
        let numbers: Vec<usize> = hints.into_iter().filter_map(Hint::number).collect();
        let row = |number| self.rows.row(number);
        let rows: Vec<_> = numbers.into_iter().filter_map(row).collect();
        // Do minimal work per row, so that the CPU can run far ahead.
        for (name, row) in rows {
            black_box(name.as_str().is_empty() ^ (row.high == 0));
        }
    }

    #[cfg(test)]
    pub(super) fn address_of_marks(&self) -> usize {
        std::ptr::from_ref(self.rows.values.get(0).unwrap()).addr()
    }

    fn find(&self, name: &SequenceName) -> Option<usize> {
        let digest = Digest::of(name);
        let holds_name = |number| self.rows.names.get(number) == Some(name);
        match self.index.hint(digest) {
            Some(number) if holds_name(number) => Some(number),
            // An existing name would have a hint. Startup takes this path for every name it loads.
            None if self.index.is_complete(digest) => None,
            Some(_) | None => self.rows.find(name),
        }
    }
}

/// Ignores row numbers, which differ between a node that loaded a snapshot and one that applied the
/// log.
impl PartialEq for Sequences {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Sequences {}

impl fmt::Debug for Sequences {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// A sharded hash index from a digest to the row of one name that has it.
#[derive(Clone)]
struct Index(Arc<[Arc<Shard>]>);

#[derive(Clone, Default)]
struct Shard {
    hints: HashTable<Hint>,
    /// The number of names in the shard, including those without a hint.
    names: usize,
}

#[derive(Clone, Copy)]
struct Hint {
    tag: u32,
    row: u32,
}

impl Hint {
    fn number(&self) -> Option<usize> {
        self.row.try_into().ok()
    }
}

/// About 40 bits of a name's hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Digest {
    shard: usize,
    tag: u32,
}

impl Digest {
    fn of(name: &SequenceName) -> Self {
        let [a, b, c, d, e, f, ..] = XxHash3_128::oneshot(name.as_str().as_bytes()).to_le_bytes();
        let tag = u32::from_le_bytes([a, b, c, d]);
        let shard = usize::from(u16::from_le_bytes([e, f])) % SHARDS;
        Self { shard, tag }
    }
}

impl Default for Index {
    fn default() -> Self {
        Self(std::iter::repeat_n(Arc::default(), SHARDS).collect())
    }
}

impl Index {
    fn hint(&self, Digest { shard, tag }: Digest) -> Option<usize> {
        let hints = &self.0.get(shard)?.hints;
        hints.find(widened(tag), |hint| hint.tag == tag)?.number()
    }

    /// Returns the slot that almost always holds the digest's hint, without reading the slot.
    fn probable_slot(&self, Digest { shard, tag }: Digest) -> Option<&Hint> {
        let hints = &self.0.get(shard)?.hints;
        hints.find(widened(tag), |_| true)
    }

    /// Returns whether every name in the digest's shard has a hint. A name gets none if the shard is
    /// full or another name has its digest, and stays without one after other names are removed.
    fn is_complete(&self, digest: Digest) -> bool {
        let shard = self.0.get(digest.shard);
        shard.is_some_and(|shard| shard.hints.len() == shard.names)
    }

    fn shard_mut(&mut self, shard: usize) -> Option<&mut Shard> {
        let shards = Arc::make_mut(&mut self.0);
        shards.get_mut(shard).map(Arc::make_mut)
    }

    fn add(&mut self, Digest { shard, tag }: Digest, row: usize) {
        let Some(Shard { hints, names }) = self.shard_mut(shard) else {
            return;
        };
        *names += 1;
        if hints.len() < SHARD_HINTS_MAX
            && let Ok(row) = row.try_into()
        {
            let has_tag = |hint: &Hint| hint.tag == tag;
            let slot = hints.entry(widened(tag), has_tag, |hint| widened(hint.tag));
            slot.or_insert(Hint { tag, row });
        }
    }

    /// Removes the name that has this digest and row.
    fn remove(&mut self, Digest { shard, tag }: Digest, row: usize) {
        let Some(Shard { hints, names }) = self.shard_mut(shard) else {
            return;
        };
        *names -= 1;
        if let Ok(hint) = hints.find_entry(widened(tag), |hint| hint.number() == Some(row)) {
            hint.remove();
        }
    }
}

/// Repeats the tag in both halves of a `u64`, because the hash table uses both the high and the low
/// bits.
fn widened(tag: u32) -> u64 {
    (u64::from(tag) << u32::BITS) | u64::from(tag)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn name(number: u64) -> SequenceName {
        format!("s{number}").parse().unwrap()
    }

    #[test]
    #[should_panic(expected = "I1: the mark would fall from Some(7) to Some(6)")]
    fn storing_a_lower_mark_panics() {
        let mut sequences = Sequences::default();
        sequences.insert(name(1), at(7));
        sequences.insert(name(1), at(7));

        sequences.insert(name(1), at(6));
    }

    fn at(high: u64) -> Sequence {
        Sequence {
            high: Some(high),
            ..Sequence::new(Settings::default())
        }
    }

    fn of(numbers: impl IntoIterator<Item = u64>) -> Sequences {
        let mut sequences = Sequences::default();
        for number in numbers {
            sequences.insert(name(number), at(number));
        }
        sequences
    }

    #[test]
    fn matches_btree_map_and_clones_are_isolated() {
        let mut sequences = Sequences::default();
        let mut model = BTreeMap::new();
        let mut clones = Vec::new();

        // Fills several pages, inserts each name twice, and takes clones at many offsets within a
        // page.
        for step in 0..10_000 {
            let name = name(step * 7_919 % 5_000);
            let before = sequences.insert(name.clone(), at(step));
            assert_eq!(before, model.insert(name, at(step)));
            if step % 601 == 0 {
                clones.push((sequences.clone(), model.clone()));
            }
        }

        for (sequences, model) in clones {
            let all = model.iter().map(|(name, found)| (name, found.clone()));
            assert!(sequences.iter().eq(all));
            for name in (0..=5_000).map(name) {
                assert_eq!(sequences.get(&name), model.get(&name).cloned());
            }
        }
    }

    #[test]
    fn removal_keeps_all_other_sequences_and_clones() {
        let mut sequences = of(0..3_000);
        let clone = sequences.clone();
        let is_removed = |number: &u64| !number.is_multiple_of(3);

        for number in (0..3_000)
            .map(|step| step * 7_919 % 3_000)
            .filter(is_removed)
        {
            assert_eq!(sequences.remove(&name(number)), Some(at(number)));
        }
        sequences.insert(name(3_000), at(3_000));

        assert_eq!(sequences, of((0..=3_000).step_by(3)));
        for number in 0..=3_000 {
            let expected = (!is_removed(&number)).then(|| at(number));
            assert_eq!(sequences.get(&name(number)), expected);
        }
        assert_eq!(clone, of(0..3_000));
    }

    #[test]
    fn name_without_a_hint_is_found_after_the_colliding_name_is_removed() {
        let mut sequences = of([1]);
        let digest = Digest::of(&name(2));
        sequences.index.add(digest, 0);
        sequences.insert(name(2), at(2));

        sequences.index.remove(digest, 0);

        assert_eq!(sequences.index.hint(digest), None);
        assert_eq!(sequences.get(&name(2)), Some(at(2)), "I1");
    }

    #[test]
    fn sequences_share_a_definition_until_one_of_them_changes_it() {
        let mut sequences = of([1, 2]);
        let clone = sequences.clone();

        sequences.change(&name(1), |found| found.high = Some(2));
        let definition = |number| &sequences.rows.values.get(number).unwrap().definition;
        assert!(Arc::ptr_eq(definition(0), definition(1)));
        sequences.change(&name(1), |found| found.retired = true);

        assert_eq!(
            sequences.get(&name(1)),
            Some(Sequence {
                retired: true,
                ..at(2)
            })
        );
        assert_eq!(clone.get(&name(1)), Some(at(1)));
        assert_eq!(sequences.get(&name(2)), Some(at(2)));
    }

    #[test]
    fn equality_ignores_insertion_order() {
        assert_eq!(of([1, 2, 3]), of([3, 1, 2]));
        assert_ne!(of([1, 2, 3]), of([1, 2, 4]));
    }

    #[test]
    fn names_with_colliding_digests_stay_distinct() {
        let mut sequences = of([1]);
        // Simulate a collision: point the second name's digest at the first name's row.
        sequences.index.add(Digest::of(&name(2)), 0);

        assert_eq!(sequences.insert(name(2), at(2)), None);

        assert_eq!(sequences.get(&name(1)), Some(at(1)));
        assert_eq!(sequences.get(&name(2)), Some(at(2)));
    }

    #[test]
    fn lookup_falls_back_to_tree_when_shard_is_full() {
        let mut sequences = of([1]);
        let digest = Digest::of(&name(2));
        for tag in (0..).take(SHARD_HINTS_MAX) {
            sequences.index.add(Digest { tag, ..digest }, 0);
        }

        sequences.insert(name(2), at(2));

        assert_eq!(sequences.index.hint(digest), None);
        assert_eq!(sequences.get(&name(2)), Some(at(2)));
    }
}
