//! Process inspection through `/proc`: resource usage and stopped threads.

use std::fs;
use std::io;
use std::path::Path;

/// A snapshot of a process's resource usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProcessUse {
    /// Current resident memory, in bytes.
    pub memory: u64,
    /// Peak resident memory, in bytes.
    pub memory_peak: u64,
    /// Bytes written to storage since the process started.
    pub written: u64,
}

impl ProcessUse {
    /// Reads the resource usage of the local process `pid`.
    ///
    /// # Errors
    /// Fails if the process does not exist or `/proc` lacks a field.
    pub fn of(pid: u32) -> io::Result<Self> {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let io = fs::read_to_string(format!("/proc/{pid}/io"))?;
        Ok(Self {
            memory: field(&status, "VmRSS:")? * 1024,
            memory_peak: field(&status, "VmHWM:")? * 1024,
            written: field(&io, "write_bytes:")?,
        })
    }
}

fn field(text: &str, name: &str) -> io::Result<u64> {
    let value = text.lines().find_map(|line| {
        let value = line.strip_prefix(name)?;
        value.split_whitespace().next()?.parse().ok()
    });
    value.ok_or_else(|| io::Error::other(format!("/proc does not report {name}")))
}

/// Returns the disk space, in bytes, allocated to the files under `directory`.
///
/// # Errors
/// Returns any I/O error, except that a file deleted during the scan counts as zero.
pub fn disk_use(directory: &Path) -> io::Result<u64> {
    use std::os::unix::fs::MetadataExt;
    const BLOCK_BYTES: u64 = 512;
    let mut open = vec![directory.to_owned()];
    let mut bytes = 0;
    while let Some(path) = open.pop() {
        let metadata = match fs::symlink_metadata(&path) {
            Ok(metadata) => metadata,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        bytes += metadata.blocks() * BLOCK_BYTES;
        if metadata.is_dir() {
            for entry in fs::read_dir(&path)? {
                open.push(entry?.path());
            }
        }
    }
    Ok(bytes)
}

/// Returns whether every thread of the process is stopped. SIGSTOP is asynchronous, so until then
/// the process may still respond.
pub(crate) fn is_frozen(pid: u32) -> io::Result<bool> {
    for task in fs::read_dir(format!("/proc/{pid}/task"))? {
        let stat = fs::read_to_string(task?.path().join("stat"))?;
        // The state follows the command name, which may contain any character.
        if !stat
            .rsplit_once(") ")
            .is_some_and(|(_, rest)| rest.starts_with('T'))
        {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_process_is_not_frozen() {
        assert!(!is_frozen(std::process::id()).unwrap());
        assert!(is_frozen(u32::MAX).is_err());
    }

    #[test]
    fn measures_memory_and_disk_usage() {
        let directory = tempfile::tempdir().unwrap();
        let before = disk_use(directory.path()).unwrap();
        let inner = directory.path().join("inner");
        fs::create_dir(&inner).unwrap();
        fs::write(inner.join("file"), vec![1; 100_000]).unwrap();

        let used = ProcessUse::of(std::process::id()).unwrap();

        assert!(
            1024 * 1024 < used.memory && used.memory <= used.memory_peak,
            "{used:?}"
        );
        assert!(before + 100_000 <= disk_use(directory.path()).unwrap());
    }

    #[test]
    fn missing_process_or_field_is_an_error() {
        assert!(ProcessUse::of(u32::MAX).is_err());
        let error = field("VmRSS: much\n", "VmRSS:").unwrap_err();
        assert_eq!(error.to_string(), "/proc does not report VmRSS:");
    }
}
