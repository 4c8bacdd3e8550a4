//! `highwater init`: marks a data directory as allowed to bootstrap a new cluster under
//! `serve --require-init` or `serve --auto-join`.

use std::path::PathBuf;

use highwater_server::offline::init;
use serde_json::json;

use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;

const EXAMPLES: &str = "\
Examples:
  highwater init --data-dir /var/lib/highwater
  highwater serve --require-init --data-dir /var/lib/highwater

Run it once for each initial node of a new cluster. Never run it from a startup
script or to replace a lost directory: a new cluster grants the same ids again.
Nodes that use --join and directories created by restore do not need it.

With serve --auto-join, run it on one node only, before or while that node waits
for a cluster. The node ignores it if a --join node belongs to a cluster.

Exit codes: 0 prepared, 1 DIR cannot be used, 4 DIR belongs to a cluster";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    /// Data directory to prepare; created if it does not exist
    #[arg(long, value_name = "DIR", env = "HIGHWATER_DATA_DIR")]
    data_dir: PathBuf,
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    init(&args.data_dir)?;
    let data_dir = args.data_dir.display().to_string();
    let text = format!("{data_dir} is ready to start a new cluster");
    output.data(text, &json!({ "data_dir": data_dir }))?;
    Ok(Exit::Ok)
}
