//! `highwater next`: leases ids and prints one per line.

use std::fmt;

use highwater_common::sequence::SequenceName;
use highwater_common::wire::{GrantBody, Number};
use serde::Serialize;

use super::error::{CliError, Exit};
use super::lease::LeaseArgs;
use super::output::Output;

const EXAMPLES: &str = "\
Examples:
  highwater next photos              one id
  ID=$(highwater next photos)
  highwater next photos 3            three ids, one a line, rising
  highwater next photos 3 --json     {\"sequence\":\"photos\",\"id\":5} a line
  highwater next photos --key order-17     the same id, however often

All ids of a call are of one lease: all of them, or none and an exit code. Exit
code 7 means that they may have been granted: the next call gives others, and
those are a gap. A worker that needs ids all the time uses a client library,
which keeps some ready.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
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

pub(super) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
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
