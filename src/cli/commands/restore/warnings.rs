//! Warnings about the results of a restore that need the operator's attention. Each warning lists
//! every affected sequence. "Warnings" in `docs/reference/recovery.md` has their fixes.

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
        let before = &backups.merged.table;
        Self {
            exhausted: exhausted(before, after),
            unknown_floors: unknown_floors(before, raise),
            low_estimates: LowEstimates::new(before, raise, raise.now_ms),
            ahead: ahead_of_clock(after, raise.now_ms),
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

/// Returns the sequences whose last ids the restore skips.
fn exhausted(before: &Table, after: &Table) -> Vec<SequenceName> {
    let has_ids = |sequence: &Sequence| sequence.settings.next_above(sequence.high).is_some();
    let mut names = Vec::new();
    for (name, sequence) in before.iter() {
        // The restore did not cause this.
        if !has_ids(&sequence) {
            continue;
        }
        if after.get(name).is_some_and(|raised| !has_ids(&raised)) {
            names.push(name.clone());
        }
    }
    names
}

/// Returns the names whose floor matches no sequence in the backup, and may be misspelled.
fn unknown_floors(backup: &Table, raise: &RaisePolicy) -> Vec<SequenceName> {
    let mut names = Vec::new();
    for name in raise.highest_floors().into_keys() {
        // The name exists or was purged.
        if !backup.is_unused(&name) {
            continue;
        }
        // The floor applies to the spelling with or without `public.`.
        if source::alias(&name).is_some_and(|alias| backup.get(&alias).is_some()) {
            continue;
        }
        names.push(name);
    }
    names
}

/// Returns the time-based sequences that grant as counters until the clock catches up.
fn ahead_of_clock(table: &Table, now_ms: u64) -> Vec<SequenceName> {
    table
        .iter()
        .filter(|(_, sequence)| sequence.time.is_some() && !sequence.follows_clock(now_ms))
        .map(|(name, _)| name.clone())
        .collect()
}

/// Joins names with commas.
pub(super) fn list(names: impl IntoIterator<Item = impl ToString>) -> String {
    let names: Vec<_> = names.into_iter().map(|name| name.to_string()).collect();
    names.join(", ")
}
