//! `highwater next`: leases ids and prints one per line.

use std::fmt;

use highwater_common::sequence::SequenceName;
use highwater_common::wire::{GrantBody, Number};
use serde::Serialize;

use super::lease::LeaseArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;

const EXAMPLES: &str = "\
Examples:
  highwater next photos              print one id
  ID=$(highwater next photos)
  highwater next photos 3            print 3 ascending ids, one per line
  highwater next photos 3 --json     print {\"sequence\":\"photos\",\"id\":5} lines
  highwater next photos --key order-17     a retry returns the same id

The ids come from one lease, so the command prints all of them or fails. Exit
code 7 means that they may have been granted. Without a key, a retry then
returns new ids and may leave a gap. If you need ids continuously, use a client
library or `highwater agent`, which buffer them.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    lease: LeaseArgs,
}

/// One id. Text output has only the value, and JSON output adds the sequence name.
#[derive(Debug, Serialize)]
struct Id<'a> {
    sequence: &'a SequenceName,
    id: Number,
}

impl fmt::Display for Id<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.fmt(f)
    }
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let grant = args.lease.request()?;
    let GrantBody {
        sequence, first, ..
    } = grant.body();
    let ids = grant.range().values().map(|value| Id {
        sequence,
        id: Number::new(value, first.form()),
    });
    output.lines(ids)?;
    Ok(Exit::Ok)
}
