//! Groups the keys of all shards by their shared sequence.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use highwater_common::sequence::SequenceName;

use crate::decide::Wanted;
use crate::decide::margin::CounterId;
use crate::decide::naming::Names;
use crate::decide::rules::{self, SKIP_TABLE_HINT};
use crate::error::Finding;
use crate::state::buffer::Buffer;
use crate::state::database::Database;
use crate::state::keys::{Binding, Key, KeyPath, LocalSequence, Reference, Source};
use crate::state::record::{NativeRange, SequenceRecord};
use crate::state::survey::Survey;
use highwater_import::existing::Existing;

/// The highest id that PostgreSQL can store in an integer column.
const BIGINT_MAX: u64 = i64::MAX.unsigned_abs();

pub(crate) const INTEGER_MAX: u64 = i32::MAX.unsigned_abs() as u64;

/// The keys that share one sequence, on all shards.
#[derive(Debug)]
pub(crate) struct Group<'a> {
    pub(crate) name: SequenceName,
    pub(crate) parts: Vec<Part<'a>>,
    pub(crate) scope: Scope,
    /// Whether `--table` selects this sequence and no other.
    pub(crate) is_only_table: bool,
    /// All listed shards, including those without a part.
    pub(crate) surveys: &'a [Survey],
}

/// The reason why a command compares a sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// No key leases from it. Code may call it, or its keys are native and not selected, or gone.
    Keyless,
    /// Its keys are not selected, but a new token would also let them lease.
    Unselected,
    Selected,
}

/// The keys of a group on one shard.
#[derive(Debug)]
pub(crate) struct Part<'a> {
    pub(crate) survey: &'a Survey,
    pub(crate) buffer: Option<&'a Buffer>,
    pub(crate) record: Option<&'a SequenceRecord>,
    /// The keys that have the shared default, or have lost it.
    pub(crate) converted: Vec<&'a Key>,
    pub(crate) locals: Vec<Local<'a>>,
}

/// A local sequence and the keys that it supplies.
#[derive(Debug)]
pub(crate) struct Local<'a> {
    pub(crate) sequence: &'a LocalSequence,
    pub(crate) keys: Vec<&'a Key>,
    /// Its recorded range, if it is native.
    pub(crate) range: Option<&'a NativeRange>,
}

impl Local<'_> {
    /// Returns the keys whose defaults call the sequence.
    pub(crate) fn keys_with_default(&self) -> impl Iterator<Item = KeyPath> {
        let keys = self.keys.iter().filter(|key| key.binding != Binding::Name);
        keys.map(|key| key.owned_path())
    }
}

impl<'a> Part<'a> {
    /// Returns the bounds of the native ranges that the shard has left.
    pub(crate) fn former_ranges(&self) -> impl Iterator<Item = [u64; 2]> {
        self.record.iter().flat_map(|it| &it.former_ranges).copied()
    }

    pub(crate) fn shard(&self) -> &'a Database {
        &self.survey.shard
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &'a Key> {
        let local = self.locals.iter().flat_map(|it| &it.keys);
        local.chain(&self.converted).copied()
    }

    pub(crate) fn id_of(&self, local: &Local<'_>) -> CounterId {
        (self.shard().id, local.sequence.oid)
    }

    /// Returns the size that the operator has chosen for the ranges of this sequence, and not for those
    /// of one that it is a copy of.
    pub(crate) fn chosen_size(&self, local: &Local<'_>) -> Option<u64> {
        let range = local.range?;
        let setup = &self.shard().setup;
        if !local.keys.iter().any(|key| range.may_belong_to(setup, key)) {
            return None;
        }
        if range.address.is_some() {
            return range.chosen_size;
        }
        // Release 0.8.0 has recorded one size for all sequences.
        self.record?.range_size.filter(|size| *size == range.size)
    }

    /// Returns the size that later sequences inherit, after a run that has `requested` one. A run that
    /// omits a native sequence cannot raise that size, which may protect a narrow column.
    pub(crate) fn remembered_size(&self, requested: Option<u64>) -> Option<u64> {
        let Some(record) = self.record else {
            return requested;
        };
        let native = (self.survey.ranges.values()).filter(|(name, _)| *name == record.name);
        let selected = self.locals.iter().filter(|local| local.range.is_some());
        if selected.count() < native.count() {
            return requested.into_iter().chain(record.range_size).min();
        }
        requested.or(record.range_size)
    }

    pub(crate) fn lost_keys(&self) -> impl Iterator<Item = &'a Key> {
        let keys = self.converted.iter().copied();
        keys.filter(|key| matches!(key.source, Source::Lost { .. }))
    }

    /// Returns the native keys that have lost their default but not their sequence, with that sequence.
    pub(crate) fn unbound_keys(&self) -> impl Iterator<Item = (&'a Key, &'a LocalSequence)> {
        let keys = self.keys().filter(|key| key.binding == Binding::Lost);
        keys.filter_map(|key| Some((key, key.source.local_sequence()?)))
    }

    pub(crate) fn is_detached(&self) -> bool {
        self.survey.is_detached()
    }

    pub(crate) fn recorded_mark(&self) -> Option<u64> {
        self.record?.mark.filter(|_| !self.is_detached())
    }

    /// Returns whether keys on this shard take their ids from the stand-in.
    pub(crate) fn uses_stand_in(&self) -> bool {
        !self.converted.is_empty() && self.shard().setup.has_stand_in
    }

    /// Returns whether keys on this shard take their ids from the cluster.
    pub(crate) fn is_leasing(&self) -> bool {
        !self.converted.is_empty() && !self.shard().setup.has_stand_in
    }

    /// Returns whether keys on this shard are known to lease without a buffer. One that has lost its
    /// default and its record may have had a buffer.
    pub(crate) fn is_unbuffered(&self) -> bool {
        let is_known = self.record.is_some() || self.lost_keys().count() < self.converted.len();
        self.is_leasing() && self.buffer.is_none() && is_known
    }

    /// Returns whether `convert` or the scripts have chosen the sequence for this shard.
    pub(crate) fn knows_sequence(&self) -> bool {
        !self.converted.is_empty() || self.buffer.is_some() || self.record.is_some()
    }
}

impl<'a> Group<'a> {
    fn new(name: &SequenceName, surveys: &'a [Survey]) -> Self {
        Self {
            name: name.clone(),
            parts: Vec::new(),
            scope: Scope::Keyless,
            is_only_table: false,
            surveys,
        }
    }

    /// Changes the part of this shard, which is created if it is missing.
    fn add(&mut self, survey: &'a Survey, scope: Scope, change: impl FnOnce(&mut Part<'a>)) {
        self.scope = self.scope.max(scope);
        let is_its_part = |it: &&mut Part<'a>| it.shard().id == survey.shard.id;
        if let Some(part) = self.parts.iter_mut().find(is_its_part) {
            return change(part);
        }
        let mut part = Part {
            survey,
            buffer: survey.buffers.get(self.name.as_str()),
            record: survey.records.sequences.get(self.name.as_str()),
            converted: Vec::new(),
            locals: Vec::new(),
        };
        change(&mut part);
        self.parts.push(part);
    }

    pub(crate) fn part(&self, shard: &Database) -> Option<&Part<'a>> {
        self.parts.iter().find(|it| it.shard().id == shard.id)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.parts.iter().flat_map(Part::keys)
    }

    pub(crate) fn locals(&self) -> impl Iterator<Item = (&Part<'a>, &Local<'a>)> {
        (self.parts.iter()).flat_map(|part| part.locals.iter().map(move |local| (part, local)))
    }

    /// Returns whether a listed shard already takes its ids from the sequence. A stand-in takes none.
    pub(crate) fn has_converted_shard(&self) -> bool {
        (self.parts.iter()).any(|part| part.knows_sequence() && !part.uses_stand_in())
    }

    /// Returns the advice for leaving these keys out. Only its table can name a key without a local sequence.
    pub(crate) fn skip_hint(&self) -> String {
        let sequences = self.locals().map(|(_, local)| local.sequence.argument());
        let sequences = Vec::from_iter(sequences.collect::<BTreeSet<_>>());
        if sequences.is_empty() || self.parts.iter().any(|part| !part.converted.is_empty()) {
            return SKIP_TABLE_HINT.to_owned();
        }
        format!("add --skip {}", sequences.join(" --skip "))
    }

    /// Offers a skip as an alternative to the `repair` of a key, unless other keys share its sequence.
    /// A skip would leave those counting locally too.
    pub(crate) fn repair_or_skip(&self, repair: &str) -> String {
        if self.keys().map(Key::path).collect::<BTreeSet<_>>().len() > 1 {
            return repair.to_owned();
        }
        format!("{repair}, or {}", self.skip_hint())
    }

    pub(crate) fn column_max(&self) -> u64 {
        let maximums = self.keys().map(|key| key.max_value);
        maximums.fold(BIGINT_MAX, u64::min)
    }

    /// Returns the maximum for a new sequence. A free sequence may feed any key without a default, so it
    /// is narrow if one of those is, unless its values are already too high for that.
    pub(crate) fn guessed_max(&self, highest_id: u64) -> u64 {
        if self.narrow_key_without_default().is_some() && highest_id < INTEGER_MAX {
            return self.column_max().min(INTEGER_MAX);
        }
        self.column_max()
    }

    /// Returns a narrow key that a free sequence of this group may supply.
    pub(crate) fn narrow_key_without_default(&self) -> Option<&Key> {
        let free = (self.parts.iter()).filter(|part| part.keys().any(Key::is_free_sequence));
        let mut others = free.flat_map(|part| &part.survey.keys);
        others.find(|key| key.source == Source::Application && key.max_value <= INTEGER_MAX)
    }

    /// Returns the narrowest column that refers to a key and can still store ids above `id`.
    pub(crate) fn narrowest_reference(&self, id: u64) -> Option<&Reference> {
        let references = self.keys().flat_map(|key| &key.narrow_references);
        references
            .filter(|reference| reference.max_value > id)
            .min()
    }

    /// Returns the largest increment of the sequences that the shards have or had.
    pub(crate) fn largest_increment(&self) -> u64 {
        let present = self
            .parts
            .iter()
            .flat_map(|part| &part.locals)
            .map(|it| it.sequence);
        let records = self.parts.iter().filter_map(|part| part.record);
        let former = records
            .flat_map(|record| &record.locals)
            .map(|it| &it.original);
        let increments = present.chain(former).map(|it| it.increment.unsigned_abs());
        increments.max().unwrap_or(1)
    }
}

/// Returns the names that the selected local sequences could join in the cluster.
pub(crate) fn candidate_names(surveys: &[Survey], wanted: &Wanted) -> BTreeSet<SequenceName> {
    let names = Names::new(wanted.prefix(surveys));
    let selected = select_locals(surveys, wanted).into_iter();
    selected
        .flat_map(|(_, local)| names.candidates(local.sequence, &local.keys))
        .collect()
}

/// Groups the keys and buffers by their shared sequence. `existing` has those of the
/// [`candidate_names`] that exist. Adds an obstacle for each key that has no sequence.
pub(crate) fn group_keys<'a>(
    surveys: &'a [Survey],
    existing: &Existing,
    wanted: &Wanted,
    obstacles: &mut Vec<Finding>,
) -> Vec<Group<'a>> {
    let mut groups = BTreeMap::new();
    let new_group = |name: &SequenceName| Group::new(name, surveys);
    let mut names = Names::new(wanted.prefix(surveys));
    for survey in surveys {
        for (key, name) in survey.converted() {
            let is_selected = wanted.selection.includes(key);
            let name = match rules::sequence_name(key, name) {
                Ok(name) => name,
                Err(problem) => {
                    obstacles.extend(is_selected.then(|| problem.on(&survey.shard)));
                    continue;
                }
            };
            if is_selected && wanted.sequence.as_ref().is_some_and(|it| *it != name) {
                let what = format!("{key} already uses the sequence {name}");
                obstacles
                    .push(Finding::new(what, "pass that name to --sequence").on(&survey.shard));
            }
            names.record(key, &name);
            let scope = if is_selected {
                Scope::Selected
            } else {
                Scope::Unselected
            };
            let group = groups.entry(name).or_insert_with_key(new_group);
            group.add(survey, scope, |part| part.converted.push(key));
        }
        for (key, (name, _)) in survey.native_keys() {
            if let Ok(name) = name.parse() {
                names.record(key, &name);
            }
        }
        let known = survey.buffers.keys().chain(survey.records.sequences.keys());
        for name in known.filter_map(|name| name.parse().ok()) {
            let group = groups.entry(name).or_insert_with_key(new_group);
            group.add(survey, Scope::Keyless, |_| {});
        }
    }

    let mut selected = select_locals(surveys, wanted);
    // A sequence that supplies several keys on one shard decides their name on all shards.
    selected.sort_by_key(|(_, local)| Reverse(local.keys.len()));
    for (survey, local) in selected {
        match names.choose(
            local.sequence,
            &local.keys,
            wanted.sequence.as_ref(),
            existing,
        ) {
            Ok(name) => {
                let group = groups.entry(name).or_insert_with_key(new_group);
                group.add(survey, Scope::Selected, |part| part.locals.push(local));
            }
            Err(problem) => obstacles.push(problem.on(&survey.shard)),
        }
    }
    let selected = groups
        .values()
        .filter(|group| group.scope == Scope::Selected);
    let is_only_table = selected.count() == 1 && !wanted.selection.tables.is_empty();
    for group in groups.values_mut() {
        group.is_only_table = is_only_table;
        // The shards get their ranges in this order.
        group.parts.sort_by_key(|part| part.shard().id);
    }
    groups.into_values().collect()
}

/// Returns the local sequences that supply a selected key. A switch drops the sequence, so it
/// includes the other keys of that sequence.
fn select_locals<'a>(surveys: &'a [Survey], wanted: &Wanted) -> Vec<(&'a Survey, Local<'a>)> {
    let mut selected = Vec::new();
    for survey in surveys {
        for (sequence, keys) in survey.counters() {
            if keys.iter().any(|key| wanted.selection.includes(key)) {
                let range = survey.ranges.get(&sequence.oid).map(|(_, range)| range);
                selected.push((
                    survey,
                    Local {
                        sequence,
                        keys,
                        range,
                    },
                ));
            }
        }
    }
    selected
}
