//! The one thread that writes the superblock, its journal and the database.
//!
//! Step 4 of the walk. Whatever waits when the disk is free becomes one group: its changes go into the journal, are durable
//! there, and everybody who waits is told (I3). What is too large for one sync is split, and each part is made durable by
//! itself. Once the journal, or what goes between two syncs of the database, has no room for a further group, all groups
//! since the last time are settled: they go to the database together, are made durable, then the superblock slot.
//!
//! What rises (append, vote, purge) goes to the database first and to the slot second; what falls (truncation) to the slot
//! first, and nothing falls that is not settled. After a first error nothing is written any more and nothing tried again:
//! who waits and who comes later gets the error, openraft ends, and with it the process.

mod removing;
#[cfg(test)]
mod simulated;
mod waiting;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::IOFlushed;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use self::waiting::Waiter;
use super::database::{Changes, META_BYTES_MAX, MetaKey};
use super::failure::{FailureSender, WriterFailure};
use super::snapshot::SnapshotName;
use super::superblock::{HardState, Superblock};
use super::view::SharedLog;
use crate::server::formats::{LogIdFormat, VoteFormat};
use crate::server::types::{LogId, TypeConfig, Vote};

/// The most commands that wait. Appends are also bounded in bytes, where they are queued.
pub(super) const QUEUE_COMMANDS_MAX: usize = 1024;

/// Told when it is durable, or why it never will be.
pub(super) type Done = oneshot::Sender<io::Result<()>>;

/// What the writer is asked to do, in this order.
pub(super) enum Command {
    Append {
        records: Vec<EncodedRecord>,
        flushed: IOFlushed<TypeConfig>,
        /// The queue's bytes, given back when they are written.
        permit: OwnedSemaphorePermit,
    },
    SaveVote {
        vote: Vote,
        done: Done,
    },
    /// Goes with the next group: it only makes a start shorter.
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
pub(super) struct EncodedRecord {
    pub(super) log_id: LogId,
    pub(super) bytes: Bytes,
}

/// Changes on their way to one sync.
#[derive(Default)]
struct PendingGroup {
    changes: Changes,
    waiters: Vec<Waiter>,
}

/// What the journal has and the database has not.
#[derive(Default)]
struct JournaledChanges {
    changes: Changes,
    /// What is promised with it.
    hard_state: HardState,
}

/// The thread's state.
pub(super) struct Writer {
    shared: Arc<SharedLog>,
    superblock: Superblock,
    /// As it will be when the part is durable.
    hard_state: HardState,
    /// Not written yet.
    committed: Option<LogId>,
    /// Records up to this index are to be removed.
    remove_upto: Option<u64>,
    pending: PendingGroup,
    journaled: JournaledChanges,
    /// Who waits for a command that is not wholly in the part yet.
    current_waiter: Option<Waiter>,
    failures: FailureSender,
}

impl Writer {
    /// A writer that goes on from what was promised, and first finishes a purge.
    pub(super) fn new(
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
                changes: Changes::default(),
                hard_state,
            },
            current_waiter: None,
            failures: failed,
        }
    }

    /// Starts the thread. It ends when all senders are gone.
    pub(super) fn start(self) -> io::Result<mpsc::Sender<Command>> {
        let (sender, queue) = mpsc::channel(QUEUE_COMMANDS_MAX);
        #[cfg(test)]
        if crate::server::host::is_simulated() {
            crate::server::tasks::Tasks::default().spawn(self.run_simulated(queue));
            return Ok(sender);
        }
        std::thread::Builder::new()
            .name("store-writer".to_owned())
            .spawn(move || self.run(queue))?;
        Ok(sender)
    }

    fn run(mut self, mut queue: mpsc::Receiver<Command>) {
        let Err(error) = self.serve(&mut queue) else {
            return;
        };
        // First, so that whoever is told ends for the reason that there is.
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
        // Closed, sled would write and sync once more. The database stays open until the process is gone.
        loop {
            std::thread::park();
        }
    }

    fn serve(&mut self, queue: &mut mpsc::Receiver<Command>) -> io::Result<()> {
        // Where no record follows the purged ones, they go before any may follow.
        if self.hard_state.last == self.hard_state.purged {
            self.remove_all_purged()?;
        }
        while let Some(first) = self.next_command(queue)? {
            self.write_group(first, queue)?;
        }
        self.close()
    }

    /// Makes durable what waits by now, and removes a part of what was purged.
    fn write_group(
        &mut self,
        first: Command,
        queue: &mut mpsc::Receiver<Command>,
    ) -> io::Result<()> {
        self.add(first)?;
        for _ in 1..QUEUE_COMMANDS_MAX {
            let Ok(command) = queue.try_recv() else {
                break;
            };
            self.add(command)?;
        }
        self.flush_pending()?;
        self.remove_purged_batch()
    }

    /// The next command. While there is none, purged records are removed.
    fn next_command(&mut self, queue: &mut mpsc::Receiver<Command>) -> io::Result<Option<Command>> {
        while self.remove_upto.is_some() {
            match queue.try_recv() {
                Ok(command) => return Ok(Some(command)),
                Err(TryRecvError::Disconnected) => return Ok(None),
                Err(TryRecvError::Empty) => self.remove_purged_batch()?,
            }
        }
        Ok(queue.blocking_recv())
    }

    fn add(&mut self, command: Command) -> io::Result<()> {
        match command {
            Command::Append {
                records,
                flushed,
                permit,
            } => {
                self.current_waiter = Some(Waiter::Append(flushed, permit));
                self.append(records)
            }
            Command::SaveVote { vote, done } => {
                self.current_waiter = Some(Waiter::Done(done));
                self.save_vote(vote)
            }
            Command::SaveCommitted { committed } => {
                self.committed = Some(committed);
                Ok(())
            }
            Command::Truncate { after, done } => {
                self.current_waiter = Some(Waiter::Done(done));
                self.checkpoint()?;
                self.truncate(after)
            }
            Command::Purge { upto } => self.purge(upto),
            Command::SetSnapshot { name, done } => {
                self.current_waiter = Some(Waiter::Done(done));
                self.checkpoint()?;
                self.set_snapshot(name)
            }
        }?;
        // Where nothing is left to be made durable, there is nothing to wait for either.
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
        if Some(format) < self.hard_state.vote.map(Into::into) {
            return Err(io::Error::other(format!(
                "I7: the vote would fall to {vote}"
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

    /// Makes the part durable and tells who waits for it.
    fn flush_pending(&mut self) -> io::Result<()> {
        if self.pending.changes.is_empty() {
            return Ok(());
        }
        self.put_committed();
        let changes = std::mem::take(&mut self.pending.changes);
        if !self.superblock.has_room(&changes) || !self.journaled.changes.has_room_for(&changes) {
            self.checkpoint_journal()?;
        }
        self.superblock.write_group(&self.hard_state, &changes)?;
        self.journaled.changes.extend(changes);
        self.journaled.hard_state = self.hard_state;
        self.notify_waiters();
        Ok(())
    }

    /// The same, and leaves nothing to the journal.
    fn checkpoint(&mut self) -> io::Result<()> {
        self.flush_pending()?;
        self.checkpoint_journal()
    }

    /// Moves what the journal has to the database.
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

    /// Nobody waits any more. What was queued without a sync of its own is written now.
    fn close(&mut self) -> io::Result<()> {
        self.put_committed();
        self.checkpoint()
    }

    fn notify_waiters(&mut self) {
        for waiting in self.pending.waiters.drain(..) {
            waiting.notify(Ok(()));
        }
    }
}
