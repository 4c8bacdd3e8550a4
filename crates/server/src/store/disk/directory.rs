//! Creates and exclusively locks the data directory, and checks that it is writable. The `identity`
//! module determines which node it belongs to.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{Access, access};

use super::durable_file;
use super::names::{
    DATABASE_NAME, RESET_IDENTITY_NAME, RESET_PENDING_NAME, SNAPSHOTS_NAME, SUPERBLOCK_NAME,
};
use crate::store::error::StoreError;

/// How long to wait for the lock. A process that is exiting or only inspecting the directory
/// releases it within this time. After it, the node refuses to start.
/// Test: `data_directory_lock_is_exclusive`.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const LOCK_RETRY: Duration = Duration::from_millis(10);

/// Creates the directory and its parents if needed, locks it, and checks that it is writable. The
/// lock is held until the returned file is dropped.
pub(crate) fn create_and_lock(path: &Path) -> Result<File, StoreError> {
    durable_file::create_directory(path).map_err(|error| creation_error(path, error))?;
    let directory = open(path)?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    while let Err(error) = directory.try_lock() {
        let failure = lock_error(path, error);
        if !matches!(failure, StoreError::Locked { .. }) || deadline <= Instant::now() {
            return Err(failure);
        }
        std::thread::sleep(LOCK_RETRY);
    }
    check_access(path)?;
    Ok(directory)
}

/// Fails if another process holds the directory's lock. Takes a shared lock only briefly, for less
/// time than a starting node waits for it.
pub(crate) fn check_unused(path: &Path) -> Result<(), StoreError> {
    open(path)?
        .try_lock_shared()
        .map_err(|error| lock_error(path, error))
}

/// Fails if the directory is a copy that was set aside, or its reset was interrupted.
pub(crate) fn check_not_set_aside(path: &Path) -> Result<(), StoreError> {
    if path.join(RESET_IDENTITY_NAME).exists() || path.join(RESET_PENDING_NAME).exists() {
        return Err(StoreError::SetAside { path: path.into() });
    }
    Ok(())
}

/// Returns false only if the file is known to be absent. [`Path::exists`] would also hide the files
/// behind a dangling symlink, or in a directory that this user cannot access.
pub(super) fn may_exist(path: &Path) -> bool {
    match fs::metadata(path).map_err(|error| error.kind()) {
        Err(io::ErrorKind::NotFound) => dangling_symlink(path).is_some(),
        Err(io::ErrorKind::NotADirectory) => false,
        Ok(_) | Err(_) => true,
    }
}

fn open(path: &Path) -> Result<File, StoreError> {
    File::open(path).map_err(StoreError::io("open the data directory", path))
}

fn lock_error(path: &Path, error: TryLockError) -> StoreError {
    match error {
        TryLockError::WouldBlock => StoreError::Locked {
            path: path.to_path_buf(),
        },
        TryLockError::Error(error) => StoreError::io("lock the data directory", path)(error),
    }
}

/// Explains a failure to create the directory. Checks whether the nearest existing ancestor is a
/// dangling symlink or not a directory.
fn creation_error(path: &Path, error: io::Error) -> StoreError {
    if let Some(dangling) = dangling_symlink(path) {
        return dangling;
    }
    match nearest_existing(path) {
        Some(at) if !at.is_dir() => StoreError::NotDirectory {
            path: at.to_path_buf(),
        },
        _ => StoreError::io("create the data directory", path)(error),
    }
}

/// Returns an error if the path or one of its ancestors is a dangling symlink.
pub(crate) fn dangling_symlink(path: &Path) -> Option<StoreError> {
    let link = nearest_existing(path).filter(|at| !at.exists())?;
    Some(StoreError::DanglingSymlink {
        path: link.to_path_buf(),
        target: fs::read_link(link).ok()?,
    })
}

/// Returns the path or its nearest ancestor that exists, even if only as a dangling symlink.
fn nearest_existing(path: &Path) -> Option<&Path> {
    path.ancestors().find(|at| fs::symlink_metadata(at).is_ok())
}

/// Checks write access to the store's files before anything is modified, so that the error names
/// the path.
fn check_access(path: &Path) -> Result<(), StoreError> {
    let database = path.join(DATABASE_NAME);
    let directories = [
        path.to_path_buf(),
        database.clone(),
        database.join("blobs"),
        path.join(SNAPSHOTS_NAME),
    ];
    let files = [
        path.join(SUPERBLOCK_NAME),
        database.join("db"),
        database.join("conf"),
    ];
    let to_write = Access::READ_OK | Access::WRITE_OK;
    let wanted = directories
        .iter()
        .map(|directory| (directory, to_write | Access::EXEC_OK))
        .chain(files.iter().map(|file| (file, to_write)));
    for (path, wanted) in wanted {
        match access(path, wanted).map_err(io::Error::from) {
            // The startup check reports missing files.
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(StoreError::io("write", path)(error));
            }
            _ => {}
        }
    }
    Ok(())
}
