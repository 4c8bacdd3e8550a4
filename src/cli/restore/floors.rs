//! Collects the highest floors of each sequence, and describes where they came from.
//!
//! An *exact* floor is the operator's statement that no higher id was granted. *Evidence* shows only
//! that an id was granted, so it raises the backup's mark and the advance is counted from there.

use std::collections::BTreeMap;
use std::rc::Rc;

use highwater_common::sequence::{IdForm, SequenceName, source};
use highwater_common::wire::Number;
use highwater_server::offline::{Backup, Evidence, RaisePolicy};
use highwater_server::table::{Sequence, Skip, Table};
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
        let (table, source) = (self.table(), Rc::<str>::from(source));
        let floors = if kind == Kind::Exact {
            &mut self.exact
        } else {
            &mut self.evidence
        };
        for (name, value) in values {
            for name in other_spelling(table, &name).into_iter().chain([name]) {
                if floors
                    .get(&name)
                    .is_none_or(|highest| highest.value < value)
                {
                    let source = Rc::clone(&source);
                    floors.insert(
                        name,
                        Highest {
                            value,
                            kind,
                            source,
                        },
                    );
                }
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.evidence.is_empty()
    }

    /// Returns the policy for these floors and the advance `by`. Without that advance, the margin of
    /// evidence is the suggested advance of the raised mark.
    pub(super) fn policy(&self, by: Option<u64>) -> RaisePolicy {
        let estimator = self.backups.estimator();
        let evidence = self.evidence.iter().map(|(name, floor)| {
            let suggested = self.table().get(name).map(|sequence| {
                let high = sequence.high.max(Some(floor.value));
                estimator.suggested(name, &Sequence { high, ..sequence })
            });
            let evidence = Evidence {
                value: floor.value,
                margin: by.or(suggested).map_or(Skip::Percent, Skip::Distance),
            };
            (name.clone(), evidence)
        });
        let exact = self.exact.iter();
        RaisePolicy {
            by,
            floors: exact
                .map(|(name, floor)| (name.clone(), floor.value))
                .collect(),
            evidence: evidence.collect(),
            now_ms: self.backups.now_ms,
            ..RaisePolicy::default()
        }
    }

    /// Lists the floors in name order. Omits purged names, on which a floor has no effect.
    pub(super) fn rows(&self, raise: &RaisePolicy) -> Vec<FloorRow> {
        let row = |(name, floor): (&SequenceName, &Highest)| {
            let form = match self.table().get(name) {
                Some(sequence) => sequence.settings.id_form(),
                None if self.table().is_unused(name) => IdForm::Text,
                None => return None,
            };
            let evidence = raise
                .evidence
                .get(name)
                .filter(|_| floor.kind != Kind::Exact);
            let margin = match evidence.map(|evidence| evidence.margin) {
                None => Some(0),
                Some(Skip::Distance(distance)) => Some(distance),
                Some(Skip::Percent) => None,
            };
            Some(FloorRow {
                sequence: name.clone(),
                value: Number::new(floor.value, form),
                kind: floor.kind,
                source: Rc::clone(&floor.source),
                margin: margin.map(|margin| Number::new(margin, form)),
            })
        };
        let mut rows: Vec<_> = self
            .exact
            .iter()
            .chain(&self.evidence)
            .filter_map(row)
            .collect();
        rows.sort_by(|one, other| one.sequence.cmp(&other.sequence));
        rows
    }
}

/// Returns the other spelling of `name` if a floor applies to it too: if it exists, or if neither
/// exists and it is the one without `public.`, which a listener prefers to create.
fn other_spelling(table: &Table, name: &SequenceName) -> Option<SequenceName> {
    source::alias(name).filter(|alias| {
        let is_unqualified = alias.as_str().len() < name.as_str().len();
        table.get(alias).is_some() || (is_unqualified && table.is_unused(name))
    })
}

/// Iterates over the sequences that have a high-water mark.
pub(super) fn marks(table: &Table) -> impl Iterator<Item = (SequenceName, u64)> {
    (table.iter()).filter_map(|(name, sequence)| Some((name.clone(), sequence.high?)))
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
