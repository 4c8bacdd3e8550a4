//! Certificate trust: loads CA certificates, verifies servers and describes TLS errors.
//!
//! Clients and nodes share this module, so both read the same files by the same rules.

mod ca_file;

use std::error::Error;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, Error as TlsError, RootCertStore};

pub use self::ca_file::CaFileVerifier;
use crate::connection::{ConnectionFailure, causes};

/// The maximum size of a certificate file. A full system CA bundle has a few hundred KiB.
/// Test: `oversized_input_files_are_rejected_under_a_memory_cap`.
pub const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// An error from loading a CA certificate file.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// The file cannot be read or is larger than 1 MiB.
    #[error("cannot read {}", path.display())]
    Unreadable {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The file contains no certificate, or contains an invalid one.
    #[error("{} contains no valid PEM certificate: expected a block that starts with BEGIN CERTIFICATE", path.display())]
    NoCertificate {
        /// The path of the file.
        path: PathBuf,
    },
}

/// Returns the shared crypto provider.
#[expect(
    deprecated,
    reason = "the recommended provider needs more than a C compiler to build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> =
        LazyLock::new(|| Arc::new(ring::default_provider()));
    Arc::clone(&PROVIDER)
}

/// Reads a whole file.
///
/// # Errors
/// Fails if the file cannot be read or is larger than `FILE_BYTES_MAX`.
pub fn read_bounded(mut file: File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.by_ref().take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    if file.read(&mut [0])? != 0 {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("the file exceeds the limit of {FILE_BYTES_MAX} bytes"),
        ));
    }
    Ok(bytes)
}

/// Parses the certificates in PEM data. Returns an empty list if any of them is corrupt.
pub fn certificates(pem: &[u8]) -> Vec<CertificateDer<'static>> {
    // A UTF-8 byte order mark would hide the first PEM block.
    let pem = without_bom(pem);
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    found.unwrap_or_default()
}

/// The UTF-8 byte order mark, which some editors write at the start of a file.
pub const BOM: &[u8] = "\u{feff}".as_bytes();

/// Returns the content of a file without its byte order mark.
#[must_use]
pub fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(BOM).unwrap_or(bytes)
}

/// Builds a root store from PEM data. Returns `None` if there is no certificate, or if any
/// certificate is not a valid trust anchor.
pub fn root_store(pem: &[u8]) -> Option<Arc<RootCertStore>> {
    let mut store = RootCertStore::empty();
    for certificate in certificates(pem) {
        store.add(certificate).ok()?;
    }
    (!store.is_empty()).then(|| Arc::new(store))
}

/// Returns a verifier that trusts server certificates issued by these CAs.
pub fn verifier(root_store: Arc<RootCertStore>) -> Option<Arc<WebPkiServerVerifier>> {
    let builder = WebPkiServerVerifier::builder_with_provider(root_store, provider());
    builder.build().ok()
}

/// Returns whether the text is a valid certificate name: a host name, an IP address or a wildcard
/// such as `*.example`.
pub fn is_host(text: &str) -> bool {
    ServerName::try_from(text.strip_prefix("*.").unwrap_or(text)).is_ok()
}

/// Returns whether the certificate is currently valid under these CAs, ignoring the names that it
/// covers.
pub fn is_trusted(certificate: &CertificateDer<'_>, ca_pem: &[u8]) -> bool {
    let Some(verifier) = root_store(ca_pem).and_then(verifier) else {
        return false;
    };
    // The verifier checks the name last, so a name mismatch means that all other checks passed.
    let placeholder_name = ServerName::from(std::net::IpAddr::from([0; 16]));
    let verified =
        verifier.verify_server_cert(certificate, &[], &placeholder_name, &[], UnixTime::now());
    matches!(
        verified,
        Ok(_)
            | Err(TlsError::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
            ))
    )
}

/// Loads the system trust store.
pub fn system_root_store() -> Arc<RootCertStore> {
    let mut store = RootCertStore::empty();
    // Some systems ship a few unparsable certificates. If none can be loaded, each connection fails
    // with a certificate error.
    store.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(store)
}

/// Returns a readable description of the TLS error in an error chain, if there is one.
pub fn describe_tls_failure(error: &(dyn Error + 'static)) -> Option<String> {
    let error = causes(error).find_map(<dyn Error>::downcast_ref::<TlsError>)?;
    if let Some(failure) = ConnectionFailure::of_tls(error) {
        return Some(failure.message().to_owned());
    }
    Some(match error {
        TlsError::InvalidCertificate(CertificateError::Other(other)) => {
            format!("its certificate is invalid: {}", words(&other.to_string()))
        }
        TlsError::InvalidCertificate(fault) => {
            format!("its certificate is invalid: {}", words(&fault.to_string()))
        }
        TlsError::AlertReceived(alert) => {
            format!(
                "it aborted the TLS handshake: {}",
                words(&format!("{alert:?}"))
            )
        }
        TlsError::PeerIncompatible(reason) => {
            format!(
                "its TLS settings are incompatible: {}",
                words(&format!("{reason:?}"))
            )
        }
        error => error.to_string(),
    })
}

/// Turns the name of a rustls or webpki error, such as `BadEncoding`, into lowercase words.
fn words(name: &str) -> String {
    let mut text = String::new();
    let mut previous = ' ';
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && previous.is_ascii_lowercase() {
            text.push(' ');
        }
        text.push(letter.to_ascii_lowercase());
        previous = letter;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_certificate_is_read_after_a_bom() {
        let pem = "\u{feff}-----BEGIN CERTIFICATE-----\r\nAQID\r\n-----END CERTIFICATE-----\r\n";

        let found = certificates(pem.as_bytes());

        assert_eq!(found, [CertificateDer::from(vec![1_u8, 2, 3])]);
    }
}
