//! The state of a shard: its keys, its records, its routines and its buffers.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::state::buffer::{Buffer, Mode};
use crate::state::currval::CurrvalCalls;
use crate::state::database::Database;
use crate::state::installation::Installation;
use crate::state::keys::{Binding, Key, LocalSequence, Source};
use crate::state::names;
use crate::state::record::{ExpectedKeys, LocalRecord, NativeRange, Records, SequenceRecord};

/// A shard and its state.
#[derive(Debug, Default)]
pub struct Survey {
    pub(crate) shard: Database,
    pub(crate) keys: Vec<Key>,
    pub(crate) records: Records,
    pub(crate) installation: Installation,
    pub(crate) buffers: BTreeMap<String, Buffer>,
    pub(crate) currval_calls: CurrvalCalls,
    /// Whether `convert` has run in this database, and not only in one that it is a copy of.
    pub(crate) is_original: bool,
    /// The shared sequence and the range of each native sequence, by its number.
    pub(crate) ranges: BTreeMap<u32, (String, NativeRange)>,
    /// The names of the keys of each local sequence, by its number.
    pub(crate) key_names: BTreeMap<u32, BTreeSet<String>>,
}

impl Survey {
    /// Completes a survey from its keys and its records.
    pub(crate) fn match_records(&mut self, expected: &ExpectedKeys) {
        self.match_free_sequences();
        self.find_ranges();
        self.find_lost_defaults(expected);
        self.is_original |= self.has_own_range();
        for key in &self.keys {
            if let Some(sequence) = key.source.any_sequence() {
                let names = self.key_names.entry(sequence.oid).or_default();
                names.insert(key.to_string());
            }
        }
    }

    /// Returns the advice for marking a sequence as local, which names every key that it leaves local.
    pub(crate) fn mark_hint(&self, sequence: &LocalSequence) -> String {
        let names = self.key_names.get(&sequence.oid).into_iter().flatten();
        format!(
            "to keep {} local, run COMMENT ON SEQUENCE {} IS 'highwater: local';",
            Vec::from_iter(names.map(String::as_str)).join(" and "),
            sequence.relation
        )
    }

    /// Makes these sequences convertible, although code calls them by name.
    pub(crate) fn include_named(&mut self, is_included: impl Fn(&Key) -> bool) {
        for key in self.keys.iter_mut().filter(|key| is_included(key)) {
            if let Source::Named(sequence) | Source::LateBound(sequence) = &key.source {
                key.source = Source::Local(sequence.clone());
                key.binding = Binding::Name;
            }
        }
    }

    /// Marks the keys that were converted and now have no default. As for the guard, a key may have
    /// moved to another column of its table.
    fn find_lost_defaults(&mut self, expected: &ExpectedKeys) {
        let table_of = |key: &Key, name: &str| (key.relation.clone(), name.to_owned());
        let present: BTreeSet<_> =
            (self.shared_keys().map(|(key, name)| table_of(key, name))).collect();
        let used: BTreeSet<_> = present.iter().map(|(_, name)| name).collect();
        let counting = self
            .keys
            .iter()
            .filter(|key| key.source.local_sequence().is_some());
        let counting: BTreeSet<_> = counting.map(Key::owned_path).collect();
        for key in &mut self.keys {
            if let Source::Named(sequence) = &key.source
                && self.ranges.contains_key(&sequence.oid)
                && expected.contains_key(&key.owned_path())
            {
                key.source = Source::Local(sequence.clone());
                key.binding = Binding::Lost;
            }
            if key.source != Source::Application {
                continue;
            }
            // Release 0.7.0 kept no record, but it has left a buffer with the key's name.
            let usual_name = names::usual_name(key);
            let is_orphan = self.buffers.contains_key(&usual_name)
                && !self.records.sequences.contains_key(&usual_name)
                && !used.contains(&usual_name);
            let recorded = expected.get(&key.owned_path());
            // The partitions of an identity have no default, also while it waits for its switch.
            let may_have_identity =
                |mode| mode == Some(Mode::Native) || counting.contains(&key.owned_path());
            let recorded =
                recorded.filter(|(_, mode)| !(key.is_inherited && may_have_identity(*mode)));
            let recorded = recorded.map(|(name, _)| name.clone());
            let sequence = recorded.or(is_orphan.then_some(usual_name));
            if let Some(sequence) = sequence.filter(|it| !present.contains(&table_of(key, it))) {
                key.source = Source::Lost { sequence };
            }
        }
        self.keys
            .retain(|key| !(key.is_inherited && key.source == Source::Application));
    }

    /// Joins each free sequence with the key that frameworks would name it after, so that the key's type
    /// and its stored ids count.
    fn match_free_sequences(&mut self) {
        let mut keys_by_name = BTreeMap::new();
        let without_default = self
            .keys
            .iter()
            .enumerate()
            .filter(|(_, key)| key.source == Source::Application && !key.is_inherited);
        for (position, key) in without_default {
            for name in [
                format!("{}_{}_seq", key.table, key.column),
                format!("{}_seq", key.table),
            ] {
                keys_by_name.insert((key.schema.clone(), name.to_lowercase()), position);
            }
        }
        let mut matched = BTreeMap::new();
        for free in self
            .keys
            .iter()
            .filter(|key| key.is_free_sequence() && matches!(key.source, Source::Named(_)))
        {
            if let Some(position) =
                keys_by_name.get(&(free.schema.clone(), free.table.to_lowercase()))
            {
                matched.entry(*position).or_insert_with(|| free.clone());
            }
        }
        let joined: BTreeSet<_> = matched.values().map(|free| free.relation_oid).collect();
        for (position, free) in matched {
            if let Some(key) = self.keys.get_mut(position) {
                key.source = free.source;
                key.other_owner = free.other_owner;
                key.is_in_expression = free.is_in_expression;
            }
        }
        self.keys.retain(|key| !joined.contains(&key.relation_oid));
    }

    /// Finds the recorded range of each local sequence. A migration can rename a sequence or its table, or
    /// replace the sequence, so any one of its name, its key and its bounds identifies it.
    fn find_ranges(&mut self) {
        let sequences = self
            .keys
            .iter()
            .filter_map(|key| key.source.local_sequence());
        let by_oid: BTreeMap<_, _> = sequences.map(|it| (it.oid, it)).collect();
        let mut by_name: BTreeMap<_, VecDeque<_>> = BTreeMap::new();
        for (name, record) in &self.records.sequences {
            for local in &record.locals {
                let Some(range) = &local.range else {
                    continue;
                };
                // A renamed sequence keeps its range, even if a new sequence has taken its name.
                let owner = by_oid
                    .get(&local.original.oid)
                    .filter(|it| range.confines(it));
                let relation = owner.map_or(&local.original.relation, |it| &it.relation);
                by_name
                    .entry(relation)
                    .or_default()
                    .push_back((name, local, range));
            }
        }
        for sequence in self
            .keys
            .iter()
            .filter_map(|key| key.source.local_sequence())
        {
            if let Entry::Vacant(entry) = self.ranges.entry(sequence.oid)
                && let Some(found) = by_name.get_mut(&sequence.relation)
                && let Some((name, _, range)) = found.pop_front()
            {
                entry.insert((name.clone(), range.clone()));
            }
        }
        let mut unmatched: Vec<_> = by_name.into_values().flatten().collect();
        type Test = fn(&LocalRecord, &NativeRange, &Key, &LocalSequence) -> bool;
        let tests: [Test; 2] = [
            |record, _, key, _| !key.is_inherited && record.keys.contains(&key.owned_path()),
            |_, range, key, sequence| range.confines(sequence) && range.is_anchored_at(key),
        ];
        for test in tests {
            for key in &self.keys {
                let Some(sequence) = key
                    .source
                    .local_sequence()
                    .filter(|it| !self.ranges.contains_key(&it.oid))
                else {
                    continue;
                };
                if let Some(position) = unmatched
                    .iter()
                    .position(|(_, it, range)| test(it, range, key, sequence))
                {
                    let (name, _, range) = unmatched.swap_remove(position);
                    self.ranges
                        .insert(sequence.oid, (name.clone(), range.clone()));
                }
            }
        }
    }

    /// Returns the keys whose sequences have a range, each with its shared sequence and that range.
    pub(crate) fn native_keys(&self) -> impl Iterator<Item = (&Key, &(String, NativeRange))> {
        (self.keys.iter())
            .filter_map(|key| Some((key, self.ranges.get(&key.source.local_sequence()?.oid)?)))
    }

    /// Returns the converted and the native keys, each with the name of its shared sequence.
    pub(crate) fn shared_keys(&self) -> impl Iterator<Item = (&Key, &str)> {
        let native = self
            .native_keys()
            .map(|(key, (name, _))| (key, name.as_str()));
        self.converted().chain(native)
    }

    pub(crate) fn has_own_range(&self) -> bool {
        (self.native_keys()).any(|(key, (_, range))| range.may_belong_to(&self.shard.setup, key))
    }

    /// Returns whether this is a detached copy, which keeps the records of its original, but none of
    /// its ids.
    pub(crate) fn is_detached(&self) -> bool {
        self.shard.setup.has_stand_in && !self.has_own_range()
    }

    /// Returns whether the records are those of another database, as after the restore of a dump.
    pub(crate) fn is_copy(&self) -> bool {
        let Some(record) = &self.records.shard else {
            return false;
        };
        // A native shard that has no range at present is known only by its location.
        !self.is_original && record.location != Some(self.shard.setup.location())
    }

    /// Returns whether `convert` has recorded this cluster for a sequence.
    pub(crate) fn records_cluster(&self, cluster: &str) -> bool {
        let mut records = self.records.sequences.values();
        records.any(|record| record.cluster.as_deref() == Some(cluster))
    }

    /// Returns the qualified names of the local sequences that can have a range.
    pub(crate) fn sequence_relations(&self) -> BTreeSet<&String> {
        let sequences = self
            .keys
            .iter()
            .filter_map(|key| key.source.local_sequence());
        sequences.map(|sequence| &sequence.relation).collect()
    }

    /// Returns the converted keys that take their ids from the cluster, or would with their default.
    pub(crate) fn linked_keys(&self) -> impl Iterator<Item = (&Key, &str)> {
        self.converted().filter(|(key, name)| {
            let mode = self
                .records
                .sequences
                .get(*name)
                .and_then(|record| record.mode);
            matches!(key.source, Source::Highwater { .. }) || mode != Some(Mode::Native)
        })
    }

    /// Returns the records that list a key which is no longer converted, without those keys.
    pub(crate) fn records_without_former_keys(&self) -> impl Iterator<Item = SequenceRecord> {
        let converted = self
            .shared_keys()
            .map(|(key, name)| (key.owned_path(), name));
        let converted: BTreeMap<_, _> = converted.collect();
        self.records.sequences.values().filter_map(move |record| {
            let mut current = record.clone();
            (current.keys).retain(|path| converted.get(path) == Some(&record.name.as_str()));
            (current != *record).then_some(current)
        })
    }

    /// Returns the converted keys, each with the name of its sequence.
    pub(crate) fn converted(&self) -> impl Iterator<Item = (&Key, &str)> {
        (self.keys.iter()).filter_map(|key| Some((key, key.shared_sequence()?)))
    }

    /// Returns whether the sequence supplies a key that could be converted.
    pub(crate) fn is_counter(&self, sequence: &LocalSequence) -> bool {
        let supplies =
            |key: &Key| matches!(&key.source, Source::Local(it) if it.oid == sequence.oid);
        self.keys.iter().any(supplies)
    }

    /// Returns the local sequences that could be converted, each with the keys that it supplies.
    pub(crate) fn counters(&self) -> BTreeMap<&LocalSequence, Vec<&Key>> {
        let mut counters: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for key in &self.keys {
            if let Source::Local(sequence) = &key.source {
                counters.entry(sequence).or_default().push(key);
            }
        }
        counters
    }
}
