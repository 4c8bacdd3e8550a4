//! `highwater postgres discard`: drops the unused ids in the buffers of shards.

use highwater_common::sequence::SequenceName;
use serde_json::json;

use super::{Shards, counted};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;
use highwater_shards::shard::buffer;

const EXAMPLES: &str = "\
Examples:
  highwater postgres discard shard1 shard2 --sequence photos_id_seq
  highwater postgres discard shard1

The next insert leases new ids, so it fails if the cluster is down.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    #[command(flatten)]
    shards: Shards,
    /// Discard only the ids of this sequence; can be repeated
    #[arg(long, value_name = "NAME")]
    sequence: Vec<SequenceName>,
}

pub(super) async fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let shards = args.shards.connect().await?;
    let discarded = buffer::discard(&shards, &args.sequence).await?;
    let buffers = counted(discarded, "buffer");
    output.data(
        format_args!("{buffers} discarded on {}", counted(shards.len(), "shard")),
        &json!({"discarded": discarded}),
    )?;
    Ok(Exit::Ok)
}
