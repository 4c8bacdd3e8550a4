//! What protects a node's two listeners, and where nothing has to.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use super::{Config, ConfigError};
use crate::server::types::Address;

/// What a listener is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListenerKind {
    /// Workers.
    Api,
    /// Those who look after the cluster, where they have an address of their own.
    Admin,
    /// The other nodes.
    Peers,
}

impl ListenerKind {
    /// The flag that gives its address.
    pub(crate) const fn flag(self) -> &'static str {
        match self {
            Self::Api => "--listen",
            Self::Admin => "--admin-listen",
            Self::Peers => "--peer-listen",
        }
    }
}

impl fmt::Display for ListenerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Api => "API",
            Self::Admin => "admin",
            Self::Peers => "peer",
        })
    }
}

/// Whether a node may listen where strangers reach it and nothing protects it; or does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exposure {
    /// It is refused.
    Secure,
    /// At the operator's word.
    Insecure,
}

/// The files that protect a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SecurityConfig {
    /// What this node shows to workers, over TLS.
    pub(crate) api: Option<CertificateFiles>,
    /// How nodes know one another.
    pub(crate) peers: PeerAuthConfig,
}

/// A certificate, with those between it and its authority, and its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CertificateFiles {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

/// How nodes know one another.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum PeerAuthConfig {
    /// By what they say.
    #[default]
    None,
    /// By a secret that all of them have.
    Secret(PathBuf),
    /// By certificates of one authority.
    Certificates {
        /// What this node shows.
        own: CertificateFiles,
        /// The authorities whose certificates the others have.
        ca_file: PathBuf,
    },
}

impl Config {
    /// Where a listener is to be.
    pub(crate) fn listen_address(&self, kind: ListenerKind) -> &Address {
        match kind {
            ListenerKind::Api => &self.api_listen,
            ListenerKind::Admin => self.admin_listen.as_ref().unwrap_or(&self.api_listen),
            ListenerKind::Peers => &self.peer_listen,
        }
    }

    /// Sees that no two listeners are to be at one address.
    ///
    /// # Errors
    /// [`ConfigError::DuplicateAddress`].
    pub(crate) fn check_distinct_addresses(&self) -> Result<(), ConfigError> {
        let (api, peers, admin) = (&self.api_listen, &self.peer_listen, &self.admin_listen);
        let is_taken = |address: &&Address| {
            let others = [api, peers].into_iter().chain(admin);
            address.port() != 0 && 1 < others.filter(|other| other == address).count()
        };
        match [api, peers].into_iter().find(is_taken) {
            Some(address) => Err(ConfigError::DuplicateAddress {
                address: address.clone(),
            }),
            None => Ok(()),
        }
    }

    /// Whether strangers reach a listener at this address, and nothing there asks who they are.
    pub(crate) fn is_exposed(&self, kind: ListenerKind, at: SocketAddr) -> bool {
        let is_secured = match kind {
            ListenerKind::Api | ListenerKind::Admin => {
                self.security.api.is_some() && self.admin_token_file.is_some()
            }
            ListenerKind::Peers => self.security.peers != PeerAuthConfig::None,
        };
        !is_secured && !at.ip().is_loopback()
    }

    /// Refuses an address that is open without leave.
    pub(super) fn check_exposure(
        &self,
        kind: ListenerKind,
        at: SocketAddr,
    ) -> Result<(), ConfigError> {
        if self.exposure == Exposure::Insecure || !self.is_exposed(kind, at) {
            return Ok(());
        }
        let address = self.listen_address(kind).clone();
        Err(match kind {
            ListenerKind::Api | ListenerKind::Admin => ConfigError::ApiExposed { address },
            ListenerKind::Peers => ConfigError::PeersExposed { address },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files() -> CertificateFiles {
        CertificateFiles {
            certificate: "node.crt".into(),
            key: "node.key".into(),
        }
    }

    #[test]
    fn non_loopback_address_requires_security_or_insecure_flag() {
        let open: Address = "0.0.0.0:0".parse().unwrap();
        let mut config = Config::new("d".into(), open.clone(), open);
        let bind_error = |config: &Config, kind| {
            let bound = config.bind_address(kind);
            bound.err().map(|error| error.to_string())
        };

        let prefix = "address 0.0.0.0:0 is not loopback, and nothing protects it: ";
        let api = "give the node both a certificate, with --tls-cert and --tls-key, and an --admin-token-file, or accept the risk with --insecure";
        assert_eq!(
            bind_error(&config, ListenerKind::Api),
            Some(format!("{prefix}{api}"))
        );
        let peers = "give all nodes one --cluster-secret-file, or certificates with --peer-tls-cert, or accept the risk with --insecure";
        assert_eq!(
            bind_error(&config, ListenerKind::Peers),
            Some(format!("{prefix}{peers}"))
        );

        config.security.api = Some(files());
        assert!(
            bind_error(&config, ListenerKind::Api).is_some(),
            "no tokens"
        );
        config.admin_token_file = Some("admin.token".into());
        assert_eq!(bind_error(&config, ListenerKind::Api), None);
        assert!(bind_error(&config, ListenerKind::Peers).is_some());
        for peers in [
            PeerAuthConfig::Secret("secret".into()),
            PeerAuthConfig::Certificates {
                own: files(),
                ca_file: "ca.crt".into(),
            },
        ] {
            config.security.peers = peers;
            assert_eq!(bind_error(&config, ListenerKind::Peers), None);
        }

        config.security = SecurityConfig::default();
        assert!(bind_error(&config, ListenerKind::Api).is_some(), "no TLS");
        config.exposure = Exposure::Insecure;
        for kind in [ListenerKind::Api, ListenerKind::Peers] {
            let at = config.bind_address(kind).unwrap();
            assert!(config.is_exposed(kind, at));
            assert!(!config.is_exposed(kind, "127.0.0.1:1".parse().unwrap()));
        }
    }
}
