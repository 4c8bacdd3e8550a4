//! `highwater postgres check`: prints the problems of converted shards, and their reserves.

use super::{Shards, Tables, counted, findings};
use crate::cli::args::Connect;
use crate::cli::error::{CliError, Exit};
use crate::cli::humanize::precise_duration;
use crate::cli::output::{Format, Output, Table, or_dash};
use highwater_shards::check::{self, ShardReport};
use highwater_shards::read;

const EXAMPLES: &str = "\
Examples:
  highwater postgres check shard1 shard2
  highwater postgres check postgresql://admin@db{1,2,3}/shop --json

The check changes nothing, so run it after each deployment. It exits with code
10 if the shards or the cluster differ from the state that `convert` leaves, a
shard is not listed, or a sequence is neither converted nor marked as local. It
needs a token with the read scope, and a role that can read the keys' tables.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    #[command(flatten)]
    shards: Shards,
    #[command(flatten)]
    tables: Tables,
    #[command(flatten)]
    connect: Connect,
}

pub(super) async fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let client = args.connect.client()?;
    let shards = args.shards.connect().await?;
    let mut surveys = read::surveys(&shards).await?;
    let report = match check::run(&shards, &mut surveys, &client, args.tables.selection()).await {
        Ok(report) => report,
        Err(error) => {
            // The reserves matter most while the cluster is down.
            if output.format() == Format::Text {
                let shards: Vec<_> = surveys.iter().map(ShardReport::of).collect();
                output.fragment(&table(&shards).to_string())?;
            }
            return Err(error.into());
        }
    };
    findings::print("problem", &report.problems, output);
    findings::print("warning", &report.warnings, output);
    let shards = counted(surveys.len(), "shard");
    let mut problems = counted(report.problems.len(), "problem");
    if !report.unchecked_keys.is_empty() {
        let keys = counted(report.unchecked_keys.len(), "key");
        problems = format!("{problems}, but {keys} not covered");
    }
    output.data(
        format_args!("{}{shards} checked: {problems}", table(&report.shards)),
        &report,
    )?;
    Ok(if report.problems.is_empty() {
        Exit::Ok
    } else {
        Exit::VerificationFailed
    })
}

fn table(shards: &[ShardReport]) -> Table {
    let heading = Table::new().row(["SHARD", "SEQUENCES", "SHORTEST RESERVE"]);
    shards.iter().fold(heading, |table, shard| {
        table.row([
            shard.shard.clone(),
            shard.sequences.to_string(),
            or_dash(shortest_reserve(shard)),
        ])
    })
}

fn shortest_reserve(shard: &ShardReport) -> Option<String> {
    let reserves = shard.buffers.iter().filter(|it| it.mode.is_reserve());
    let shortest = reserves.min_by_key(|it| (it.seconds_left.unwrap_or(u64::MAX), it.ids_left))?;
    let time = shortest
        .seconds_left
        .map_or_else(|| "idle".to_owned(), precise_duration);
    Some(format!(
        "{time} ({} ids of {})",
        shortest.ids_left, shortest.sequence
    ))
}
