//! The TLS and peer authentication options of a node.

use std::path::PathBuf;

use highwater_server::config::{CertificateFiles, PeerAuthConfig, SecurityConfig};

use super::options::SECURITY;
use crate::cli::error::CliError;

#[derive(Debug, clap::Args)]
pub(super) struct SecurityFiles {
    /// Serve clients only over TLS, with this PEM certificate; reloaded when the file changes
    #[arg(long, value_name = "FILE", env = "HIGHWATER_TLS_CERT", help_heading = SECURITY)]
    tls_cert: Option<PathBuf>,
    /// Private key for --tls-cert; must be readable only by its owner
    #[arg(long, value_name = "FILE", env = "HIGHWATER_TLS_KEY", help_heading = SECURITY)]
    tls_key: Option<PathBuf>,
    /// Authenticate peers with the secret in this file; use the same secret on every node
    #[arg(long, value_name = "FILE", env = "HIGHWATER_CLUSTER_SECRET_FILE", help_heading = SECURITY)]
    cluster_secret_file: Option<PathBuf>,
    /// Authenticate peers with mutual TLS, and present this PEM certificate to them
    #[arg(long, value_name = "FILE", env = "HIGHWATER_PEER_TLS_CERT", help_heading = SECURITY)]
    peer_tls_cert: Option<PathBuf>,
    /// Private key for --peer-tls-cert; must be readable only by its owner
    #[arg(long, value_name = "FILE", env = "HIGHWATER_PEER_TLS_KEY", help_heading = SECURITY)]
    peer_tls_key: Option<PathBuf>,
    /// CA certificates for verifying peers; use a CA that signs only this cluster's nodes
    #[arg(long, value_name = "FILE", env = "HIGHWATER_PEER_TLS_CA", help_heading = SECURITY)]
    peer_tls_ca: Option<PathBuf>,
    #[arg(long, value_name = "FILE", env = "HIGHWATER_CA_CERT", help_heading = SECURITY,
        help = "CA certificates for verifying the https:// nodes in --join or the cluster file \
            [default: system trust store]")]
    pub(super) ca_cert: Option<PathBuf>,
}

impl SecurityFiles {
    /// Checks that the options are consistent and converts them to the node's security
    /// configuration.
    pub(super) fn into_config(self) -> Result<SecurityConfig, CliError> {
        let api = match (self.tls_cert, self.tls_key) {
            (Some(certificate), Some(key)) => Some(CertificateFiles { certificate, key }),
            (None, None) => None,
            _ => {
                return Err(CliError::usage(
                    "--tls-cert and --tls-key must be set together",
                ));
            }
        };
        let certificates = (self.peer_tls_cert, self.peer_tls_key, self.peer_tls_ca);
        let peers = match (self.cluster_secret_file, certificates) {
            (None, (None, None, None)) => PeerAuthConfig::None,
            (Some(file), (None, None, None)) => PeerAuthConfig::Secret(file),
            (None, (Some(certificate), Some(key), Some(ca_file))) => PeerAuthConfig::Certificates {
                own: CertificateFiles { certificate, key },
                ca_file,
            },
            (Some(_), _) => {
                return Err(CliError::usage(
                    "--cluster-secret-file cannot be combined with the --peer-tls-* options; use \
                     either a shared secret or mutual TLS on all nodes",
                ));
            }
            (None, _) => {
                return Err(CliError::usage(
                    "--peer-tls-cert, --peer-tls-key and --peer-tls-ca must be set together",
                ));
            }
        };
        Ok(SecurityConfig {
            api,
            api_ca_file: self.ca_cert,
            peers,
        })
    }
}
