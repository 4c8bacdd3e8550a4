//! Rejects the entries that the cluster would accept, but that the import knows to be unsafe.

use highwater_client::Run;
use highwater_common::sequence::NUMBER_SAFE_MAX;
use highwater_common::wire::{Problem, ProblemCode, SequenceBody};

use super::existing::{is_covered, may_restart_row, value};
use super::shell::ShellCommands;
use crate::marks::{Mark, Origin};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// The largest lead over the clock that an import gives a time-based sequence. An entry with a
/// larger lead is rejected.
/// Test: `import_moves_a_time_based_sequence_at_most_a_day_ahead`.
const LEAD_MS_MAX: u64 = DAY_MS;

/// Returns the reason why an entry must not be sent, if there is one. `found` is its sequence.
pub(super) fn find(
    mark: &Mark,
    found: Option<&SequenceBody>,
    now_ms: u64,
    commands: &ShellCommands,
    run: Run,
) -> Option<Problem> {
    if let Some(problem) = undecided_row(mark, found, commands, run) {
        return Some(problem);
    }
    // The default increment of 1 would make the blocks of a larger increment overlap.
    if found.is_none() && mark.lacks_definition() {
        return Some(local_problem(
            ProblemCode::UnknownSequence,
            "the sequence does not exist, and a data-only dump lacks its increment".to_owned(),
            "import a dump that has the schema and the data, or first create the sequence with \
             the increment of its source",
        ));
    }
    if let Some(problem) = found.and_then(|found| outgrown_by_row(mark, found, commands, run)) {
        return Some(problem);
    }
    let days = excessive_lead_ms(mark, found, now_ms)? / DAY_MS;
    let unit = if days == 1 { "day" } else { "days" };
    Some(local_problem(
        ProblemCode::InvalidBody,
        format!("the mark is over {days} {unit} ahead of the clock, and the limit is 1 day"),
        "check that the sequence has the time layout of its generator; see \
         docs/guide/migrate.md#snowflake-generators",
    ))
}

/// Rejects the entry of a table with a higher counter in its only row, if no mark shows which of the
/// two counters the sequence continues.
fn undecided_row(
    mark: &Mark,
    found: Option<&SequenceBody>,
    commands: &ShellCommands,
    run: Run,
) -> Option<Problem> {
    let Origin::TableWithRow { counter, max_value } = mark.origin else {
        return None;
    };
    let state = match found {
        None => "does not exist",
        Some(found) if may_restart_row(mark, found) => "is unused",
        Some(_) => return None,
    };
    let last_id = mark.at_least();
    let id_max = mark.settings.max_value.map_or(NUMBER_SAFE_MAX, value);
    // An import with another maximum would conflict with a sequence that exists.
    let current_max = found.map(|found| value(found.max_value));
    let name = &mark.sequence;
    let import_row = commands.import(name, counter, current_max.unwrap_or(max_value), run);
    let import_ids = commands.import(name, last_id, current_max.unwrap_or(id_max), run);
    Some(local_problem(
        ProblemCode::UnknownSequence,
        format!(
            "the sequence {state}, and the table may have 2 counters: its ids have reached \
             {last_id}, and its only row has the number {counter}"
        ),
        &format!(
            "if clients increment that number without WHERE, run `{import_row}`; if they need ids \
             for new rows, run `{import_ids}`; for an UPDATE with WHERE, add --skip {name} and see \
             docs/reference/import.md#counter-rows-per-tenant"
        ),
    ))
}

/// Rejects the entry of a table whose only row has passed a sequence that may continue that row, as in
/// the final dump after a first import of the row's number.
fn outgrown_by_row(
    mark: &Mark,
    found: &SequenceBody,
    commands: &ShellCommands,
    run: Run,
) -> Option<Problem> {
    let Origin::TableWithRow { counter, .. } = mark.origin else {
        return None;
    };
    let high = found.high.map(value).filter(|_| !found.retired)?;
    // The sequence continues the table's ids.
    if high <= mark.at_least() {
        return None;
    }
    // The sequence covers both numbers.
    if high >= counter {
        return None;
    }
    let name = &mark.sequence;
    let import_row = commands.import(name, counter, value(found.max_value), run);
    Some(local_problem(
        ProblemCode::SequenceExists,
        format!("the table's only row has the number {counter}, which is above the mark {high}"),
        &format!(
            "if clients increment that number without WHERE, run `{import_row}`; otherwise add \
             --skip {name}"
        ),
    ))
}

/// Returns the lead that the entry would give a time-based sequence, if it is above the limit.
fn excessive_lead_ms(mark: &Mark, found: Option<&SequenceBody>, now_ms: u64) -> Option<u64> {
    // An export has the layout in which its mark was granted.
    if mark.is_export() {
        return None;
    }
    // The entry does not move the sequence.
    if found.is_some_and(|found| found.retired || is_covered(mark, found)) {
        return None;
    }
    // The cluster explains a mark above the maximum.
    let max_value = found.map_or(mark.settings.max_value, |found| Some(found.max_value));
    if max_value.is_some_and(|max| value(max) < mark.at_least()) {
        return None;
    }
    let layout = found.map_or(mark.settings.time, |found| found.time)?;
    let lead_ms = layout.lead_ms(mark.value.map(value), now_ms);
    (lead_ms > LEAD_MS_MAX).then_some(lead_ms)
}

/// Returns a problem that no node has reported, so it has no request id.
pub(super) fn local_problem(code: ProblemCode, detail: String, hint: &str) -> Problem {
    Problem {
        request_id: String::new(),
        ..code.problem(detail, hint)
    }
}
