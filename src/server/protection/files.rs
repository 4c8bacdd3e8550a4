//! Files that protect a node, and those among them that nobody else may read.

use std::fs::File;
use std::io;
use std::path::Path;

use super::SecurityError;
use crate::{secrets, trust};

/// Reads a file that is no secret.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, SecurityError> {
    let read = File::open(path).and_then(trust::read_bounded);
    read.map_err(unreadable(path))
}

/// Reads a secret. One that others may read is none any more, and is refused.
pub(super) fn read_secret(path: &Path) -> Result<Vec<u8>, SecurityError> {
    let file = File::open(path).map_err(unreadable(path))?;
    // Of the very file that is read, and not of what has its name by then.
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
