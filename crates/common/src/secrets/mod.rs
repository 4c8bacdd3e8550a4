//! Reads and writes secret files.
//!
//! A secret file must not be accessible to other users. On Windows this is neither checked nor
//! ensured. Nothing in this module prints a secret, not even in `Debug` output or errors.

mod paths;
mod redaction;
mod token;

pub use paths::{FileKind, printable_path};
pub use redaction::redact;
pub use token::{PREFIX as TOKEN_PREFIX, TokenSecret, TokenSecretError};

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};

use self::redaction::find_token;
use crate::{platform, random};

/// The maximum size of a secret file.
/// Test: `secret_over_size_limit_is_rejected`.
const SECRET_BYTES_MAX: u64 = 64 * 1024;

/// The fix for a secret file that other users can access. Mode 600 alone would lock a service out
/// of a file that root owns, such as a mounted secret.
pub const MODE_ADVICE: &str = "if this process's user owns it, run chmod 600 on it; if root owns \
    it, give it this process's group and run chmod 640 on it; rotate the secret if it may have \
    leaked";

/// Returns the contents of a secret file without a byte order mark or surrounding whitespace. Fails
/// if other users can access the file, or if it is larger than `SECRET_BYTES_MAX`.
pub(crate) fn read(path: &Path) -> Result<String, SecretError> {
    let unreadable = |source| SecretError::Unreadable {
        path: printable_path(path, FileKind::Secret),
        source,
    };
    let file = File::open(path).map_err(unreadable)?;
    // Check the open file rather than the path, so that the file cannot be swapped after the check.
    if let Some(mode) = platform::insecure_mode(&file.metadata().map_err(unreadable)?) {
        let path = path.to_path_buf();
        return Err(SecretError::Open { path, mode });
    }
    let mut bytes = Vec::new();
    let mut file = file.take(SECRET_BYTES_MAX + 1);
    file.read_to_end(&mut bytes).map_err(unreadable)?;
    if file.limit() == 0 {
        let reason = format!("the file exceeds the size limit of {SECRET_BYTES_MAX} bytes");
        return Err(unreadable(io::Error::new(ErrorKind::FileTooLarge, reason)));
    }
    let text = str::from_utf8(&bytes).map_err(|_invalid| {
        let reason = "the file is not UTF-8 text; save it as UTF-8";
        unreadable(io::Error::new(ErrorKind::InvalidData, reason))
    })?;
    Ok(text.trim_start_matches('\u{feff}').trim().to_owned())
}

/// Reads a secret file and parses it as a token.
///
/// # Errors
/// [`SecretError`] if the file is unreadable, is accessible to other users, or holds no token.
pub fn read_token(path: &Path) -> Result<TokenSecret, SecretError> {
    let text = read(path)?;
    text.parse().map_err(|source| SecretError::NoToken {
        path: path.to_path_buf(),
        source,
    })
}

/// Returns whether [`read_or_create_token`] creates the file. A user who passes a token instead of
/// a path expects that token to work, so a new file never has a token as its name.
#[must_use]
pub fn needs_new_token(path: &Path) -> bool {
    matches!(path.try_exists(), Ok(false)) && find_token(&path.to_string_lossy()).is_none()
}

/// Returns the token in a file. If the file does not exist, creates it with a new token and
/// owner-only permissions.
///
/// # Errors
/// As for [`read_token`], and [`SecretError::Unwritable`] if the file cannot be created.
pub fn read_or_create_token(path: &Path) -> Result<TokenSecret, SecretError> {
    if !needs_new_token(path) {
        return read_token(path);
    }
    let staged = StagedSecret::write(path, TokenSecret::generate().reveal());
    match staged.and_then(StagedSecret::install) {
        // If the file exists, another node has created it first.
        Err(SecretError::Unwritable { source, .. })
            if source.kind() != ErrorKind::AlreadyExists =>
        {
            let path = printable_path(path, FileKind::Secret);
            Err(SecretError::Unwritable { path, source })
        }
        _ => read_token(path),
    }
}

/// A secret written to an owner-only temporary file next to its destination. Dropping this value
/// removes the temporary file.
#[derive(Debug)]
pub struct StagedSecret {
    temp_path: PathBuf,
    path: PathBuf,
    is_kept: bool,
}

impl StagedSecret {
    /// Writes the secret to a temporary file and fsyncs it.
    ///
    /// # Errors
    /// [`SecretError::Unwritable`] if the file cannot be written.
    pub fn write(path: &Path, secret: &str) -> Result<Self, SecretError> {
        let mut name = path.file_name().unwrap_or_default().to_owned();
        name.push(format!(".{:016x}", u64::from_le_bytes(random::bytes())));
        let staged = Self {
            temp_path: path.with_file_name(name),
            path: path.to_path_buf(),
            is_kept: false,
        };
        let created = platform::new_private_file().open(&staged.temp_path);
        let written = created.and_then(|mut file| {
            file.write_all(format!("{secret}\n").as_bytes())?;
            file.sync_all()?;
            platform::sync_parent(&staged.temp_path)
        });
        written.map_err(|source| staged.unwritable(source))?;
        Ok(staged)
    }

    /// Installs the secret at its destination, without replacing an existing file.
    ///
    /// # Errors
    /// [`SecretError::Unwritable`] if the destination exists or cannot be created.
    pub fn install(self) -> Result<(), SecretError> {
        platform::rename_without_replacing(&self.temp_path, &self.path)
            .and_then(|()| platform::sync_parent(&self.path))
            .map_err(|source| self.unwritable(source))
    }

    /// Atomically replaces the destination, so that a reader sees either the old or the new secret.
    ///
    /// # Errors
    /// [`SecretError::Unwritable`] if the temporary file cannot be renamed. That file is kept then,
    /// because the secret may already be in force.
    pub fn replace(self) -> Result<(), SecretError> {
        if let Err(error) = fs::rename(&self.temp_path, &self.path) {
            let path = self.path.clone();
            let reason = format!("{error}; the new secret is in {}", self.keep().display());
            let source = io::Error::new(error.kind(), reason);
            return Err(SecretError::Unwritable { path, source });
        }
        platform::sync_parent(&self.path).map_err(|source| self.unwritable(source))
    }

    /// Keeps the temporary file and returns its path. The destination is unchanged.
    #[must_use]
    pub fn keep(mut self) -> PathBuf {
        self.is_kept = true;
        self.temp_path.clone()
    }

    fn unwritable(&self, source: io::Error) -> SecretError {
        SecretError::Unwritable {
            path: self.path.clone(),
            source,
        }
    }
}

impl Drop for StagedSecret {
    fn drop(&mut self) {
        if self.is_kept {
            return;
        }
        // Ignore errors: the file is gone after a rename, and a leftover file is still owner-only.
        drop(fs::remove_file(&self.temp_path));
    }
}

/// An error from reading or writing a secret file.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The file does not exist or cannot be read.
    #[error("cannot read the token file {}", path.display())]
    Unreadable {
        /// The path of the file, or a placeholder if the path may be the secret itself.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The file cannot be created or written.
    #[error("cannot write the secret file {}", path.display())]
    Unwritable {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The file is accessible to other users, so the secret may have leaked.
    #[error(
        "secret file {} is accessible to other users (mode {mode:o}); {MODE_ADVICE}",
        path.display()
    )]
    Open {
        /// The path of the file.
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// The file does not contain a valid token.
    #[error("{} does not contain a valid token", path.display())]
    NoToken {
        /// The path of the file.
        path: PathBuf,
        /// The parse error, which does not include the file's contents.
        source: TokenSecretError,
    },
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    use super::*;

    #[test]
    fn token_file_is_created_once_with_owner_only_mode() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("admin.token");

        let created = read_or_create_token(&path).unwrap();
        let another = StagedSecret::write(&path, "another").unwrap().install();
        let again = read_or_create_token(&path).unwrap();

        assert!(another.is_err(), "an existing file must not be overwritten");
        assert_eq!(created.reveal(), again.reveal());
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
        let nowhere = directory.path().join("none/admin.token");
        let error = read_or_create_token(&nowhere).unwrap_err();
        assert!(matches!(error, SecretError::Unwritable { .. }), "{error}");
    }

    #[test]
    fn secret_over_size_limit_is_rejected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "x".repeat(65_536)).unwrap();
        assert_eq!(read(file.path()).unwrap().len(), 65_536);

        fs::write(&file, "x".repeat(65_537)).unwrap();
        let error = read(file.path()).unwrap_err();
        assert_eq!(
            std::error::Error::source(&error).unwrap().to_string(),
            "the file exceeds the size limit of 65536 bytes"
        );
    }

    #[test]
    fn token_file_may_have_bom_crlf_and_blank_lines() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let token = TokenSecret::generate();
        fs::write(&file, format!("\u{feff}{}\r\n\r\n", token.reveal())).unwrap();

        assert_eq!(read_token(file.path()).unwrap().reveal(), token.reveal());
    }

    #[test]
    fn secret_accessible_to_others_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        fs::write(&path, " text\n").unwrap();
        let owner = fs::metadata(&path).unwrap().uid();

        for (mode, others) in [
            (0o600, false),
            (0o400, false),
            // Group read access is allowed only if root owns the file.
            (0o640, owner != 0),
            (0o660, true),
            (0o604, true),
            (0o644, true),
        ] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();

            let read = read(&path);

            if others {
                let shown = path.display();
                let expected = format!(
                    "secret file {shown} is accessible to other users (mode {mode:o}); {MODE_ADVICE}"
                );
                assert_eq!(read.unwrap_err().to_string(), expected);
            } else {
                assert_eq!(read.unwrap(), "text", "{mode:o}");
            }
        }
    }
}
