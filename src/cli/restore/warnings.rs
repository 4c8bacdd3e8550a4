//! Warnings about the results of a restore that need the operator's attention. Each warning lists
//! every affected sequence.

use highwater_common::clock::unix_ms;
use highwater_common::sequence::{SequenceName, source};
use highwater_server::offline::{LowEstimates, RaisePolicy};
use highwater_server::table::{Sequence, Table};
use serde::Serialize;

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
}

impl Warnings {
    /// Compares the table of the backup with the raised one.
    pub(super) fn new(before: &Table, after: &Table, raise: &RaisePolicy) -> Self {
        let now_ms = unix_ms();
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
        let list = |names: &[SequenceName]| {
            let names: Vec<&str> = names.iter().map(SequenceName::as_str).collect();
            names.join(", ")
        };
        let prefixes = self.low_estimates.prefixes.iter();
        let prefixes: Vec<String> = prefixes.map(|prefix| format!("{prefix}*")).collect();
        for (names, problem, advice) in [
            (
                list(&self.exhausted),
                "this restore exhausts",
                "restore into another directory with a smaller advance, or raise max_value above the new mark if the id type allows it",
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
                "ids may repeat: restore with a --floor for each of them",
            ),
            (
                prefixes.join(", "),
                "the estimate may be too low for sequences created after the backup under",
                "ids may repeat: restore with a --floor for each such sequence, and with --all-sequences-known if there are no others",
            ),
        ] {
            if !names.is_empty() {
                output.note(format_args!("warning: {problem}: {names}\n  {advice}"));
            }
        }
    }
}
