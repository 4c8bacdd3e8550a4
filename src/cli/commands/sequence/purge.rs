//! `highwater sequence purge`: removes old sequences and forbids their names. A purge cannot be
//! undone, so it always needs a confirmation.

use highwater_client::Run;
use highwater_common::sequence::SequenceName;
use highwater_common::wire::{PurgeBody, PurgedBody};

use super::DRY_RUN_NOTE;
use crate::cli::args::{Connect, block_on};
use crate::cli::confirmation;
use crate::cli::error::CliError;
use crate::cli::output::Output;

const EXAMPLES: &str = "\
Examples:
  highwater sequence purge --prefix order: --before order:20260101 --dry-run
  highwater sequence purge --prefix order: --before order:20260101
  highwater sequence purge --prefix eu. --before eu.2026-01-01 --yes

The sequences are removed whether or not they are retired, and no name in the
range can ever be used again. Names are compared byte by byte, so the date must
start with the year.

Without --yes, the command asks for confirmation on a terminal, and otherwise
fails with exit code 2. If it is interrupted, run it again.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    /// Part of the names that precedes the date, or 20 if they start with the date
    #[arg(long)]
    prefix: SequenceName,
    /// First name to keep: the prefix followed by a date
    #[arg(long, value_name = "NAME")]
    before: SequenceName,
    /// Show the result without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(super) fn run(args: &Args, output: &Output) -> Result<(), CliError> {
    let preview = args.request(Run::Dry)?;
    let effect = format!("this purges {}", describe(&preview));
    if args.dry_run {
        output.note(DRY_RUN_NOTE);
        return output.data(effect, &preview);
    }
    if !args.yes {
        confirmation::require(effect, "nothing was purged", output)?;
    }
    let mut purged = args.request(Run::Real)?;
    // An attempt whose response was lost may already have removed sequences.
    if purged.sequences < preview.sequences {
        let complete = purged.complete;
        purged = PurgedBody {
            complete,
            ..preview
        };
    }
    while !purged.complete {
        output.note("a part of the range is purged; continuing");
        purged.complete = args.request(Run::Real)?.complete;
    }
    output.data(format!("purged {}", describe(&purged)), &purged)
}

impl Args {
    fn request(&self, run: Run) -> Result<PurgedBody, CliError> {
        let names = PurgeBody {
            prefix: self.prefix.clone(),
            before: self.before.clone(),
        };
        // The connections of a client do not outlive the runtime of one `block_on`.
        let client = self.connect.client()?;
        Ok(block_on(client.changes(run).purge_sequences(&names))??)
    }
}

fn describe(purged: &PurgedBody) -> String {
    let PurgedBody { from, before, .. } = purged;
    let sequences = match (purged.sequences, &purged.first, &purged.last) {
        (1, Some(only), _) => format!("1 sequence ({only})"),
        (count, Some(first), Some(last)) => format!("{count} sequences ({first} to {last})"),
        (count, ..) => format!("{count} sequences"),
    };
    format!("{sequences} and all other names from {from} to before {before}")
}
