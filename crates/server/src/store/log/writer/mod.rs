//! The single thread that writes the journal, the database and the superblock.
//!
//! The log queues appends, votes, truncations and purges here. The writer uses group commit: all
//! commands that are queued when the disk becomes free form one group. It writes the group to the
//! journal, fsyncs, and only then notifies the waiters (I3, durability). For an append, that is
//! openraft's callback, after which the entry counts toward the quorum. Changes too large for one
//! fsync are split into several groups, each made durable separately.
//!
//! A checkpoint commits all journaled groups to the database together, fsyncs it, and then writes a
//! superblock slot. It runs at the entries of this node's `schedule`, and whenever the next group
//! would overflow the journal or the limit of one database fsync. A purge, a truncation, a new
//! snapshot and shutdown also force a checkpoint.
//! Records are removed from the database in batches that each fit one fsync.
//!
//! Invariants:
//!
//! - An append, vote or purge reaches the database before it reaches a slot.
//! - A truncation runs only after a checkpoint, and reaches the slots before the database.
//! - After the first error, nothing is written or retried. All pending and future commands fail,
//!   openraft stops, and the process exits.

mod schedule;
#[cfg(test)]
mod simulated;

use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::IOFlushed;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use super::cache::{SharedLog, next_index};
use super::superblock::{HardState, Superblock};
use crate::formats::{LogIdFormat, VoteFormat};
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::store::db::{End, META_BYTES_MAX, MetaKey, WriteBatch};
use crate::store::failure::{FailureSender, WriterFailure};
use crate::store::snapshot::file::SnapshotName;
use crate::types::{LogId, TypeConfig, Vote};

/// The maximum number of queued commands. `LogStore` also limits the bytes of queued appends. At
/// the limit openraft waits, except for a purge.
/// Test: `purge_does_not_block_on_full_queue`.
pub(super) const QUEUE_COMMANDS_MAX: usize = 1024;

/// A channel that receives `Ok` once a command is durable, or the error that prevents it.
pub(super) type Done = oneshot::Sender<io::Result<()>>;

/// A request to the writer. Commands run in queue order.
pub(crate) enum WriterCommand {
    Append {
        records: Vec<EncodedRecord>,
        /// A new commit index, as in `SaveCommitted`.
        committed: Option<LogId>,
        flushed: IOFlushed<TypeConfig>,
        /// The append's share of the queue's byte limit, released when the records are written.
        permit: OwnedSemaphorePermit,
    },
    SaveVote {
        vote: Vote,
        done: Done,
    },
    /// Writes the stored vote again, which changes nothing and shows how long a vote takes now.
    RepeatVote,
    /// Written with the next group. It needs no fsync of its own, because it only speeds up
    /// startup.
    SaveCommitted {
        committed: LogId,
    },
    Truncate {
        after: Option<LogId>,
        done: Done,
    },
    Purge {
        upto: LogId,
    },
    SetSnapshot {
        name: SnapshotName,
        done: Done,
    },
}

/// An encoded record.
pub(crate) struct EncodedRecord {
    pub(super) log_id: LogId,
    pub(super) bytes: Bytes,
}

/// The callback or channel to notify when a command is durable.
enum Waiter {
    Append(IOFlushed<TypeConfig>, OwnedSemaphorePermit),
    Done(Done),
}

impl WriterCommand {
    /// Returns the command's waiter, if it has one.
    fn into_waiter(self) -> Option<Waiter> {
        match self {
            Self::Append {
                flushed, permit, ..
            } => Some(Waiter::Append(flushed, permit)),
            Self::SaveVote { done, .. }
            | Self::Truncate { done, .. }
            | Self::SetSnapshot { done, .. } => Some(Waiter::Done(done)),
            Self::RepeatVote | Self::SaveCommitted { .. } | Self::Purge { .. } => None,
        }
    }
}

impl Waiter {
    fn notify(self, result: io::Result<()>) {
        match self {
            Self::Append(flushed, permit) => {
                drop(permit);
                flushed.io_completed(result);
            }
            // The caller may have stopped waiting.
            Self::Done(done) => {
                done.send(result).ok();
            }
        }
    }
}

/// The changes collected for the next journal write, and their waiters.
#[derive(Default)]
struct PendingGroup {
    changes: WriteBatch,
    waiters: Vec<Waiter>,
}

/// The changes that are in the journal but not yet in the database.
#[derive(Default)]
struct JournaledChanges {
    changes: WriteBatch,
    /// The hard state as of these changes.
    hard_state: HardState,
}

/// The state of the writer thread.
pub(crate) struct Writer {
    shared: Arc<SharedLog>,
    superblock: Superblock,
    /// The hard state as it will be once the pending group is durable.
    hard_state: HardState,
    /// A commit index that has not been written yet.
    committed: Option<LogId>,
    /// Purged records up to this index remain to be removed.
    remove_upto: Option<u64>,
    pending: PendingGroup,
    journaled: JournaledChanges,
    /// The waiter of the command in progress, whose changes are not all in the pending group yet.
    current_waiter: Option<Waiter>,
    failures: FailureSender,
}

impl Writer {
    /// Creates a writer that continues from the recovered hard state and resumes any unfinished
    /// purge.
    pub(crate) fn new(
        shared: Arc<SharedLog>,
        superblock: Superblock,
        hard_state: HardState,
        failed: FailureSender,
    ) -> Self {
        Self {
            shared,
            superblock,
            hard_state,
            committed: None,
            remove_upto: hard_state.purged.map(|purged| purged.index()),
            pending: PendingGroup::default(),
            journaled: JournaledChanges {
                changes: WriteBatch::default(),
                hard_state,
            },
            current_waiter: None,
            failures: failed,
        }
    }

    /// Starts the thread, which exits when all senders are dropped.
    pub(crate) fn start(self) -> io::Result<mpsc::Sender<WriterCommand>> {
        let (sender, queue) = mpsc::channel(QUEUE_COMMANDS_MAX);
        #[cfg(test)]
        if crate::host::is_simulated() {
            crate::tasks::Tasks::default().spawn(self.run_simulated(queue));
            return Ok(sender);
        }
        std::thread::Builder::new()
            .name("store-writer".to_owned())
            .spawn(move || self.run(queue))?;
        Ok(sender)
    }

    fn run(mut self, mut queue: mpsc::Receiver<WriterCommand>) {
        let Err(error) = self.serve(&mut queue) else {
            return;
        };
        // Report the failure before notifying waiters, so that the process exits with the root
        // cause.
        self.failures.send(&error);
        let failed = WriterFailure::from(&error);
        let fail = || Err(io::Error::other(failed.clone()));
        let waiting = self.pending.waiters.drain(..);
        for waiting in waiting.chain(self.current_waiter.take()) {
            waiting.notify(fail());
        }
        while let Some(command) = queue.blocking_recv() {
            if let Some(waiting) = command.into_waiter() {
                waiting.notify(fail());
            }
        }
        // Closing sled would write and fsync again. Keep the database open until the process exits.
        loop {
            std::thread::park();
        }
    }

    fn serve(&mut self, queue: &mut mpsc::Receiver<WriterCommand>) -> io::Result<()> {
        // If no record follows the purged ones, remove them all before accepting an append, which
        // could leave a hole after them.
        if self.hard_state.last == self.hard_state.purged {
            self.remove_all_purged()?;
        }
        while let Some(first) = self.next_command(queue)? {
            self.write_group(first, queue)?;
        }
        self.close()
    }

    /// Makes the queued commands durable. Then runs a scheduled checkpoint, for which their waiters
    /// do not wait, and removes one batch of purged records.
    fn write_group(
        &mut self,
        first: WriterCommand,
        queue: &mut mpsc::Receiver<WriterCommand>,
    ) -> io::Result<()> {
        let first_index = next_index(self.hard_state.last);
        self.add(first)?;
        for _ in 1..QUEUE_COMMANDS_MAX {
            let Ok(command) = queue.try_recv() else {
                break;
            };
            self.add(command)?;
        }
        self.flush_pending()?;
        debug_assert!(
            self.pending.waiters.is_empty(),
            "a written group left a waiter without a result"
        );
        let appended = first_index..next_index(self.hard_state.last);
        if schedule::has_checkpoint(self.superblock.node(), appended) {
            self.checkpoint_journal()?;
        }
        self.remove_purged_batch()
    }

    /// Returns the next command, removing purged records while the queue is empty. Returns `None`
    /// once all senders are dropped.
    fn next_command(
        &mut self,
        queue: &mut mpsc::Receiver<WriterCommand>,
    ) -> io::Result<Option<WriterCommand>> {
        while self.remove_upto.is_some() {
            match queue.try_recv() {
                Ok(command) => return Ok(Some(command)),
                Err(TryRecvError::Disconnected) => return Ok(None),
                Err(TryRecvError::Empty) => self.remove_purged_batch()?,
            }
        }
        Ok(queue.blocking_recv())
    }

    fn add(&mut self, command: WriterCommand) -> io::Result<()> {
        debug_assert!(
            self.current_waiter.is_none(),
            "the previous command's waiter would be lost"
        );
        match command {
            WriterCommand::Append {
                records,
                committed,
                flushed,
                permit,
            } => {
                self.committed = committed.or(self.committed);
                self.current_waiter = Some(Waiter::Append(flushed, permit));
                self.append(records)
            }
            WriterCommand::SaveVote { vote, done } => {
                self.current_waiter = Some(Waiter::Done(done));
                self.save_vote(vote)
            }
            WriterCommand::RepeatVote => match self.hard_state.vote {
                Some(vote) => self.save_vote(vote),
                None => Ok(()),
            },
            WriterCommand::SaveCommitted { committed } => {
                self.committed = Some(committed);
                Ok(())
            }
            WriterCommand::Truncate { after, done } => {
                self.current_waiter = Some(Waiter::Done(done));
                self.checkpoint()?;
                self.truncate(after)
            }
            WriterCommand::Purge { upto } => self.purge(upto),
            WriterCommand::SetSnapshot { name, done } => {
                self.current_waiter = Some(Waiter::Done(done));
                self.checkpoint()?;
                self.set_snapshot(name)
            }
        }?;
        // If no changes are pending, the command is already durable and its waiter is notified
        // immediately.
        self.pending.waiters.extend(self.current_waiter.take());
        if self.pending.changes.is_empty() {
            self.notify_waiters();
        }
        Ok(())
    }

    fn append(&mut self, records: Vec<EncodedRecord>) -> io::Result<()> {
        for EncodedRecord { log_id, bytes } in records {
            self.make_room(bytes.len())?;
            self.pending.changes.put_record(log_id.index(), bytes);
            self.hard_state.last = Some(log_id);
        }
        Ok(())
    }

    fn save_vote(&mut self, vote: Vote) -> io::Result<()> {
        let format = VoteFormat::from(vote);
        if let Some(stored) = self.hard_state.vote
            && format < VoteFormat::from(stored)
        {
            return Err(io::Error::other(format!(
                "I7: the vote would regress to {vote}"
            )));
        }
        self.make_room(META_BYTES_MAX)?;
        self.pending.changes.put_meta(MetaKey::Vote, &format);
        self.hard_state.vote = Some(vote);
        Ok(())
    }

    fn make_room(&mut self, value_bytes: usize) -> io::Result<()> {
        if self.pending.changes.has_room(value_bytes) {
            return Ok(());
        }
        self.flush_pending()
    }

    /// Writes the pending group to the journal and notifies its waiters. Checkpoints first if the
    /// group does not fit.
    fn flush_pending(&mut self) -> io::Result<()> {
        if self.pending.changes.is_empty() {
            return Ok(());
        }
        self.put_committed();
        let changes = std::mem::take(&mut self.pending.changes);
        if !self.superblock.has_room(&changes) || !self.journaled.changes.has_room_for(&changes) {
            self.checkpoint_journal()?;
        }
        debug_assert!(
            self.superblock.has_room(&changes),
            "the group would overflow the journal"
        );
        debug_assert!(
            self.journaled.changes.has_room_for(&changes),
            "the next checkpoint would exceed the limit of one database fsync"
        );
        // `None` is below every vote and every log id.
        assert!(
            self.journaled.hard_state.vote.map(VoteFormat::from)
                <= self.hard_state.vote.map(VoteFormat::from),
            "I7: the stored vote would regress"
        );
        assert!(
            self.journaled.hard_state.purged <= self.hard_state.purged,
            "I7: the stored purge marker would regress"
        );
        self.superblock.write_group(&self.hard_state, &changes)?;
        self.journaled.changes.extend(changes);
        self.journaled.hard_state = self.hard_state;
        self.notify_waiters();
        Ok(())
    }

    /// Writes the pending group, then moves all journaled changes to the database.
    fn checkpoint(&mut self) -> io::Result<()> {
        self.flush_pending()?;
        self.checkpoint_journal()
    }

    /// Commits the journaled changes to the database, then writes a slot, which restarts the
    /// journal.
    fn checkpoint_journal(&mut self) -> io::Result<()> {
        let JournaledChanges {
            changes,
            hard_state,
        } = &mut self.journaled;
        if changes.is_empty() {
            return Ok(());
        }
        self.shared.database.commit(std::mem::take(changes))?;
        self.superblock.write(hard_state)?;
        if let Some(last) = hard_state.last {
            self.shared.cache().mark_checkpointed(last);
        }
        Ok(())
    }

    fn put_committed(&mut self) {
        if let Some(committed) = self.committed.take() {
            let format = LogIdFormat::from(committed);
            self.pending.changes.put_meta(MetaKey::Committed, &format);
        }
    }

    /// Writes any pending commit index and checkpoints. Called after all senders are dropped.
    fn close(&mut self) -> io::Result<()> {
        self.put_committed();
        self.checkpoint()
    }

    /// Returns whether the database has every change that the writer has accepted.
    fn is_checkpointed(&self) -> bool {
        self.pending.changes.is_empty() && self.journaled.changes.is_empty()
    }

    fn notify_waiters(&mut self) {
        assert!(
            self.pending.changes.is_empty(),
            "I3: a command would be acknowledged before it is durable"
        );
        for waiting in self.pending.waiters.drain(..) {
            waiting.notify(Ok(()));
        }
    }

    /// Durably advances the purge marker. The records below it are removed afterwards, in batches.
    fn purge(&mut self, upto: LogId) -> io::Result<()> {
        if self.hard_state.purged.is_some_and(|purged| upto <= purged) {
            return Ok(());
        }
        self.make_room(META_BYTES_MAX)?;
        self.pending
            .changes
            .put_meta(MetaKey::Purged, &LogIdFormat::from(upto));
        self.hard_state.purged = Some(upto);
        self.remove_upto = Some(upto.index());
        let is_beyond = next_index(self.hard_state.last) <= upto.index();
        if is_beyond {
            self.hard_state.last = Some(upto);
        }
        self.checkpoint()?;
        if is_beyond {
            // Remove the old records now. Otherwise the next append would leave a hole after them.
            self.remove_all_purged()?;
        }
        Ok(())
    }

    /// Truncates the log. Lowers the hard state first, then removes records from the end backward,
    /// so that a crash at any point leaves no hole.
    fn truncate(&mut self, after: Option<LogId>) -> io::Result<()> {
        debug_assert!(
            self.is_checkpointed(),
            "the journal would restore truncated records"
        );
        // The log cannot end below its purge marker. `None`, an empty log, is below every log id.
        let last = after.max(self.hard_state.purged);
        if self.hard_state.last <= last {
            return Ok(());
        }
        self.hard_state.last = last;
        #[cfg(test)]
        if Bug::TruncateNotSynced.is_injected() {
            while self.remove(next_index(last).., End::Back)? == RemovalResult::Removed {}
            return Ok(());
        }
        self.write_both_slots()?;
        while self.remove(next_index(last).., End::Back)? == RemovalResult::Removed {}
        Ok(())
    }

    fn set_snapshot(&mut self, name: SnapshotName) -> io::Result<()> {
        self.hard_state.snapshot = Some(name);
        self.write_both_slots()
    }

    /// Writes the hard state to both slots, before the caller removes data that the older slot
    /// references. If the newer slot is corrupted later, the other must not require data that was
    /// removed deliberately.
    fn write_both_slots(&mut self) -> io::Result<()> {
        assert!(
            self.is_checkpointed(),
            "I3: a new slot would discard changes that the database lacks"
        );
        self.journaled.hard_state = self.hard_state;
        self.superblock.write(&self.hard_state)?;
        self.superblock.write(&self.hard_state)
    }

    fn remove_purged_batch(&mut self) -> io::Result<()> {
        let Some(upto) = self.remove_upto else {
            return Ok(());
        };
        assert_eq!(
            self.journaled
                .hard_state
                .purged
                .map(|purged| purged.index()),
            Some(upto),
            "I7: records would be removed before their purge marker is durable"
        );
        if self.remove(..=upto, End::Front)? == RemovalResult::Nothing {
            self.remove_upto = None;
        }
        Ok(())
    }

    fn remove_all_purged(&mut self) -> io::Result<()> {
        while self.remove_upto.is_some() {
            self.remove_purged_batch()?;
        }
        Ok(())
    }

    fn remove(&self, range: impl RangeBounds<u64>, end: End) -> io::Result<RemovalResult> {
        let changes = self.shared.database.removals(range, end)?;
        if changes.is_empty() {
            return Ok(RemovalResult::Nothing);
        }
        self.shared.database.commit(changes)?;
        Ok(RemovalResult::Removed)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RemovalResult {
    Nothing,
    Removed,
}
