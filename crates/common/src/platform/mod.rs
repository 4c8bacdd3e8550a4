//! The calls that differ between operating systems.
//!
//! The client library builds for Unix and Windows, and uses only the items in this file. The server
//! and the command line build for Linux and macOS. They may use POSIX calls directly, and get the
//! rest from the `node` module.
//!
//! To make a file or directory durable, call [`File::sync_all`] or [`File::sync_data`]. On macOS
//! both issue `F_FULLFSYNC`, which flushes the drive's cache. rustix's `fsync` does not.

#[cfg(feature = "node")]
pub mod node;

use std::fs::{self, File, Metadata, OpenOptions};
use std::io;
#[cfg(unix)]
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
#[cfg(windows)]
use std::os::windows::fs::FileExt as _;
use std::path::Path;

/// Whether this is Linux. Fault injection needs its `/proc` and `LD_PRELOAD`.
pub const IS_LINUX: bool = cfg!(target_os = "linux");

/// Whether [`insecure_mode`] checks anything. Windows has access control lists instead of modes,
/// and Highwater does not read them.
pub const CHECKS_PERMISSIONS: bool = cfg!(unix);

/// Returns the file's mode if users other than the owner can access it. A file owned by root may be
/// group-readable, so that a service can read a secret that it cannot modify.
///
/// Without [`CHECKS_PERMISSIONS`], the result is always `None` and does not mean that the file is
/// private.
pub fn insecure_mode(metadata: &Metadata) -> Option<u32> {
    #[cfg(unix)]
    {
        let others = if metadata.uid() == 0 { 0o037 } else { 0o077 };
        (metadata.mode() & others != 0).then(|| metadata.mode() & 0o777)
    }
    #[cfg(windows)]
    {
        let _unchecked = metadata;
        None
    }
}

/// Returns options that create a new file for writing, with owner-only permissions. On Windows the
/// file inherits the access control list of its directory instead.
pub fn new_private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    options.mode(0o600);
    options
}

/// Renames a file without replacing an existing one.
///
/// A file system without hard links, such as a mounted bucket, cannot do that atomically. There the
/// call can replace a file that another process creates at the same instant.
///
/// # Errors
/// Returns [`io::ErrorKind::AlreadyExists`] if `to` exists, or the I/O error of the rename.
pub fn rename_without_replacing(from: &Path, to: &Path) -> io::Result<()> {
    // Unlike a rename, a hard link never replaces an existing file.
    let Err(error) = fs::hard_link(from, to) else {
        // The file has its new name, so a leftover old name is no failure.
        drop(fs::remove_file(from));
        return Ok(());
    };
    if error.kind() == io::ErrorKind::AlreadyExists {
        return Err(error);
    }
    // File systems report a lack of hard links with various errors. Any other fault also makes the
    // next calls fail.
    match fs::symlink_metadata(to) {
        Ok(_) => Err(io::ErrorKind::AlreadyExists.into()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => fs::rename(from, to),
        Err(error) => Err(error),
    }
}

/// Makes the name of a new or renamed file or directory durable, by an fsync of its parent.
///
/// It succeeds without an fsync if none is possible: on Windows, in a directory that the user can
/// write but not read, and on a file system that does not support it for directories.
///
/// # Errors
/// Returns any other I/O error.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    if cfg!(windows) {
        return Ok(());
    }
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    match File::open(parent).and_then(|directory| directory.sync_all()) {
        Err(error) if matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported) => {
            Ok(())
        }
        synced => synced,
    }
}

/// Returns a number that changes when the file is replaced: its inode. Stable Rust has no
/// equivalent on Windows, so there the file's size is an approximation.
pub(crate) fn file_id(metadata: &Metadata) -> u64 {
    #[cfg(unix)]
    {
        metadata.ino()
    }
    #[cfg(windows)]
    {
        metadata.len()
    }
}

/// Reads from `offset` and returns the number of bytes read. On Windows this also moves the file's
/// cursor.
///
/// # Errors
/// Returns the I/O error of the read.
pub fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    #[cfg(unix)]
    {
        file.read_at(buffer, offset)
    }
    #[cfg(windows)]
    {
        file.seek_read(buffer, offset)
    }
}
