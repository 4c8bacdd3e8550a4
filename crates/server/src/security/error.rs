//! Errors in certificate, key and secret files.

use std::io;
use std::path::PathBuf;

use highwater_common::secrets::MODE_ADVICE;
use highwater_common::trust::FILE_BYTES_MAX;

use super::secret::{SECRET_BYTES_MIN, SECRETS_MAX};
use crate::host::advice_for;

/// The reason why a certificate, key or secret file is unusable. Each message says how to fix it.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// The file cannot be read.
    #[error("cannot read {} (set by {flag}): {cause}; {}", path.display(), advice_for(cause))]
    Unreadable {
        path: PathBuf,
        flag: &'static str,
        cause: io::Error,
    },
    /// The file is too large to be a certificate, key or secret file.
    #[error(
        "{} exceeds the size limit of {FILE_BYTES_MAX} bytes; check that it is the intended \
         certificate, key or secret file",
        path.display()
    )]
    TooLarge { path: PathBuf },
    /// Users other than its owner can read a secret file, so the secret may have leaked.
    #[error(
        "secret file {} is accessible to other users (mode {mode:03o}); {MODE_ADVICE}",
        path.display()
    )]
    UnsafePermissions {
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// The file contains no certificate, or a corrupt one.
    #[error("{} contains no valid certificate; use a PEM file with a BEGIN CERTIFICATE block", path.display())]
    NoCertificate { path: PathBuf },
    /// The file contains no private key, or one of an unsupported type.
    #[error(
        "{} contains no supported private key; use an unencrypted PEM file with a BEGIN PRIVATE \
         KEY block", path.display()
    )]
    NoKey { path: PathBuf },
    /// The key does not match the certificate.
    #[error(
        "private key {} does not match certificate {}; use the key that the certificate was \
         issued for", key.display(), certificate.display()
    )]
    KeyMismatch { key: PathBuf, certificate: PathBuf },
    /// The file contains no secret, more than two, or one that is too short.
    #[error(
        "{} is not a valid cluster secret file; it must contain 1 line of at least \
         {SECRET_BYTES_MIN} random characters, or {SECRETS_MAX} such lines during a rotation", path.display()
    )]
    NoClusterSecret { path: PathBuf },
}
