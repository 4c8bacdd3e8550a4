//! Trusts the CAs in a file, and follows changes of that file.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error as TlsError, SignatureScheme};

use super::{TrustError, read_bounded, root_store, verifier};
use crate::secrets::{FileKind, printable_path};
use crate::sync::IgnorePoison as _;

/// The time from the start of a check of the file after which a handshake uses the known CAs.
/// Test: `hung_ca_file_leaves_the_known_cas_in_use`.
const CHECK_TIMEOUT: Duration = Duration::from_millis(200);

/// A verifier that trusts the CAs in a file. It reloads the file when it changes, so CAs can be
/// rotated without a restart. The check has its own thread, because a network volume can hang.
#[derive(Debug)]
pub struct CaFileVerifier {
    initial: LoadedCaFile,
    file: Arc<WatchedFile>,
}

#[derive(Debug)]
struct WatchedFile {
    path: PathBuf,
    state: Mutex<State>,
    check_ended: Condvar,
}

#[derive(Debug)]
struct State {
    loaded: LoadedCaFile,
    /// The start of the check in flight.
    checking_since: Option<Instant>,
}

#[derive(Debug, Clone)]
struct LoadedCaFile {
    file_version: Option<FileVersion>,
    verifier: Arc<WebPkiServerVerifier>,
}

impl CaFileVerifier {
    /// Loads the file.
    ///
    /// # Errors
    /// [`TrustError`] if the file cannot be read or contains no valid CA certificate.
    pub fn open(path: &Path) -> Result<Self, TrustError> {
        Ok(Self::new(path, LoadedCaFile::load(path)?))
    }

    /// Returns a copy for a forked child. Never blocks, and reads no file.
    #[must_use]
    pub fn after_fork(&self) -> Self {
        let loaded = match self.file.state.try_lock() {
            Ok(state) => state.loaded.clone(),
            Err(_locked) => self.initial.clone(),
        };
        Self::new(&self.file.path, loaded)
    }

    fn new(path: &Path, loaded: LoadedCaFile) -> Self {
        Self {
            initial: loaded.clone(),
            file: Arc::new(WatchedFile {
                path: path.to_owned(),
                state: Mutex::new(State {
                    loaded,
                    checking_since: None,
                }),
                check_ended: Condvar::new(),
            }),
        }
    }

    /// Starts a check of the file unless one is in flight, and waits briefly for its end.
    fn verifier(&self) -> Arc<WebPkiServerVerifier> {
        let mut state = self.file.state.lock().ignore_poison();
        if state.checking_since.is_none() {
            let file = Arc::clone(&self.file);
            let known = state.loaded.file_version;
            let thread = thread::Builder::new().name("highwater-ca".to_owned());
            let spawned = thread.spawn(move || file.check(known));
            state.checking_since = spawned.ok().map(|_| Instant::now());
        }
        if let Some(since) = state.checking_since {
            let wait = CHECK_TIMEOUT.saturating_sub(since.elapsed());
            let is_in_flight = |state: &mut State| state.checking_since == Some(since);
            let waited = (self.file.check_ended).wait_timeout_while(state, wait, is_in_flight);
            (state, _) = waited.ignore_poison();
        }
        Arc::clone(&state.loaded.verifier)
    }
}

impl WatchedFile {
    fn check(&self, known: Option<FileVersion>) {
        let has_changed = file_version(&self.path) != known;
        let new = has_changed.then(|| LoadedCaFile::load(&self.path));
        let mut state = self.state.lock().ignore_poison();
        // If the file is missing or partly written, keep the old CAs and try again on the next
        // connection.
        if let Some(Ok(new)) = new {
            state.loaded = new;
        }
        state.checking_since = None;
        self.check_ended.notify_all();
    }
}

impl LoadedCaFile {
    fn load(path: &Path) -> Result<Self, TrustError> {
        // Take the version before reading, so that a concurrent change triggers another reload.
        let file_version = file_version(path);
        let unreadable = |source| TrustError::Unreadable {
            path: printable_path(path, FileKind::Certificate),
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

/// A file's modification time and inode. The inode detects a replacement that has the same
/// modification time.
type FileVersion = (SystemTime, u64);

fn file_version(path: &Path) -> Option<FileVersion> {
    let found = path.metadata().ok()?;
    Some((found.modified().ok()?, crate::platform::file_id(&found)))
}

// Only the check of the certificate depends on the CAs.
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
        self.initial
            .verifier
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        self.initial
            .verifier
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.initial.verifier.supported_verify_schemes()
    }
}
