//! Unpacks a tar archive in memory. An archive carries several files and their names through one
//! pipe, such as that of `ssh` or `kubectl exec`.

use std::io::{self, Read};
use std::path::PathBuf;

/// The size of a header, and of each of the two zero blocks that end an archive.
pub(super) const BLOCK_BYTES: u64 = 512;

/// Returns whether a file that starts with `head` is a tar archive.
pub(super) fn is_archive(head: &[u8]) -> bool {
    head.get(257..262) == Some(b"ustar")
}

/// Returns the name and content of each file. Fails if the archive is truncated or too large.
pub(super) fn unpack(input: impl Read, bytes_max: u64) -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut input = input.take(bytes_max);
    let files = read_files(&mut input);
    if input.limit() == 0 {
        let limit = bytes_max >> 20;
        return Err(io::Error::other(format!(
            "the archive exceeds the limit of {limit} MiB"
        )));
    }
    files
}

fn read_files(mut input: impl Read) -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut files = Vec::new();
    for entry in tar::Archive::new(&mut input).entries()? {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        let kind = entry.header().entry_type();
        // The tar of macOS stores extended attributes in files with this prefix.
        let name = path.file_name().unwrap_or_default();
        if kind.is_dir() || name.as_encoded_bytes().starts_with(b"._") {
            continue;
        }
        if !kind.is_file() {
            return Err(io::Error::other(format!(
                "{} is not a regular file; archive the file that it links to, and only once",
                path.display()
            )));
        }
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes)?;
        files.push((path, bytes));
    }
    // Without this check, an archive that is cut between two files would look complete.
    let mut rest = Vec::new();
    if input.read_to_end(&mut rest)? == 0 || rest.iter().any(|byte| *byte != 0) {
        return Err(io::Error::other(
            "the archive is truncated, or other data follows it",
        ));
    }
    Ok(files)
}
