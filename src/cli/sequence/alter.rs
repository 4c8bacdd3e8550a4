//! `highwater sequence alter`: changes a sequence's settings. Widening turns its ids into JSON
//! strings, so it needs a flag or a confirmation on a terminal.

use highwater_client::ClientError;
use highwater_common::wire::{AlterBody, ColumnType, Number, SequenceBody, hint};

use super::{Change, column, confirmation};
use crate::cli::args::block_on;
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
    #[arg(long, value_name = "N")]
    max_value: Option<u64>,
    /// Limit the ids to the SQL type of the column that stores them, such as smallint, integer,
    /// bigint or "int unsigned"; js means 2^53 - 1
    #[arg(long, value_name = "TYPE")]
    column: Option<ColumnType>,
    /// Number of ids that the leader reserves per commit; with 0, every grant is committed
    #[arg(long, value_name = "N")]
    cache: Option<u64>,
    /// Maximum number of ids in one lease
    #[arg(long, value_name = "N")]
    max_lease: Option<u64>,
}

pub(super) fn run(args: &Args, output: &Output) -> Result<(), CliError> {
    let (max_value, column) = column::limit(args.settings.max_value, args.settings.column)?;
    let body = AlterBody {
        max_value,
        column,
        cache: args.settings.cache.map(Number::from),
        max_lease: args.settings.max_lease.map(Number::from),
        ..AlterBody::default()
    };
    let altered = if args.allow_string_ids {
        widen(&args.change, &body)?
    } else {
        alter(&args.change, &body, output)?
    };
    let sequence = &args.change.sequence;
    let (max_value, cache, max_lease) = (altered.max_value, altered.cache, altered.max_lease);
    let text =
        format!("{sequence} altered: max_value {max_value}, cache {cache}, max_lease {max_lease}");
    args.change.print_result(output, text, &altered)
}

/// Alters the sequence. If that would widen it, asks the user at the terminal.
fn alter(change: &Change, body: &AlterBody, output: &Output) -> Result<SequenceBody, CliError> {
    let name = &change.sequence;
    let client = change.connect.client()?;
    match block_on(client.changes(change.run()).alter_sequence(name, body))? {
        Err(error) if offers_widening(&error) && confirmation::is_possible(change) => {
            confirmation::ask(
                format_args!("widening {name} turns its ids into JSON strings for all clients"),
                Diagnostic::new(format_args!("{name} was not altered"))
                    .hint("reply y, or pass --allow-string-ids to skip the confirmation"),
                output,
            )?;
            widen(change, body)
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

fn widen(change: &Change, body: &AlterBody) -> Result<SequenceBody, CliError> {
    // The connections of a client do not outlive the runtime of one `block_on`.
    let client = change.connect.client()?;
    let changes = client.changes(change.run());
    change.with_context(block_on(changes.widen_sequence(&change.sequence, body))?)
}
