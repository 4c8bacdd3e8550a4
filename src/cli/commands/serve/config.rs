//! Builds a node's configuration from its options and its cluster file.

use std::path::{Path, PathBuf};

use highwater_client::Client;
use highwater_server::config::{
    API_LISTEN_DEFAULT, AutoCreate, AutoCreateRule, BootstrapGuard, ClusterFile, ClusterMode,
    Config, ConfigError, Exposure, FreeSpaceThreshold, JoinConfig, PEER_LISTEN_DEFAULT,
    SnapshotInterval, Threads, Timing,
};
use highwater_server::offline::was_reset;
use highwater_server::table::FeatureLevel;
use highwater_server::types::{Address, AddressError, NodeId};

use super::options::Options;
use crate::cli::error::CliError;
use crate::cli::input;
use crate::cli::settings::TOML_BYTES_MAX;

const DATA_DIR_DEFAULT: &str = "./highwater-data";

/// Validates the options and returns the configuration. Creates no file.
pub(super) fn build(options: Options) -> Result<Config, CliError> {
    let mut config = base(&options)?;
    let join = JoinConfig {
        urls: options.join,
        ca_file: options.security.ca_cert.clone(),
        is_automatic: options.auto_join,
    };
    config.bootstrap = BootstrapGuard {
        cluster_id: options.cluster_id,
        require_init: options.require_init,
    };
    config.security = options.security.into_config()?;
    config.api_listen = options.listen.unwrap_or(config.api_listen);
    config.peer_listen = options.peer_listen.unwrap_or(config.peer_listen);
    config.admin_listen = options.admin_listen;
    options.protocols.apply(&mut config.protocols);
    config.check_distinct_addresses()?;
    config.set_advertised(options.advertise, options.peer_advertise)?;
    set_join(&mut config, join)?;
    config.drain_delay = options.drain_delay;
    if options.insecure {
        config.exposure = Exposure::Insecure;
    }
    config.auto_create = auto_create(options.auto_create_prefix)?;
    if options.auto_create {
        config.auto_create = config.auto_create.with_fallback();
    }
    config.admin_token_file = options.admin_token_file;
    config.check_protocols()?;
    config.allowed_origins = options.allowed_origin;
    config.leader_priority = options.leader_priority;
    config.trusted_proxies = options.trusted_proxy;
    config.audit_log = options.audit_log;
    config.grant_log = options.grant_log;
    config.timing = Timing::from_heartbeat_ms(options.heartbeat_ms)?;
    if let Some(millis) = options.election_timeout_ms {
        config.timing = config.timing.with_election_timeout_ms(millis)?;
    }
    config.disk_free_min = FreeSpaceThreshold::from_mib(options.disk_free_mib_min)?;
    if let Some(threads) = options.threads {
        config.threads = Threads::from_count(threads)?;
    }
    config.snapshot_interval = SnapshotInterval::from_entries(options.snapshot_entries)?;
    let level = options.feature_level_max;
    config.level_max = FeatureLevel::supported(level).ok_or(ConfigError::FeatureLevel { level })?;
    config.set_quotas(options.quota)?;
    Ok(config)
}

/// Applies `--join` and `--auto-join`. A node whose directory was reset joins automatically, by default
/// through the nodes in its cluster file.
fn set_join(config: &mut Config, mut given: JoinConfig) -> Result<(), CliError> {
    if !given.urls.is_empty() {
        // Validate the URLs and CA certificates now, before the node creates any file.
        let nodes = Client::builder().nodes(&given.urls);
        match &given.ca_file {
            Some(file) => nodes.ca_certificate(file).build()?,
            None => nodes.build()?,
        };
    } else if given.is_automatic {
        return Err(CliError::usage(
            "--auto-join requires --join, the URLs of the cluster's first nodes",
        ));
    }
    if given.is_automatic && config.derives_peer_address() {
        return Err(CliError::usage(
            "--auto-join with a wildcard --peer-listen requires --peer-advertise, because a node \
             that takes over another node's IP address would replace that node",
        ));
    }
    let was_reset = was_reset(&config.data_dir);
    given.is_automatic |= was_reset && !config.derives_peer_address();
    match &mut config.mode {
        ClusterMode::Formation { members, join, .. } => {
            if given.urls.is_empty() {
                let scheme = config.security.api.as_ref().map_or("http", |_| "https");
                let urls = members.values().map(|it| format!("{scheme}://{}", it.api));
                given.urls = urls.collect();
            } else if !was_reset {
                return Err(CliError::usage(
                    "--join and --cluster cannot be combined; use --cluster to form a new cluster, \
                     or run highwater reset to replace this node in a running one",
                ));
            }
            *join = given;
        }
        mode if !given.urls.is_empty() => *mode = ClusterMode::Join(given),
        _ => {}
    }
    Ok(())
}

fn auto_create(rules: Vec<AutoCreateRule>) -> Result<AutoCreate, CliError> {
    AutoCreate::new(rules).map_err(|error| CliError::usage(&error.to_string()))
}

/// Returns the default configuration for a member of the cluster file, or for a node without one.
fn base(options: &Options) -> Result<Config, CliError> {
    let data_dir = options.data_dir.clone();
    let data_dir = data_dir.unwrap_or_else(|| default_data_dir(options.node));
    match (&options.cluster, options.node) {
        (Some(path), Some(node)) => {
            let file = read_cluster_file(path)?;
            Ok(Config::member(&file, node, data_dir)?)
        }
        (Some(_), None) => Err(CliError::usage(
            "--cluster requires --node, the id of this node in the cluster file",
        )),
        (None, Some(_)) => Err(CliError::usage(
            "--node requires --cluster, the file that lists the nodes",
        )),
        (None, None) => Ok(Config::new(
            data_dir,
            address(&None, API_LISTEN_DEFAULT)?,
            address(&None, PEER_LISTEN_DEFAULT)?,
        )),
    }
}

/// Returns the data directory of a node that has no `--data-dir`, given its `--node`.
pub(in crate::cli) fn default_data_dir(node: Option<NodeId>) -> PathBuf {
    match node {
        Some(node) => Path::new(DATA_DIR_DEFAULT).join(node.to_string()),
        None => DATA_DIR_DEFAULT.into(),
    }
}

fn read_cluster_file(path: &Path) -> Result<ClusterFile, CliError> {
    let text = input::read_text(path, TOML_BYTES_MAX).map_err(|error| match error {
        CliError::Open { source, .. } | CliError::Read { source, .. } => {
            let path = path.to_owned();
            ConfigError::Unreadable { path, source }.into()
        }
        error => error,
    })?;
    let invalid = |source| ConfigError::File {
        path: path.to_owned(),
        source: Box::new(source),
    };
    Ok(ClusterFile::parse(&text).map_err(invalid)?)
}

/// Returns the given address, or else the default.
pub(in crate::cli) fn address(given: &Option<Address>, default: &str) -> Result<Address, CliError> {
    match given {
        Some(address) => Ok(address.clone()),
        None => default
            .parse()
            .map_err(|error: AddressError| CliError::usage(&error.to_string())),
    }
}
