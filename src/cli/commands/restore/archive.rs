//! Unpacks a tar archive in memory. An archive carries several files and their names through one
//! pipe, such as that of `ssh` or `kubectl exec`.

use std::cell::Cell;
use std::io::{self, Read};
use std::path::PathBuf;

use super::floor_files::{GrantLog, is_grant_log, read_head};

/// The content of a file in an archive.
pub(super) enum Content {
    Bytes(Vec<u8>),
    /// A grant log is summarized as it is read, because the logs of a cluster may not fit in memory.
    GrantLog(GrantLog),
}

/// A reader that ends when `bytes_left` reaches 0. Unlike that of [`io::Take`], its limit can rise
/// while an archive borrows it.
struct Limited<'a, R> {
    input: R,
    bytes_left: &'a Cell<u64>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut input = self.input.by_ref().take(self.bytes_left.get());
        let count = input.read(buffer)?;
        self.bytes_left.set(input.limit());
        Ok(count)
    }
}

/// Returns whether a file that starts with `head` is a tar archive.
pub(super) fn is_archive(head: &[u8]) -> bool {
    head.get(257..262) == Some(b"ustar")
}

/// Returns the name and content of each file. Fails if the archive is truncated, or if it has
/// more than `bytes_max` without its grant logs.
pub(super) fn unpack(input: impl Read, bytes_max: u64) -> io::Result<Vec<(PathBuf, Content)>> {
    let bytes_left = &Cell::new(bytes_max);
    let files = read_files(Limited { input, bytes_left });
    if bytes_left.get() == 0 {
        let limit = bytes_max >> 20;
        return Err(io::Error::other(format!(
            "the archive exceeds the limit of {limit} MiB"
        )));
    }
    files
}

fn read_files(mut input: Limited<'_, impl Read>) -> io::Result<Vec<(PathBuf, Content)>> {
    let bytes_left = input.bytes_left;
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
        let mut bytes = read_head(&mut entry)?;
        let content = if is_grant_log(&bytes) {
            bytes_left.set(bytes_left.get().saturating_add(entry.size()));
            Content::GrantLog(GrantLog::read(bytes.as_slice().chain(entry))?)
        } else {
            entry.read_to_end(&mut bytes)?;
            Content::Bytes(bytes)
        };
        files.push((path, content));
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

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 1 << 20;

    /// Returns an archive with a file for each line, which is repeated until it exceeds the limit.
    fn oversized(lines: &[&str]) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        for line in lines {
            let text = line.repeat(40_000);
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            archive
                .append_data(&mut header, "file", text.as_bytes())
                .unwrap();
        }
        archive.into_inner().unwrap()
    }

    #[test]
    fn only_grant_logs_are_exempt_from_the_size_limit() {
        let grant = "{\"at\":\"t\",\"sequence\":\"p\",\"last\":9}\n";
        let floor = "a-sequence-with-a-long-name,5000\n";

        let logs = unpack(oversized(&[grant, grant]).as_slice(), LIMIT);
        let with_list = unpack(oversized(&[grant, floor]).as_slice(), LIMIT);

        assert_eq!(logs.unwrap().len(), 2);
        let error = with_list.err().unwrap().to_string();
        assert_eq!(error, "the archive exceeds the limit of 1 MiB");
    }
}
