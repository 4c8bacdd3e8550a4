//! The TLS configuration for peer connections: mutual TLS with a CA, or unverified TLS combined
//! with a shared secret.

use std::path::PathBuf;
use std::sync::Arc;

use highwater_common::trust;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    ClientConfig, ConfigBuilder, ConfigSide, DigitallySignedStruct, Error, ServerConfig,
    SignatureScheme, WantsVerifier,
};

use super::SecurityError;
use super::files::{read, read_secret};
use super::reloadable::{Material, Source};
use super::secret::Secrets;
use super::validity::ca_expiry;
use crate::config::CertificateFiles;

/// The ALPN name of the peer protocol. It keeps a certificate that also serves the API from opening
/// the wrong kind of connection.
const PROTOCOL: &[u8] = b"highwater-peer";

/// The TLS configurations for incoming and outgoing peer connections.
#[derive(Debug)]
pub(super) struct PeerTls {
    pub(super) server: Arc<ServerConfig>,
    pub(super) client: Arc<ClientConfig>,
    /// The secrets to prove after the TLS handshake. If `None`, the certificates must be issued by
    /// a trusted CA.
    pub(super) secrets: Option<Secrets>,
}

impl PeerTls {
    /// Returns a configuration in which peers authenticate with these secrets, and certificates are
    /// not verified.
    pub(super) fn with_secrets(secrets: Secrets) -> Self {
        Self::new(
            &placeholder_certificate(),
            WebPkiClientVerifier::no_client_auth(),
            Arc::new(AnyCertificate),
            Some(secrets),
        )
    }

    fn new(
        resolver: &Arc<SingleCertAndKey>,
        client_verifier: Arc<dyn ClientCertVerifier>,
        server_verifier: Arc<dyn ServerCertVerifier>,
        secrets: Option<Secrets>,
    ) -> Self {
        let server = tls13_only(ServerConfig::builder_with_provider(trust::provider()));
        let server = server.with_client_cert_verifier(client_verifier);
        let mut server = server.with_cert_resolver(Arc::<SingleCertAndKey>::clone(resolver));
        server.alpn_protocols = vec![PROTOCOL.to_vec()];
        // Disable session resumption, so that reloaded files apply to every later connection.
        server.send_tls13_tickets = 0;

        let client = tls13_only(ClientConfig::builder_with_provider(trust::provider()));
        let client = client
            .dangerous()
            .with_custom_certificate_verifier(server_verifier);
        let mut client = client.with_client_cert_resolver(Arc::<SingleCertAndKey>::clone(resolver));
        client.alpn_protocols = vec![PROTOCOL.to_vec()];
        client.resumption = Resumption::disabled();
        Self {
            server: Arc::new(server),
            client: Arc::new(client),
            secrets,
        }
    }
}

/// Restricts the builder to TLS 1.3. Both sides are Highwater nodes, so no older version is needed.
#[expect(
    clippy::expect_used,
    reason = "TLS 1.3 is compatible with the built-in cipher suites"
)]
fn tls13_only<S: ConfigSide>(
    builder: ConfigBuilder<S, rustls::WantsVersions>,
) -> ConfigBuilder<S, WantsVerifier> {
    let chosen = builder.with_protocol_versions(&[&TLS13]);
    chosen.expect("ring has cipher suites for TLS 1.3")
}

/// The files for mutual TLS: this node's certificate and key, and the trusted CA certificates.
#[derive(Debug)]
pub(super) struct PeerCertificates {
    pub(super) own: CertificateFiles,
    pub(super) ca_file: PathBuf,
}

impl Source for PeerCertificates {
    type Contents = ([Vec<u8>; 2], Vec<u8>);
    type Material = PeerTls;
    const PORT: &'static str = "peer";

    fn read(&self) -> Result<Self::Contents, SecurityError> {
        let own = self.own.read(["--peer-tls-cert", "--peer-tls-key"])?;
        Ok((own, read(&self.ca_file, "--peer-tls-ca")?))
    }

    fn build(
        &self,
        (own @ [chain, _], authorities): &Self::Contents,
    ) -> Result<Material<PeerTls>, SecurityError> {
        let own = self.own.parse(own)?;
        let no_ca = || SecurityError::NoCertificate {
            path: self.ca_file.clone(),
        };
        let roots = trust::root_store(authorities).ok_or_else(no_ca)?;
        let client_verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), trust::provider());
        let client_verifier = client_verifier.build().map_err(|_none| no_ca())?;
        let server_verifier = trust::verifier(roots).ok_or_else(no_ca)?;
        Ok(Material {
            value: PeerTls::new(&own.resolver, client_verifier, server_verifier, None),
            expires: Some(own.expires),
            ca_expires: ca_expiry(chain, authorities),
        })
    }
}

/// The file that holds the cluster secret.
#[derive(Debug)]
pub(super) struct SecretFile(pub(super) PathBuf);

impl Source for SecretFile {
    type Contents = Vec<u8>;
    type Material = PeerTls;
    const PORT: &'static str = "peer";

    fn read(&self) -> Result<Vec<u8>, SecurityError> {
        read_secret(&self.0, "--cluster-secret-file")
    }

    fn build(&self, text: &Vec<u8>) -> Result<Material<PeerTls>, SecurityError> {
        let secrets = Secrets::parse(text);
        let secrets = secrets.ok_or_else(|| SecurityError::NoClusterSecret {
            path: self.0.clone(),
        })?;
        Ok(Material {
            value: PeerTls::with_secrets(secrets),
            expires: None,
            ca_expires: None,
        })
    }
}

/// Generates a self-signed certificate. TLS requires one, but peers that use a secret do not verify
/// it.
#[expect(clippy::expect_used, reason = "the inputs are constants")]
fn placeholder_certificate() -> Arc<SingleCertAndKey> {
    // A handshake with rcgen's default, P-384, takes several times as much CPU time.
    let signing_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256);
    let signing_key = signing_key.expect("ring supports P-256");
    let params = rcgen::CertificateParams::new(["highwater".to_owned()]);
    let cert = params.and_then(|params| params.self_signed(&signing_key));
    let cert = cert.expect("the constant is a valid name");
    let key = PrivateKeyDer::Pkcs8(signing_key.serialize_der().into());
    let chain = vec![cert.der().clone()];
    let resolver = CertifiedKey::from_der(chain, key, &trust::provider());
    Arc::new(
        resolver
            .expect("the key and certificate were generated together")
            .into(),
    )
}

/// A verifier that accepts any certificate whose key the other side holds. The cluster secret does
/// the authentication.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("only TLS 1.3 is enabled".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = trust::provider().signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = trust::provider().signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}
