//! All sequences by name, laid out so that one of a million is found about as soon as the only one.
//!
//! What a search costs is memory that is not in the processor's cache, and a tree of a million has much of it on every path. So
//! sequences stand in rows, in the order in which they came, and are never moved: no name is ever removed. A tree tells the row of
//! each name, and their order. A hash index tells it sooner, but only as a hint which is checked: no outcome depends on a hash (I8),
//! and names that were made to collide cost what the tree costs.

use std::fmt;
use std::hint::black_box;
use std::ops::Bound;
use std::sync::Arc;

use hashbrown::HashTable;
use imbl::OrdMap;
use twox_hash::XxHash3_128;

use super::{SEQUENCES_MAX, Sequence};
use crate::sequence::{Command, SequenceName};

/// Rows that are copied together, where one changes while a clone has it.
const PAGE_ROWS: usize = 8;
/// Pages whose addresses are copied together. A full table has about twice as many shelves.
const SHELF_PAGES: usize = 256;
/// So many sequences stay in the processor's cache by themselves.
const FEW_ROWS: usize = 256;
/// Parts of the index. Each grows, and is copied, by itself: at once that would hold up an entry for milliseconds.
const SHARDS: usize = 256;
/// The most hints of one, which is twice its share. Further names are found by the tree.
const SHARD_HINTS_MAX: usize = 2 * SEQUENCES_MAX / SHARDS;

type Row = (SequenceName, Sequence);
type Page = Arc<[Row]>;

/// An ordered map. A clone shares structure with the original and costs next to nothing.
#[derive(Clone, Default)]
pub(super) struct Sequences {
    rows: Rows,
    order: OrdMap<SequenceName, usize>,
    index: Index,
}

impl Sequences {
    pub(super) fn len(&self) -> usize {
        self.order.len()
    }

    pub(super) fn get(&self, name: &SequenceName) -> Option<&Sequence> {
        let (_, sequence) = self.rows.get(self.find(name)?)?;
        Some(sequence)
    }

    pub(super) fn get_mut(&mut self, name: &SequenceName) -> Option<&mut Sequence> {
        let (_, sequence) = self.rows.get_mut(self.find(name)?)?;
        Some(sequence)
    }

    /// Returns what the name had before.
    pub(super) fn insert(&mut self, name: SequenceName, sequence: Sequence) -> Option<Sequence> {
        if let Some(found) = self.get_mut(&name) {
            return Some(std::mem::replace(found, sequence));
        }
        let number = self.len();
        self.index.add(Digest::of(&name), number);
        self.order.insert(name.clone(), number);
        self.rows.push(number, (name, sequence));
        None
    }

    /// All, in the order of their names.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&SequenceName, &Sequence)> {
        self.iter_from(Bound::Unbounded)
    }

    /// The same from a name on.
    pub(super) fn iter_from<'a>(
        &'a self,
        from: Bound<&SequenceName>,
    ) -> impl Iterator<Item = (&'a SequenceName, &'a Sequence)> + use<'a> {
        let names = self
            .order
            .range::<_, SequenceName>((from, Bound::Unbounded));
        names.filter_map(|(name, number)| {
            self.rows.get(*number).map(|(_, sequence)| (name, sequence))
        })
    }

    /// Brings what these commands will look for into the processor's cache. One search waits for memory step after step; the same
    /// step of many waits for all of them at once (group prefetching: Chen et al., "Improving Hash Join Performance through
    /// Prefetching", 2004).
    pub(super) fn prefetch<'a>(&self, commands: impl Iterator<Item = &'a Command>) {
        if self.len() <= FEW_ROWS {
            return;
        }
        let mut digests = Vec::new();
        for command in commands {
            command.each_closed(|name| digests.push(Digest::of(name)));
        }
        let hints = digests
            .into_iter()
            .filter_map(|digest| self.index.hint(digest));
        let numbers: Vec<usize> = hints.collect();
        let with_page = |number| Some((self.rows.page(number)?, number % PAGE_ROWS));
        let pages: Vec<_> = numbers.into_iter().filter_map(with_page).collect();
        for (page, row) in pages {
            black_box((Arc::strong_count(page), page.get(row).cloned()));
        }
    }

    fn find(&self, name: &SequenceName) -> Option<usize> {
        let is_there = |number: &usize| {
            self.rows
                .get(*number)
                .is_some_and(|(there, _)| there == name)
        };
        let hinted = self.index.hint(Digest::of(name)).filter(is_there);
        hinted.or_else(|| self.order.get(name).copied())
    }
}

/// Whatever their rows are: a node that has read a snapshot has others than one that applied the log.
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

/// Rows by their numbers, in pages on shelves. imbl's `Vector` has twice as many steps to a page.
#[derive(Clone, Default)]
struct Rows(Arc<Vec<Arc<Vec<Page>>>>);

impl Rows {
    fn page(&self, number: usize) -> Option<&Page> {
        let page = number / PAGE_ROWS;
        self.0.get(page / SHELF_PAGES)?.get(page % SHELF_PAGES)
    }

    fn page_mut(&mut self, number: usize) -> Option<&mut Page> {
        let page = number / PAGE_ROWS;
        let shelf = Arc::make_mut(&mut self.0).get_mut(page / SHELF_PAGES)?;
        Arc::make_mut(shelf).get_mut(page % SHELF_PAGES)
    }

    fn get(&self, number: usize) -> Option<&Row> {
        self.page(number)?.get(number % PAGE_ROWS)
    }

    fn get_mut(&mut self, number: usize) -> Option<&mut Row> {
        Arc::make_mut(self.page_mut(number)?).get_mut(number % PAGE_ROWS)
    }

    /// Adds the row that has the next number.
    fn push(&mut self, number: usize, row: Row) {
        if let Some(page) = self.page_mut(number) {
            *page = page.iter().cloned().chain([row]).collect();
            return;
        }
        let (shelves, page) = (Arc::make_mut(&mut self.0), Page::from([row]));
        match shelves.last_mut().filter(|last| last.len() < SHELF_PAGES) {
            Some(last) => Arc::make_mut(last).push(page),
            None => shelves.push(Arc::new(vec![page])),
        }
    }
}

/// The row of the first name that had a digest.
#[derive(Clone)]
struct Index(Arc<[Arc<HashTable<Hint>>]>);

#[derive(Clone, Copy)]
struct Hint {
    tag: u32,
    row: u32,
}

/// Forty bits of a name's hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Digest {
    shard: u8,
    tag: u32,
}

impl Digest {
    fn of(name: &SequenceName) -> Self {
        let [shard, a, b, c, d, ..] = XxHash3_128::oneshot(name.as_str().as_bytes()).to_le_bytes();
        let tag = u32::from_le_bytes([a, b, c, d]);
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
        let hints = self.0.get(usize::from(shard))?;
        let hint = hints.find(widened(tag), |hint| hint.tag == tag)?;
        hint.row.try_into().ok()
    }

    fn add(&mut self, Digest { shard, tag }: Digest, row: usize) {
        if let Some(hints) = Arc::make_mut(&mut self.0).get_mut(usize::from(shard))
            && hints.len() < SHARD_HINTS_MAX
            && let Ok(row) = row.try_into()
        {
            let is_it = |hint: &Hint| hint.tag == tag;
            let place = Arc::make_mut(hints).entry(widened(tag), is_it, |hint| widened(hint.tag));
            place.or_insert(Hint { tag, row });
        }
    }
}

/// A hash table looks at both ends of 64 bits.
fn widened(tag: u32) -> u64 {
    (u64::from(tag) << u32::BITS) | u64::from(tag)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::sequence::Settings;

    fn name(number: u64) -> SequenceName {
        format!("s{number}").parse().unwrap()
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
    fn it_is_an_ordered_map_whose_clones_stay_as_they_were() {
        let (mut sequences, mut model) = (Sequences::default(), BTreeMap::new());
        let mut clones = Vec::new();

        // More than two shelves, each name twice, and clones at all places of a page.
        for step in 0..10_000 {
            let name = name(step * 7_919 % 5_000);
            let before = sequences.insert(name.clone(), at(step));
            assert_eq!(before, model.insert(name, at(step)));
            if step % 601 == 0 {
                clones.push((sequences.clone(), model.clone()));
            }
        }

        for (sequences, model) in clones {
            assert!(sequences.iter().eq(&model));
            for name in (0..=5_000).map(name) {
                assert_eq!(sequences.get(&name), model.get(&name));
            }
        }
    }

    #[test]
    fn the_order_in_which_they_came_makes_no_difference() {
        assert_eq!(of([1, 2, 3]), of([3, 1, 2]));
        assert_ne!(of([1, 2, 3]), of([1, 2, 4]));
    }

    #[test]
    fn names_of_one_digest_are_told_apart() {
        let mut sequences = of([1]);
        // As if it were the first one's.
        sequences.index.add(Digest::of(&name(2)), 0);

        assert_eq!(sequences.insert(name(2), at(2)), None);

        assert_eq!(sequences.get(&name(1)), Some(&at(1)));
        assert_eq!(sequences.get(&name(2)), Some(&at(2)));
    }

    #[test]
    fn a_name_for_which_the_index_has_no_room_is_found_all_the_same() {
        let mut sequences = of([1]);
        let digest = Digest::of(&name(2));
        for tag in (0..).take(SHARD_HINTS_MAX) {
            sequences.index.add(Digest { tag, ..digest }, 0);
        }

        sequences.insert(name(2), at(2));

        assert_eq!(sequences.index.hint(digest), None);
        assert_eq!(sequences.get(&name(2)), Some(&at(2)));
    }
}
