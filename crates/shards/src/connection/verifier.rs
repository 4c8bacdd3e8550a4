//! Verifies a server's certificate as strictly as `sslmode` demands.
//!
//! rustls rejects the certificates that PostgreSQL's manual creates, so there are 3 additions:
//!
//! - A certificate that is itself in the CA file is trusted, even if it is marked as a CA.
//! - A certificate without extensions (version 1) is trusted if a CA in the file signed it.
//! - The common name identifies a server whose certificate has no alternative names, if the
//!   certificate or its issuer is in the file.
//!
//! None of them applies to a longer chain or to the system's CAs.

use std::sync::Arc;
use std::time::Duration;

use highwater_common::trust;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::certificate::{Certificate, is_valid_signature};

/// The checks on a certificate. The server must always prove that it has the certificate's key,
/// because channel binding relies on that.
#[derive(Debug)]
pub(super) enum Verifier {
    AnyCertificate,
    Issuer(Roots),
    IssuerAndName(Roots),
}

/// The trusted CAs.
#[derive(Debug)]
pub(super) struct Roots {
    store: Arc<RootCertStore>,
    /// The certificates of the CA file, unless these are the system's CAs.
    file: Option<Vec<CertificateDer<'static>>>,
}

impl Roots {
    pub(super) fn system() -> Self {
        Self {
            store: trust::system_root_store(),
            file: None,
        }
    }

    pub(super) fn from_pem(pem: &[u8]) -> Option<Self> {
        Some(Self {
            store: trust::root_store(pem)?,
            file: Some(trust::certificates(pem)),
        })
    }

    fn verify_issuer(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let certificate = parse(der)?;
        if self.file_contains(der) {
            return verify_dates(&certificate, now);
        }
        if certificate.has_extensions() {
            let parsed = ParsedCertificate::try_from(der)?;
            return verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.store,
                intermediates,
                now,
                algorithms().all,
            );
        }
        if !self.file_contains_issuer(&certificate) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        verify_dates(&certificate, now)
    }

    fn verify_name(&self, der: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), Error> {
        let certificate = parse(der)?;
        if certificate.has_alternative_names() {
            return verify_server_name(&ParsedCertificate::try_from(der)?, host);
        }
        // rustls does not apply the name constraints of an intermediate CA to the common name.
        if !self.file_contains(der) && !self.file_contains_issuer(&certificate) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        match certificate.common_name() {
            Some(name) if covers(name, host) => Ok(()),
            _ => Err(CertificateError::NotValidForName.into()),
        }
    }

    fn file_contains(&self, der: &CertificateDer<'_>) -> bool {
        self.file.iter().flatten().any(|trusted| trusted == der)
    }

    fn file_contains_issuer(&self, certificate: &Certificate) -> bool {
        self.file.is_some()
            && self
                .store
                .roots
                .iter()
                .any(|ca| has_issued(ca, certificate))
    }
}

fn has_issued(ca: &TrustAnchor<'_>, certificate: &Certificate) -> bool {
    // Only rustls evaluates name constraints.
    if ca.name_constraints.is_some() {
        return false;
    }
    if *ca.subject != *certificate.issuer_content {
        return false;
    }
    let key = &ca.subject_public_key_info;
    algorithms()
        .all
        .iter()
        .filter(|algorithm| *algorithm.signature_alg_id() == *certificate.algorithm_content)
        .any(|algorithm| {
            is_valid_signature(*algorithm, key, &certificate.body, &certificate.signature)
        })
}

fn verify_dates(certificate: &Certificate, now: UnixTime) -> Result<(), Error> {
    let now = Duration::from_secs(now.as_secs());
    if now < certificate.not_before() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > certificate.not_after() {
        return Err(CertificateError::Expired.into());
    }
    Ok(())
}

/// Returns whether a common name covers a host. A leading `*` matches one label of a host name.
fn covers(name: &str, host: &ServerName<'_>) -> bool {
    if let Some(domain) = name.strip_prefix("*.")
        && let ServerName::DnsName(host) = host
        && let Some((_, parent)) = host.as_ref().split_once('.')
    {
        return parent.eq_ignore_ascii_case(domain);
    }
    name.eq_ignore_ascii_case(&host.to_str())
}

fn parse(der: &[u8]) -> Result<Certificate, CertificateError> {
    Certificate::parse(der).ok_or(CertificateError::BadEncoding)
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    trust::provider().signature_verification_algorithms
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self {
            Self::AnyCertificate => {}
            Self::Issuer(roots) => roots.verify_issuer(der, intermediates, now)?,
            Self::IssuerAndName(roots) => {
                roots.verify_issuer(der, intermediates, now)?;
                roots.verify_name(der, host)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse(der)?.public_key_content;
        let is_valid = algorithms()
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme)
            .flat_map(|(_, candidates)| *candidates)
            .any(|algorithm| is_valid_signature(*algorithm, &key, message, signed.signature()));
        if !is_valid {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse(der)?.public_key.into();
        verify_tls13_signature_with_raw_key(message, &key, signed, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}
