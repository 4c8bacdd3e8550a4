//! What protects the two listeners: certificates, keys and the cluster's secret, read when the node starts and again whenever
//! their files change.
//!
//! Whoever serves a listener asks here for each new connection, and keeps those that are open. Nothing here knows what is said
//! on them.

mod api;
mod certificate;
mod error;
mod files;
#[cfg(all(feature = "cli", any(fuzzing, test)))]
pub(crate) mod fuzzing;
mod gate;
mod handshakes;
mod kept;
mod peers;
mod renewal;
mod secret;
#[cfg(test)]
pub(crate) mod testing;
mod validity;

pub(crate) use self::api::ApiTls;
pub(crate) use self::error::SecurityError;
pub(crate) use self::gate::{PeerAuth, PeerAuthError};
pub(crate) use self::handshakes::HandshakeLimiter;
pub(crate) use self::renewal::Reloader;

use self::api::ApiFiles;
use self::peers::{PeerCertificates, SecretFile};
use super::config::{PeerAuthConfig, SecurityConfig};
use super::metrics::Metrics;

/// What a node's listeners are protected with, and what keeps that up to date.
#[derive(Debug)]
pub(crate) struct NodeCredentials {
    /// For workers' connections; none where they are not over TLS.
    pub(crate) api: Option<ApiTls>,
    /// For peers' connections.
    pub(crate) peer_auth: PeerAuth,
    /// To be run as long as the node.
    pub(crate) reloader: Reloader,
}

impl NodeCredentials {
    /// Reads the files.
    ///
    /// # Errors
    /// [`ProtectionError`] where one of them protects nobody.
    pub(crate) fn load(files: &SecurityConfig, metrics: Metrics) -> Result<Self, SecurityError> {
        let mut renewal = Reloader::new(metrics);
        let api = match &files.api {
            Some(own) => Some(ApiTls::new(renewal.watch(ApiFiles(own.clone()))?)),
            None => None,
        };
        let gate = match &files.peers {
            PeerAuthConfig::None => PeerAuth::default(),
            PeerAuthConfig::Secret(file) => PeerAuth::new(renewal.watch(SecretFile(file.clone()))?),
            PeerAuthConfig::Certificates { own, ca_file } => {
                let files = PeerCertificates {
                    own: own.clone(),
                    ca_file: ca_file.clone(),
                };
                PeerAuth::new(renewal.watch(files)?)
            }
        };
        Ok(Self {
            api,
            peer_auth: gate,
            reloader: renewal,
        })
    }
}
