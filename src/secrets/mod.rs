//! Secrets: they come from files that nobody else reads, and are shown by nothing here, not even by `Debug`.

mod token;

#[cfg(feature = "server")]
pub(crate) use token::{PREFIX as TOKEN_PREFIX, hash_of};
pub use token::{TokenSecret, TokenSecretError};

#[cfg(feature = "server")]
use std::fs::OpenOptions;
use std::fs::{self, File};
#[cfg(feature = "server")]
use std::io::Write as _;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

/// The largest file that is read as a secret. Keys and chains of certificates are smaller.
const SECRET_BYTES_MAX: u64 = 64 * 1024;

/// What a secret's file holds, without the space around it.
///
/// # Errors
/// [`SecretError`] where it cannot be read, or others can read it too.
pub(crate) fn read(path: &Path) -> Result<String, SecretError> {
    let unreadable = |source| SecretError::Unreadable {
        path: path.to_path_buf(),
        source,
    };
    let file = File::open(path).map_err(unreadable)?;
    // Of the open file, which nobody can put another one in place of.
    if let Some(mode) = insecure_mode(&file.metadata().map_err(unreadable)?) {
        let path = path.to_path_buf();
        return Err(SecretError::Open { path, mode });
    }
    let mut text = String::new();
    let mut file = file.take(SECRET_BYTES_MAX);
    file.read_to_string(&mut text).map_err(unreadable)?;
    Ok(text.trim().to_owned())
}

/// The same of a token's file.
///
/// # Errors
/// [`SecretError`] as above, and where it holds no token.
pub(crate) fn read_token(path: &Path) -> Result<TokenSecret, SecretError> {
    let text = read(path)?;
    text.parse().map_err(|source| SecretError::NoToken {
        path: path.to_path_buf(),
        source,
    })
}

/// The token that the file holds. Where there is no file, one is made with a new token, which only its owner can read.
///
/// # Errors
/// [`SecretError`] where it can be neither read nor made.
#[cfg(feature = "server")]
pub(crate) fn read_or_create_token(path: &Path) -> Result<TokenSecret, SecretError> {
    match read_token(path) {
        Err(SecretError::Unreadable { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
        }
        read => return read,
    }
    match StagedSecret::write(path, TokenSecret::generate().reveal())?.install() {
        // Another node was quicker.
        Err(SecretError::Unwritable { source, .. })
            if source.kind() == io::ErrorKind::AlreadyExists => {}
        installed => installed?,
    }
    read_token(path)
}

/// A secret that is written beside its place, whole, for its owner alone. It goes again unless it is put there.
#[cfg(feature = "server")]
#[derive(Debug)]
pub(crate) struct StagedSecret {
    temp_path: PathBuf,
    path: PathBuf,
}

#[cfg(feature = "server")]
impl StagedSecret {
    /// Writes it.
    ///
    /// # Errors
    /// [`SecretError::Unwritable`].
    pub(crate) fn write(path: &Path, secret: &str) -> Result<Self, SecretError> {
        let mut name = path.file_name().unwrap_or_default().to_owned();
        name.push(format!(".{:016x}", rand::random::<u64>()));
        let staged = Self {
            temp_path: path.with_file_name(name),
            path: path.to_path_buf(),
        };
        let written = create_private(&staged.temp_path).and_then(|mut file| {
            file.write_all(format!("{secret}\n").as_bytes())?;
            file.sync_all()
        });
        written.map_err(|source| staged.unwritable(source))?;
        Ok(staged)
    }

    /// Puts it in its place, where nothing is yet.
    ///
    /// # Errors
    /// [`SecretError::Unwritable`], also where something is: that stays.
    pub(crate) fn install(self) -> Result<(), SecretError> {
        // A link, unlike a renamed file, replaces nothing.
        fs::hard_link(&self.temp_path, &self.path).map_err(|source| self.unwritable(source))
    }

    /// Puts it in its place, also where there is something: whoever reads it finds one or the other.
    ///
    /// # Errors
    /// [`SecretError::Unwritable`].
    #[cfg(feature = "cli")]
    pub(crate) fn replace(self) -> Result<(), SecretError> {
        fs::rename(&self.temp_path, &self.path).map_err(|source| self.unwritable(source))
    }

    fn unwritable(&self, source: io::Error) -> SecretError {
        SecretError::Unwritable {
            path: self.path.clone(),
            source,
        }
    }
}

#[cfg(feature = "server")]
impl Drop for StagedSecret {
    fn drop(&mut self) {
        // Where it was renamed there is none. Where it stays, it is as private.
        drop(fs::remove_file(&self.temp_path));
    }
}

/// A new file that only its owner can read.
#[cfg(feature = "server")]
fn create_private(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.open(path)
}

/// The mode of a secret's file that others can do something with; `None` where nobody but its owner can. A file of root's may be
/// read by its group: so a service is given what it cannot change.
#[cfg(unix)]
pub(crate) fn insecure_mode(metadata: &fs::Metadata) -> Option<u32> {
    use std::os::unix::fs::MetadataExt as _;

    let others = if metadata.uid() == 0 { 0o037 } else { 0o077 };
    (metadata.mode() & others != 0).then(|| metadata.mode() & 0o777)
}

#[cfg(not(unix))]
pub(crate) fn insecure_mode(_metadata: &fs::Metadata) -> Option<u32> {
    None
}

/// Why a secret's file is of no use.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// It is not there, or the system refuses it.
    #[error("{} cannot be read", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What the system says.
        source: io::Error,
    },
    /// It cannot be made.
    #[error("{} cannot be written", path.display())]
    Unwritable {
        /// The file.
        path: PathBuf,
        /// What the system says.
        source: io::Error,
    },
    /// Others may have read it.
    #[error(
        "{} is a secret that others can read (its mode is {mode:o}): chmod 600 it, and replace the secret if others may have seen it",
        path.display()
    )]
    Open {
        /// The file.
        path: PathBuf,
        /// Who can.
        mode: u32,
    },
    /// It holds something else.
    #[error("{} holds no token", path.display())]
    NoToken {
        /// The file.
        path: PathBuf,
        /// What is wrong, without the text itself.
        source: TokenSecretError,
    },
}

#[cfg(all(test, unix, feature = "server"))]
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

        assert!(another.is_err(), "nothing is written over");
        assert_eq!(created.reveal(), again.reveal());
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
        let nowhere = directory.path().join("none/admin.token");
        let error = read_or_create_token(&nowhere).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("{} cannot be written", nowhere.display())
        );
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
            // Root gives its group what it cannot change.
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
                    "{shown} is a secret that others can read (its mode is {mode:o}): chmod 600 it, and replace the secret if \
                     others may have seen it"
                );
                assert_eq!(read.unwrap_err().to_string(), expected);
            } else {
                assert_eq!(read.unwrap(), "text", "{mode:o}");
            }
        }
    }
}
