//! TLS for the API listeners.

use std::path::PathBuf;
use std::sync::Arc;

use highwater_common::trust;
use rustls::ServerConfig;
use rustls::client::verify_server_name;
use rustls::pki_types::ServerName;
use rustls::server::ParsedCertificate;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use super::SecurityError;
use super::files::read;
use super::reloadable::{Material, Source};
use super::validity::ca_expiry;
use crate::config::{CertificateFiles, Protocol};

/// The TLS configuration for client connections. It always reflects the latest certificate.
#[derive(Debug, Clone)]
pub(crate) struct ApiTls {
    latest: watch::Receiver<Arc<ServerConfig>>,
    protocol: Protocol,
}

impl ApiTls {
    pub(super) fn new(latest: watch::Receiver<Arc<ServerConfig>>) -> Self {
        Self {
            latest,
            protocol: Protocol::Http,
        }
    }

    /// Returns the same certificate for a listener of another protocol.
    pub(crate) fn for_protocol(self, protocol: Protocol) -> Self {
        Self { protocol, ..self }
    }

    /// Returns an acceptor for one new connection.
    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        let mut config = Arc::clone(&self.latest.borrow());
        // The handshake fails if a client offers only other ALPN names, and libpq 17 offers its own.
        Arc::make_mut(&mut config).alpn_protocols = match self.protocol {
            Protocol::Http | Protocol::Leaf | Protocol::Tinyid => return config.into(),
            Protocol::Postgres => vec![b"postgresql".to_vec()],
            Protocol::Redis | Protocol::Sentinel | Protocol::Mysql => Vec::new(),
        };
        config.into()
    }
}

/// The certificate and key files of the API.
#[derive(Debug)]
pub(super) struct ApiFiles {
    pub(super) own: CertificateFiles,
    pub(super) ca_file: Option<PathBuf>,
    /// The host of the node's advertised API address.
    pub(super) host: Option<ServerName<'static>>,
}

impl ApiFiles {
    /// Warns if the certificate does not list the advertised host. This is not a host warning,
    /// because it is harmless if clients use only a load balancer.
    fn warn_of_missing_host(&self, chain: &[u8]) {
        let chain = trust::certificates(chain);
        if let Some(host) = &self.host
            && let Some(Ok(own)) = chain.first().map(ParsedCertificate::try_from)
            && verify_server_name(&own, host).is_err()
        {
            let error = format!(
                "clients that connect to {} reject {}; install a certificate that lists this \
                 address, unless clients use only another one, such as that of a load balancer",
                host.to_str(),
                self.own.certificate.display()
            );
            tracing::warn!(
                error,
                "certificate does not list the advertised API address"
            );
        }
    }
}

impl Source for ApiFiles {
    type Contents = ([Vec<u8>; 2], Vec<u8>);
    type Material = ServerConfig;
    const PORT: &'static str = "api";

    fn read(&self) -> Result<Self::Contents, SecurityError> {
        // The CA file only feeds a metric, so it must not prevent a start or a renewal.
        let ca_file = self.ca_file.as_deref();
        let trusted = ca_file.and_then(|file| read(file, "--ca-cert").ok());
        let own = self.own.read(["--tls-cert", "--tls-key"])?;
        Ok((own, trusted.unwrap_or_default()))
    }

    fn build(
        &self,
        (own @ [chain, _], trusted): &Self::Contents,
    ) -> Result<Material<ServerConfig>, SecurityError> {
        let own = self.own.parse(own)?;
        self.warn_of_missing_host(chain);
        #[expect(
            clippy::expect_used,
            reason = "the default TLS versions are compatible with the built-in cipher suites"
        )]
        let config = ServerConfig::builder_with_provider(trust::provider())
            .with_safe_default_protocol_versions()
            .expect("ring has cipher suites for every TLS version");
        let mut config = config
            .with_no_client_auth()
            .with_cert_resolver(own.resolver);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Material {
            value: config,
            expires: Some(own.expires),
            ca_expires: ca_expiry(chain, trusted),
        })
    }
}
