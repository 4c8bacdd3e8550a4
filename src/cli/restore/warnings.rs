//! Warnings about the results of a restore that need the operator's attention. Each warning lists
//! every affected sequence.

use highwater_common::sequence::{SequenceName, source};
use highwater_server::offline::{LowEstimates, RaisePolicy};
use highwater_server::table::{MergeConflicts, Sequence, Table};
use serde::Serialize;

use super::source::Backups;
use crate::cli::output::{Format, Output};

#[derive(Debug, Serialize)]
pub(super) struct Warnings {
    /// Sequences that had ids left in the backup and have none after the restore.
    exhausted: Vec<SequenceName>,
    /// Time-based sequences that are ahead of the clock after the restore.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ahead: Vec<SequenceName>,
    /// Names that have a floor but are not in the backup.
    unknown_floors: Vec<SequenceName>,
    #[serde(flatten)]
    pub(super) low_estimates: LowEstimates,
    #[serde(flatten)]
    conflicts: MergeConflicts,
}

impl Warnings {
    /// Compares the merged table of the backups with the raised one.
    pub(super) fn new(backups: &Backups, after: &Table, raise: &RaisePolicy) -> Self {
        let (before, now_ms) = (&backups.merged.table, raise.now_ms);
        let has_ids = |sequence: &Sequence| sequence.settings.next_above(sequence.high).is_some();
        let exhausted = before.iter().filter(|(name, sequence)| {
            has_ids(sequence) && after.get(name).is_some_and(|raised| !has_ids(&raised))
        });
        let unknown = raise.highest_floors().into_keys().filter(|name| {
            before.is_unused(name)
                && source::alias(name).is_none_or(|alias| before.get(&alias).is_none())
        });
        let ahead = (after.iter())
            .filter(|(_, sequence)| sequence.time.is_some() && !sequence.follows_clock(now_ms));
        Self {
            ahead: ahead.map(|(name, _)| name.clone()).collect(),
            exhausted: exhausted.map(|(name, _)| name.clone()).collect(),
            unknown_floors: unknown.collect(),
            low_estimates: LowEstimates::new(before, raise, now_ms),
            conflicts: backups.conflicts.clone(),
        }
    }

    /// Prints them to standard error. JSON output has them as fields instead.
    pub(super) fn print(&self, output: &Output) {
        if output.format() == Format::Json {
            return;
        }
        self.print_text(output);
    }

    /// Prints them to standard error, whatever the output format.
    pub(super) fn print_text(&self, output: &Output) {
        let prefixes = self.low_estimates.prefixes.iter();
        for (names, problem, advice) in [
            (
                list(&self.exhausted),
                "this restore exhausts",
                "raise max_value above the new mark if the id type allows it; a smaller advance is safe only if it covers every id leased since the backup",
            ),
            (
                list(&self.ahead),
                "these time-based sequences are ahead of the clock",
                "they grant as counters until the clock catches up; one that was already ahead in the backup can repeat ids without a floor or an advance",
            ),
            (
                list(&self.unknown_floors),
                "the backup has no sequence for these floors",
                "check the spelling; each floor applies when a sequence of that name is created",
            ),
            (
                list(&self.low_estimates.sequences),
                "the old cluster may have granted more than the suggested advance of",
                "ids may repeat: restore with a --floor for each of them that covers every id ever leased, including those that workers still hold",
            ),
            (
                list(prefixes.map(|prefix| format!("{prefix}*"))),
                "the estimate may be too low for sequences created after the backup under",
                "ids may repeat: restore with a --floor for each such sequence that covers every id ever leased, including those that workers still hold",
            ),
            (
                list(&self.conflicts.differing_sequences),
                "the backups differ in the settings, retirement or purge of",
                "a purge takes precedence, and then the backup with the highest mark; check each sequence before its workers connect",
            ),
            (
                list(&self.conflicts.revoked_tokens),
                "one of the backups may have revoked or rotated these tokens",
                "their old secrets are not restored; create or rotate those that you still need",
            ),
        ] {
            if !names.is_empty() {
                output.note(format_args!("warning: {problem}: {names}\n  {advice}"));
            }
        }
    }
}

/// Joins names with commas.
pub(super) fn list(names: impl IntoIterator<Item = impl ToString>) -> String {
    let names: Vec<_> = names.into_iter().map(|name| name.to_string()).collect();
    names.join(", ")
}
