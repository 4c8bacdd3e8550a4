//! Limits the size of the log (bounded resources, I9): decides when a snapshot replaces its older
//! part, and how far a follower may lag before it is sent that snapshot.
//!
//! openraft takes a snapshot after a fixed number of entries, regardless of their size, so large
//! batches would leave the log's size in bytes unbounded. sled keeps most of the log in memory, so
//! the limit in bytes is small while snapshots are cheap. `peer::append` enforces the lag limit.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;

use super::handle::RaftHandle;
use crate::config::SnapshotInterval;
use crate::store::{LogSize, LogSpan};

/// A snapshot is taken once the applied log is twice as large as the last snapshot, even if the
/// entry count has not been reached. These are the bounds of that size. The upper one is about
/// the size of 5,000 entries under a full load of single leases.
const LOG_BYTES_MIN: u64 = 4 * 1024 * 1024;
/// The upper bound of that size.
/// Tests: `log_of_large_batches_is_purged_by_size`,
/// `memory_disk_and_log_level_off_and_every_value_is_granted_once`.
const LOG_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// Maximum number of entries kept below a snapshot for slightly lagging followers. The number kept
/// is also limited to 10% of the snapshot interval, and their size to half of the log that
/// triggers a snapshot.
/// Test: `memory_disk_and_log_level_off_and_every_value_is_granted_once`.
const KEPT_ENTRIES_MAX: u64 = 1_000;
/// The lag, in snapshot intervals, at which a follower that blocks a purge is sent the snapshot,
/// provided that the snapshot is no larger than the entries it lacks. It must exceed 1, or healthy
/// followers would be sent snapshots too.
/// Test: `follower_beyond_the_entry_lag_limit_does_not_block_a_purge`.
const LAG_INTERVALS_MAX: u64 = 2;
/// The lag, in bytes, at which a follower that blocks a purge is sent the snapshot regardless of
/// the snapshot's size. It also limits the log's growth above a snapshot that is being sent.
/// Test: `follower_beyond_the_byte_lag_limit_does_not_block_a_purge`.
const LAG_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The limits for snapshots and log retention.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Retention {
    /// The most log applied after a snapshot before the next one is triggered.
    pub(super) snapshot: LogSpan,
    /// The bytes of log that trigger the next snapshot if the last one was small.
    pub(super) snapshot_bytes_min: u64,
    /// The number of entries kept below a snapshot.
    pub(super) kept: u64,
    /// The maximum lag of a follower that blocks a purge.
    pub(super) lag: LogSpan,
}

impl Retention {
    /// Derives the limits from the snapshot interval.
    pub(crate) fn from_interval(interval: SnapshotInterval) -> Self {
        let entries = interval.entries();
        Self {
            snapshot: LogSpan {
                entries,
                bytes: LOG_BYTES_MAX,
            },
            snapshot_bytes_min: LOG_BYTES_MIN,
            kept: KEPT_ENTRIES_MAX.min(entries / 10),
            lag: LogSpan {
                entries: LAG_INTERVALS_MAX * entries,
                bytes: LAG_BYTES_MAX,
            },
        }
    }

    /// Returns the bytes of applied log that trigger the successor of a snapshot of this size.
    fn log_bytes(self, snapshot_bytes: u64) -> u64 {
        let wanted = self
            .snapshot_bytes_min
            .max(snapshot_bytes.saturating_mul(2));
        wanted.min(self.snapshot.bytes)
    }
}

impl Default for Retention {
    fn default() -> Self {
        Self::from_interval(SnapshotInterval::default())
    }
}

/// The task that triggers snapshots and purges by the size of the log.
#[derive(Debug)]
pub(super) struct SnapshotTrigger {
    handle: Arc<RaftHandle>,
    log_size: LogSize,
    retention: Retention,
}

impl SnapshotTrigger {
    pub(super) fn new(handle: Arc<RaftHandle>, log_size: LogSize, retention: Retention) -> Self {
        Self {
            handle,
            log_size,
            retention,
        }
    }

    /// Triggers a snapshot whenever the bytes applied since the last one reach the limit, and
    /// limits the bytes kept below each snapshot. openraft itself does both by entry count. Also
    /// triggers the replacement of a damaged snapshot.
    pub(super) async fn run(self: Arc<Self>) {
        let mut changes = self.handle.raft().data_metrics();
        // The last request: the snapshot that was current, and how many multiples of the byte limit
        // had been applied. No snapshot is built while one is being sent, so the request is
        // repeated at each multiple.
        let mut requested = None;
        let mut trimmed = None;
        loop {
            let (applied, built) = {
                let metrics = changes.borrow_watched();
                (metrics.last_applied, metrics.snapshot)
            };
            let limit = self.retention.log_bytes(self.log_size.snapshot_bytes());
            if trimmed != built {
                trimmed = built;
                if let Some(index) = self.log_size.purge_point(built, limit / 2)
                    && self.handle.raft().trigger().purge_log(index).await.is_err()
                {
                    return;
                }
            }
            let snapshot = self.log_size.snapshot();
            let after_snapshot = self.log_size.above(snapshot);
            let after_applied = self.log_size.above(applied);
            let bytes = after_snapshot.bytes.saturating_sub(after_applied.bytes);
            let multiples = bytes.checked_div(limit).unwrap_or(0);
            if multiples > 0 && requested != Some((snapshot, multiples)) {
                // This has no effect if a snapshot is already being built. The check runs again
                // once that snapshot is current.
                if self.handle.raft().trigger().snapshot().await.is_err() {
                    return;
                }
                requested = Some((snapshot, multiples));
            }
            let has_stopped = tokio::select! {
                biased;
                () = self.log_size.wait_for_damaged_snapshot() => {
                    self.handle.raft().trigger().snapshot().await.is_err()
                }
                changed = changes.changed() => changed.is_err(),
            };
            if has_stopped {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_may_grow_to_twice_the_snapshot_within_its_bounds() {
        let mebibytes = |snapshot: u64| Retention::default().log_bytes(snapshot << 20) >> 20;

        assert_eq!([0, 2, 3, 8, 500].map(mebibytes), [4, 4, 6, 8, 8]);
    }
}
