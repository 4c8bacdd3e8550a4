//! The TLS and peer authentication options of `serve`, merged from flags, environment variables and
//! the config file.

use std::path::PathBuf;

use highwater_server::config::{CertificateFiles, PeerAuthConfig, SecurityConfig};

use crate::cli::error::CliError;

/// All of them, from one place.
#[derive(Debug, Default, clap::Args)]
pub(super) struct SecurityFiles {
    /// This node's certificate, in PEM: workers reach it over TLS only. It is read again when it changes
    #[arg(long, value_name = "FILE", env = "HIGHWATER_TLS_CERT")]
    pub(super) tls_cert: Option<PathBuf>,
    /// The key of --tls-cert, which only its owner may read
    #[arg(long, value_name = "FILE", env = "HIGHWATER_TLS_KEY")]
    pub(super) tls_key: Option<PathBuf>,
    /// A secret that all nodes of the cluster have, by which they know one another
    #[arg(long, value_name = "FILE", env = "HIGHWATER_CLUSTER_SECRET_FILE")]
    pub(super) cluster_secret_file: Option<PathBuf>,
    /// The certificate that this node shows to the others, which know one another by theirs then
    #[arg(long, value_name = "FILE", env = "HIGHWATER_PEER_TLS_CERT")]
    pub(super) peer_tls_cert: Option<PathBuf>,
    /// The key of --peer-tls-cert, which only its owner may read
    #[arg(long, value_name = "FILE", env = "HIGHWATER_PEER_TLS_KEY")]
    pub(super) peer_tls_key: Option<PathBuf>,
    /// The authorities whose certificates the other nodes have, and nobody else
    #[arg(long, value_name = "FILE", env = "HIGHWATER_PEER_TLS_CA")]
    pub(super) peer_tls_ca: Option<PathBuf>,
    /// The authorities whose certificates the nodes named by --join may have; those that the system believes by default
    #[arg(long, value_name = "FILE", env = "HIGHWATER_CA_CERT")]
    pub(super) ca_cert: Option<PathBuf>,
}

impl SecurityFiles {
    /// Fills each unset option from `fallback`.
    pub(super) fn or(self, fallback: Self) -> Self {
        Self {
            tls_cert: self.tls_cert.or(fallback.tls_cert),
            tls_key: self.tls_key.or(fallback.tls_key),
            cluster_secret_file: self.cluster_secret_file.or(fallback.cluster_secret_file),
            peer_tls_cert: self.peer_tls_cert.or(fallback.peer_tls_cert),
            peer_tls_key: self.peer_tls_key.or(fallback.peer_tls_key),
            peer_tls_ca: self.peer_tls_ca.or(fallback.peer_tls_ca),
            ca_cert: self.ca_cert.or(fallback.ca_cert),
        }
    }

    /// Checks that the options are consistent and converts them to the node's security
    /// configuration.
    pub(super) fn into_config(self) -> Result<SecurityConfig, CliError> {
        let api = match (self.tls_cert, self.tls_key) {
            (Some(certificate), Some(key)) => Some(CertificateFiles { certificate, key }),
            (None, None) => None,
            _ => {
                return Err(CliError::usage(
                    "--tls-cert and --tls-key go together: give both or neither",
                ));
            }
        };
        let certificates = (self.peer_tls_cert, self.peer_tls_key, self.peer_tls_ca);
        let peers = match (self.cluster_secret_file, certificates) {
            (None, (None, None, None)) => PeerAuthConfig::None,
            (Some(file), (None, None, None)) => PeerAuthConfig::Secret(file),
            (None, (Some(certificate), Some(key), Some(authorities))) => {
                PeerAuthConfig::Certificates {
                    own: CertificateFiles { certificate, key },
                    ca_file: authorities,
                }
            }
            (Some(_), _) => {
                return Err(CliError::usage(
                    "--cluster-secret-file and --peer-tls-… exclude each other: all nodes know one another in one way",
                ));
            }
            (None, _) => {
                return Err(CliError::usage(
                    "--peer-tls-cert, --peer-tls-key and --peer-tls-ca go together: give all three or none",
                ));
            }
        };
        Ok(SecurityConfig { api, peers })
    }
}
