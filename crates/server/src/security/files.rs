//! Reads certificate, key and secret files, with a size limit and a permission check for secrets.

use std::fs::File;
use std::io;
use std::path::Path;

use highwater_common::secrets::{FileKind, printable_path};
use highwater_common::{platform, trust};

use super::SecurityError;

/// Reads the certificate file that `flag` names.
pub(super) fn read(path: &Path, flag: &'static str) -> Result<Vec<u8>, SecurityError> {
    let read = File::open(path).and_then(trust::read_bounded);
    read.map_err(unreadable(path, FileKind::Certificate, flag))
}

/// Reads the secret file that `flag` names. Rejects it if other users can read it.
pub(super) fn read_secret(path: &Path, flag: &'static str) -> Result<Vec<u8>, SecurityError> {
    let unreadable = unreadable(path, FileKind::Secret, flag);
    let file = File::open(path).map_err(&unreadable)?;
    // Check the open file rather than the path, which may refer to another file by now.
    let metadata = file.metadata().map_err(&unreadable)?;
    if let Some(mode) = platform::insecure_mode(&metadata) {
        let path = path.to_owned();
        return Err(SecurityError::UnsafePermissions { path, mode });
    }
    trust::read_bounded(file).map_err(unreadable)
}

fn unreadable(
    path: &Path,
    kind: FileKind,
    flag: &'static str,
) -> impl Fn(io::Error) -> SecurityError {
    move |cause| {
        let path = printable_path(path, kind);
        match cause.kind() {
            io::ErrorKind::FileTooLarge => SecurityError::TooLarge { path },
            _ => SecurityError::Unreadable { path, flag, cause },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_over_size_limit_is_rejected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for read in [read, read_secret] {
            file.as_file().set_len(trust::FILE_BYTES_MAX).unwrap();
            read(file.path(), "--tls-key").unwrap();

            file.as_file().set_len(trust::FILE_BYTES_MAX + 1).unwrap();
            let error = read(file.path(), "--tls-key").unwrap_err().to_string();
            assert!(error.contains("size limit of 1048576 bytes"), "{error}");
        }
    }
}
