//! Tracks the size of the log in bytes, so that it is compacted before it fills the disk or slows
//! down startup.
//!
//! An entry count alone does not limit the size, because an entry can take 100 bytes or 64 KiB. The
//! log cache keeps the size of each record. [`LogSize`] exposes the totals to the code that decides
//! when a snapshot is due and when a follower lags too far.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::SystemTime;

use super::cache::{SharedLog, next_index};
use crate::store::snapshot::current::CurrentSnapshot;
use crate::types::LogId;

/// The sizes of consecutive records as prefix sums, so that the size of any range is one
/// subtraction.
#[derive(Debug, Default)]
pub(super) struct RecordSizes {
    /// The running total before the first record.
    before: u64,
    /// The running total up to and including each record.
    sums: VecDeque<u64>,
}

impl RecordSizes {
    fn sum(&self) -> u64 {
        self.sums.back().copied().unwrap_or(self.before)
    }

    /// Appends a record's size.
    pub(super) fn push(&mut self, bytes: usize) {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        self.sums.push_back(self.sum().saturating_add(bytes));
    }

    /// Keeps only the first `length` records.
    pub(super) fn truncate(&mut self, length: usize) {
        self.sums.truncate(length);
    }

    /// Removes the first `count` records.
    pub(super) fn remove_front(&mut self, count: usize) {
        for _ in 0..count {
            let Some(sum) = self.sums.pop_front() else {
                break;
            };
            self.before = sum;
        }
    }

    /// Returns the total size of all records after the first `count`.
    pub(super) fn after(&self, count: usize) -> u64 {
        let skipped = match count.checked_sub(1) {
            None => self.before,
            Some(last) => self.sums.get(last).copied().unwrap_or(self.sum()),
        };
        self.sum().saturating_sub(skipped)
    }
}

/// A handle for querying the size of the log. Clones refer to the same log, and none keeps it open.
#[derive(Debug, Clone)]
pub(crate) struct LogSize {
    shared: Weak<SharedLog>,
    snapshot: CurrentSnapshot,
}

/// The size of a range of the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LogSpan {
    /// The number of records.
    pub(crate) entries: u64,
    /// The total size of the records.
    pub(crate) bytes: u64,
}

impl LogSize {
    pub(crate) fn new(shared: &Arc<SharedLog>, snapshot: CurrentSnapshot) -> Self {
        Self {
            shared: Arc::downgrade(shared),
            snapshot,
        }
    }

    /// Returns the last log id in the current snapshot.
    pub(crate) fn snapshot(&self) -> Option<LogId> {
        self.snapshot.last()
    }

    /// Returns the size of the current snapshot, or 0 if there is none.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.snapshot.length()
    }

    /// Returns when the current snapshot was written, in seconds since the Unix epoch, or `None` if
    /// there is none.
    pub(crate) fn snapshot_written_at(&self) -> Option<u64> {
        let written_at = self.snapshot.file()?.written_at().ok()?;
        let written_at = written_at.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        Some(written_at.as_secs())
    }

    /// Waits until the current snapshot must be replaced because its file is damaged. This function
    /// is cancel safe.
    pub(crate) async fn wait_for_damaged_snapshot(&self) {
        self.snapshot.wait_for_rebuild_request().await;
    }

    /// Returns the size of the log after `log_id`. The span is empty once the store is closed.
    pub(crate) fn above(&self, log_id: Option<LogId>) -> LogSpan {
        let shared = self.shared.upgrade();
        shared.map_or_else(LogSpan::default, |shared| {
            shared.cache().span_from(next_index(log_id))
        })
    }

    /// Returns the index up to which the log must be purged, so that the remaining records up to
    /// `log_id` take at most `bytes`. Returns `None` if they already do.
    pub(crate) fn purge_point(&self, log_id: Option<LogId>, bytes: u64) -> Option<u64> {
        let shared = self.shared.upgrade()?;
        let cache = shared.cache();
        let end = next_index(log_id);
        let all = cache.span_from(0);
        let above = cache.span_from(end);
        let first = end.saturating_sub(all.entries.saturating_sub(above.entries));
        (first..end).rfind(|index| above.bytes + bytes < cache.span_from(*index).bytes)
    }

    /// Returns the total size of the records appended since the store was opened.
    pub(crate) fn appended_bytes(&self) -> u64 {
        let shared = self.shared.upgrade();
        shared.map_or(0, |shared| shared.cache().appended_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_track_appends_truncations_and_purges() {
        let mut sizes = RecordSizes::default();
        assert_eq!(sizes.after(0), 0);
        for bytes in [10, 20, 30, 40] {
            sizes.push(bytes);
        }
        assert_eq!(
            [0, 1, 2, 3, 4, 5].map(|n| sizes.after(n)),
            [100, 90, 70, 40, 0, 0]
        );

        sizes.truncate(3);
        assert_eq!([0, 2, 3].map(|n| sizes.after(n)), [60, 30, 0]);

        sizes.remove_front(2);
        assert_eq!([0, 1].map(|n| sizes.after(n)), [30, 0]);
        sizes.push(5);
        assert_eq!([0, 1, 2].map(|n| sizes.after(n)), [35, 5, 0]);

        sizes.remove_front(9);
        assert_eq!(sizes.after(0), 0);
        sizes.push(7);
        assert_eq!(sizes.after(0), 7);
    }
}
