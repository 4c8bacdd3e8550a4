//! `highwater sequence advance`: raises a high-water mark. An advance cannot be undone, so the user
//! must confirm one that uses up most of the sequence.

use highwater_client::Consistency;
use highwater_common::wire::SequenceBody;

use super::Change;
use super::tables::describe_advance;
use crate::cli::args::{block_on, parse_absolute};
use crate::cli::confirmation;
use crate::cli::error::CliError;
use crate::cli::output::Output;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    change: Change,
    /// New high-water mark; only higher ids are granted afterward
    #[arg(value_parser = parse_absolute)]
    to: u64,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub(super) fn run(args: &Args, output: &Output) -> Result<(), CliError> {
    let change = &args.change;
    if !args.yes && !change.dry_run {
        confirm(args, output)?;
    }
    let client = change.connect.client()?;
    let changes = client.changes(change.run());
    let advance = changes.advance(&change.sequence, args.to);
    let advanced = change.with_context(block_on(advance)?)?;
    change.note_dry_run(output);
    output.data(describe_advance(&advanced, change.run()), &advanced)
}

/// Fails if the advance would skip more than half of the remaining ids and is not confirmed.
fn confirm(args: &Args, output: &Output) -> Result<(), CliError> {
    let Args { change, to, .. } = args;
    let name = &change.sequence;
    // The connections of a client do not outlive the runtime of one `block_on`.
    let client = change.connect.client()?;
    let read = client.reads(Consistency::Linearizable).sequence(name);
    let sequence = change.with_context(block_on(read)?)?;
    let counts = skipped_and_remaining(&sequence, *to);
    let Some((skipped, remaining)) = counts.filter(|(skipped, all)| *all < 2 * *skipped) else {
        return Ok(());
    };
    confirmation::require(
        format_args!("advancing {name} to {to} uses up {skipped} of its {remaining} remaining ids"),
        format_args!("{name} was not advanced"),
        output,
    )
}

/// Returns the number of ids that an advance to `to` skips, and the number that remain before it.
/// Returns `None` if the advance skips nothing or the cluster would reject it.
fn skipped_and_remaining(sequence: &SequenceBody, to: u64) -> Option<(u128, u128)> {
    let next = sequence.next?.get()?;
    let max_value = sequence.max_value.get()?;
    if sequence.retired || max_value < to {
        return None;
    }
    let increment = sequence.increment.get()?;
    let ids_up_to =
        |last: u64| Some(u128::from(last.checked_sub(next)?.checked_div(increment)?) + 1);
    Some((ids_up_to(to)?, ids_up_to(max_value)?))
}
