//! Rounds the marks of imports and new sequences up, so that they leave room for a block of ids
//! ([`Settings::round_up`]).
//!
//! The node does so before it proposes a command, so all releases apply the log alike (determinism,
//! I8). A rounded mark stays as it is, so a repeated request changes nothing.

use std::collections::BTreeMap;

use highwater_common::sequence::{SequenceName, Settings};
use serde::Deserialize;

use super::Service;
use crate::table::{Command, ImportOutcome, ImportPart, NamedSettings, Outcome, Table};

/// Whether the marks of an import are rounded up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Rounding {
    /// Each mark may be an id that is in use.
    #[default]
    Up,
    /// The caller has chosen the next values, as it does to continue in step with a dump.
    None,
}

impl Service {
    /// Rounds the marks of an import. `table` must be up to date.
    pub(super) fn round_import(&self, table: &Table, parts: &mut [ImportPart], rounding: Rounding) {
        // The first part of a new name provides its settings.
        let mut new = BTreeMap::new();
        for part in parts {
            let settings = match table.get(&part.sequence) {
                // The import is repeated, and its first run was exact.
                Some(found) if found.high == Some(part.at_least) => continue,
                Some(found) => found.settings,
                None => *new.entry(part.sequence.clone()).or_insert(part.settings),
            };
            if rounding == Rounding::Up {
                part.at_least = settings.round_up(part.at_least);
            }
            part.at_least = self.rounded_floor(table, part).unwrap_or(part.at_least);
        }
    }

    /// Returns the import that must create this sequence, if a restore's floor would otherwise
    /// become its mark without room for a block. The restore did not know the settings.
    pub(super) fn import_above_floor(
        &self,
        table: &Table,
        sequence: &SequenceName,
        settings: Settings,
    ) -> Option<ImportPart> {
        let part = ImportPart {
            sequence: sequence.clone(),
            settings,
            named: NamedSettings([true; 5]),
            at_least: 0,
        };
        let at_least = self.rounded_floor(table, &part)?;
        Some(ImportPart { at_least, ..part })
    }

    /// Returns the rounded floor of a name that a restore has left, if importing `part` would leave
    /// the mark below it.
    fn rounded_floor(&self, table: &Table, part: &ImportPart) -> Option<u64> {
        let floor = table.restore_steps().floor(&part.sequence)?;
        let rounded = part.settings.round_up(floor);
        // An import adds the restore's advance to its mark, so it must not start at the floor without
        // need.
        let parts = vec![part.clone()].try_into().ok()?;
        let Outcome::Imported { parts } = self.dry_run(table, &Command::Import { parts }) else {
            return None;
        };
        match parts.first()? {
            ImportOutcome::Done { high, .. } if *high < Some(rounded) => Some(rounded),
            _ => None,
        }
    }
}
