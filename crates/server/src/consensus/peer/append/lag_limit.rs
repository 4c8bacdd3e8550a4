//! Ends the append stream of a follower that lags too far, so that it is sent a snapshot.
//!
//! openraft does not purge entries that are being sent to a follower, however long that takes. One
//! slow or hanging disk would leave the size of the leader's log unbounded (bounded resources, I9).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::ready;
use futures::stream::{once, select};
use futures::{Stream, StreamExt};
use highwater_common::sync::IgnorePoison as _;
use openraft::errors::NetworkError;
use tokio::time::sleep;

use super::sender::StreamItem;
use crate::store::{LogSize, LogSpan};
use crate::types::LogId;

/// The test for a follower that lags too far and blocks a purge.
#[derive(Debug, Clone)]
pub(crate) struct LagLimit {
    log_size: LogSize,
    /// The number of entries kept below a snapshot.
    kept: u64,
    /// The maximum lag.
    lag: LogSpan,
}

impl LagLimit {
    pub(crate) fn new(log_size: LogSize, kept: u64, lag: LogSpan) -> Self {
        Self {
            log_size,
            kept,
            lag,
        }
    }

    /// Returns whether a follower that has acknowledged up to `matched` is too far behind.
    ///
    /// A follower that blocks no purge never is, because no snapshot would advance it. Below the
    /// byte limit, neither is a follower that lacks fewer bytes than the snapshot has, because the
    /// snapshot would take longer to send.
    fn is_exceeded(&self, matched: Option<LogId>) -> bool {
        let Self { kept, lag, .. } = *self;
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
pub(crate) struct StreamProgress {
    /// `None` before the first request.
    matched: Arc<Mutex<Option<Option<LogId>>>>,
}

impl StreamProgress {
    /// Sets the initial position to `prev`, the entry on which the first request builds, which the
    /// follower is assumed to have.
    pub(crate) fn begin(&self, prev: Option<LogId>) {
        self.lock().get_or_insert(prev);
    }

    fn advance(&self, result: &StreamItem) {
        if let Ok(Ok(matching)) = result {
            *self.lock() = Some(*matching);
        }
    }

    /// Passes the stream's results through, and ends it with an error if the follower falls too far
    /// behind. openraft then runs the blocked purge and sends the follower the snapshot.
    pub(crate) fn enforce_lag_limit<'a>(
        self,
        results: impl Stream<Item = StreamItem> + Send + 'a,
        limit: LagLimit,
        interval: Duration,
    ) -> impl Stream<Item = StreamItem> + Send + 'a {
        let progress = self.clone();
        let results = results.inspect(move |result| progress.advance(result));
        let lag_exceeded = async move {
            loop {
                sleep(interval).await;
                let matched = *self.lock();
                if matched.is_some_and(|matched| limit.is_exceeded(matched)) {
                    return Some(Err(NetworkError::from_string(
                        "the follower is too far behind the log and needs a snapshot",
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
