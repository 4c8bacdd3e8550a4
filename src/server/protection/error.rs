//! Why a file protects nobody.

use std::io;
use std::path::PathBuf;

use super::secret::{SECRET_BYTES_MIN, SECRETS_MAX};

/// Why a file protects nobody, with the way out.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SecurityError {
    /// It cannot be read.
    #[error("{} cannot be read: name a file that is there and that this node's user may read", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// Others have read it, for all that anybody knows.
    #[error("{} is secret, and others than its owner may read it (mode {mode:03o}): chmod 600 {}", path.display(), path.display())]
    UnsafePermissions {
        /// The file.
        path: PathBuf,
        /// Its permissions.
        mode: u32,
    },
    /// There is no certificate in it, or a damaged one.
    #[error("{} holds no certificate that can be used: name a file with BEGIN CERTIFICATE in it", path.display())]
    NoCertificate {
        /// The file.
        path: PathBuf,
    },
    /// There is no key in it, or of a kind that is not known.
    #[error("{} holds no private key that can be used: name a file with BEGIN PRIVATE KEY in it", path.display())]
    NoKey {
        /// The file.
        path: PathBuf,
    },
    /// They are of two pairs.
    #[error("{} is not the key of the certificate in {}: give the two that were made together", key.display(), certificate.display())]
    KeyMismatch {
        /// The key's file.
        key: PathBuf,
        /// The certificate's.
        certificate: PathBuf,
    },
    /// A secret that could be guessed, or none, or more than two.
    #[error(
        "{} holds no cluster secret: write one line of {SECRET_BYTES_MIN} random characters or more, and {SECRETS_MAX} of them \
         while one takes the other's place", path.display()
    )]
    NoClusterSecret {
        /// The file.
        path: PathBuf,
    },
}
