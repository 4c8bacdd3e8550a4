//! The margin: the ids that an import leaves to an old counter that is still running.
//!
//! A margin ends just below the sequence's `start`. The mark rises with every grant, so it cannot
//! show where Highwater's ids begin. No id below `start` is granted, and it changes only if the
//! sequence is retired and created again.
//!
//! The rules are those of "Margins" in docs/reference/import.md.

use highwater_common::sequence::{NUMBER_SAFE_MAX, SequenceName, Settings};
use highwater_common::wire::{ImportBody, Number, SequenceStatusBody};
use serde::Serialize;

use super::existing::value;
use crate::cli::diagnostic::Diagnostic;
use crate::cli::error::CliError;
use crate::cli::output::{Table, or_dash};
use crate::marks::Mark;

const EXISTS_HINT: &str = "a margin must precede the sequence's first id, and cannot grow; see docs/reference/import.md#margins";
const TOO_LARGE_HINT: &str = "use a smaller margin for this sequence, or widen its column";

/// An old counter's position in its margin.
#[derive(Debug, Serialize)]
pub(super) struct Margin {
    sequence: SequenceName,
    at_least: Number,
    /// The highest id that the old counter may hand out.
    limit: Number,
    /// `None` if the old counter is above the limit.
    left: Option<Number>,
}

impl Margin {
    /// Returns the margin that the old counter at `mark` has below a sequence's `start`.
    pub(super) fn below(start: Number, mark: &Mark) -> Self {
        let limit = value(start).checked_sub(1);
        let left = limit.and_then(|limit| limit.checked_sub(mark.at_least()));
        Self {
            sequence: mark.sequence.clone(),
            at_least: mark.at_least().into(),
            limit: limit.unwrap_or(0).into(),
            left: left.map(Number::from),
        }
    }
}

/// The reason why a sequence cannot leave a margin.
#[derive(Debug, Clone, Copy)]
enum Rejection {
    /// The sequence exists, and its ids begin inside the margin or below it.
    Exists { start: Number },
    /// The margin would take more than half of the ids that remain.
    TooLarge { max_value: u64 },
}

impl Rejection {
    /// Builds the error for an entry whose margin would end at `end`.
    fn error(self, mark: &Mark, end: u64) -> CliError {
        let what = Diagnostic::new(format!(
            "{}: {} cannot leave the ids up to {end} unused; nothing was imported",
            mark.location, mark.sequence
        ));
        let diagnostic = match self {
            Self::Exists { start } => {
                let why = format!("it exists, and may have granted ids from {start}");
                what.because(why).hint(EXISTS_HINT)
            }
            Self::TooLarge { max_value } => {
                let why = format!("that is over half of the ids left up to max_value {max_value}");
                what.because(why).hint(TOO_LARGE_HINT)
            }
        };
        CliError::Input {
            code: "invalid_margin",
            diagnostic,
        }
    }
}

/// Changes an entry so that its sequence starts more than `size` above the mark, in step with the
/// old counter. `found` is the sequence, if it exists.
pub(super) fn reserve(
    size: u64,
    mark: &mut Mark,
    found: Option<&SequenceStatusBody>,
) -> Result<Margin, CliError> {
    let end = mark.at_least().saturating_add(size);
    let start = match found {
        Some(found) => start_of_existing(&mark.body, found, end),
        None => start_of_new(&mark.body, size, end),
    };
    let start = start.map_err(|rejection| rejection.error(mark, end))?;
    let margin = Margin::below(start, mark);
    // The import records the limit by creating the sequence with a `start` just above it.
    mark.body.start = Some(start);
    mark.body.at_least = margin.limit;
    Ok(margin)
}

/// Returns the `start` to import for a sequence that exists, as when an import is repeated. The
/// margin must reach `end`.
fn start_of_existing(
    body: &ImportBody,
    found: &SequenceStatusBody,
    end: u64,
) -> Result<Number, Rejection> {
    // A margin cannot grow later, because Highwater grants the ids above it.
    if value(found.start) <= end {
        return Err(Rejection::Exists { start: found.start });
    }
    let Some(listed) = body.start else {
        return Ok(found.start);
    };
    // A listed start that is out of step with the sequence is sent, so that the cluster rejects it.
    let remainder = |start| value(start).checked_rem(value(found.increment));
    if remainder(listed) != remainder(found.start) {
        return Ok(listed);
    }
    Ok(found.start)
}

/// Returns the `start` of a new sequence: its first value above `end`, where a margin of `size`
/// ends.
fn start_of_new(body: &ImportBody, size: u64, end: u64) -> Result<Number, Rejection> {
    let start = body.start.map_or(1, value);
    let increment = body.increment.map_or(1, value);
    let max_value = body.max_value.map_or(NUMBER_SAFE_MAX, value);
    let too_large = Rejection::TooLarge { max_value };
    let settings = Settings::new(start, increment, max_value, Settings::MAX_LEASE_DEFAULT);
    let Ok(settings) = settings else {
        return Err(too_large);
    };
    // The sequence has no value left above the margin.
    let Some(first) = settings.next_above(Some(end)) else {
        return Err(too_large);
    };
    // A margin may take at most half of the ids that remain. Highwater takes over the same
    // writers, so it needs at least as many ids.
    let above_margin = max_value - end;
    if above_margin < size {
        return Err(too_large);
    }
    Ok(first.into())
}

/// Returns a table of the margins, if there are any, followed by `summary`.
pub(super) fn describe(margins: &[Margin], summary: String) -> String {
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
