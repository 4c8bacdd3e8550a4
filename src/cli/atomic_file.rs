//! Creates or replaces a file through a temporary one, so that its name never has partial content.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use highwater_common::platform::{rename_without_replacing, sync_parent};
use tempfile::NamedTempFile;

use super::error::CliError;

/// The action to take if the final name is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IfExists {
    Replace,
    Fail,
}

/// A file that does not have its final name yet. It is deleted if it is dropped.
pub(super) struct Draft<'a> {
    path: &'a Path,
    pub(super) temporary: NamedTempFile,
}

impl<'a> Draft<'a> {
    /// Creates the draft of `path`, with a name that starts with `prefix`. `dir` must be on the
    /// file system of `path`, so that the rename is atomic.
    pub(super) fn create(dir: &Path, path: &'a Path, prefix: &str) -> Result<Self, CliError> {
        let temporary = tempfile::Builder::new().prefix(prefix).tempfile_in(dir);
        let temporary = temporary.map_err(write_error(path))?;
        Ok(Self { path, temporary })
    }

    /// Fsyncs the content. The caller must do this before `rename`.
    pub(super) fn sync(&self) -> Result<(), CliError> {
        let file = self.temporary.as_file();
        file.sync_all().map_err(write_error(self.path))
    }

    /// Gives the file its final name, and makes that name durable.
    pub(super) fn rename(self, if_exists: IfExists) -> Result<(), CliError> {
        let path = self.path;
        let renamed = match if_exists {
            IfExists::Replace => self.temporary.persist(path).map(drop).map_err(Into::into),
            IfExists::Fail => rename_without_replacing(self.temporary.path(), path),
        };
        match renamed {
            Ok(()) => sync_parent(path).map_err(write_error(path)),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                Err(CliError::Exists { path: path.into() })
            }
            Err(error) => Err(write_error(path)(error)),
        }
    }
}

/// Creates or replaces the file `path` in `dir`, and creates `dir` if it is missing.
pub(super) fn write(dir: &Path, path: &Path, mode: u32, content: &[u8]) -> Result<(), CliError> {
    let failed = write_error(path);
    create_directories(dir).map_err(failed)?;
    let mut draft = Draft::create(dir, path, ".tmp")?;
    draft.temporary.write_all(content).map_err(failed)?;
    let file = draft.temporary.as_file();
    file.set_permissions(Permissions::from_mode(mode))
        .map_err(failed)?;
    draft.sync()?;
    draft.rename(IfExists::Replace)
}

/// Durably creates a directory and its parents, if they are missing.
pub(super) fn create_directories(dir: &Path) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let missing: Vec<&Path> = dir.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(dir)?;
    missing.into_iter().try_for_each(sync_parent)
}

/// Returns a function that describes a failure to write `path`.
pub(super) fn write_error(path: &Path) -> impl Fn(io::Error) -> CliError + Copy {
    move |source| CliError::Write {
        path: path.to_owned(),
        source,
    }
}
