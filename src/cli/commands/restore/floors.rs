//! Collects the highest floors of each sequence, and describes where they came from.
//!
//! An *exact* floor is the operator's statement that no higher id was granted. *Evidence* shows only
//! that an id was granted, so it raises the backup's mark and the advance is counted from there.
//! The manual calls evidence a lower bound.

use std::collections::BTreeMap;
use std::rc::Rc;

use highwater_common::sequence::{IdForm, SequenceName, source};
use highwater_common::wire::Number;
use highwater_server::offline::{Backup, Evidence, RaisePolicy};
use highwater_server::table::{Skip, Table};
use serde::Serialize;

use super::source::Backups;
use super::{SHOWN_MAX, more};
use crate::cli::output;

/// The kind of source that a floor comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    /// `--floor` or a list. Every other kind is evidence.
    Exact,
    Backup,
    Directory,
    GrantLog,
    Prometheus,
    Dump,
}

/// The highest floor of a sequence so far.
#[derive(Debug, Clone)]
struct Highest {
    value: u64,
    kind: Kind,
    source: Rc<str>,
}

/// The floors of one restore.
pub(super) struct Floors<'a> {
    backups: &'a Backups,
    exact: BTreeMap<SequenceName, Highest>,
    evidence: BTreeMap<SequenceName, Highest>,
    pub(super) grant_logs: Vec<GrantLogRow>,
    /// The names of the empty files that may have been meant as sources.
    pub(super) empty_files: Vec<String>,
}

/// A grant log in the preview or the report. It lets the operator notice an incomplete copy.
#[derive(Debug, Clone, Serialize)]
pub(super) struct GrantLogRow {
    pub(super) source: String,
    pub(super) grants: u64,
    pub(super) last_grant: Option<String>,
}

/// A floor in the preview or the report.
#[derive(Debug, Serialize)]
pub(super) struct FloorRow {
    sequence: SequenceName,
    value: Number,
    kind: Kind,
    source: Rc<str>,
    /// `None` if the margin is a percentage of a sequence that is not created yet.
    margin: Option<Number>,
}

impl<'a> Floors<'a> {
    pub(super) fn new(backups: &'a Backups) -> Self {
        Self {
            backups,
            exact: BTreeMap::new(),
            evidence: BTreeMap::new(),
            grant_logs: Vec::new(),
            empty_files: Vec::new(),
        }
    }

    /// Returns the backup that is restored.
    pub(super) fn base(&self) -> &'a Backup {
        &self.backups.merged
    }

    fn table(&self) -> &'a Table {
        &self.base().table
    }

    pub(super) fn add(
        &mut self,
        kind: Kind,
        source: &str,
        values: impl IntoIterator<Item = (SequenceName, u64)>,
    ) {
        let table = self.table();
        let source = Rc::<str>::from(source);
        let floors = if kind == Kind::Exact {
            &mut self.exact
        } else {
            &mut self.evidence
        };
        for (name, value) in values {
            for name in other_spelling(table, &name).into_iter().chain([name]) {
                // Among equal values, the first source is reported.
                let is_highest = floors
                    .get(&name)
                    .is_none_or(|highest| highest.value < value);
                if is_highest {
                    let highest = Highest {
                        value,
                        kind,
                        source: Rc::clone(&source),
                    };
                    floors.insert(name, highest);
                }
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.evidence.is_empty()
    }

    /// Returns the policy for these floors and the advance `by`.
    pub(super) fn policy(&self, by: Option<u64>) -> RaisePolicy {
        let mut policy = RaisePolicy {
            by,
            now_ms: self.backups.now_ms,
            ..RaisePolicy::default()
        };
        for (name, floor) in &self.exact {
            policy.floors.insert(name.clone(), floor.value);
        }
        for (name, bound) in &self.evidence {
            let evidence = Evidence {
                value: bound.value,
                margin: self.margin(name, bound.value, by),
            };
            tracing::debug!(
                sequence = %name,
                lower_bound = bound.value,
                kind = ?bound.kind,
                advance_by = by,
                margin = ?evidence.margin,
                "chose the advance to add to a lower bound"
            );
            policy.evidence.insert(name.clone(), evidence);
        }
        policy
    }

    /// Returns the advance to add to evidence that a sequence has reached `value`.
    fn margin(&self, name: &SequenceName, value: u64, by: Option<u64>) -> Skip {
        if let Some(distance) = by {
            return Skip::Distance(distance);
        }
        // The number of remaining ids is unknown until the sequence is created.
        let Some(sequence) = self.table().get(name) else {
            return Skip::Percent;
        };
        let estimator = self.backups.estimator();
        Skip::Distance(estimator.suggested_above(name, &sequence, Some(value)))
    }

    /// Lists the floors in name order.
    pub(super) fn rows(&self, raise: &RaisePolicy) -> Vec<FloorRow> {
        let mut rows: Vec<_> = self
            .exact
            .iter()
            .chain(&self.evidence)
            .filter_map(|(name, floor)| self.row(name, floor, raise))
            .collect();
        rows.sort_by(|one, other| one.sequence.cmp(&other.sequence));
        rows
    }

    /// Returns `None` for a purged name, on which a floor has no effect.
    fn row(&self, name: &SequenceName, floor: &Highest, raise: &RaisePolicy) -> Option<FloorRow> {
        let form = match self.table().get(name) {
            Some(sequence) => sequence.settings.id_form(),
            None if self.table().is_unused(name) => IdForm::Text,
            None => return None,
        };
        let skip = match raise.evidence.get(name) {
            Some(evidence) if floor.kind != Kind::Exact => evidence.margin,
            // Nothing is added to an exact floor, even if the name also has evidence.
            _ => Skip::Distance(0),
        };
        let margin = match skip {
            Skip::Distance(distance) => Some(Number::new(distance, form)),
            Skip::Percent => None,
        };
        Some(FloorRow {
            sequence: name.clone(),
            value: Number::new(floor.value, form),
            kind: floor.kind,
            source: Rc::clone(&floor.source),
            margin,
        })
    }
}

/// Returns the spelling of `name` with or without `public.`, if a floor applies to it too.
fn other_spelling(table: &Table, name: &SequenceName) -> Option<SequenceName> {
    let alias = source::alias(name)?;
    if table.get(&alias).is_some() {
        return Some(alias);
    }
    // If neither exists, a listener prefers to create the one without `public.`.
    let is_unqualified = alias.as_str().len() < name.as_str().len();
    if is_unqualified && table.is_unused(name) {
        return Some(alias);
    }
    None
}

/// Iterates over the sequences that have a high-water mark.
pub(super) fn marks(table: &Table) -> impl Iterator<Item = (SequenceName, u64)> {
    (table.iter()).filter_map(|(name, sequence)| Some((name.clone(), sequence.high?)))
}

/// Returns a blank line and a table of the grant logs and the empty files, each of which may be a
/// grant log too. Returns nothing if there is no grant log.
pub(super) fn grant_logs_text(logs: &[GrantLogRow], empty_files: &[String]) -> String {
    if logs.is_empty() {
        return String::new();
    }
    let mut table = output::Table::new().row(["FILE", "GRANTS", "LAST GRANT"]);
    for log in logs {
        let last_grant = output::or_dash(log.last_grant.as_ref());
        table = table.row([log.source.clone(), log.grants.to_string(), last_grant]);
    }
    for name in empty_files {
        table = table.row([name.as_str(), "0", "empty file"]);
    }
    format!("\n{table}")
}

/// Returns a blank line and a table of the floors, or nothing if there are none.
pub(super) fn text(rows: &[FloorRow]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let heading = output::Table::new().row(["SEQUENCE", "FLOOR", "ADVANCE", "SOURCE"]);
    let table = rows.iter().take(SHOWN_MAX).fold(heading, |table, row| {
        let percent = || format!("{}%", Skip::PERCENT);
        table.row([
            row.sequence.to_string(),
            row.value.to_string(),
            row.margin.map_or_else(percent, |margin| margin.to_string()),
            row.source.to_string(),
        ])
    });
    let rule = if rows.iter().all(|row| row.kind == Kind::Exact) {
        ""
    } else {
        "The advance is added to the floor or to the backup's mark, whichever is higher.\n"
    };
    format!("\n{table}{}{rule}", more(rows.len()))
}
