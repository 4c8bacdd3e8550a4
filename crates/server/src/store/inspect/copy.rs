//! The temporary copy in which a stopped node's database is opened, because sled writes when it
//! opens.
//!
//! Invariant: a failure of the temporary directory is never reported as a fault of the data. A
//! restore continues without corrupt data, so it would repeat the ids that only this node has
//! recorded (uniqueness, I1).

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::InspectError;
use super::loss::is_wrong_file_type;
use crate::store::disk::names::DATABASE_NAME;
use crate::store::disk::permissions;
use crate::store::error::StoreError;
use crate::store::recovery::Paths;

/// The size of each read from the original.
const PIECE_BYTES: usize = 1024 * 1024;

/// A temporary copy of a database. Dropping it deletes the copy.
pub(in crate::store) struct DatabaseCopy {
    /// The store's paths, with the copy in place of the database.
    pub(in crate::store) paths: Paths,
    original: PathBuf,
    /// The copied files. They stay open, so that an fsync reports each delayed write error.
    files: Vec<File>,
    _directory: TempDir,
}

impl DatabaseCopy {
    /// Copies the database of a data directory.
    pub(in crate::store) fn create(data_dir: &Path) -> Result<Self, InspectError> {
        let original = data_dir.join(DATABASE_NAME);
        let directory =
            TempDir::with_prefix("highwater-inspect-").map_err(copy_error(&original))?;
        let database = directory.path().join(DATABASE_NAME);
        let files = copy_tree(&original, &database)?;
        Ok(Self {
            paths: Paths {
                database,
                ..Paths::of(data_dir)
            },
            original,
            files,
            _directory: directory,
        })
    }

    /// Attributes an error of the store to the copy or to the data. Returns
    /// [`InspectError::Store`], with the original's paths, only if the copy is not at fault.
    pub(in crate::store) fn attribute(&self, error: StoreError) -> InspectError {
        match error {
            // The copy has its file types from the original.
            StoreError::Io { path, cause, .. }
                if path.starts_with(&self.paths.database) && !is_wrong_file_type(&cause) =>
            {
                copy_error(&self.original)(cause)
            }
            // sled hangs after a failed write as it does on some corrupt files.
            StoreError::DatabaseTimeout { limit, .. } => InspectError::CopyTimeout {
                path: self.original.clone(),
                limit,
            },
            // A delayed write error can make sled panic or lose data, which resembles corruption.
            _ => match self.files.iter().try_for_each(File::sync_all) {
                Ok(()) => (error.with_original_path(&self.paths.database, &self.original)).into(),
                Err(cause) => copy_error(&self.original)(cause),
            },
        }
    }
}

fn copy_error(path: &Path) -> impl FnOnce(io::Error) -> InspectError {
    let path = path.to_path_buf();
    move |source| InspectError::Copy { path, source }
}

/// Recursively copies files and directories, and returns the new files. Other file types are not
/// part of a database and are skipped.
fn copy_tree(from: &Path, to: &Path) -> Result<Vec<File>, InspectError> {
    let mut files = Vec::new();
    let entries = match fs::read_dir(from) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(files),
        Err(error) => return Err(StoreError::io("read", from)(error).into()),
    };
    fs::create_dir(to).map_err(copy_error(from))?;
    for entry in entries {
        let entry = entry.map_err(StoreError::io("read", from))?;
        let path = entry.path();
        let copy = to.join(entry.file_name());
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            files.extend(copy_tree(&path, &copy)?);
            continue;
        }
        match fs::metadata(&path) {
            Ok(found) if found.is_file() => files.push(copy_file(&path, &copy)?),
            // Without the file, the copy would look like a corrupt database.
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(StoreError::io("read", &path)(error).into());
            }
            _ => {}
        }
    }
    Ok(files)
}

/// Copies a file, and returns the new one. `io::copy` would not report which of the two has failed.
fn copy_file(from: &Path, to: &Path) -> Result<File, InspectError> {
    let source = File::open(from).map_err(StoreError::io("read", from))?;
    let mut source = BufReader::with_capacity(PIECE_BYTES, source);
    let mut copy = permissions::create_file(to).map_err(copy_error(from))?;
    // sled needs locks, and reports a file system without them like a corrupt file.
    (copy.lock().and_then(|()| copy.unlock())).map_err(copy_error(from))?;
    loop {
        let piece = source.fill_buf().map_err(StoreError::io("read", from))?;
        if piece.is_empty() {
            return Ok(copy);
        }
        copy.write_all(piece).map_err(copy_error(from))?;
        let bytes = piece.len();
        source.consume(bytes);
    }
}
