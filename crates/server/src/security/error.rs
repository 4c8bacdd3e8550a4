//! Errors in certificate, key and secret files.

use std::io;
use std::path::PathBuf;

use super::secret::{SECRET_BYTES_MIN, SECRETS_MAX};

/// The reason why a certificate, key or secret file is unusable. Each message says how to fix it.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// The file cannot be read.
    #[error("{} cannot be read: name a file that is there and that this node's user may read", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    /// Users other than its owner can read a secret file, so the secret may have leaked.
    #[error("{} is secret, and others than its owner may read it (mode {mode:03o}): chmod 600 {}", path.display(), path.display())]
    UnsafePermissions {
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// The file contains no certificate, or a corrupt one.
    #[error("{} holds no certificate that can be used: name a file with BEGIN CERTIFICATE in it", path.display())]
    NoCertificate { path: PathBuf },
    /// The file contains no private key, or one of an unsupported type.
    #[error("{} holds no private key that can be used: name a file with BEGIN PRIVATE KEY in it", path.display())]
    NoKey { path: PathBuf },
    /// The key does not match the certificate.
    #[error("{} is not the key of the certificate in {}: give the two that were made together", key.display(), certificate.display())]
    KeyMismatch { key: PathBuf, certificate: PathBuf },
    /// The file contains no secret, more than two, or one that is too short.
    #[error(
        "{} holds no cluster secret: write one line of {SECRET_BYTES_MIN} random characters or more, and {SECRETS_MAX} of them \
         while one takes the other's place", path.display()
    )]
    NoClusterSecret { path: PathBuf },
}
