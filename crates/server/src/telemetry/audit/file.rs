//! An append-only log file with size-based rotation.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::syncer::Syncer;
use crate::telemetry::stall::Activity;

/// Default maximum size of one file.
/// Test: `full_file_is_rotated_and_old_files_are_limited`.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Number of rotated files to keep. `FILE.1` is the newest.
/// Test: `full_file_is_rotated_and_old_files_are_limited`.
const OLD_FILES_MAX: u32 = 8;
/// Read and write access for the owner only.
const FILE_MODE: u32 = 0o600;

/// The current file of a rotating log.
#[derive(Debug)]
pub(super) struct RotatingFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    bytes_max: u64,
    /// Whether the file may end in a partial line.
    may_have_partial_line: bool,
    /// Started by the first `sync_in_background`.
    syncer: Option<Syncer>,
    /// The fsyncs of `syncer`, and of its predecessors.
    pub(super) background_syncs: Arc<Activity>,
}

impl RotatingFile {
    /// Opens the file for appending, creating it if necessary.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Self::open_with_limit(path, FILE_BYTES_MAX)
    }

    /// Opens the file for appending, and rotates it at `bytes_max`.
    pub(super) fn open_with_limit(path: &Path, bytes_max: u64) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.read(true).append(true).create(true).mode(FILE_MODE);
        Ok(Self {
            path: path.to_path_buf(),
            file: options.open(path)?,
            bytes: 0,
            bytes_max,
            may_have_partial_line: true,
            syncer: None,
            background_syncs: Arc::default(),
        })
    }

    /// Opens the path again, so that lines go to a new file after another program has renamed the
    /// current one. On error, the current file stays in use.
    pub(super) fn reopen(&mut self) -> io::Result<()> {
        *self = Self {
            background_syncs: Arc::clone(&self.background_syncs),
            ..Self::open_with_limit(&self.path, self.bytes_max)?
        };
        Ok(())
    }

    /// Appends complete lines without an fsync, rotating the file first if they do not fit.
    pub(super) fn append(&mut self, text: &[u8]) -> io::Result<()> {
        if self.may_have_partial_line {
            self.bytes = terminate_last_line(&mut self.file)?;
            self.may_have_partial_line = false;
        }
        let length = text.len() as u64;
        if self.bytes_max < self.bytes + length {
            // Another program may have truncated the file, as logrotate's `copytruncate` does.
            self.bytes = self.file.metadata()?.len();
        }
        if self.bytes > 0 && self.bytes_max < self.bytes + length {
            self.rotate()?;
        }
        self.may_have_partial_line = true;
        self.file.write_all(text)?;
        self.may_have_partial_line = false;
        self.bytes += length;
        Ok(())
    }

    /// Makes the appended lines durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        sync_data(&self.file)
    }

    /// Has another thread make the appended lines durable. If that thread has failed, this call does
    /// so itself, so that the caller learns of further errors.
    pub(super) fn sync_in_background(&mut self) -> io::Result<()> {
        if self.syncer.is_none() {
            let file = self.file.try_clone();
            let syncs = Arc::clone(&self.background_syncs);
            let start = |file| Syncer::start(move || syncs.track(|| sync_data(&file)));
            self.syncer = file.and_then(start).ok();
        }
        if self.syncer.as_ref().is_some_and(Syncer::request) {
            return Ok(());
        }
        self.sync()
    }

    fn rotate(&mut self) -> io::Result<()> {
        // Another program may have renamed the file already.
        if self.path.try_exists()? {
            for number in (1..OLD_FILES_MAX).rev() {
                match fs::rename(self.rotated_path(number), self.rotated_path(number + 1)) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => {}
                }
            }
            fs::rename(&self.path, self.rotated_path(1))?;
        }
        self.reopen()
    }

    fn rotated_path(&self, number: u32) -> PathBuf {
        rotated_path(&self.path, number)
    }
}

/// Makes the file durable. A pipe or a device, such as `/dev/stdout`, has no fsync and needs none.
fn sync_data(file: &File) -> io::Result<()> {
    match file.sync_data() {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

/// Returns the path of a rotated file. Number 1 is the newest.
pub(super) fn rotated_path(path: &Path, number: u32) -> PathBuf {
    path.with_added_extension(number.to_string())
}

/// Terminates a partial last line, which a killed process or a full disk may have left. Returns the
/// resulting file size.
fn terminate_last_line(file: &mut File) -> io::Result<u64> {
    if file.metadata()?.len() == 0 {
        return Ok(0);
    }
    let mut last = [0];
    file.seek(SeekFrom::End(-1))?;
    file.read_exact(&mut last)?;
    if last != *b"\n" {
        file.write_all(b"\n")?;
    }
    Ok(file.metadata()?.len())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn full_file_is_rotated_and_old_files_are_limited() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let mut file = RotatingFile::open_with_limit(&path, 8).unwrap();

        for number in 10..10 + 2 * (OLD_FILES_MAX + 4) {
            file.append(format!("{number}\n").as_bytes()).unwrap();
        }

        let names = fs::read_dir(directory.path()).unwrap();
        let names = names.map(|entry| entry.unwrap().path());
        let read = |path: PathBuf| fs::read_to_string(path).unwrap();
        assert_eq!(names.count(), 1 + OLD_FILES_MAX as usize);
        assert_eq!(read(path), "32\n33\n");
        assert_eq!(read(file.rotated_path(1)), "30\n31\n");
        assert_eq!(read(file.rotated_path(OLD_FILES_MAX)), "16\n17\n");
    }

    #[test]
    fn device_without_fsync_is_no_failure() {
        let mut file = RotatingFile::open(Path::new("/dev/null")).unwrap();

        file.append(b"line\n").unwrap();

        file.sync().unwrap();
    }

    #[test]
    fn file_is_owner_only_and_partial_line_is_terminated() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let mut file = RotatingFile::open(&path).unwrap();
        file.append(b"whole\n").unwrap();
        file.file.write_all(b"cut o").unwrap();

        let mut file = RotatingFile::open(&path).unwrap();
        file.append(b"next\n").unwrap();

        assert_eq!(fs::read_to_string(&path).unwrap(), "whole\ncut o\nnext\n");
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
