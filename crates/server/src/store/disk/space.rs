//! Measures free space in the data directory's file system, and maintains the ballast file (I9,
//! bounded resources; I10, liveness).
//!
//! A full disk must not prevent a node from starting: startup needs to write a little, and only a
//! running node resumes service automatically when space is freed. The ballast file reserves space
//! for this. A node that finds the disk full at startup deletes it.
//!
//! `Disk` compares free space with the threshold below which a leader stops proposing.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt as _, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use highwater_common::platform::node::{allocate, available_bytes};
use rand::RngCore;

use super::data_dir::DataDir;
use super::inodes;
use super::names::BALLAST_NAME;
use super::permissions::create_file;
use crate::store::error::StoreError;

/// Two sled segments. This covers several startups and elections, or one startup and a few seconds
/// of appends.
const BALLAST_BYTES: u64 = 16 * 1024 * 1024;
/// The free space needed to start. sled fills the rest of its newest 8 MiB segment, and little else
/// is written.
const START_BYTES: u64 = 10 * 1024 * 1024;
/// The write size for filling the ballast on a file system without `fallocate`.
const PIECE_BYTES: usize = 64 * 1024;
/// The size of a probe write, which is one page.
const PROBE_BYTES: usize = 4096;
/// The interval between free-space checks while startup waits.
const START_PAUSE: Duration = Duration::from_secs(1);

/// The file system that holds a data directory.
#[derive(Debug)]
pub(crate) struct DiskSpace {
    path: PathBuf,
    directory: File,
}

impl DiskSpace {
    /// Opens the file system that holds `dir`.
    pub(crate) fn of(dir: &DataDir) -> Result<Self, StoreError> {
        Self::at(dir.path())
    }

    pub(in crate::store) fn at(path: &Path) -> Result<Self, StoreError> {
        let directory =
            File::open(path).map_err(StoreError::io("open the data directory", path))?;
        Ok(Self {
            path: path.to_path_buf(),
            directory,
        })
    }

    /// Returns the number of bytes available to this process.
    pub(in crate::store) fn free(&self) -> io::Result<u64> {
        available_bytes(&self.directory)
    }

    /// Waits until there is enough free space to start, deleting the ballast if necessary.
    pub(crate) async fn wait_for_space(&self) {
        let mut warned = false;
        while let Some(shortage) = self.free_space_for_start() {
            if !warned {
                tracing::warn!(error = %shortage, "waiting for free disk space before starting");
                warned = true;
            }
            tokio::time::sleep(START_PAUSE).await;
        }
    }

    /// Waits until the node can create files.
    pub(crate) async fn wait_for_inodes(&self) {
        if inodes::check_exhausted(&self.path).await {
            tracing::warn!(
                error = inodes::EXHAUSTED,
                "waiting for free inodes before starting"
            );
        }
        while inodes::check_exhausted(&self.path).await {
            tokio::time::sleep(START_PAUSE).await;
        }
    }

    /// Deletes the ballast if there is too little space to start. Returns the shortage if space is
    /// still insufficient.
    fn free_space_for_start(&self) -> Option<SpaceShortage> {
        let found = || self.free().ok().filter(|free| *free < START_BYTES);
        found()?;
        match fs::remove_file(self.ballast()) {
            Ok(()) => {
                tracing::warn!("disk full: deleted the ballast file to free space for startup");
            }
            // There is no ballast to delete.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::error!(%error, "cannot delete the ballast file"),
        }
        found().map(|free| SpaceShortage {
            path: self.path.clone(),
            free,
        })
    }

    /// Creates the ballast if it is missing or incomplete, provided that free space is at least the
    /// threshold plus twice the ballast's size. Removes a partial file on error.
    pub(in crate::store) fn ensure_ballast(&self, threshold: u64) -> io::Result<()> {
        let path = self.ballast();
        if is_fully_allocated(&path) || self.free()? < threshold.saturating_add(2 * BALLAST_BYTES) {
            return Ok(());
        }
        fill(&path).inspect_err(|_| {
            // Ignore this error and return the original one.
            fs::remove_file(&path).ok();
        })
    }

    /// Overwrites the first page of the ballast and fsyncs it. Fails if there is no ballast. The
    /// data is random, so that the file system can neither skip nor compress it.
    pub(in crate::store) fn write_to_ballast(&self) -> io::Result<()> {
        let mut page = [0; PROBE_BYTES];
        rand::rng().fill_bytes(&mut page);
        let file = File::options().write(true).open(self.ballast())?;
        file.write_all_at(&page, 0)?;
        file.sync_data()
    }

    fn ballast(&self) -> PathBuf {
        self.path.join(BALLAST_NAME)
    }
}

/// The error for a disk with too little free space to start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the disk of {} has {} MiB free, but startup needs {} MiB; free disk space",
    path.display(), free >> 20, START_BYTES >> 20
)]
struct SpaceShortage {
    path: PathBuf,
    free: u64,
}

/// Returns whether the ballast's full size is allocated on disk.
fn is_fully_allocated(path: &Path) -> bool {
    // `blocks` counts 512-byte units, whatever the file system's block size.
    fs::metadata(path).is_ok_and(|found| found.blocks().saturating_mul(512) >= BALLAST_BYTES)
}

fn fill(path: &Path) -> io::Result<()> {
    let mut file = create_file(path)?;
    match allocate(&file, BALLAST_BYTES) {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            fill_with_random_data(&mut file)
        }
        allocated => allocated,
    }
}

/// Fills a file on a file system without `fallocate`. Random data prevents the file system from
/// compressing it.
fn fill_with_random_data(file: &mut File) -> io::Result<()> {
    let mut piece = [0; PIECE_BYTES];
    for _ in 0..BALLAST_BYTES / PIECE_BYTES as u64 {
        rand::rng().fill_bytes(&mut piece);
        file.write_all(&piece)?;
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ballast_is_allocated_and_kept_while_space_is_free() {
        let directory = tempfile::tempdir().unwrap();
        let space = DiskSpace::at(directory.path()).unwrap();
        let ballast = directory.path().join("ballast");

        space.ensure_ballast(0).unwrap();
        assert!(is_fully_allocated(&ballast));
        assert_eq!(fs::metadata(&ballast).unwrap().len(), BALLAST_BYTES);

        // A short file, as left by a full disk, is allocated again in full.
        File::create(&ballast).unwrap().set_len(4096).unwrap();
        space.ensure_ballast(0).unwrap();
        assert!(is_fully_allocated(&ballast));

        // There is enough free space, so the ballast stays.
        assert_eq!(space.free_space_for_start(), None);
        assert!(is_fully_allocated(&ballast));
    }

    #[test]
    fn ballast_is_not_created_near_threshold() {
        let directory = tempfile::tempdir().unwrap();
        let space = DiskSpace::at(directory.path()).unwrap();

        space.ensure_ballast(u64::MAX).unwrap();

        assert!(!directory.path().join("ballast").exists());
    }

    #[test]
    fn fallback_writes_full_ballast() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ballast");

        fill_with_random_data(&mut File::create(&path).unwrap()).unwrap();

        assert!(is_fully_allocated(&path));
        assert_eq!(fs::metadata(&path).unwrap().len(), BALLAST_BYTES);
    }

    #[test]
    fn shortage_reports_free_and_required_space() {
        let shortage = SpaceShortage {
            path: "/data".into(),
            free: 3 << 20,
        };

        assert_eq!(
            shortage.to_string(),
            "the disk of /data has 3 MiB free, but startup needs 10 MiB; free disk space"
        );
    }
}
