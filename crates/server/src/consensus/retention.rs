//! Limits the size of the log (bounded resources, I9): decides when a snapshot replaces its older
//! part, and how far a follower may lag before it is sent that snapshot.
//!
//! openraft takes a snapshot after a fixed number of entries, regardless of their size, so large
//! batches would leave the log's size in bytes unbounded. `peer::append` enforces the lag limit.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;

use super::handle::RaftHandle;
use crate::config::SnapshotInterval;
use crate::store::{LogSize, LogSpan};

/// Bytes of applied log after which a snapshot is taken, even if the entry count has not been
/// reached.
const LOG_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Maximum number of entries kept below a snapshot for slightly lagging followers. The number kept
/// is also limited to 10% of the snapshot interval. An entry is at most 64 KiB, so they take at
/// most 64 MiB.
const KEPT_ENTRIES_MAX: u64 = 1_000;
/// The lag, in snapshot intervals, at which a follower that blocks a purge is sent the snapshot,
/// provided that the snapshot is no larger than the entries it lacks. It must exceed 1, or healthy
/// followers would be sent snapshots too.
const LAG_INTERVALS_MAX: u64 = 2;
/// The lag, in bytes, at which a follower that blocks a purge is sent the snapshot regardless of
/// the snapshot's size. It also limits the log's growth above a snapshot that is being sent.
const LAG_BYTES_MAX: u64 = 4 * LOG_BYTES_MAX;

/// The limits for snapshots and log retention.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Retention {
    /// The amount of log applied after a snapshot that triggers the next one.
    pub(super) snapshot: LogSpan,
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
            kept: KEPT_ENTRIES_MAX.min(entries / 10),
            lag: LogSpan {
                entries: LAG_INTERVALS_MAX * entries,
                bytes: LAG_BYTES_MAX,
            },
        }
    }
}

impl Default for Retention {
    fn default() -> Self {
        Self::from_interval(SnapshotInterval::default())
    }
}

/// The task that triggers snapshots by the size of the log.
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

    /// Triggers a snapshot whenever the bytes applied since the last one reach the limit. openraft
    /// itself triggers snapshots by entry count.
    pub(super) async fn run(&self) {
        let mut changes = self.handle.raft().data_metrics();
        // The last request: the snapshot that was current, and how many multiples of the byte limit
        // had been applied. No snapshot is built while one is being sent, so the request is
        // repeated at each multiple.
        let mut requested = None;
        loop {
            let applied = changes.borrow_watched().last_applied;
            let snapshot = self.log_size.snapshot();
            let (after_snapshot, after_applied) =
                (self.log_size.above(snapshot), self.log_size.above(applied));
            let bytes = after_snapshot.bytes.saturating_sub(after_applied.bytes);
            let due = bytes.checked_div(self.retention.snapshot.bytes);
            if Some(0) < due && requested != Some((snapshot, due)) {
                // This has no effect if a snapshot is already being built. The check runs again
                // once that snapshot is current.
                if self.handle.raft().trigger().snapshot().await.is_err() {
                    return;
                }
                requested = Some((snapshot, due));
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }
}
