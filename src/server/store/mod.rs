//! Step 4 of the walk: what a node promised, on disk.
//!
//! Read in this order: `directory` (where it is), `identity` (whose it is), `startup` (what a start checks), `database`,
//! `superblock` and `journal` (what is written), `writer` (when it is written), `log` with `view` (what openraft appends and
//! reads) and `sizes` (how much of it there is), `state_machine` (what it applies), `snapshots` with `snapshot`, `inbox`
//! and `snapshot_format` (what replaces a purged log), `backup` with `pace` (the sequences of one moment, for another
//! cluster), `restore` with `raise` (a directory made of them), and `inspect` and `salvage` (all of it, from outside).
//! `record`, `frame`, `hashing`, `files` and `error` serve them; `space`, `disk` and `failure` watch the disk below. Nothing
//! here knows the network or HTTP.

mod applying;
mod backup;
mod bootstrap_state;
mod database;
mod directory;
mod directory_watch;
mod disk;
mod error;
mod failure;
mod files;
mod frame;
#[cfg(all(feature = "cli", any(fuzzing, test)))]
pub(crate) mod fuzzing;
mod hashing;
mod identity;
mod inbox;
#[cfg(feature = "cli")]
mod init;
#[cfg(feature = "cli")]
mod inspect;
#[cfg(feature = "cli")]
mod inspection;
mod journal;
mod log;
mod medium;
#[cfg(test)]
mod memory_disk;
mod pace;
mod probe;
#[cfg(feature = "cli")]
mod raise;
mod record;
#[cfg(feature = "cli")]
mod restore;
#[cfg(feature = "cli")]
mod salvage;
mod sizes;
mod sled_guard;
mod snapshot;
mod snapshot_format;
mod snapshot_header;
mod snapshots;
mod space;
mod startup;
mod state_machine;
mod superblock;
#[cfg(test)]
mod tests;
mod view;
mod writer;

pub(crate) use backup::Backup;
#[cfg(feature = "cli")]
pub(crate) use backup::BackupError;
#[cfg(test)]
pub(crate) use backup::MarkGrowth;
pub(crate) use bootstrap_state::{BootstrapState, ForeignDial};
pub(crate) use directory_watch::{DirectoryLost, DirectoryWatch};
pub(crate) use disk::{Disk, DiskState, DiskWatch, IoTimer};
pub(crate) use error::{RECOVERY_ADVICE, StoreError};
pub(crate) use failure::{FailureReceiver, StoreFailure};
pub(crate) use identity::{DataDir, FormationRecord, Identity};
pub(crate) use inbox::SnapshotInbox;
#[cfg(feature = "cli")]
pub(crate) use init::{InitError, init};
#[cfg(feature = "cli")]
pub(crate) use inspect::{InspectError, inspect};
#[cfg(feature = "cli")]
pub(crate) use inspection::{EntryView, Inspection, Verdict, VoteView};
pub(crate) use log::LogStore;
#[cfg(test)]
pub(crate) use memory_disk::MemoryDisk;
pub(crate) use pace::{RateTracker, Rates};
#[cfg(test)]
pub(crate) use probe::IoHook;
#[cfg(feature = "cli")]
pub(crate) use raise::RaisePolicy;
#[cfg(feature = "cli")]
pub(crate) use restore::{RestoreError, RestoreSummary, restore};
#[cfg(feature = "cli")]
pub(crate) use salvage::salvage;
pub(crate) use sizes::{LogSize, LogSpan};
#[cfg(test)]
pub(crate) use snapshot::testing;
pub(crate) use snapshot::{SnapshotFile, SnapshotReader};
pub(crate) use space::DiskSpace;
pub(crate) use state_machine::{StateMachine, TableReader};
#[cfg(test)]
pub(crate) use tests::refusals;

use std::sync::{Arc, Weak};

use tokio::sync::oneshot;

use self::database::Database;
#[cfg(not(test))]
use self::probe::IoHook;
use self::snapshots::{CurrentSnapshot, SnapshotManager};
use self::writer::Writer;
use super::types::{LogId, Vote};
use crate::sequence::FeatureLevel;

const SUPERBLOCK_NAME: &str = "superblock";
const DATABASE_NAME: &str = "sled";
const SNAPSHOTS_NAME: &str = "snapshots";

/// An open store: its parts, for openraft and for those beside it.
#[derive(Debug)]
pub(crate) struct Store {
    /// The Raft log.
    pub(crate) log: LogStore,
    /// How much of it there is.
    pub(crate) log_size: LogSize,
    /// What committed entries are applied to.
    pub(crate) machine: StateMachine,
    /// Reads the table beside the state machine.
    pub(crate) tables: TableReader,
    /// Where the leader's snapshots are received.
    pub(crate) snapshots: SnapshotInbox,
    /// The vote found at the start.
    pub(crate) vote: Option<Vote>,
    /// The last entry found at the start: what was promised before is recovered once it is applied.
    pub(crate) last_log_id: Option<LogId>,
    /// Tells when it cannot write any more, whoever waits for a write or nobody.
    pub(crate) failed: FailureReceiver,
    /// Tells when everything is written and closed.
    pub(crate) closed: StoreClosed,
    /// Tells since when the disk has not answered.
    io_timer: IoTimer,
    database: Weak<Database>,
    snapshot: CurrentSnapshot,
}

/// Resolves once `log`, `machine`, and all readers and builders made of them are dropped and the files closed.
#[derive(Debug)]
pub(crate) struct StoreClosed {
    closed: oneshot::Receiver<()>,
}

impl StoreClosed {
    /// Waits until the store's files are closed.
    pub(crate) async fn wait(self) {
        // The sender is only ever dropped.
        self.closed.await.ok();
    }
}

impl Store {
    /// Opens a directory's store after checking that nothing that was promised is missing, or makes it where
    /// there never was one. Nothing above this feature level is applied. Blocks on the disk.
    ///
    /// # Errors
    /// [`StoreError`] with what is missing and the way out.
    pub(crate) fn open(dir: &DataDir, level_max: FeatureLevel) -> Result<Self, StoreError> {
        Self::open_with(dir, level_max, IoHook::default())
    }

    /// The same on a thread of its own: it reads and checks the whole log, which may take seconds.
    ///
    /// # Errors
    /// Those of [`Store::open`].
    pub(crate) async fn open_async(
        dir: &DataDir,
        level_max: FeatureLevel,
    ) -> Result<Self, StoreError> {
        let locked = dir.clone();
        let opened = super::host::blocking(move || Self::open(&locked, level_max)).await;
        opened.map_err(StoreError::io("open", dir.path()))?
    }

    /// Refuses what is there of another store beside an identity that is in no cluster: before that joins one.
    ///
    /// # Errors
    /// [`StoreError`] where there is something, or it cannot be told.
    pub(crate) fn check_no_orphan(dir: &DataDir) -> Result<(), StoreError> {
        startup::check_no_orphan(dir)
    }

    /// The same, with a probe that looks into the syncs.
    pub(crate) fn open_with(
        dir: &DataDir,
        level_max: FeatureLevel,
        io_hook: IoHook,
    ) -> Result<Self, StoreError> {
        let (closed_sender, closed) = oneshot::channel();
        let io_timer = io_hook.timer().clone();
        let recovered = startup::recover(dir, level_max, io_hook, closed_sender)?;
        let last_log_id = recovered
            .persisted
            .last
            .max(recovered.state.meta.last_log_id);
        let vote = recovered.persisted.vote;
        let shared = recovered.shared;
        let database = Arc::downgrade(&shared.database);
        let (failure_sender, failed) = failure::channel();
        let writer = Writer::new(
            Arc::clone(&shared),
            recovered.superblock,
            recovered.persisted,
            failure_sender.clone(),
        );
        let queue = writer
            .start()
            .map_err(StoreError::io("start a thread for", dir.path()))?;
        let snapshots = SnapshotManager::new(
            recovered.directory.clone(),
            recovered.snapshot,
            queue.clone(),
            failure_sender.clone(),
        );
        let log_size = LogSize::new(&shared, snapshots.current());
        let snapshot = snapshots.current();
        let machine = StateMachine::new(recovered.state, snapshots, level_max);
        Ok(Self {
            log_size,
            log: LogStore::new(shared, queue),
            tables: machine.reader(),
            machine,
            snapshots: SnapshotInbox::new(recovered.directory, level_max, failure_sender),
            vote,
            last_log_id,
            failed,
            closed: StoreClosed { closed },
            io_timer,
            database,
            snapshot,
        })
    }

    /// Records the state of the store's files, to detect later that they were deleted or replaced.
    ///
    /// # Errors
    /// [`StoreError`] if one of them cannot be read.
    pub(crate) async fn watch_directory(
        &self,
        dir: &DataDir,
    ) -> Result<DirectoryWatch, StoreError> {
        let (path, snapshot) = (dir.path().to_path_buf(), self.snapshot.clone());
        let watch = super::host::blocking(move || DirectoryWatch::new(&path, snapshot)).await;
        watch.flatten().map_err(StoreError::io("read", dir.path()))
    }

    /// The disk below, with a floor in bytes, and what looks after it.
    pub(crate) fn disk(&self, space: DiskSpace, threshold: u64) -> (Disk, DiskWatch) {
        let disk = Disk::new(space, threshold, self.io_timer.clone());
        let watch = DiskWatch::new(disk.clone(), Weak::clone(&self.database));
        (disk, watch)
    }
}
