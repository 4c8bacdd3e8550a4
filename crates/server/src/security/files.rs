//! Reads certificate, key and secret files, with a size limit and a permission check for secrets.

use std::fs::File;
use std::io;
use std::path::Path;

use highwater_common::{secrets, trust};

use super::SecurityError;

/// Reads a file that is not secret.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, SecurityError> {
    let read = File::open(path).and_then(trust::read_bounded);
    read.map_err(unreadable(path))
}

/// Reads a secret file. Rejects it if other users can read it.
pub(super) fn read_secret(path: &Path) -> Result<Vec<u8>, SecurityError> {
    let file = File::open(path).map_err(unreadable(path))?;
    // Check the open file rather than the path, which may refer to another file by now.
    let metadata = file.metadata().map_err(unreadable(path))?;
    if let Some(mode) = secrets::insecure_mode(&metadata) {
        let path = path.to_owned();
        return Err(SecurityError::UnsafePermissions { path, mode });
    }
    trust::read_bounded(file).map_err(unreadable(path))
}

fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> SecurityError + use<'_> {
    |source| SecurityError::Unreadable {
        path: path.to_owned(),
        source,
    }
}
