//! The Raft log: openraft's `RaftLogStorage` and `RaftLogReader`.
//!
//! openraft appends each proposed entry here, on the leader and on every follower. Each operation
//! updates the in-memory `LogCache` for readers and queues a command for the writer thread, which
//! makes it durable.
//!
//! - An append returns once its records are queued. The writer invokes openraft's callback when
//!   they are durable, and only then does this node count toward the quorum (I3, durability).
//! - A vote or a truncation is durable before the call returns.
//! - A purge returns immediately. openraft awaits it in its core loop, where a slow purge would
//!   cause an election.
//!
//! Reads are served from the cache, or from the database for older entries.

pub(super) mod cache;
pub(super) mod digests;
pub(super) mod journal;
pub(super) mod size;
pub(super) mod superblock;
pub(super) mod writer;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use self::cache::{ReadPlan, SharedLog, next_index};
use self::writer::{Done, EncodedRecord, WriterCommand};
use super::db::record;
use crate::host;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::types::{Entry, LogId, TypeConfig, Vote};

/// The maximum number of entries in one append to a peer.
/// Test: `page_of_existing_entries_is_non_empty_and_within_limits`.
const PAGE_ENTRIES_MAX: u64 = 64;
/// The maximum record bytes in one append to a peer, equal to the size limit of one record. A peer
/// on a slow link cannot respond while an append is arriving, and must not appear unreachable. A
/// page always includes at least one record.
/// Test: `page_of_existing_entries_is_non_empty_and_within_limits`.
const PAGE_BYTES_MAX: u64 = 64 * 1024;
/// The maximum record bytes queued for the writer. Beyond this, an append blocks openraft.
/// Test: `append_blocks_at_queue_byte_limit`.
const QUEUE_BYTES_MAX: u32 = 64 * 1024 * 1024;

/// The Raft log storage.
#[derive(Debug)]
pub(crate) struct LogStore {
    reader: LogReader,
    queue: mpsc::Sender<WriterCommand>,
    queue_bytes: Arc<Semaphore>,
    /// The commit index, and a purge that found the queue full. They are sent with the next command.
    deferred: Deferred,
}

#[derive(Debug, Default)]
struct Deferred {
    purge: Option<LogId>,
    committed: Option<LogId>,
}

/// A handle that reads the log concurrently with writes. Clones read the same log.
#[derive(Debug, Clone)]
pub(crate) struct LogReader {
    shared: Arc<SharedLog>,
}

impl LogStore {
    pub(super) fn new(shared: Arc<SharedLog>, queue: mpsc::Sender<WriterCommand>) -> Self {
        Self {
            reader: LogReader { shared },
            queue,
            queue_bytes: Arc::new(Semaphore::new(QUEUE_BYTES_MAX as usize)),
            deferred: Deferred::default(),
        }
    }

    /// Returns a handle to the writer's queue that does not keep the writer running.
    pub(super) fn writer(&self) -> mpsc::WeakSender<WriterCommand> {
        self.queue.downgrade()
    }

    /// Returns the free capacity of the writer's queue.
    #[cfg(test)]
    pub(super) fn queue_capacity(&self) -> usize {
        self.queue.capacity()
    }

    /// Exposes the cache and the database to tests.
    #[cfg(test)]
    pub(super) fn shared(&self) -> Arc<SharedLog> {
        Arc::clone(&self.reader.shared)
    }

    /// Encodes the entries and adds them to the cache, which makes them visible to readers.
    fn encode_and_cache(
        &self,
        entries: impl IntoIterator<Item = Entry>,
    ) -> io::Result<Vec<EncodedRecord>> {
        let mut records = Vec::new();
        let mut cache = self.reader.shared.cache();
        for entry in entries {
            let log_id = entry.log_id();
            let bytes = Bytes::from(record::encode(&entry, cache.last)?);
            cache.append(entry, bytes.len())?;
            cache.appended_bytes += bytes.len() as u64;
            records.push(EncodedRecord { log_id, bytes });
        }
        Ok(records)
    }

    async fn reserve_queue_bytes(
        &self,
        records: &[EncodedRecord],
    ) -> io::Result<OwnedSemaphorePermit> {
        let bytes: usize = records.iter().map(|record| record.bytes.len()).sum();
        let bytes = u32::try_from(bytes)
            .unwrap_or(u32::MAX)
            .min(QUEUE_BYTES_MAX);
        Arc::clone(&self.queue_bytes)
            .acquire_many_owned(bytes)
            .await
            .map_err(io::Error::other)
    }

    async fn send(&mut self, command: WriterCommand) -> io::Result<()> {
        let Deferred { purge, committed } = std::mem::take(&mut self.deferred);
        let purge = purge.map(|upto| WriterCommand::Purge { upto });
        let committed = committed.map(|committed| WriterCommand::SaveCommitted { committed });
        for command in purge.into_iter().chain(committed).chain([command]) {
            self.queue
                .send(command)
                .await
                .map_err(|_closed| writer_stopped())?;
        }
        Ok(())
    }

    /// Sends a command and waits until it is durable.
    async fn send_and_wait(
        &mut self,
        command: impl FnOnce(Done) -> WriterCommand,
    ) -> io::Result<()> {
        let (done, reply) = oneshot::channel();
        self.send(command(done)).await?;
        reply.await.map_err(|_closed| writer_stopped())?
    }

    /// Queues the deferred commands without blocking. Any that do not fit stay deferred.
    fn send_deferred(&mut self) -> io::Result<()> {
        if let Some(upto) = self.deferred.purge {
            match self.queue.try_send(WriterCommand::Purge { upto }) {
                Ok(()) => self.deferred.purge = None,
                Err(TrySendError::Full(_)) => return Ok(()),
                Err(TrySendError::Closed(_)) => return Err(writer_stopped()),
            }
        }
        if let Some(committed) = self.deferred.committed {
            match self
                .queue
                .try_send(WriterCommand::SaveCommitted { committed })
            {
                Ok(()) => self.deferred.committed = None,
                Err(TrySendError::Full(_)) => {}
                Err(TrySendError::Closed(_)) => return Err(writer_stopped()),
            }
        }
        Ok(())
    }
}

impl Drop for LogStore {
    fn drop(&mut self) {
        // A graceful shutdown stores the commit index. A stopped writer cannot.
        self.send_deferred().ok();
    }
}

/// Returns the error for a stopped writer. The writer stops only after its last sender is dropped,
/// or by a panic, which exits the process.
fn writer_stopped() -> io::Error {
    io::Error::other("the storage writer has stopped")
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let cache = self.reader.shared.cache();
        Ok(LogState {
            last_purged_log_id: cache.purged,
            last_log_id: cache.last,
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = *vote;
        #[cfg(test)]
        if Bug::VoteNotSynced.is_injected() {
            let (done, _) = oneshot::channel();
            self.send(WriterCommand::SaveVote { vote, done }).await?;
            self.reader.shared.cache().vote = Some(vote);
            return Ok(());
        }
        self.send_and_wait(|done| WriterCommand::SaveVote { vote, done })
            .await?;
        self.reader.shared.cache().vote = Some(vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.reader.shared.cache().committed = committed;
        // Waking the writer now would cost a thread handoff per entry, and it would only keep the index
        // for its next group.
        self.deferred.committed = committed.or(self.deferred.committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let cache = self.reader.shared.cache();
        // The commit index can be ahead of the local log, because a quorum can commit an entry
        // before it is durable here. Clamp it, or openraft would fail at startup.
        Ok(cache.committed.min(cache.last))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records = self.encode_and_cache(entries)?;
        let permit = self.reserve_queue_bytes(&records).await?;
        let committed = self.deferred.committed.take();
        self.send(WriterCommand::Append {
            records,
            committed,
            flushed: callback,
            permit,
        })
        .await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        if !self.reader.shared.cache().truncate_after(last_log_id) {
            return Ok(());
        }
        self.send_and_wait(|done| WriterCommand::Truncate {
            after: last_log_id,
            done,
        })
        .await?;
        self.reader.shared.cache().mark_truncation_durable();
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.reader.shared.cache().purge(log_id);
        self.deferred.purge = self.deferred.purge.max(Some(log_id));
        self.send_deferred()
    }
}

impl LogReader {
    /// Returns the entries that exist in `range`, each with its encoded size.
    async fn read(&self, range: Range<u64>) -> io::Result<Vec<(usize, Entry)>> {
        loop {
            let plan = self.shared.cache().plan(range.clone());
            if plan.stored.is_empty() {
                return Ok(plan.cached);
            }
            let stored = self.read_stored(plan.stored.clone()).await?;
            if let Some(entries) = self.join(plan, stored)? {
                return Ok(entries);
            }
        }
    }

    /// Reads from the database on a thread that may block on the disk.
    async fn read_stored(&self, range: Range<u64>) -> io::Result<Vec<(usize, Entry)>> {
        let shared = Arc::clone(&self.shared);
        host::blocking(move || {
            shared
                .database
                .records(range)
                .map(|found| found.map(|(bytes, record)| (bytes, record.entry)))
                .collect::<Result<_, _>>()
                .map_err(io::Error::other)
        })
        .await?
    }

    /// Joins the database and cache parts of a read. Returns `None` if the log was truncated in the
    /// meantime.
    ///
    /// Entries purged in the meantime may be missing. Any other missing entry is corruption.
    fn join(
        &self,
        plan: ReadPlan,
        stored: Vec<(usize, Entry)>,
    ) -> io::Result<Option<Vec<(usize, Entry)>>> {
        let cache = self.shared.cache();
        if !cache.is_current(&plan) {
            return Ok(None);
        }
        let start = plan.stored.start.max(next_index(cache.purged));
        let mut entries: Vec<_> = stored.into_iter().chain(plan.cached).collect();
        entries.retain(|(_, entry)| start <= entry.index());
        for (expected, (_, entry)) in (start..plan.stored.end).zip(&entries) {
            if entry.index() != expected {
                return Err(missing(expected));
            }
        }
        let present = u64::try_from(entries.len()).unwrap_or(u64::MAX);
        if present < plan.stored.end.saturating_sub(start) {
            return Err(missing(start + present));
        }
        Ok(Some(entries))
    }

    /// Returns the first entries of `range`, up to the limits of one append to a peer.
    async fn page(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        let page = {
            let cache = self.shared.cache();
            let start = range.start.max(cache.first());
            let end = range.end.min(start.saturating_add(PAGE_ENTRIES_MAX));
            start..cache.page_end(start..end, PAGE_BYTES_MAX)
        };
        let entries = self.read(page).await?.into_iter();
        Ok(entries.map(|(_, entry)| entry).collect())
    }
}

fn missing(index: u64) -> io::Error {
    io::Error::other(format!("the log record at index {index} is missing"))
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let entries = self.read(indices(&range)).await?;
        Ok(entries.into_iter().map(|(_, entry)| entry).collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.page(start..end).await?;
        let starts = entries.first().map(RaftEntry::index) == Some(start);
        if starts || end <= start {
            return Ok(entries);
        }
        // openraft's contract forbids an empty page, but a leader that has stepped down can
        // truncate its log during a read. openraft discards the result of such a stale read, unless
        // it is an error, which would stop Raft. It sends any other empty page as a heartbeat.
        if self.shared.cache().lacks(start) {
            return Ok(Vec::new());
        }
        Err(missing(start))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.cache().vote)
    }
}

fn indices(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}
