//! Keeps other users out of a node's files, which contain sequence names and token hashes.
//!
//! The data directory itself may be open to them, as a mount point often is. It may also hold the
//! operator's own files. The node changes the mode of neither.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, lchown};
use std::path::Path;

use rustix::process::geteuid;

use super::names;

const FILE_MODE: u32 = 0o600;
pub(super) const DIRECTORY_MODE: u32 = 0o700;
/// The permissions of the group and of other users.
const NOT_OWNER_BITS: u32 = 0o077;

/// Creates or truncates a file. Only the owner can access a new file.
pub(crate) fn create_file(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create(true).truncate(true);
    options.mode(FILE_MODE).open(path)
}

/// Transfers a file that root has created to the owner of its directory, whose node could not read
/// it otherwise. Does nothing for other users, who cannot transfer a file.
pub(crate) fn give_to_directory_owner(directory: &Path, name: &str) -> io::Result<()> {
    let found = fs::metadata(directory)?;
    if !geteuid().is_root() || found.uid() == geteuid().as_raw() {
        return Ok(());
    }
    lchown(directory.join(name), Some(found.uid()), Some(found.gid()))
}

/// Restricts the node's existing files in a data directory to their owner. An earlier release or a
/// copy may have left them readable.
pub(crate) fn restrict_data_directory(directory: &Path) {
    for name in names::ENTRIES {
        restrict(&directory.join(name));
        // A crash can leave the temporary file of a replacement, and the next one reuses it.
        restrict(&directory.join(format!("{name}.new")));
    }
}

/// Restricts a file, or a directory with all its contents, to its owner.
///
/// A failure is only logged, because a node must also run on a file system without modes, and on
/// files that it can write only through its group.
pub(crate) fn restrict(path: &Path) {
    match try_restrict(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => tracing::warn!(
            path = %path.display(),
            %error,
            hint = "make the node's user the owner of its files, or restrict them in the mount options",
            "cannot make the node's files private"
        ),
        _ => {}
    }
}

fn try_restrict(path: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    // The target of a link is not in the data directory.
    if found.is_symlink() {
        return Ok(());
    }
    if found.permissions().mode() & NOT_OWNER_BITS != 0 {
        let mode = if found.is_dir() {
            DIRECTORY_MODE
        } else {
            FILE_MODE
        };
        fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    if found.is_dir() {
        for entry in fs::read_dir(path)? {
            restrict(&entry?.path());
        }
    }
    Ok(())
}
