//! Loads a node's own certificate chain and private key.

use std::sync::Arc;

use highwater_common::trust;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, Error};

use super::SecurityError;
use super::files::{read, read_secret};
use super::validity::expiry;
use crate::config::CertificateFiles;

/// A certificate chain with its key, ready for TLS handshakes.
#[derive(Debug, Clone)]
pub struct Certificate {
    pub(super) resolver: Arc<SingleCertAndKey>,
    /// The earliest expiry time in the chain, in Unix seconds.
    pub expires: i64,
}

impl CertificateFiles {
    /// Reads the certificate file and the key file, which the two flags name.
    pub fn read(&self, [cert, key]: [&'static str; 2]) -> Result<[Vec<u8>; 2], SecurityError> {
        Ok([read(&self.certificate, cert)?, read_secret(&self.key, key)?])
    }

    /// Parses the contents of both files, and checks that the key matches the certificate.
    pub fn parse(&self, [chain, key]: &[Vec<u8>; 2]) -> Result<Certificate, SecurityError> {
        let no_certificate = || SecurityError::NoCertificate {
            path: self.certificate.clone(),
        };
        let no_key = || SecurityError::NoKey {
            path: self.key.clone(),
        };
        let chain = trust::certificates(chain);
        let expiries = chain.iter().map(|certificate| expiry(certificate));
        let expires = expiries.min().flatten().ok_or_else(no_certificate)?;
        let key =
            PrivateKeyDer::from_pem_slice(trust::without_bom(key)).map_err(|_none| no_key())?;
        let certified = CertifiedKey::from_der(chain, key, &trust::provider());
        let certified = certified.map_err(|error| match error {
            Error::InconsistentKeys(_) => SecurityError::KeyMismatch {
                key: self.key.clone(),
                certificate: self.certificate.clone(),
            },
            Error::InvalidCertificate(CertificateError::BadEncoding) => no_certificate(),
            _ => no_key(),
        })?;
        Ok(Certificate {
            resolver: Arc::new(certified.into()),
            expires,
        })
    }
}
