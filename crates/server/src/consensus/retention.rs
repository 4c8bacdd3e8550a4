//! Limits the size of the log (bounded resources, I9): decides when a snapshot replaces its older
//! part, and how far a follower may lag before it is sent that snapshot.
//!
//! openraft takes a snapshot after a fixed number of entries, regardless of their size. It also
//! does not purge entries that are being sent to a follower, however long that takes. Either would
//! leave the log's size in bytes unbounded: the first with large batches, the second with one slow
//! or hanging disk.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::ready;
use futures::stream::{once, select};
use futures::{Stream, StreamExt};
use highwater_common::sync::IgnorePoison as _;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::NetworkError;
use tokio::time::sleep;

use super::Consensus;
use super::peer::append::AppendResult;
use crate::config::SnapshotInterval;
use crate::store::{LogSize, LogSpan};
use crate::types::LogId;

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

impl Consensus {
    /// Triggers a snapshot whenever the bytes applied since the last one reach the limit. openraft
    /// itself triggers snapshots by entry count.
    pub(crate) async fn trigger_snapshots_by_size(self) {
        let mut changes = self.raft.data_metrics();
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
                if self.raft.trigger().snapshot().await.is_err() {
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

/// The test for a follower that lags too far and blocks a purge.
#[derive(Debug, Clone)]
pub(crate) struct LagLimit {
    log_size: LogSize,
    retention: Retention,
}

impl LagLimit {
    pub(super) fn new(log_size: LogSize, retention: Retention) -> Self {
        Self {
            log_size,
            retention,
        }
    }

    /// Returns whether a follower that has acknowledged up to `matched` is too far behind.
    ///
    /// A follower that blocks no purge never is, because no snapshot would advance it. Below the
    /// byte limit, neither is a follower that lacks fewer bytes than the snapshot has, because the
    /// snapshot would take longer to send.
    fn is_exceeded(&self, matched: Option<LogId>) -> bool {
        let Retention { kept, lag, .. } = self.retention;
        let purge = self.log_size.snapshot().map(|last| last.index());
        let purge = purge.and_then(|last| last.checked_sub(kept));
        let behind = self.log_size.above(matched);
        matched.map(|matched| matched.index()) < purge
            && (lag.bytes <= behind.bytes
                || lag.entries <= behind.entries && self.log_size.snapshot_bytes() <= behind.bytes)
    }
}

/// The position that a follower has acknowledged in one append stream. Clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct StreamProgress {
    /// `None` before the first request.
    matched: Arc<Mutex<Option<Option<LogId>>>>,
}

impl StreamProgress {
    /// Sets the initial position to `prev`, the entry on which the first request builds, which the
    /// follower is assumed to have.
    pub(super) fn begin(&self, prev: Option<LogId>) {
        self.lock().get_or_insert(prev);
    }

    fn advance(&self, result: &AppendResult) {
        if let Ok(Ok(matching)) = result {
            *self.lock() = Some(*matching);
        }
    }

    /// Passes the stream's results through, and ends it with an error if the follower falls too far
    /// behind. openraft then runs the blocked purge and sends the follower the snapshot.
    pub(super) fn enforce_lag_limit<'a>(
        self,
        results: impl Stream<Item = AppendResult> + Send + 'a,
        limit: LagLimit,
        interval: Duration,
    ) -> impl Stream<Item = AppendResult> + Send + 'a {
        let progress = self.clone();
        let results = results.inspect(move |result| progress.advance(result));
        let lag_exceeded = async move {
            loop {
                sleep(interval).await;
                let matched = *self.lock();
                if matched.is_some_and(|matched| limit.is_exceeded(matched)) {
                    return Some(Err(NetworkError::from_string(
                        "it is too far behind the log: it gets a snapshot",
                    )
                    .into()));
                }
            }
        };
        // The combined stream ends as soon as either part does.
        let ends = results.map(Some).chain(once(ready(None)));
        select(ends, once(lag_exceeded))
            .take_while(|result| ready(result.is_some()))
            .filter_map(ready)
            .scan(false, |ended, result| {
                if *ended {
                    return ready(None);
                }
                *ended = !matches!(result, Ok(Ok(_)));
                ready(Some(result))
            })
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<Option<LogId>>> {
        // No code panics while holding this lock.
        self.matched.lock().ignore_poison()
    }
}
