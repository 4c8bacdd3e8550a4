//! TLS and peer authentication. Certificates, keys and the cluster secret are read at startup, and
//! reloaded whenever their files change.
//!
//! Listeners fetch the current configuration for each new connection, so a reload does not affect
//! open connections. This module knows nothing about the protocols that run over them.

mod api;
mod certificate;
mod error;
mod files;
#[cfg(any(fuzzing, test))]
pub(crate) mod fuzzing;
mod handshake_timeouts;
mod handshakes;
mod peer_auth;
mod peers;
mod reloadable;
mod reloader;
mod secret;
#[cfg(test)]
pub(crate) mod testing;
mod validity;

pub(crate) use self::api::ApiTls;
pub use self::error::SecurityError;
pub(crate) use self::handshakes::HandshakeLimiter;
pub(crate) use self::peer_auth::{PeerAuth, PeerAuthError};
pub(crate) use self::reloader::Reloader;

use rustls::pki_types::ServerName;

use self::api::ApiFiles;
use self::peers::{PeerCertificates, SecretFile};
use crate::config::{PeerAuthConfig, SecurityConfig};
use crate::telemetry::metrics::Metrics;

/// The TLS and authentication state of a node's listeners, and the task that reloads it.
#[derive(Debug)]
pub(crate) struct NodeCredentials {
    /// TLS for client connections, if configured.
    pub(crate) api: Option<ApiTls>,
    /// Authentication for peer connections.
    pub(crate) peer_auth: PeerAuth,
    /// Must run for the life of the node.
    pub(crate) reloader: Reloader,
}

impl NodeCredentials {
    /// Reads the configured files. Fails if one of them is unusable. Warns whenever it loads an API
    /// certificate that does not list `api_host`.
    pub(crate) fn load(
        files: &SecurityConfig,
        api_host: Option<ServerName<'static>>,
        metrics: Metrics,
    ) -> Result<Self, SecurityError> {
        let mut reloader = Reloader::new(metrics);
        let api = match &files.api {
            Some(own) => Some(ApiTls::new(reloader.watch(ApiFiles {
                own: own.clone(),
                ca_file: files.api_ca_file.clone(),
                host: api_host,
            })?)),
            None => None,
        };
        let peer_auth = match &files.peers {
            PeerAuthConfig::None => PeerAuth::default(),
            PeerAuthConfig::Secret(file) => {
                PeerAuth::new(reloader.watch(SecretFile(file.clone()))?)
            }
            PeerAuthConfig::Certificates { own, ca_file } => {
                let files = PeerCertificates {
                    own: own.clone(),
                    ca_file: ca_file.clone(),
                };
                PeerAuth::new(reloader.watch(files)?)
            }
        };
        Ok(Self {
            api,
            peer_auth,
            reloader,
        })
    }
}
