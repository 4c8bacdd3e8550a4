//! Text output for the `sequence` subcommands.

use highwater_client::Run;
use highwater_common::wire::{AdvancedBody, SequenceBody, SequencesBody};

use super::time::layout_and_end;
use crate::cli::humanize::{short_duration, used_percent};
use crate::cli::output::{Table, or_dash};
use highwater_import::margin::Margin;

/// Formats a list of sequences, one per row.
pub(super) fn list_table(listed: &SequencesBody) -> Table {
    let heading = Table::new().row(["NAME", "HIGH", "NEXT", "REMAINING", "USED", "RETIRED"]);
    listed.sequences.iter().fold(heading, |table, sequence| {
        table.row([
            sequence.sequence.to_string(),
            or_dash(sequence.high),
            or_dash(sequence.next),
            sequence.remaining.to_string(),
            percent(sequence),
            yes_or_no(sequence).to_owned(),
        ])
    })
}

/// Formats sequences that are near exhaustion, with their rate and remaining time.
pub(super) fn exhaustion_table(listed: &SequencesBody) -> Table {
    let heading = Table::new().row(["NAME", "USED", "REMAINING", "IDS/S", "EXHAUSTED IN"]);
    listed.sequences.iter().fold(heading, |table, sequence| {
        let speed = sequence.ids_per_second;
        table.row([
            sequence.sequence.to_string(),
            percent(sequence),
            sequence.remaining.to_string(),
            or_dash(speed.map(|speed| format!("{speed:.1}"))),
            or_dash(sequence.exhausted_in_seconds.map(short_duration)),
        ])
    })
}

fn percent(sequence: &SequenceBody) -> String {
    format!("{} %", used_percent(sequence))
}

fn yes_or_no(sequence: &SequenceBody) -> &'static str {
    if sequence.retired { "yes" } else { "no" }
}

/// Formats one sequence, with one field per row.
pub(super) fn table(sequence: &SequenceBody) -> Table {
    let table = Table::new()
        .row(["sequence", sequence.sequence.as_str()])
        .row(["high".to_owned(), or_dash(sequence.high)])
        .row(["next".to_owned(), or_dash(sequence.next)])
        .row(["remaining".to_owned(), sequence.remaining.to_string()])
        .row(["used".to_owned(), percent(sequence)])
        .row(["start".to_owned(), sequence.start.to_string()])
        .row(["increment".to_owned(), sequence.increment.to_string()])
        .row(["max_value".to_owned(), sequence.max_value.to_string()])
        .row(["cache".to_owned(), sequence.cache.to_string()])
        .row(["max_lease".to_owned(), sequence.max_lease.to_string()])
        .row(["retired", yes_or_no(sequence)])
        .row(["index".to_owned(), or_dash(sequence.index)]);
    match layout_and_end(sequence) {
        Some((layout, end)) => table
            .row(["time".to_owned(), layout.to_string()])
            .row(["ends".to_owned(), end])
            .row(["ahead_ms".to_owned(), or_dash(sequence.ahead_ms)]),
        None => table,
    }
}

/// Describes the result of an advance.
pub(super) fn describe_advance(advanced: &AdvancedBody, run: Run) -> String {
    let name = &advanced.sequence;
    let high = or_dash(advanced.high);
    let from = advanced
        .previous
        .map(|previous| format!(" from {previous}"));
    let from = from.unwrap_or_default();
    match (advanced.changed, run) {
        (true, Run::Real) => format!("{name} advanced{from} to {high}"),
        (true, Run::Dry) => format!("{name} would advance{from} to {high}"),
        (false, _) => format!("{name} stays at {high}"),
    }
}

/// Returns a table of the margins, if there are any, followed by `summary`.
pub(super) fn describe_margins(margins: &[Margin], summary: String) -> String {
    if margins.is_empty() {
        return summary;
    }
    let heading = Table::new().row(["SEQUENCE", "VALUE", "LIMIT", "LEFT"]);
    let table = margins.iter().fold(heading, |table, margin| {
        table.row([
            margin.sequence.to_string(),
            margin.at_least.to_string(),
            margin.limit.to_string(),
            or_dash(margin.left),
        ])
    });
    format!("{table}\n{summary}")
}
