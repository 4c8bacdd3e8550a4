//! The results of a restore that need the operator's attention. Every affected name is listed.

use serde::Serialize;

use crate::cli::output::{Format, Output};
use crate::sequence::{Sequence, SequenceName, Table};
use crate::server::offline::Raise;

/// A sequence with at most this percentage of its ids left has probably triggered an alert, and may have been widened since.
const NEAR_MAX_VALUE_PERCENT: u128 = 20;

#[derive(Debug, Serialize)]
pub(super) struct Warnings {
    /// Sequences that had ids left in the backup and have none after the restore.
    exhausted: Vec<SequenceName>,
    /// Names that have a floor but are not in the backup.
    unknown_floors: Vec<SequenceName>,
    /// Sequences whose only advance is an estimate based on a `max_value` that they had almost reached.
    near_max_value: Vec<SequenceName>,
}

impl Warnings {
    /// Compares the table of the backup with the raised one.
    pub(super) fn new(before: &Table, after: &Table, raise: &Raise) -> Self {
        let has_ids = |sequence: &Sequence| sequence.settings.next_above(sequence.high).is_some();
        let exhausted = before.iter().filter(|(name, sequence)| {
            has_ids(sequence) && after.get(name).is_some_and(|raised| !has_ids(&raised))
        });
        let unknown = raise
            .floors
            .keys()
            .filter(|name| before.get(name).is_none());
        let near_max_value = before.iter().filter(|(name, sequence)| {
            let Sequence { settings, high, .. } = sequence;
            raise.estimates.is_some()
                && !raise.floors.contains_key(*name)
                && settings.remaining_above(*high) * 100
                    <= settings.remaining_above(None) * NEAR_MAX_VALUE_PERCENT
        });
        Self {
            exhausted: exhausted.map(|(name, _)| name.clone()).collect(),
            unknown_floors: unknown.cloned().collect(),
            near_max_value: near_max_value.map(|(name, _)| name.clone()).collect(),
        }
    }

    /// Prints them to standard error. JSON output has them as fields instead.
    pub(super) fn print(&self, output: &Output) {
        if output.format() == Format::Json {
            return;
        }
        for (names, problem, advice) in [
            (
                &self.exhausted,
                "this restore exhausts",
                "raise max_value above the new mark, or restore into another directory with a smaller advance",
            ),
            (
                &self.unknown_floors,
                "the backup has no sequence for these floors",
                "check the spelling; each floor applies when a sequence of that name is created",
            ),
            (
                &self.near_max_value,
                "these sequences were close to max_value",
                "if max_value was raised after the backup, the suggested advance is too small: restore with a --floor",
            ),
        ] {
            if !names.is_empty() {
                let names: Vec<&str> = names.iter().map(SequenceName::as_str).collect();
                output.note(format_args!(
                    "warning: {problem}: {}\n  {advice}",
                    names.join(", ")
                ));
            }
        }
    }
}
