//! Detects a file system that has no free inodes. Its errors look like those of a full disk, but
//! existing files can still grow, so a running node keeps appending to its log.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use highwater_common::platform::node::available_inodes;

use super::names::INODE_PROBE_NAME;
use super::permissions::create_file;
use crate::host;

/// The problem, for messages.
pub(crate) const EXHAUSTED: &str = "the file system of the data directory has no free inodes";

/// Returns whether a lack of inodes prevents new files in `directory`. Blocks on the disk.
pub(crate) fn are_exhausted(directory: &Path) -> bool {
    let available = File::open(directory).and_then(|directory| available_inodes(&directory));
    if !matches!(available, Ok(Some(0))) {
        return false;
    }
    // Some network file systems always report 0, so only a failed attempt is proof.
    let probe = directory.join(INODE_PROBE_NAME);
    let created = create_file(&probe).and_then(|_| fs::remove_file(&probe));
    created.is_err_and(|error| error.kind() == io::ErrorKind::StorageFull)
}

/// Runs [`are_exhausted`] on a blocking thread.
pub(crate) async fn check_exhausted(directory: &Path) -> bool {
    let directory = directory.to_owned();
    let checked = host::blocking(move || are_exhausted(&directory));
    // After a panic the process exits.
    checked.await.unwrap_or(false)
}
