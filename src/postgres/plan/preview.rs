//! Describes a plan to the operator.

use std::collections::BTreeSet;

use highwater_common::sequence::SequenceName;
use highwater_common::wire::Number;
use serde::Serialize;

use super::{Decision, Group};
use crate::postgres::buffer::Mode;
use crate::postgres::error::Finding;
use crate::postgres::keys::{Source, Survey};
use crate::postgres::selection::Selection;

/// The number of sequences that a buffer adds to its database.
const REGISTERS: i64 = 7;

/// The result of planning.
#[derive(Debug, Serialize)]
pub(crate) struct Preview {
    pub(crate) shards: Vec<String>,
    pub(crate) sequences: Vec<Planned>,
    pub(crate) skipped: BTreeSet<Skipped>,
    pub(crate) warnings: Vec<Finding>,
}

/// The plan for one shared sequence.
#[derive(Debug, Serialize)]
pub(crate) struct Planned {
    pub(crate) sequence: SequenceName,
    pub(crate) keys: BTreeSet<String>,
    pub(crate) action: Action,
    pub(crate) first_id: Number,
    pub(crate) increment: u64,
    pub(crate) max_value: Number,
    /// The share of the ids up to `max_value` that is below the first id, from 0 to 1.
    pub(crate) used_ratio: f64,
    pub(crate) mode: Option<Mode>,
}

/// The change to a sequence's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    /// A key counts locally, or lacks its sequence.
    Convert,
    /// Only buffers change.
    Configure,
    None,
}

/// A generated key that stays as it is.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Skipped {
    pub(crate) key: String,
    pub(crate) reason: &'static str,
}

impl Preview {
    pub(super) fn new(surveys: &[Survey], selection: &Selection) -> Self {
        let keys = surveys.iter().flat_map(|survey| &survey.keys);
        let keys = keys.filter(|key| selection.includes(key) && key.source != Source::Application);
        let skipped = keys.filter_map(|key| {
            Some(Skipped {
                key: key.to_string(),
                reason: key.source.skip_reason()?,
            })
        });
        Self {
            shards: surveys.iter().map(|it| it.shard.to_string()).collect(),
            sequences: Vec::new(),
            skipped: skipped.collect(),
            warnings: surveys
                .iter()
                .filter_map(|it| it.shard.version_warning())
                .collect(),
        }
    }

    pub(super) fn add(&mut self, group: &Group<'_>, decision: &Decision) {
        let name = &group.name;
        let limits = &decision.limits;
        let max_value = limits.settings.max_value().min(group.column_max());
        if limits.overlaps {
            let start = limits.settings.start();
            self.warnings.push(Finding::new(
                format!("a shard has local ids where {name} has granted ids, from {start} on"),
                "list all shards, so that each discards its buffer, and then search for repeated \
                 ids; see docs/reference/shards.md#keys-that-already-collide",
            ));
        }
        if group.keys().any(|key| key.max_value > group.column_max()) {
            self.warnings.push(Finding::new(
                format!(
                    "the keys of {name} have different types, and the narrowest ends at {max_value}"
                ),
                "widen it first; if the tables are unrelated, convert each with --table and its \
                 own --sequence",
            ));
        }
        self.sequences.push(Planned {
            sequence: name.clone(),
            keys: group.keys().map(ToString::to_string).collect(),
            action: action(group, decision),
            first_id: limits.first_id.into(),
            increment: decision.increment(),
            max_value: max_value.into(),
            used_ratio: limits.first_id.saturating_sub(1) as f64 / max_value as f64,
            mode: decision.mode,
        });
    }

    /// Adds the warnings about whole shards.
    pub(super) fn finish(&mut self, surveys: &[Survey], groups: &[Group<'_>]) {
        for survey in surveys {
            let shard = &survey.shard;
            let parts = groups.iter().filter_map(|group| group.part(survey));
            if parts.clone().next().is_none() {
                let what = "this database has no selected key";
                self.warnings
                    .push(Finding::new(what, "check that it is a shard").on(shard));
            }
            if shard.setup.has_stand_in {
                let what = "this database has the stand-in, and will lease from the cluster";
                let hint = "check that it is no copy for tests, stop its writers meanwhile, and \
                    import each sequence that it uses and that this plan does not list";
                self.warnings.push(Finding::new(what, hint).on(shard));
            }
            let added: i64 = parts
                .filter(|it| it.buffer.is_none())
                .map(|_| REGISTERS)
                .sum();
            if added > shard.setup.free_locks.max(0) {
                let what =
                    format!("the buffers add {added} sequences, so pg_dump may run out of locks");
                let hint = "raise max_locks_per_transaction";
                self.warnings.push(Finding::new(what, hint).on(shard));
            }
        }
        self.warnings = Finding::merge(std::mem::take(&mut self.warnings));
    }
}

fn action(group: &Group<'_>, decision: &Decision) -> Action {
    let mut parts = group.parts.iter();
    let counts_locally =
        parts.any(|it| !it.counters.is_empty() || it.survey.shard.setup.has_stand_in);
    if counts_locally || decision.is_new {
        return Action::Convert;
    }
    if group
        .parts
        .iter()
        .any(|it| decision.change_of(it).is_some())
    {
        return Action::Configure;
    }
    Action::None
}
