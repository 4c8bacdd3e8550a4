//! Checks a configuration against this machine without starting a node.

use highwater_common::secrets;

use super::ServerError;
use crate::config::{Config, ConfigError, ListenerKind};
use crate::security::NodeCredentials;
use crate::telemetry::metrics::Metrics;

/// Runs the startup checks that have no side effects: the token, certificate and secret files are
/// usable, and each address resolves and is secured or allowed. Binds no socket and writes no file.
pub fn check(config: &Config) -> Result<(), ServerError> {
    let token_file = config.admin_token_file.as_deref();
    if let Some(file) = token_file.filter(|file| !secrets::needs_new_token(file)) {
        secrets::read_token(file).map_err(ConfigError::for_admin_token)?;
    }
    NodeCredentials::load(&config.security, None, Metrics::default())?;
    if let Some(file) = &config.protocols.leaf_token_file {
        secrets::read_token(file).map_err(ConfigError::LeafToken)?;
    }
    let protocols = config
        .protocols
        .listen
        .keys()
        .copied()
        .map(ListenerKind::Protocol);
    for kind in [ListenerKind::Peers, ListenerKind::Api, ListenerKind::Admin]
        .into_iter()
        .chain(protocols)
    {
        config.bind_address(kind)?;
    }
    Ok(())
}
