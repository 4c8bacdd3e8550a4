//! Certificates as both ends of a connection read them: whose are believed, and why one is not.
//!
//! Nothing here knows who asks. Clients and nodes read the same files by the same rules.

use std::error::Error;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, PoisonError, RwLock};
use std::time::SystemTime;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    AlertDescription, CertificateError, DigitallySignedStruct, Error as TlsError, RootCertStore,
    SignatureScheme,
};

/// The largest file of certificates that is read: one with all authorities that a system believes has some hundred KiB.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Why a file of certificates is of no use.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// It cannot be read.
    #[error("{} cannot be read", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What the system says.
        source: io::Error,
    },
    /// It can be read, and helps nobody.
    #[error("{} holds no certificate: name a file with BEGIN CERTIFICATE in it", path.display())]
    NoCertificate {
        /// The file.
        path: PathBuf,
    },
}

/// What encrypts and signs.
#[expect(
    deprecated,
    reason = "what the library would rather have needs more than a C compiler to be built"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> =
        LazyLock::new(|| Arc::new(ring::default_provider()));
    Arc::clone(&PROVIDER)
}

/// A whole file, if it is not too large to be one of ours.
pub(crate) fn read_bounded(mut file: File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.by_ref().take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    if file.read(&mut [0])? != 0 {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("it has more than {FILE_BYTES_MAX} bytes"),
        ));
    }
    Ok(bytes)
}

/// The certificates in a file's bytes, none where one of them is damaged.
pub(crate) fn certificates(pem: &[u8]) -> Vec<CertificateDer<'static>> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    found.unwrap_or_default()
}

/// The authorities in a file's bytes, where each certificate in it can be one.
pub(crate) fn root_store(pem: &[u8]) -> Option<Arc<RootCertStore>> {
    let mut store = RootCertStore::empty();
    for certificate in certificates(pem) {
        store.add(certificate).ok()?;
    }
    (!store.is_empty()).then(|| Arc::new(store))
}

/// Believes servers whose certificates are from one of these.
pub(crate) fn verifier(root_store: Arc<RootCertStore>) -> Option<Arc<WebPkiServerVerifier>> {
    let builder = WebPkiServerVerifier::builder_with_provider(root_store, provider());
    builder.build().ok()
}

/// Whether a certificate can be for a machine of this name or address, or for all of a domain (`*.example`).
#[cfg(feature = "cli")]
pub(crate) fn is_host(text: &str) -> bool {
    ServerName::try_from(text.strip_prefix("*.").unwrap_or(text)).is_ok()
}

/// Whether who has these authorities believes a certificate now, whatever names it is for.
#[cfg(feature = "cli")]
pub(crate) fn is_trusted(certificate: &CertificateDer<'_>, ca_pem: &[u8]) -> bool {
    let Some(verifier) = root_store(ca_pem).and_then(verifier) else {
        return false;
    };
    // The name is looked at last.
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

/// The authorities that this machine's system believes.
pub(crate) fn system_root_store() -> Arc<RootCertStore> {
    let mut store = RootCertStore::empty();
    // Some systems have a few that nobody can read. Without any, no node is believed, which is told then.
    store.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(store)
}

/// Believes the authorities in a file, and reads it again when it has changed: so they are replaced while a program runs.
#[derive(Debug)]
pub(crate) struct CaFileVerifier {
    path: PathBuf,
    current: RwLock<LoadedCaFile>,
}

#[derive(Debug, Clone)]
struct LoadedCaFile {
    file_version: Option<FileVersion>,
    verifier: Arc<WebPkiServerVerifier>,
}

impl CaFileVerifier {
    /// Reads the file for the first time.
    ///
    /// # Errors
    /// [`TrustError`] where there is no certificate of an authority in it.
    pub(crate) fn open(path: &Path) -> Result<Self, TrustError> {
        Ok(Self {
            path: path.to_owned(),
            current: RwLock::new(LoadedCaFile::load(path)?),
        })
    }

    fn verifier(&self) -> Arc<WebPkiServerVerifier> {
        // Cloned in one statement, so that nothing holds the lock when it is to be written.
        let known = (self.current.read())
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        if known.file_version == file_version(&self.path) {
            return known.verifier;
        }
        // One that is gone or half written is looked at again at the next connection.
        let Ok(new) = LoadedCaFile::load(&self.path) else {
            return known.verifier;
        };
        let verifier = Arc::clone(&new.verifier);
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = new;
        verifier
    }
}

impl LoadedCaFile {
    fn load(path: &Path) -> Result<Self, TrustError> {
        // Before the file is read: what changes meanwhile is read once more.
        let file_version = file_version(path);
        let unreadable = |source| TrustError::Unreadable {
            path: path.to_owned(),
            source,
        };
        let pem = File::open(path)
            .and_then(read_bounded)
            .map_err(unreadable)?;
        let verifier = root_store(&pem).and_then(verifier);
        let verifier = verifier.ok_or_else(|| TrustError::NoCertificate {
            path: path.to_owned(),
        })?;
        Ok(Self {
            file_version,
            verifier,
        })
    }
}

/// When a file was written, and which it is: one that takes another's place may have been written in the same moment.
type FileVersion = (SystemTime, u64);

fn file_version(path: &Path) -> Option<FileVersion> {
    let found = path.metadata().ok()?;
    #[cfg(unix)]
    let file_id = std::os::unix::fs::MetadataExt::ino(&found);
    #[cfg(not(unix))]
    let file_id = found.len();
    Some((found.modified().ok()?, file_id))
}

impl ServerCertVerifier for CaFileVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, TlsError> {
        self.verifier()
            .verify_server_cert(end_entity, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        self.verifier()
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        self.verifier()
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier().supported_verify_schemes()
    }
}

/// What TLS itself has against the other end, in words, where that is why there is no connection.
pub(crate) fn describe_tls_failure(error: &(dyn Error + 'static)) -> Option<String> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(error) = error.downcast_ref::<TlsError>() {
            return Some(describe_tls_error(error));
        }
        // An I/O error does not tell what it holds as its source, only that one's.
        let inner = error
            .downcast_ref::<io::Error>()
            .and_then(io::Error::get_ref);
        next = match inner {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    None
}

fn describe_tls_error(error: &TlsError) -> String {
    let text = match error {
        TlsError::InvalidCertificate(fault) => match fault {
            CertificateError::UnknownIssuer => "its certificate is from an unknown authority",
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "its certificate has expired"
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "its certificate is not valid yet: compare the clocks"
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "its certificate is for other names"
            }
            fault => return format!("its certificate is not valid: {fault}"),
        },
        TlsError::InvalidMessage(_) => "it does not speak TLS",
        TlsError::NoCertificatesPresented => "it shows no certificate",
        TlsError::AlertReceived(
            AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateRequired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::UnsupportedCertificate,
        ) => "it does not believe the certificate that it was shown",
        TlsError::AlertReceived(alert) => return format!("it refuses: {alert:?}"),
        error => return error.to_string(),
    };
    text.to_owned()
}
