//! Matches the converted keys of a shard with the sequences that they had before their switch.

use std::collections::{BTreeMap, BTreeSet};

use crate::decide::group::Part;
use crate::state::keys::{Key, KeyPath};
use crate::state::record::LocalRecord;

/// Keys that get one sequence back.
#[derive(Debug)]
pub(crate) struct Restoration<'a> {
    /// `None` if release 0.7.0 or a migration has given the keys their default.
    pub(crate) recorded: Option<&'a LocalRecord>,
    /// The key that owns the sequence comes first.
    pub(crate) keys: Vec<&'a Key>,
}

/// The property by which a key matches a record, or another key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Link {
    Path(KeyPath),
    /// The number of a table that was renamed.
    Table(u32),
}

fn links_of(record: &LocalRecord) -> impl Iterator<Item = Link> {
    let tables = record.relation_oids.iter().copied().map(Link::Table);
    record.keys.iter().cloned().map(Link::Path).chain(tables)
}

/// Values that can each be taken once, by any of their links.
#[derive(Debug)]
struct Pool<T> {
    left: BTreeMap<usize, T>,
    positions: BTreeMap<Link, Vec<usize>>,
}

impl<T: Copy> Pool<T> {
    fn new(values: Vec<T>, links: impl Fn(T) -> Vec<Link>) -> Self {
        let mut positions: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (position, &value) in values.iter().enumerate() {
            for link in links(value) {
                positions.entry(link).or_default().push(position);
            }
        }
        let left = values.into_iter().enumerate().collect();
        Self { left, positions }
    }

    /// Returns the positions of the remaining values that have one of these links.
    fn find(&self, links: impl IntoIterator<Item = Link>) -> BTreeSet<usize> {
        let linked = links.into_iter().filter_map(|it| self.positions.get(&it));
        let linked = linked.flatten().copied();
        linked.filter(|it| self.left.contains_key(it)).collect()
    }
}

impl<'a> Part<'a> {
    /// Returns the sequences that the converted keys need to become native.
    pub(crate) fn restorations(&self) -> Vec<Restoration<'a>> {
        if self.converted.is_empty() {
            return Vec::new();
        }
        // The other records describe sequences that still exist.
        let existing = self.survey.sequence_relations();
        let locals = self.record.iter().flat_map(|record| &record.locals);
        let dropped = locals.filter(|it| !existing.contains(&it.original.relation));
        let mut records = Pool::new(dropped.collect(), |it| links_of(it).collect());
        let paths: BTreeSet<_> = records.left.values().flat_map(|it| &it.keys).collect();
        let links_of_key = |key: &Key| {
            let path = key.owned_path();
            let table = (!paths.contains(&path)).then_some(Link::Table(key.relation_oid));
            Vec::from_iter([Link::Path(path)].into_iter().chain(table))
        };
        let mut keys = self.converted.clone();
        keys.sort_by_key(|key| key.is_inherited);
        let mut keys = Pool::new(keys, links_of_key);

        let mut restorations: Vec<Restoration<'a>> = Vec::new();
        while let Some(first) = keys.left.values().next().copied() {
            // If one table and one record are left, the table was renamed and restored.
            let is_last = records.left.len() == 1
                && (keys.left.values()).all(|it| it.is_inherited || it.path() == first.path());
            let recorded = match records.find(links_of_key(first)).first() {
                Some(position) => records.left.remove(position),
                None if is_last => records.left.pop_first().map(|(_, record)| record),
                None => None,
            };
            let links = recorded.into_iter().flat_map(links_of);
            let own = keys.find(links.chain([Link::Path(first.owned_path())]));
            let mut own: Vec<_> = own.iter().filter_map(|it| keys.left.remove(it)).collect();
            own.sort_by_key(|key| {
                recorded.and_then(|it| it.owner.as_ref()) != Some(&key.owned_path())
            });
            restorations.push(Restoration {
                recorded,
                keys: own,
            });
        }
        restorations
    }
}
