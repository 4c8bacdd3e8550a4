//! Chooses the shared sequence for each local one.
//!
//! Two sequences grant the same ids, so all shards of a table must get one name. Unrelated tables
//! that share a sequence only have gaps. The name therefore comes from the table and the column, and
//! not from the schema or the local sequence, which may differ between shards.
//!
//! The rules are those of "Sequence names" in docs/reference/shards.md.

use std::collections::{BTreeMap, BTreeSet};

use highwater_common::sequence::SequenceName;

use crate::error::Finding;
use crate::state::keys::{Key, LocalSequence};
use crate::state::names;
use highwater_import::existing::Existing;

/// The names that keys have so far.
#[derive(Debug, Default)]
pub(crate) struct Names<'a> {
    /// The start of each new name, which separates the sequences of two applications.
    prefix: String,
    by_path: BTreeMap<[&'a str; 3], BTreeSet<SequenceName>>,
    in_any_schema: BTreeMap<[&'a str; 2], BTreeSet<SequenceName>>,
}

impl<'a> Names<'a> {
    pub(crate) fn new(prefix: String) -> Self {
        Self {
            prefix,
            ..Self::default()
        }
    }

    /// Returns the name for a new sequence, and then those that an import would have given it.
    pub(crate) fn candidates(&self, sequence: &LocalSequence, keys: &[&Key]) -> Vec<SequenceName> {
        let names = unprefixed_candidates(sequence, keys).into_iter();
        let names = names.map(|name| format!("{}{name}", self.prefix));
        let valid = |name: String| {
            name.parse()
                .or_else(|_| names::valid_name(&name).parse())
                .ok()
        };
        names.filter_map(valid).collect()
    }

    pub(crate) fn record(&mut self, key: &'a Key, name: &SequenceName) {
        let by_path = self.by_path.entry(key.path());
        by_path.or_default().insert(name.clone());
        let in_any_schema = self.in_any_schema.entry([&key.table, &key.column]);
        in_any_schema.or_default().insert(name.clone());
    }

    /// Chooses and records the name for the keys of one local sequence.
    pub(crate) fn choose(
        &mut self,
        sequence: &LocalSequence,
        keys: &[&'a Key],
        requested: Option<&SequenceName>,
        existing: &Existing,
    ) -> Result<SequenceName, Finding> {
        // The same key on another shard takes precedence, and `--sequence` must agree with it.
        let same_path = keys.iter().filter_map(|key| self.by_path.get(&key.path()));
        let mut names: BTreeSet<_> = same_path.flatten().chain(requested).cloned().collect();
        // Each schema may be a shard.
        if names.is_empty() {
            let find = |key: &&'a Key| self.in_any_schema.get(&[&*key.table, &*key.column]);
            names.extend(keys.iter().filter_map(find).flatten().cloned());
        }
        // The converted shards may not be listed.
        if names.is_empty() {
            let candidates = self.candidates(sequence, keys);
            let found = candidates.iter().find(|name| existing.contains_key(name));
            names.extend(found.or(candidates.first()).cloned());
        }
        let names = Vec::from_iter(names);
        let [name] = names.as_slice() else {
            let names: Vec<_> = names.iter().map(SequenceName::as_str).collect();
            return Err(Finding::new(
                format!("{} could become {}", sequence.relation, names.join(" or ")),
                "convert its table with --table, and pass the name that its other shards use to \
                 --sequence; for a native key, see docs/operate/shards.md#repair-a-key",
            ));
        };
        for key in keys {
            self.record(key, name);
        }
        Ok(name.clone())
    }
}

fn unprefixed_candidates(sequence: &LocalSequence, keys: &[&Key]) -> [String; 3] {
    let mut own: Vec<_> = keys.iter().filter(|key| !key.is_inherited).collect();
    // The sequence belongs to a partition or a child table.
    if own.is_empty() {
        own.extend(keys);
    }
    let base = match own.as_slice() {
        [key] if !key.is_free_sequence() => names::usual_name(key),
        _ => names::valid_name(&sequence.name),
    };
    let imported = format!("{}.{}", sequence.schema, sequence.name);
    let imported = imported.replace(|it| !names::is_plain(it) && !matches!(it, '.' | ':'), "_");
    let unqualified = imported.strip_prefix("public.").unwrap_or(&imported);
    [base, unqualified.to_owned(), imported]
}
