//! `highwater sequence alter`: changes a sequence's settings. Widening turns its ids into JSON
//! strings, so it needs a flag or a confirmation on a terminal.

use highwater_client::{ChangeStatus, ClientError};
use highwater_common::sequence::TimeLayout;
use highwater_common::wire::{AlterBody, Column, Number, SequenceBody, hint};

use super::{Change, baseline, column};
use crate::cli::args::{block_on, parse_absolute};
use crate::cli::confirmation;
use crate::cli::diagnostic::Diagnostic;
use crate::cli::error::CliError;
use crate::cli::output::Output;

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(super) struct Args {
    #[command(flatten)]
    change: Change,
    #[command(flatten)]
    settings: Alterations,
    /// Allow raising the maximum past 2^53 - 1, which permanently turns the ids into JSON strings
    #[arg(long)]
    allow_string_ids: bool,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
struct Alterations {
    /// Highest id that may be granted; must be at or above the high-water mark
    #[arg(long, value_name = "N", value_parser = parse_absolute)]
    max_value: Option<u64>,
    /// Limit the ids to the SQL type of the column that stores them, such as smallint, integer,
    /// bigint or "int unsigned"; js means 2^53 - 1
    #[arg(long, value_name = "TYPE")]
    column: Option<Column>,
    /// Number of ids that the leader reserves per commit; with 0, every grant is committed
    #[arg(long, value_name = "N", value_parser = parse_absolute)]
    cache: Option<u64>,
    /// Maximum number of ids in one lease
    #[arg(long, value_name = "N", value_parser = parse_absolute)]
    max_lease: Option<u64>,
    /// Make the ids follow the clock from now on: js, snowflake, tso or SINCE_MS:SHIFT. The skipped ids
    /// can never be granted
    #[arg(long, value_name = "LAYOUT")]
    time: Option<TimeLayout>,
}

pub(super) fn run(args: &Args, output: &Output) -> Result<(), CliError> {
    let max_value = column::limit(args.settings.max_value, args.settings.column)?;
    let body = AlterBody {
        max_value,
        cache: args.settings.cache.map(Number::from),
        max_lease: args.settings.max_lease.map(Number::from),
        time: args.settings.time,
        ..AlterBody::default()
    };
    let (status, altered) = if args.allow_string_ids {
        widen(args, &body, output)?
    } else {
        alter(args, &body, output)?
    };
    let sequence = &args.change.sequence;
    let max_value = altered.max_value;
    let cache = altered.cache;
    let max_lease = altered.max_lease;
    let time = altered
        .time
        .map(|layout| format!(", time {layout}"))
        .unwrap_or_default();
    let text = format!(
        "{sequence} altered: max_value {max_value}, cache {cache}, max_lease {max_lease}{time}"
    );
    args.change.print_result(output, text, &altered, status)
}

/// Alters the sequence. If that would widen it, asks the user at the terminal.
fn alter(
    args: &Args,
    body: &AlterBody,
    output: &Output,
) -> Result<(ChangeStatus, SequenceBody), CliError> {
    let change = &args.change;
    let name = &args.change.sequence;
    let client = change.connect.client()?;
    let changes = client.changes(change.run());
    let request = changes.alter_sequence(name, body);
    match block_on(baseline::compare(&client, name, output, request))? {
        Err(error) if offers_widening(&error) && change.can_confirm() => {
            confirmation::ask(
                format_args!("widening {name} turns its ids into JSON strings for all clients"),
                Diagnostic::new(format_args!("{name} was not altered"))
                    .hint("reply y, or pass --allow-string-ids to skip the confirmation"),
                output,
            )?;
            widen(args, body, output)
        }
        altered => change.with_context(altered),
    }
}

/// Returns whether the node would accept the change as a widening. The error code alone also covers
/// narrowing, and nodes that cannot widen.
fn offers_widening(error: &ClientError) -> bool {
    let hint = error.problem().map(|problem| problem.hint.as_str());
    matches!(hint, Some(hint::WIDEN | hint::WIDEN_EXHAUSTED))
}

fn widen(
    args: &Args,
    body: &AlterBody,
    output: &Output,
) -> Result<(ChangeStatus, SequenceBody), CliError> {
    let change = &args.change;
    // The connections of a client do not outlive the runtime of one `block_on`.
    let client = change.connect.client()?;
    let changes = client.changes(change.run());
    let request = changes.widen_sequence(&change.sequence, body);
    let compared = baseline::compare(&client, &change.sequence, output, request);
    change.with_context(block_on(compared)?)
}
