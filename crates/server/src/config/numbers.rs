//! Numeric configuration options and their allowed ranges.

use std::num::NonZeroUsize;

use super::ConfigError;

/// The default free-space threshold. It covers a few seconds of writes at full speed, which is
/// enough to transfer leadership.
const DISK_FREE_MIB_DEFAULT: u64 = 64;
/// The highest allowed free-space threshold.
/// Test: `free_space_threshold_is_in_mib_and_limited`.
pub(super) const DISK_FREE_MIB_MAX: u64 = 1024 * 1024;
/// The allowed snapshot intervals, in entries.
pub(super) const SNAPSHOT_ENTRIES: std::ops::RangeInclusive<u64> = 100..=100_000;
/// The allowed numbers of threads.
pub(super) const THREADS: std::ops::RangeInclusive<usize> = 1..=64;

/// The free space on the data directory's disk below which the node stops proposing writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FreeSpaceThreshold {
    bytes: u64,
}

impl FreeSpaceThreshold {
    /// Creates a threshold of `mib` MiB. 0 disables it. Fails above `DISK_FREE_MIB_MAX`.
    pub fn from_mib(mib: u64) -> Result<Self, ConfigError> {
        if mib > DISK_FREE_MIB_MAX {
            return Err(ConfigError::FreeSpaceThreshold { mib });
        }
        Ok(Self { bytes: mib << 20 })
    }

    /// Returns the threshold in bytes.
    #[must_use]
    pub const fn bytes(self) -> u64 {
        self.bytes
    }
}

impl Default for FreeSpaceThreshold {
    fn default() -> Self {
        Self {
            bytes: DISK_FREE_MIB_DEFAULT << 20,
        }
    }
}

/// The number of entries after which a snapshot replaces the log, unless the log's size triggers
/// one earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotInterval {
    entries: u64,
}

impl SnapshotInterval {
    /// The default, which limits the number of entries replayed after a restart.
    const DEFAULT: Self = Self { entries: 10_000 };

    /// Creates an interval. Fails below 100 entries, at which a node would write little but
    /// snapshots, and above 100,000, at which a restart is slow.
    pub fn from_entries(entries: u64) -> Result<Self, ConfigError> {
        if !SNAPSHOT_ENTRIES.contains(&entries) {
            return Err(ConfigError::SnapshotInterval { entries });
        }
        Ok(Self { entries })
    }

    /// Returns the number of entries between snapshots.
    #[must_use]
    pub const fn entries(self) -> u64 {
        self.entries
    }
}

impl Default for SnapshotInterval {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// The number of threads that serve clients and peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Threads {
    count: usize,
}

impl Threads {
    /// Creates a thread count. Fails for 0, and for more threads than any machine benefits from.
    pub fn from_count(count: usize) -> Result<Self, ConfigError> {
        if !THREADS.contains(&count) {
            return Err(ConfigError::Threads { threads: count });
        }
        Ok(Self { count })
    }

    #[must_use]
    pub const fn count(self) -> usize {
        self.count
    }
}

impl Default for Threads {
    /// Returns half of the CPU cores, but 1 to 4. The other cores are left for disk I/O and the
    /// kernel. Fewer threads need fewer cross-thread wakeups.
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        Self {
            count: (cores / 2).clamp(1, 4),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_count_is_limited() {
        assert!((1..=4).contains(&Threads::default().count()));
        let fits = [1, 64].map(|count| Threads::from_count(count).is_ok());
        assert_eq!(fits, [true, true]);

        let errors = [0, 65].map(|count| Threads::from_count(count).unwrap_err().to_string());

        let expected = |count| format!("thread count {count} is out of range; use 1 to 64");
        assert_eq!(errors, [0, 65].map(expected));
    }

    #[test]
    fn snapshot_interval_is_limited() {
        assert_eq!(SnapshotInterval::default().entries(), 10_000);
        let fits = [100, 100_000].map(|entries| SnapshotInterval::from_entries(entries).is_ok());
        assert_eq!(fits, [true, true]);

        let errors = [99, 100_001].map(|entries| {
            SnapshotInterval::from_entries(entries)
                .unwrap_err()
                .to_string()
        });

        assert_eq!(
            errors,
            [99, 100_001].map(|entries| format!(
                "snapshot interval {entries} is out of range; use 100 to 100000 entries"
            ))
        );
    }
}
