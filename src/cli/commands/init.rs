//! `highwater init`: marks a data directory as allowed to bootstrap a new cluster.

use std::env;
use std::path::PathBuf;

use highwater_server::offline::init;
use highwater_server::types::NodeId;
use serde_json::json;

use super::serve::default_data_dir;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;

const EXAMPLES: &str = "\
Examples:
  highwater init
  highwater serve
  highwater init --data-dir /var/lib/highwater
  highwater serve --data-dir /var/lib/highwater

Run it as the node's user, because only the directory's owner can use its files.

Run it once for each initial node of a new cluster. Never run it from a startup
script or to replace a lost directory: a new cluster grants the same ids again.
Nodes that use --join and directories created by restore do not need it.

With serve --auto-join, run it on one node only, before or while that node waits
for a cluster. The node ignores it if a --join node belongs to a cluster.

Exit codes: 0 prepared, 1 DIR cannot be used, 4 DIR belongs to a cluster";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    #[arg(
        long,
        value_name = "DIR",
        env = "HIGHWATER_DATA_DIR",
        help = "Data directory to prepare; created if it does not exist \
            [default: ./highwater-data, or ./highwater-data/N with --node N]"
    )]
    data_dir: Option<PathBuf>,
    /// Id of the node in the cluster file, which selects the default data directory
    #[arg(long, value_name = "N", env = "HIGHWATER_NODE")]
    node: Option<NodeId>,
}

impl Args {
    /// Returns the directory that `serve` would use with the same flags and variables.
    fn data_dir(&self) -> Result<PathBuf, CliError> {
        if let Some(given) = &self.data_dir {
            return Ok(given.clone());
        }
        // The file may name another directory. A permission in the default one would stay unused,
        // until a start without the file turned it into a second cluster.
        if env::var_os("HIGHWATER_CONFIG").is_some() {
            return Err(CliError::usage(
                "HIGHWATER_CONFIG is set, but init reads no config file; pass the node's data \
                 directory in --data-dir",
            ));
        }
        Ok(default_data_dir(self.node))
    }
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let data_dir = args.data_dir()?;
    init(&data_dir)?;
    let data_dir = data_dir.display().to_string();
    let text = format!("{data_dir} is ready to start a new cluster");
    output.data(text, &json!({ "data_dir": data_dir }))?;
    Ok(Exit::Ok)
}
