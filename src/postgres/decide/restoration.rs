//! Matches the converted keys of a shard with the sequences that they had before their switch.

use std::collections::BTreeSet;

use crate::postgres::decide::group::Part;
use crate::postgres::state::keys::Key;
use crate::postgres::state::record::LocalRecord;

/// Keys that get one sequence back.
#[derive(Debug)]
pub(crate) struct Restoration<'a> {
    /// `None` if release 0.7.0 or a migration has given the keys their default.
    pub(crate) recorded: Option<&'a LocalRecord>,
    /// The key that owns the sequence comes first.
    pub(crate) keys: Vec<&'a Key>,
}

impl<'a> Part<'a> {
    /// Returns the sequences that the converted keys need to become native.
    pub(crate) fn restorations(&self) -> Vec<Restoration<'a>> {
        let locals = self.record.iter().flat_map(|record| &record.locals);
        // The other records describe sequences that still exist.
        let exists = |it: &LocalRecord| self.survey.has_sequence(&it.original.relation);
        let mut unused: Vec<_> = locals.filter(|it| !exists(it)).collect();
        let paths: BTreeSet<_> = unused.iter().flat_map(|it| it.keys.clone()).collect();
        let supplied = |record: &LocalRecord, key: &Key| {
            let path = key.owned_path();
            let is_renamed = !paths.contains(&path);
            record.keys.contains(&path)
                || is_renamed && record.relation_oids.contains(&key.relation_oid)
        };
        let mut keys = self.converted.clone();
        keys.sort_by_key(|key| key.is_inherited);

        let mut restorations: Vec<Restoration<'a>> = Vec::new();
        while let Some(first) = keys.first().copied() {
            let found = unused.iter().position(|it| supplied(it, first));
            // If one table and one record are left, the table was renamed and restored.
            let is_last = unused.len() == 1
                && keys
                    .iter()
                    .all(|it| it.is_inherited || it.path() == first.path());
            let recorded = found
                .or(is_last.then_some(0))
                .map(|position| unused.remove(position));
            let belongs = |key: &mut &Key| {
                key.path() == first.path() || recorded.is_some_and(|it| supplied(it, key))
            };
            let mut own: Vec<_> = keys.extract_if(.., belongs).collect();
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
