//! `highwater postgres detach`: frees a copy of a shard from the cluster.

use serde_json::json;

use super::{address, confirm, counted};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;
use highwater_shards::detach;
use highwater_shards::read;
use highwater_shards::shard::Shard;

const EXAMPLES: &str = "\
Examples:
  highwater postgres detach postgresql://admin@staging/shop
  highwater postgres detach shop_test --yes

The command replaces highwater.next_id with a stand-in that counts locally,
above the stored ids, and removes the token. In an empty database, it only
creates the stand-in. It needs no cluster.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    /// URL, connection string or name of the database, as for psql
    #[arg(value_name = "DATABASE")]
    database: String,
    /// Detach a copy that looks like a shard, such as a clone of its disk
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let address = address(&args.database, "the database")?;
    let shard = Shard::connect(&address).await?;
    let survey = read::survey(&shard).await?;
    if !args.force {
        detach::require_copy(&survey).await?;
    }
    if !args.yes {
        let effect =
            format!("{address} will count locally, so its ids will repeat those of the shards.");
        confirm(effect, output)?;
    }
    let sequences = detach::run(&shard, &survey).await?;
    let count = counted(sequences.len(), "sequence");
    output.data(
        format_args!("{address} is detached, and counts locally for {count}"),
        &json!({"database": address.to_string(), "sequences": sequences}),
    )?;
    Ok(Exit::Ok)
}
