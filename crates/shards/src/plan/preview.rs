//! Describes a plan to the operator.

use std::collections::BTreeSet;

use highwater_common::sequence::SequenceName;
use highwater_common::wire::Number;
use serde::Serialize;

use crate::decide::decision::{Change, PlannedSequence};
use crate::decide::group::Local;
use crate::decide::selection::Selection;
use crate::error::Finding;
use crate::plan::comparison::Comparison;
use crate::plan::other_changes::OtherChange;
use crate::state::buffer::Mode;
use crate::state::keys::Key;
use crate::state::survey::Survey;

/// The number of sequences that a buffer adds to its database.
const REGISTERS: i64 = 7;

/// The result of planning.
#[derive(Debug, Serialize)]
pub struct Preview {
    pub shards: Vec<String>,
    pub sequences: Vec<Planned>,
    pub other_changes: BTreeSet<OtherChange>,
    pub skipped: BTreeSet<Skipped>,
    /// The command finishes despite these, and then fails.
    pub problems: Vec<Finding>,
    pub warnings: Vec<Finding>,
}

/// The plan for one shared sequence.
#[derive(Debug, Serialize)]
pub struct Planned {
    pub sequence: SequenceName,
    pub keys: BTreeSet<String>,
    pub action: Action,
    pub cluster_change: Change,
    pub first_id: Number,
    pub increment: u64,
    pub(crate) max_value: Number,
    /// The share of the ids up to `max_value` or a narrower foreign key that is used after the run, from 0 to 1.
    pub used_ratio: f64,
    pub mode: Option<Mode>,
    /// The number of ids in the largest new range of a native key.
    pub range_size: Option<Number>,
}

/// The change to a sequence's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// A key counts locally, or lacks its default or its sequence.
    Convert,
    /// Only buffers, ranges, a `START` or the mark change.
    Configure,
    None,
}

/// A key or a sequence that stays as it is.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Skipped {
    pub key: String,
    pub reason: &'static str,
}

impl Preview {
    pub(super) fn new(
        surveys: &[Survey],
        selection: &Selection,
        comparison: &Comparison<'_>,
    ) -> Self {
        let keys = surveys.iter().flat_map(|survey| &survey.keys);
        let skipped = keys
            .filter(|key| selection.includes(key))
            .filter_map(|key| {
                Some(Skipped {
                    key: key.to_string(),
                    reason: key.source.skip_reason()?,
                })
            });
        let sequences = &comparison.sequences;
        let mut warnings = [comparison.warnings.clone(), comparison.undecided.clone()].concat();
        warnings.extend(sequences.iter().flat_map(PlannedSequence::warnings));
        warnings.extend(
            sequences
                .iter()
                .filter_map(|sequence| sequence.keyless_warning(selection)),
        );
        warnings.extend(recovery_warnings(sequences));
        for survey in surveys {
            let found = shard_warnings(survey, sequences).into_iter();
            warnings.extend(found.map(|it| it.on(&survey.shard)));
        }
        Self {
            shards: surveys.iter().map(|it| it.shard.to_string()).collect(),
            sequences: sequences.iter().map(PlannedSequence::describe).collect(),
            other_changes: BTreeSet::new(),
            skipped: skipped.collect(),
            problems: Vec::new(),
            warnings,
        }
    }
}

impl PlannedSequence<'_> {
    pub(crate) fn action(&self) -> Action {
        let Self { group, decision } = self;
        let needs_default = group.parts.iter().any(|part| {
            if decision.is_native() {
                return !part.converted.is_empty()
                    || part.unbound_keys().next().is_some()
                    || part.locals.iter().any(|it| it.range.is_none());
            }
            !part.locals.is_empty()
                || part.lost_keys().next().is_some()
                || part.shard().setup.has_stand_in
        });
        if needs_default || matches!(decision.change, Change::Create | Change::Recreate) {
            return Action::Convert;
        }
        let changes_buffer = group
            .parts
            .iter()
            .any(|it| decision.change_of(it).is_some());
        if changes_buffer
            || decision.needs_discard()
            || decision.new_ranges().is_some()
            || decision.change == Change::Advance
            || !self.misplaced_starts().is_empty()
        {
            return Action::Configure;
        }
        Action::None
    }

    fn describe(&self) -> Planned {
        let Self { group, decision } = self;
        let limits = &decision.limits;
        let sizes = decision.ranges().map(|ranges| &ranges.sizes);
        let used_ids =
            limits.first_id.saturating_sub(1) + sizes.map_or(0, |sizes| sizes.total(group));
        let max_id = sizes.map_or(limits.max_value, |sizes| sizes.max_id);
        Planned {
            sequence: group.name.clone(),
            keys: group.keys().map(ToString::to_string).collect(),
            action: self.action(),
            cluster_change: decision.change,
            first_id: limits.first_id.into(),
            increment: decision.settings.increment,
            max_value: limits.max_value.into(),
            used_ratio: used_ids as f64 / max_id as f64,
            mode: decision.mode(),
            range_size: sizes
                .and_then(|sizes| sizes.all(group).max())
                .map(Number::from),
        }
    }

    /// Returns a warning before the first range of a sequence that may number documents.
    fn keyless_warning(&self, selection: &Selection) -> Option<Finding> {
        let Self { group, decision } = self;
        let is_undecided = |key: &Key| key.is_free_sequence() && !selection.names(key);
        if !group.keys().all(is_undecided) || group.locals().any(|(_, local)| local.range.is_some())
        {
            return None;
        }
        let (part, Local { sequence, .. }) = group.locals().next()?;
        Some(Finding::new(
            format!(
                "the sequence {} matches no key, and its values will jump to {} or more",
                sequence.relation, decision.limits.first_id
            ),
            format!(
                "that is right if its values are keys, but not if it numbers invoices or other documents; {}",
                part.survey.mark_hint(sequence)
            ),
        ))
    }

    fn warnings(&self) -> Vec<Finding> {
        let Self { group, decision } = self;
        let name = &group.name;
        let mut warnings = Vec::new();
        if decision.limits.overlaps {
            let start = decision.settings.start;
            warnings.push(Finding::new(
                format!("a shard has local ids where {name} has granted ids, from {start} on"),
                "restart any workers that lease from that sequence, and then search for repeated \
                 ids; see docs/operate/shards.md#keys-that-already-collide",
            ));
        }
        let column_max = group.column_max();
        if group.keys().any(|key| key.max_value > column_max) {
            let max_value = decision.limits.max_value;
            warnings.push(Finding::new(
                format!(
                    "the keys of {name} have different types, and the narrowest ends at {max_value}"
                ),
                "widen it first; if the tables are unrelated, convert each with --table and its \
                 own --sequence",
            ));
        }
        warnings
    }
}

/// Returns what the command cannot know if it recovers a sequence.
fn recovery_warnings(sequences: &[PlannedSequence<'_>]) -> Vec<Finding> {
    if sequences.iter().all(|it| it.decision.lost_grants.is_none()) {
        return Vec::new();
    }
    let mut warnings = vec![Finding::new(
        "the shards have ids that this cluster has not granted, and the command cannot know \
         whether another cluster still grants them",
        "check --url, and make sure that the old cluster stays stopped",
    )];
    let mut parts = sequences.iter().flat_map(|it| &it.group.parts);
    if parts.all(|part| part.survey.records.shard.is_none()) {
        warnings.push(Finding::new(
            "an earlier release has converted these shards, so the command cannot know whether all are listed",
            "list every shard, because a missing one may hold the highest ids",
        ));
    }
    warnings
}

fn shard_warnings(survey: &Survey, sequences: &[PlannedSequence<'_>]) -> Vec<Finding> {
    let shard = &survey.shard;
    let mut warnings = Vec::new();
    if sequences.iter().all(|it| it.group.part(shard).is_none()) {
        warnings.push(Finding::new(
            "this database has no selected key",
            "check that it is a shard",
        ));
    }
    let buffered = sequences.iter().filter(|it| !it.decision.is_native());
    let buffered = buffered.filter_map(|it| it.group.part(shard));
    if shard.setup.has_stand_in && buffered.clone().next().is_some() {
        let what = "this database has the stand-in, and will lease from the cluster";
        let hint = "do not convert a staging copy with production's cluster; otherwise stop its \
            writers until the command ends, and import each sequence that it uses and that this plan does not list";
        warnings.push(Finding::new(what, hint));
    }
    let added: i64 = buffered
        .filter(|it| it.buffer.is_none())
        .map(|_| REGISTERS)
        .sum();
    if added > shard.setup.free_locks.max(0) {
        let what = format!("the buffers add {added} sequences, so pg_dump may run out of locks");
        warnings.push(Finding::new(what, "raise max_locks_per_transaction"));
    }
    warnings
}
