//! Builds a tar archive in the POSIX ustar format.

use std::io;
use std::time::SystemTime;

use tar::{Builder, EntryType, Header};

/// A file of an archive.
pub(super) struct File<'a> {
    pub(super) path: String,
    pub(super) mode: u32,
    pub(super) content: &'a [u8],
}

/// Returns an archive whose first entry is `directory`, followed by the files. Root owns every entry.
pub(super) fn build(directory: &str, files: &[File<'_>]) -> io::Result<Vec<u8>> {
    let modified = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let mut archive = Builder::new(Vec::new());
    let mut append = |kind, path: &str, mode, content: &[u8]| {
        let mut header = Header::new_ustar();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(content.len() as u64);
        header.set_mtime(modified.as_secs());
        archive.append_data(&mut header, path, content)
    };
    append(EntryType::Directory, &format!("{directory}/"), 0o755, &[])?;
    for file in files {
        append(EntryType::Regular, &file.path, file.mode, file.content)?;
    }
    archive.into_inner()
}
