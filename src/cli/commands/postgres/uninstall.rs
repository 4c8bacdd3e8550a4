//! `highwater postgres uninstall`: removes what `convert` has installed in shards.

use serde_json::json;

use super::{Shards, confirm, counted, findings, printable};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::{Format, Output};
use highwater_shards::read;
use highwater_shards::shard::exclusion::Exclusion;
use highwater_shards::uninstall;

const EXAMPLES: &str = "\
Examples:
  highwater postgres convert shard1 shard2 --native
  highwater postgres uninstall shard1 shard2

The command removes the schema highwater, the guard, the link and the token. It
refuses while a key needs them, so make the keys native first. They keep their
ranges, but `check` no longer knows those. It needs no cluster.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    #[command(flatten)]
    shards: Shards,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let _exclusion = Exclusion::acquire(&args.shards.addresses()?).await?;
    let shards = args.shards.connect().await?;
    let surveys = read::surveys(&shards).await?;
    uninstall::require_unused(&shards, &surveys).await?;
    let warnings = uninstall::narrow_ranges(&surveys);
    findings::print("warning", &warnings, output);
    let count = counted(surveys.len(), "shard");
    if !args.yes {
        let effect = format!(
            "This removes Highwater from {count}. Code that calls highwater.next_id will fail."
        );
        confirm(effect, output)?;
    }
    let tokens = uninstall::run(&shards, &surveys).await?;
    if output.format() == Format::Text {
        for token in &tokens {
            let token = printable(token);
            output.note(format_args!(
                "if no other shard has the token {token}, revoke it"
            ));
        }
    }
    output.data(
        format_args!("uninstalled from {count}"),
        &json!({"uninstalled": surveys.len(), "tokens": tokens, "warnings": warnings}),
    )?;
    Ok(Exit::Ok)
}
