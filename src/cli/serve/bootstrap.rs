//! The options that keep a node with a lost data directory from bootstrapping a new cluster.

use clap::builder::BoolishValueParser;
use highwater_server::config::BootstrapGuard;
use highwater_server::types::ClusterId;

use super::ConfigFile;
use crate::cli::error::CliError;

#[derive(Debug, clap::Args)]
pub(super) struct BootstrapArgs {
    /// Start a new cluster only from a data directory prepared by highwater init; recommended for production
    #[arg(long, value_name = "BOOL", env = "HIGHWATER_REQUIRE_INIT", value_parser = BoolishValueParser::new(),
        num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    require_init: Option<bool>,
    /// Run only as a member of this cluster, and never start a new one; highwater cluster status prints the id
    #[arg(long, value_name = "ID", env = "HIGHWATER_CLUSTER_ID")]
    cluster_id: Option<ClusterId>,
}

impl BootstrapArgs {
    /// Merges the options with the config file, which has lower precedence.
    pub(super) fn guard(&self, file: &ConfigFile) -> Result<BootstrapGuard, CliError> {
        let in_file = file.cluster_id.as_deref().map(str::parse::<ClusterId>);
        let in_file = in_file
            .transpose()
            .map_err(|error| CliError::usage(&format!("cluster_id in the config file: {error}")))?;
        Ok(BootstrapGuard {
            cluster_id: self.cluster_id.or(in_file),
            require_init: self.require_init.or(file.require_init) == Some(true),
        })
    }
}
