//! The margin: the ids that an import leaves to an old counter that is still running.
//!
//! A margin ends just below the sequence's `start`. The mark rises with every grant, so it cannot
//! show where Highwater's ids begin. No id below `start` is granted, and it changes only if the
//! sequence is retired and created again.

use highwater_common::sequence::{NUMBER_SAFE_MAX, SequenceName, Settings};
use highwater_common::wire::{Number, SequenceStatusBody};
use serde::Serialize;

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
    pub(super) fn below(start: Number, mark: &Mark) -> Self {
        let limit = value(start).checked_sub(1);
        let left = limit.and_then(|limit| limit.checked_sub(value(mark.body.at_least)));
        Self {
            sequence: mark.sequence.clone(),
            at_least: value(mark.body.at_least).into(),
            limit: limit.unwrap_or(0).into(),
            left: left.map(Number::from),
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
    let (location, name, body) = (&mark.location, &mark.sequence, &mark.body);
    let end = value(body.at_least).saturating_add(size);
    let reject = |why: String, hint: &str| {
        let what = format!(
            "{location}: {name} cannot leave the ids up to {end} unused; nothing was imported"
        );
        let (code, diagnostic) = (
            "invalid_margin",
            Diagnostic::new(what).because(why).hint(hint),
        );
        Err(CliError::Input { code, diagnostic })
    };
    let start = if let Some(found) = found {
        if value(found.start) <= end {
            let why = format!("it exists, and may have granted ids from {}", found.start);
            return reject(why, EXISTS_HINT);
        }
        // The cluster rejects a listed start that is out of step with the sequence.
        let step = |start| value(start).checked_rem(value(found.increment));
        let listed = body.start.filter(|start| step(*start) != step(found.start));
        listed.unwrap_or(found.start)
    } else {
        let [start, increment] = [body.start, body.increment].map(|given| given.map_or(1, value));
        let max_value = body.max_value.map_or(NUMBER_SAFE_MAX, value);
        let settings = Settings::new(start, increment, max_value, Settings::MAX_LEASE_DEFAULT);
        let first = settings.ok().and_then(|new| new.next_above(Some(end)));
        // Highwater takes over the same writers, so it needs at least as many ids.
        let Some(first) = first.filter(|_| size <= max_value - end) else {
            let why = format!("that is over half of the ids left up to max_value {max_value}");
            return reject(why, TOO_LARGE_HINT);
        };
        first.into()
    };
    let margin = Margin::below(start, mark);
    (mark.body.start, mark.body.at_least) = (Some(start), margin.limit);
    Ok(margin)
}

/// Returns a table of the margins, if there are any, followed by `summary`.
pub(super) fn describe(margins: &[Margin], summary: String) -> String {
    if margins.is_empty() {
        return summary;
    }
    let heading = Table::new().row(["SEQUENCE", "VALUE", "LIMIT", "LEFT"]);
    let table = margins.iter().fold(heading, |table, margin| {
        let [value, limit] = [margin.at_least, margin.limit].map(|id| id.to_string());
        table.row([
            margin.sequence.to_string(),
            value,
            limit,
            or_dash(margin.left),
        ])
    });
    format!("{table}\n{summary}")
}

/// Unwraps a mark or a setting, which always fits in 64 bits.
fn value(number: Number) -> u64 {
    number.get().unwrap_or(u64::MAX)
}
