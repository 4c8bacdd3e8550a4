//! The log as readers see it: changed at once, while the writer makes it durable behind.
//!
//! The view knows which indices there are, and keeps the newest entries. An entry stays in memory until it is
//! durable; beyond that the newest [`TAIL_BYTES_MAX`] are kept, because replication and apply read the end of the
//! log. What is older is read from the database, which only a follower that lags or a start does (I9).

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openraft::entry::RaftEntry;

use super::database::Database;
use super::sizes::{LogSpan, RecordSizes};
use crate::server::types::{Entry, LogId, Vote};

/// How much of the durable log is kept in memory. With entries of some hundred bytes it is all of it.
pub(super) const TAIL_BYTES_MAX: usize = 32 * 1024 * 1024;

/// What an entry in memory takes beside its own bytes.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// What the log's readers and its writer share.
#[derive(Debug)]
pub(super) struct SharedLog {
    cache: Mutex<LogCache>,
    pub(super) database: Arc<Database>,
}

/// The log, durable or not.
#[derive(Debug, Default)]
pub(super) struct LogCache {
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
    pub(super) last: Option<LogId>,
    /// The indices that there are. They may begin above 0 where nothing was purged: openraft allows it.
    indices: Range<u64>,
    /// Of the records at these.
    sizes: RecordSizes,
    /// The bytes of all records that were appended since the start.
    pub(super) appended_bytes: u64,
    tail: VecDeque<CachedEntry>,
    tail_bytes: usize,
    /// Entries below this index are in the database.
    checkpointed: u64,
    /// Counts truncations: what was read from the database before one may be another log's.
    truncations: u64,
}

#[derive(Debug, Clone)]
struct CachedEntry {
    entry: Entry,
    bytes: usize,
}

/// A read: what memory holds, and what is still to be read from the database.
#[derive(Debug)]
pub(super) struct ReadPlan {
    /// Indices below those of `kept`, to be read from the database.
    pub(super) stored: Range<u64>,
    /// The end of what was asked for, with sizes.
    pub(super) cached: Vec<(usize, Entry)>,
    truncations: u64,
}

impl SharedLog {
    pub(super) fn new(cache: LogCache, database: Arc<Database>) -> Self {
        Self {
            cache: Mutex::new(cache),
            database,
        }
    }

    /// The view. No caller panics while it changes it, so a poisoned one is whole.
    pub(super) fn cache(&self) -> MutexGuard<'_, LogCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogCache {
    /// The view of a log that ends at `purged`, to which a start appends what it finds.
    pub(super) fn purged_to(purged: Option<LogId>) -> Self {
        let next = next_index(purged);
        Self {
            purged,
            last: purged,
            indices: next..next,
            checkpointed: next,
            ..Self::default()
        }
    }

    /// Adds an entry.
    ///
    /// # Errors
    /// Where it does not follow the last: nothing may leave a hole.
    pub(super) fn append(&mut self, entry: Entry, bytes: usize) -> io::Result<()> {
        let log_id = entry.log_id();
        let index = log_id.index();
        let follows = match self.last {
            Some(last) => last < log_id && self.indices.end == index,
            None => true,
        };
        if !follows {
            return Err(io::Error::other(format!(
                "entry {log_id} does not follow {}",
                super::error::or_nothing(self.last)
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

    /// Removes what follows `after`, and says whether there was anything.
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

    /// The truncation is durable: nothing above the log's end is in the database any more.
    pub(super) fn mark_truncation_durable(&mut self) {
        self.checkpointed = self.checkpointed.min(self.indices.end);
    }

    /// Forgets what is up to `upto`, which may be beyond the last entry.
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

    /// Entries up to `last` are in the database.
    pub(super) fn mark_checkpointed(&mut self, last: LogId) {
        self.checkpointed = self.checkpointed.max(last.index() + 1);
        self.evict();
    }

    /// All that is in it was read from the database.
    pub(super) fn mark_all_checkpointed(&mut self) {
        self.checkpointed = self.indices.end;
        self.evict();
    }

    /// What the entries in memory take.
    #[cfg(test)]
    pub(super) fn tail_bytes(&self) -> usize {
        self.tail_bytes
    }

    /// The first index that there is, or would be.
    pub(super) fn first(&self) -> u64 {
        self.indices.start
    }

    /// Whether this index was purged or truncated, or never was.
    pub(super) fn lacks(&self, index: u64) -> bool {
        !self.indices.contains(&index)
    }

    /// The log from this index on.
    pub(super) fn span_from(&self, index: u64) -> LogSpan {
        let start = index.clamp(self.indices.start, self.indices.end);
        LogSpan {
            entries: self.indices.end - start,
            bytes: self.sizes.after(self.count_below(start)),
        }
    }

    /// Where so many bytes of a range end, after one entry at least.
    pub(super) fn page_end(&self, range: Range<u64>, bytes_max: u64) -> u64 {
        let from = |index| self.span_from(index).bytes;
        let fits = |end: &u64| from(range.start) - from(*end) <= bytes_max;
        let more = range.start.saturating_add(2)..=range.end;
        let end = more.take_while(fits).last();
        end.unwrap_or_else(|| range.end.min(range.start.saturating_add(1)))
    }

    /// How to read a range as it is now.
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

    /// Whether what was read by a plan is still this log.
    pub(super) fn is_current(&self, plan: &ReadPlan) -> bool {
        self.truncations == plan.truncations
    }

    /// How many of the indices are below this one.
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
        while TAIL_BYTES_MAX < self.tail_bytes && self.tail_start() < self.checkpointed {
            let Some(cached) = self.tail.pop_front() else {
                break;
            };
            self.tail_bytes -= ENTRY_OVERHEAD_BYTES + cached.bytes;
        }
    }
}

pub(super) fn next_index(log_id: Option<LogId>) -> u64 {
    log_id.map_or(0, |log_id| log_id.index() + 1)
}
