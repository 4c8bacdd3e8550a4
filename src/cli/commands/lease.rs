//! `highwater lease`: leases a range and prints its first and last value, in a form that a shell
//! can read.

use highwater_client::{Grant, IdempotencyKey};
use highwater_common::sequence::{RangeCount, SequenceName};

use crate::cli::args::{Connect, block_on, parse_count};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;

const EXAMPLES: &str = "\
Examples:
  highwater lease photos             lease one id; prints first and last: `1 1`
  highwater lease photos 1000        lease 1000 ids: `2 1001`
  read FIRST LAST < <(highwater lease photos 1000)
  highwater lease photos 10 --url http://127.0.0.1:7101,http://127.0.0.1:7102
  highwater lease photos 10 --key order-17   a retry returns the same 10 ids

An idempotency key is valid for up to 10 minutes. Exit code 7 means that the
range may have been granted. Without a key, a retry then returns a new range and
may leave a gap.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    lease: LeaseArgs,
}

/// The arguments that `lease` and `next` share.
#[derive(Debug, clap::Args)]
pub(super) struct LeaseArgs {
    /// Sequence to lease from
    #[arg(value_name = "NAME")]
    sequence: SequenceName,
    /// Number of ids
    #[arg(default_value = "1", value_parser = parse_count)]
    count: RangeCount,
    /// Number of ids, in place of COUNT
    #[arg(long = "count", value_name = "N", value_parser = parse_count, conflicts_with = "count")]
    count_option: Option<RangeCount>,
    /// Idempotency key of 1 to 255 printable ASCII characters; a retry returns the same ids
    #[arg(long, value_name = "KEY")]
    key: Option<IdempotencyKey>,
    #[command(flatten)]
    connect: Connect,
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let grant = args.lease.request()?;
    let text = format!("{} {}", grant.first(), grant.last());
    output.data(text, grant.body())?;
    Ok(Exit::Ok)
}

impl LeaseArgs {
    pub(super) fn request(&self) -> Result<Grant, CliError> {
        let client = self.connect.client()?;
        let sequence = &self.sequence;
        let count = self.count_option.unwrap_or(self.count);
        let leased = match &self.key {
            Some(key) => block_on(client.lease_keyed(sequence, count, key))?,
            None => block_on(client.lease(sequence, count))?,
        };
        leased.map_err(self.connect.for_sequence(sequence))
    }
}
