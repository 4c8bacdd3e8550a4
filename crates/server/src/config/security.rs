//! The security configuration of a node's listeners.
//!
//! A listener on a non-loopback address must be secured unless the operator passes `--insecure`.
//! A listener for clients needs TLS and tokens; the operator can waive TLS for Leaf and TinyId. The
//! peer listener needs a cluster secret or mutual TLS.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use super::{Config, ConfigError, Protocol};
use crate::types::Address;

/// The purpose of a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerKind {
    /// Serves clients.
    Api,
    /// Serves operators, if they have a separate address.
    Admin,
    /// Serves the other nodes.
    Peers,
    /// Serves clients in the protocol of another system.
    Protocol(Protocol),
}

impl ListenerKind {
    /// Returns the flag that sets this listener's address.
    pub(crate) const fn flag(self) -> &'static str {
        match self {
            Self::Api => "--listen",
            Self::Admin => "--admin-listen",
            Self::Peers => "--peer-listen",
            Self::Protocol(protocol) => protocol.flag(),
        }
    }
}

impl fmt::Display for ListenerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Api => "API",
            Self::Admin => "admin",
            Self::Peers => "peer",
            Self::Protocol(protocol) => protocol.name(),
        })
    }
}

/// Whether a node may listen, or does listen, on a non-loopback address without being secured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exposure {
    /// Every non-loopback listener is secured.
    Secure,
    /// The operator has accepted the risk with `--insecure`.
    Insecure,
}

/// The certificate and secret files of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SecurityConfig {
    /// The TLS certificate that the node presents to clients.
    pub api: Option<CertificateFiles>,
    /// The CA certificates for the API, whose expiry the node reports.
    pub api_ca_file: Option<PathBuf>,
    /// How peers authenticate each other.
    pub peers: PeerAuthConfig,
}

/// The files of a certificate chain and its private key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// How peers authenticate each other.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum PeerAuthConfig {
    /// No authentication: a peer's claimed identity is trusted.
    #[default]
    None,
    /// A shared secret, read from this file.
    Secret(PathBuf),
    /// Mutual TLS with certificates from a trusted CA.
    Certificates {
        /// The certificate that this node presents.
        own: CertificateFiles,
        /// The CA certificates for verifying peers.
        ca_file: PathBuf,
    },
}

impl Config {
    /// Returns the configured address of a listener.
    pub(crate) fn listen_address(&self, kind: ListenerKind) -> &Address {
        match kind {
            ListenerKind::Api => &self.api_listen,
            ListenerKind::Admin => self.admin_listen.as_ref().unwrap_or(&self.api_listen),
            ListenerKind::Peers => &self.peer_listen,
            ListenerKind::Protocol(protocol) => self
                .protocols
                .listen
                .get(&protocol)
                .unwrap_or(&self.api_listen),
        }
    }

    /// Checks that no two listeners have the same address.
    pub fn check_distinct_addresses(&self) -> Result<(), ConfigError> {
        let all = || {
            let fixed = [&self.api_listen, &self.peer_listen].into_iter();
            fixed
                .chain(&self.admin_listen)
                .chain(self.protocols.listen.values())
        };
        let is_taken = |address: &&Address| {
            address.port() != 0 && all().filter(|other| other == address).count() > 1
        };
        match all().find(is_taken) {
            Some(address) => Err(ConfigError::DuplicateAddress {
                address: address.clone(),
            }),
            None => Ok(()),
        }
    }

    /// Returns whether a listener at this address is reachable from other machines without being
    /// secured.
    pub(crate) fn is_exposed(&self, kind: ListenerKind, at: SocketAddr) -> bool {
        let is_secured = match kind {
            ListenerKind::Protocol(protocol) if self.protocols.is_plain(protocol) => {
                self.admin_token_file.is_some()
            }
            ListenerKind::Api | ListenerKind::Admin | ListenerKind::Protocol(_) => {
                self.security.api.is_some() && self.admin_token_file.is_some()
            }
            ListenerKind::Peers => self.security.peers != PeerAuthConfig::None,
        };
        !is_secured && !at.ip().is_loopback()
    }

    /// Rejects an exposed address unless the operator allows it.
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
            ListenerKind::Protocol(Protocol::Leaf | Protocol::Tinyid) => {
                ConfigError::SegmentExposed { address }
            }
            ListenerKind::Api | ListenerKind::Admin | ListenerKind::Protocol(_) => {
                ConfigError::ApiExposed { address }
            }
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

        let prefix = "address 0.0.0.0:0 is not loopback and requires ";
        let api = "TLS and authentication; set --tls-cert, --tls-key and --admin-token-file, or accept \
             the risk with --insecure";
        assert_eq!(
            bind_error(&config, ListenerKind::Api),
            Some(format!("{prefix}{api}"))
        );
        let peers = "peer authentication; set --cluster-secret-file or --peer-tls-cert on all nodes, or \
             accept the risk with --insecure";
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
