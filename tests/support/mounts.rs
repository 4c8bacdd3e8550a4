//! Test helper that mounts small tmpfs file systems in a private mount namespace.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

/// Upper limit on the bytes that a running node appends to its database while a test examines the
/// file.
const WRITE_MARGIN_BYTES: u64 = 512 * 1024;

/// Returns `true` inside a private mount namespace. Outside, runs the calling test again in one and
/// returns `false` once it has passed there.
pub(crate) fn enter_private_mounts() -> bool {
    super::namespaces::enter("--mount")
}

/// A mounted tmpfs of limited size.
#[derive(Debug)]
pub(crate) struct SmallDisk {
    path: PathBuf,
}

impl SmallDisk {
    pub(crate) fn mount(path: &Path, mib: u64) -> Self {
        fs::create_dir_all(path).unwrap();
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "tmpfs"])
            .arg(path)
            .status()
            .unwrap();
        assert!(mounted.success());
        Self {
            path: path.to_owned(),
        }
    }

    /// Sets the total number of inodes. With 0, the file system reports none and has no limit.
    pub(crate) fn limit_inodes(&self, inodes: u64) {
        let mounted = Command::new("mount")
            .args(["-o", &format!("remount,nr_inodes={inodes}")])
            .arg(&self.path)
            .status()
            .unwrap();
        assert!(mounted.success());
    }

    /// Returns the number of inodes in use.
    pub(crate) fn used_inodes(&self) -> u64 {
        let found = statvfs(&self.path).unwrap();
        found.f_files - found.f_ffree
    }

    /// Returns the free space in bytes.
    pub(crate) fn free(&self) -> u64 {
        let found = statvfs(&self.path).unwrap();
        found.f_bavail * found.f_frsize
    }

    /// Appends to a filler file until only `leave` bytes are free.
    pub(crate) fn fill(&self, leave: u64) {
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(self.filler_path())
            .unwrap();
        loop {
            let left = self.free().saturating_sub(leave);
            if left == 0 {
                return;
            }
            match io::copy(&mut io::repeat(7).take(left), &mut file) {
                Ok(_) => {}
                Err(error) => {
                    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
                }
            }
        }
    }

    /// Fills the disk completely. First deallocates the unwritten tail of sled's newest segment,
    /// which would otherwise last for tens of thousands of leases.
    pub(crate) fn fill_completely(&self) {
        let path = self.path.join("sled/db");
        let bytes = fs::read(&path).unwrap();
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
        let keep = u64::try_from(used).unwrap() + WRITE_MARGIN_BYTES;
        let length = u64::try_from(bytes.len()).unwrap();
        if keep < length {
            let file = File::options().write(true).open(&path).unwrap();
            let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            fallocate(&file, punch, keep, length - keep).unwrap();
        }
        self.fill(0);
    }

    /// Removes the filler file.
    pub(crate) fn clear(&self) {
        fs::remove_file(self.filler_path()).unwrap();
    }

    fn filler_path(&self) -> PathBuf {
        self.path.join("foreign")
    }
}
