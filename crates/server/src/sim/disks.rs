//! A simulated machine's disk, with injected power cuts, slow or hung fsyncs and data loss.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::store::{IoHook, MemoryDisk};

/// The error message of a write that is interrupted by a power cut.
pub(super) const POWER_CUT_MESSAGE: &str = "simulated power cut";

/// The countdown value that means no power cut is scheduled.
const NEVER: u64 = u64::MAX;

/// A fault that delays a disk's fsyncs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DiskFault {
    /// Each fsync takes up to this many milliseconds.
    Slow(u64),
    /// No fsync completes.
    Hung,
}

/// The disk under one node's store.
#[derive(Debug, Clone)]
pub(super) struct MachineDisk {
    pub(super) database: MemoryDisk,
    /// The number of write steps until the power is cut.
    cut_in: Arc<AtomicU64>,
}

impl MachineDisk {
    /// Creates an empty disk for `data_dir`.
    pub(super) fn new(data_dir: &Path) -> Self {
        Self {
            database: MemoryDisk::register(&data_dir.join("sled")),
            cut_in: Arc::new(AtomicU64::new(NEVER)),
        }
    }

    /// Returns the hook that the store calls before each step of a write.
    pub(super) fn io_hook(&self) -> IoHook {
        let cut_in = Arc::clone(&self.cut_in);
        IoHook::new(move |_step| {
            let left = cut_in.load(Ordering::Relaxed);
            if left == NEVER {
                return Ok(());
            }
            cut_in.store(left.saturating_sub(1), Ordering::Relaxed);
            if left > 0 {
                return Ok(());
            }
            Err(io::Error::other(POWER_CUT_MESSAGE))
        })
    }

    /// Schedules a power cut after `steps` more write steps.
    pub(super) fn schedule_power_cut(&self, steps: u64) {
        self.cut_in.store(steps, Ordering::Relaxed);
    }

    /// Cancels a scheduled power cut.
    pub(super) fn cancel_power_cut(&self) {
        self.cut_in.store(NEVER, Ordering::Relaxed);
    }

    /// Discards all unsynced writes.
    pub(super) fn cut_power(&self) {
        self.cancel_power_cut();
        self.database.cut_power();
    }

    /// Sets the maximum duration of an fsync. `None` restores the default.
    pub(super) fn slow_down(&self, sync_time_max: Option<Duration>) {
        match sync_time_max {
            Some(time) => self.database.set_sync_time_max(time),
            None => self.database.reset_sync_time_max(),
        }
    }

    pub(super) fn inject(&self, fault: DiskFault) {
        match fault {
            DiskFault::Slow(millis) => self.slow_down(Some(Duration::from_millis(millis))),
            DiskFault::Hung => self.database.hang(),
        }
    }

    /// Ends a fault. A slow fsync that is in progress still takes its time.
    pub(super) fn heal(&self, fault: DiskFault) {
        match fault {
            DiskFault::Slow(_) => self.slow_down(None),
            DiskFault::Hung => self.database.resume(),
        }
    }

    /// Deletes the store, as if the disk had been replaced. The identity file is kept.
    pub(super) fn lose_store(&self, data_dir: &Path) {
        self.database.wipe();
        for name in ["superblock", "sled", "snapshots"] {
            let path = data_dir.join(name);
            if path.is_dir() {
                std::fs::remove_dir_all(path).unwrap();
            } else if path.exists() {
                std::fs::remove_file(path).unwrap();
            }
        }
    }
}
