//! The in-memory log cache that readers see. Appends, truncations and purges take effect here
//! immediately, and the writer makes them durable afterwards.
//!
//! The cache tracks which indices exist and holds the newest entries. An entry stays in memory at
//! least until a checkpoint has moved it to the database. After that, up to [`TAIL_BYTES_MAX`] of
//! the newest entries are kept, because replication and apply read the end of the log (I9, bounded
//! resources). Older entries are read from the database, which happens only for a lagging follower
//! or at startup.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use highwater_common::sync::IgnorePoison as _;
use openraft::entry::RaftEntry;

use super::size::{LogSpan, RecordSizes};
use crate::store::db::Database;
use crate::types::{Entry, LogId, Vote};

/// The cache size above which checkpointed entries are evicted. It holds about 1,000 entries of
/// 30 leases each, which is far more than a healthy follower lags.
/// Test: `log_larger_than_cache_is_read_from_disk`.
pub(crate) const TAIL_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The memory overhead of a cached entry, in addition to its encoded size.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// The state shared by the log's readers and its writer.
#[derive(Debug)]
pub(crate) struct SharedLog {
    cache: Mutex<LogCache>,
    pub(crate) database: Arc<Database>,
}

/// The current log, including entries that are not yet durable.
#[derive(Debug, Default)]
pub(crate) struct LogCache {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    pub(crate) purged: Option<LogId>,
    pub(crate) last: Option<LogId>,
    /// The indices in the log. openraft allows them to start above 0 even if nothing was purged.
    indices: Range<u64>,
    /// The size of the record at each index.
    sizes: RecordSizes,
    /// The total size of the records appended since startup.
    pub(super) appended_bytes: u64,
    tail: VecDeque<CachedEntry>,
    tail_bytes: usize,
    /// Entries below this index are in the database.
    checkpointed: u64,
    /// The number of truncations. A database read that overlaps a truncation may return entries
    /// that are no longer in the log.
    truncations: u64,
}

#[derive(Debug, Clone)]
struct CachedEntry {
    entry: Entry,
    bytes: usize,
}

/// A read, split into the entries found in the cache and the range to read from the database.
#[derive(Debug)]
pub(super) struct ReadPlan {
    /// The indices to read from the database. They precede those in `cached`.
    pub(super) stored: Range<u64>,
    /// The cached end of the requested range, with encoded sizes.
    pub(super) cached: Vec<(usize, Entry)>,
    truncations: u64,
}

impl SharedLog {
    pub(crate) fn new(cache: LogCache, database: Arc<Database>) -> Self {
        Self {
            cache: Mutex::new(cache),
            database,
        }
    }

    /// Locks the cache. No caller panics while modifying it, so a poisoned lock still holds
    /// consistent data.
    pub(crate) fn cache(&self) -> MutexGuard<'_, LogCache> {
        self.cache.lock().ignore_poison()
    }
}

impl LogCache {
    /// Creates an empty cache for a log purged up to `purged`. Recovery appends the stored records
    /// to it.
    pub(crate) fn purged_to(purged: Option<LogId>) -> Self {
        let next = next_index(purged);
        Self {
            purged,
            last: purged,
            indices: next..next,
            checkpointed: next,
            ..Self::default()
        }
    }

    /// Appends an entry. Fails unless it directly follows the last entry, because the log must have
    /// no holes.
    pub(crate) fn append(&mut self, entry: Entry, bytes: usize) -> io::Result<()> {
        let log_id = entry.log_id();
        let index = log_id.index();
        let follows = match self.last {
            Some(last) => last < log_id && self.indices.end == index,
            None => true,
        };
        if !follows {
            return Err(io::Error::other(format!(
                "entry {log_id} does not follow {}",
                crate::store::error::or_none(self.last)
            )));
        }
        if self.indices.is_empty() {
            self.indices = index..index;
            self.checkpointed = self.checkpointed.max(index);
        }
        self.indices.end = index + 1;
        self.sizes.push(bytes);
        self.last = Some(log_id);
        self.tail.push_back(CachedEntry { entry, bytes });
        self.tail_bytes += ENTRY_OVERHEAD_BYTES + bytes;
        self.evict();
        Ok(())
    }

    /// Removes the entries after `after`, and returns whether there were any.
    pub(super) fn truncate_after(&mut self, after: Option<LogId>) -> bool {
        let keep = next_index(after).max(self.indices.start);
        if self.indices.end <= keep {
            return false;
        }
        for _ in keep..self.indices.end {
            let Some(cached) = self.tail.pop_back() else {
                break;
            };
            self.tail_bytes -= ENTRY_OVERHEAD_BYTES + cached.bytes;
        }
        self.indices.end = keep;
        self.sizes.truncate(self.count_below(keep));
        self.last = after.max(self.purged);
        self.truncations += 1;
        true
    }

    /// Records that a truncation is durable, so the database holds nothing beyond the end of the
    /// log.
    pub(super) fn mark_truncation_durable(&mut self) {
        self.checkpointed = self.checkpointed.min(self.indices.end);
    }

    /// Removes the entries up to and including `upto`, which may be beyond the last entry.
    pub(super) fn purge(&mut self, upto: LogId) {
        if self.purged >= Some(upto) {
            return;
        }
        self.purged = Some(upto);
        self.last = self.last.max(Some(upto));
        let next = upto.index() + 1;
        while self.tail_start() < next {
            let Some(cached) = self.tail.pop_front() else {
                break;
            };
            self.tail_bytes -= ENTRY_OVERHEAD_BYTES + cached.bytes;
        }
        self.sizes.remove_front(self.count_below(next));
        self.indices = self.indices.start.max(next)..self.indices.end.max(next);
        self.checkpointed = self.checkpointed.max(self.indices.start);
    }

    /// Records that the entries up to `last` are in the database, which allows their eviction.
    pub(super) fn mark_checkpointed(&mut self, last: LogId) {
        self.checkpointed = self.checkpointed.max(last.index() + 1);
        self.evict();
    }

    /// Records that all entries are in the database, because recovery read them from it.
    pub(crate) fn mark_all_checkpointed(&mut self) {
        self.checkpointed = self.indices.end;
        self.evict();
    }

    /// Returns the memory used by cached entries.
    #[cfg(test)]
    pub(crate) fn tail_bytes(&self) -> usize {
        self.tail_bytes
    }

    /// Returns the first index, or the next index if the log is empty.
    pub(crate) fn first(&self) -> u64 {
        self.indices.start
    }

    /// Returns whether `index` was purged, truncated or never appended.
    pub(super) fn lacks(&self, index: u64) -> bool {
        !self.indices.contains(&index)
    }

    /// Returns the size of the log from `index` on.
    pub(super) fn span_from(&self, index: u64) -> LogSpan {
        let start = index.clamp(self.indices.start, self.indices.end);
        LogSpan {
            entries: self.indices.end - start,
            bytes: self.sizes.after(self.count_below(start)),
        }
    }

    /// Returns the end of the longest prefix of `range` that fits in `bytes_max`. The prefix has at
    /// least one entry unless the range is empty.
    pub(super) fn page_end(&self, range: Range<u64>, bytes_max: u64) -> u64 {
        let from = |index| self.span_from(index).bytes;
        let fits = |end: &u64| from(range.start) - from(*end) <= bytes_max;
        let more = range.start.saturating_add(2)..=range.end;
        let end = more.take_while(fits).last();
        end.unwrap_or_else(|| range.end.min(range.start.saturating_add(1)))
    }

    /// Plans a read of `range` against the current log.
    pub(super) fn plan(&self, range: Range<u64>) -> ReadPlan {
        let start = range.start.max(self.indices.start);
        let end = range.end.min(self.indices.end).max(start);
        let tail_start = self.tail_start().clamp(start, end);
        let skip = usize::try_from(tail_start.saturating_sub(self.tail_start()));
        let take = usize::try_from(end - tail_start);
        ReadPlan {
            stored: start..tail_start,
            cached: self
                .tail
                .iter()
                .skip(skip.unwrap_or(usize::MAX))
                .take(take.unwrap_or(usize::MAX))
                .map(|cached| (cached.bytes, cached.entry.clone()))
                .collect(),
            truncations: self.truncations,
        }
    }

    /// Returns whether the log has not been truncated since `plan` was created.
    pub(super) fn is_current(&self, plan: &ReadPlan) -> bool {
        self.truncations == plan.truncations
    }

    /// Returns the number of entries below `index`.
    fn count_below(&self, index: u64) -> usize {
        let below = index
            .min(self.indices.end)
            .saturating_sub(self.indices.start);
        usize::try_from(below).unwrap_or(usize::MAX)
    }

    fn tail_start(&self) -> u64 {
        self.indices.end - self.tail.len() as u64
    }

    fn evict(&mut self) {
        while self.tail_bytes > TAIL_BYTES_MAX && self.tail_start() < self.checkpointed {
            let Some(cached) = self.tail.pop_front() else {
                break;
            };
            self.tail_bytes -= ENTRY_OVERHEAD_BYTES + cached.bytes;
        }
    }
}

pub(crate) fn next_index(log_id: Option<LogId>) -> u64 {
    log_id.map_or(0, |log_id| log_id.index() + 1)
}
