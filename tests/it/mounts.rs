//! File systems of a test's own, small and in memory, that nobody else on the machine sees.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

/// A running node writes on at the end of its database. Less than this much of it while a test looks at the file.
const WRITE_MARGIN_BYTES: u64 = 512 * 1024;

/// Whether this process has mounts of its own. One that has not runs the test of this name again in one that has,
/// and is told `false` once it has passed there.
pub(crate) fn enter_private_mounts(test: &str) -> bool {
    crate::namespaces::enter("--mount", test)
}

/// A file system of this many MiB, in memory, at this path.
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

    /// The bytes that are free.
    pub(crate) fn free(&self) -> u64 {
        let found = statvfs(&self.path).unwrap();
        found.f_bavail * found.f_frsize
    }

    /// Fills it by a file that is not the node's, until this much is left.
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

    /// Fills it to the last byte, and takes from the database the place in its newest segment that it has not written
    /// to yet: with that it would go on for tens of thousands of leases.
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

    /// Removes that file.
    pub(crate) fn clear(&self) {
        fs::remove_file(self.filler_path()).unwrap();
    }

    fn filler_path(&self) -> PathBuf {
        self.path.join("foreign")
    }
}
