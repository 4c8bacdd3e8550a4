//! The calls of a node that differ between Linux and macOS.

use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::IS_LINUX;

/// The value of `OPEN_MAX` on macOS.
const MACOS_OPEN_FILES: u64 = 10_240;

/// Advises Linux to write back a range of the file and drop it from the page cache. A `length` of
/// `None` extends to the end of the file. Does nothing on macOS, which has no such call.
///
/// # Errors
/// Returns the error of the system call.
pub fn evict_from_cache(file: &File, offset: u64, length: Option<NonZeroU64>) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        Ok(rustix::fs::fadvise(
            file,
            offset,
            length,
            rustix::fs::Advice::DontNeed,
        )?)
    }
    #[cfg(not(target_os = "linux"))]
    {
        let _unused = (file, offset, length);
        Ok(())
    }
}

/// Extends an empty file to `bytes` and allocates its disk space.
///
/// # Errors
/// Returns [`io::ErrorKind::Unsupported`] if the file system cannot allocate without writing, and
/// otherwise the error of the system call.
pub fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    // The first two are the same number on Linux, but not on macOS.
    const UNSUPPORTED: [Errno; 3] = [Errno::OPNOTSUPP, Errno::NOTSUP, Errno::NOSYS];
    // On macOS, rustix implements this with `F_PREALLOCATE`.
    match fallocate(file, FallocateFlags::empty(), 0, bytes) {
        Err(errno) if UNSUPPORTED.contains(&errno) => Err(io::ErrorKind::Unsupported.into()),
        allocated => Ok(allocated?),
    }
}

/// Returns the number of bytes available to this process in the file system that holds `file`.
///
/// # Errors
/// Returns the error of the system call.
pub fn available_bytes(file: &File) -> io::Result<u64> {
    #[cfg(target_os = "macos")]
    {
        // The block counts of `statvfs` have only 32 bits on macOS.
        let found = rustix::fs::fstatfs(file)?;
        Ok(found.f_bavail.saturating_mul(found.f_bsize.into()))
    }
    #[cfg(not(target_os = "macos"))]
    {
        let found = rustix::fs::fstatvfs(file)?;
        Ok(found.f_bavail.saturating_mul(found.f_frsize))
    }
}

/// Returns the number of inodes available to this process in the file system that holds `file`, or
/// `None` if it has no fixed number, like btrfs.
///
/// # Errors
/// Returns the error of the system call.
pub fn available_inodes(file: &File) -> io::Result<Option<u64>> {
    let found = rustix::fs::fstatvfs(file)?;
    Ok((found.f_files > 0).then_some(found.f_favail))
}

/// Adds `niceness` to the nice value of the calling thread, if possible. Does nothing on macOS,
/// where the value belongs to the whole process.
pub fn lower_thread_priority(niceness: i32) {
    if IS_LINUX {
        // If the call fails, the thread just runs at normal priority.
        rustix::process::nice(niceness).ok();
    }
}

/// Returns the soft limit on open files, or `None` if there is none.
pub fn open_files_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises the soft limit on open files to the hard limit, or on macOS to at most 10,240. Never
/// lowers it.
///
/// # Errors
/// Returns the error of the system call.
pub fn raise_open_files_limit() -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    // The hard limit on macOS is usually unlimited, but the kernel does not grant that many files.
    let current = if IS_LINUX {
        limit.maximum
    } else {
        soft_limit_up_to(limit, MACOS_OPEN_FILES)
    };
    Ok(setrlimit(Resource::Nofile, Rlimit { current, ..limit })?)
}

/// Returns the soft limit, raised toward `wanted` as far as the hard limit allows. `None` means
/// unlimited.
fn soft_limit_up_to(limit: Rlimit, wanted: u64) -> Option<u64> {
    let allowed = limit.maximum.map_or(wanted, |hard| hard.min(wanted));
    limit.current.map(|soft| soft.max(allowed))
}

/// Returns the text of `/proc/self/status`, which macOS does not have.
pub fn process_status() -> Option<String> {
    fs::read_to_string("/proc/self/status").ok()
}

/// Returns the number of open file descriptors, or `None` on macOS.
pub fn open_file_count() -> Option<usize> {
    Some(fs::read_dir("/proc/self/fd").ok()?.count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_limit_rises_within_the_hard_limit_and_never_falls() {
        let raised = |current, maximum| soft_limit_up_to(Rlimit { current, maximum }, 10_240);

        assert_eq!(raised(Some(256), None), Some(10_240));
        assert_eq!(raised(Some(256), Some(1_000)), Some(1_000));
        assert_eq!(raised(Some(60_000), None), Some(60_000));
        assert_eq!(raised(None, None), None);
    }
}
