//! A node's durable state: its identity, Raft vote, log and snapshots, and the state machine built
//! from them.
//!
//! The store lies between `consensus` and `table`. A lease passes through it twice:
//!
//! - openraft appends the lease's entry to the `log`, which caches it and queues it for the writer
//!   thread. The writer adds it to the journal, fsyncs, and notifies openraft (I3, durability). A
//!   later checkpoint moves it to the sled database and updates the superblock.
//! - Once a quorum has the entry, openraft passes it to the `state_machine`, which applies it to
//!   the table and returns the outcome to the proposer.
//!
//! At startup, `recovery` checks the database and the snapshot against the superblock. The node
//! refuses to start if its vote, log or snapshot would regress (I7).
//!
//! The other modules:
//!
//! - `disk`: the data directory, its identity file, durable file operations and free space.
//! - `health` and `directory_watch`: detection of a slow or full disk, and of a lost directory.
//! - `init`: the preparation of an empty data directory.
//! - `io_timer` and `io_hook`: the timing of disk operations, and the faults that tests inject.
//! - `db`: the sled database and the log record format.
//! - `snapshot`: building, receiving and encoding the snapshots that replace a purged log.
//! - `backup`: backups, restoring one as a new cluster, and salvaging one from a stopped node.
//! - `inspect`: read-only examination of a stopped node's directory.
//! - `error` and `failure`: errors at startup, and fatal errors at run time.
//!
//! The `layers` test in `crates/checks` lists what each module may import. Nothing here depends on
//! the network or HTTP.

mod backup;
mod db;
mod directory_watch;
mod disk;
mod error;
mod failure;
#[cfg(any(fuzzing, test))]
pub(crate) mod fuzzing;
mod health;
mod init;
mod inspect;
mod io_hook;
mod io_timer;
mod log;
mod probe;
mod recovery;
mod snapshot;
mod state_machine;
#[cfg(test)]
mod tests;

pub use backup::advance::AdvanceEstimator;
pub use backup::estimates::LowEstimates;
pub use backup::raise::{Evidence, RaisePolicy};
pub use backup::restore::{RestoreError, RestoreSummary, restore};
pub use backup::salvage::salvage;
pub use backup::set_aside::{check_set_aside_marks, unread_data_advice};
pub use backup::{Backup, BackupError};
#[cfg(test)]
pub(crate) use db::memory::MemoryDisk;
pub(crate) use directory_watch::{DirectoryLost, DirectoryWatch};
pub(crate) use disk::bootstrap_state::{BootstrapState, ForeignDial};
pub(crate) use disk::data_dir::DataDir;
pub(crate) use disk::identity::{FormationRecord, Identity, StoreState};
pub(crate) use disk::inodes;
pub(crate) use disk::names::READY_NAME;
pub(crate) use disk::permissions::create_file;
pub use disk::reset::{reset, was_reset};
pub(crate) use disk::space::DiskSpace;
pub(crate) use error::{CONFLICT_ADVICE, RECOVERY_ADVICE, StoreError};
pub(crate) use failure::{FailureReceiver, StoreFailure};
pub(crate) use health::{Disk, DiskState, DiskWatch};
pub use init::{InitError, init};
pub use inspect::report::{EntryView, Inspection, MarkView, Verdict, VoteView};
pub use inspect::{InspectError, UnreadData, inspect};
#[cfg(test)]
pub(crate) use io_hook::IoHook;
pub(crate) use log::LogStore;
pub(crate) use log::digests::LogDigests;
pub(crate) use log::size::{LogSize, LogSpan};
#[cfg(test)]
pub(crate) use snapshot::file::testing;
pub(crate) use snapshot::file::{SnapshotFile, SnapshotReader};
pub(crate) use snapshot::receiver::SnapshotInbox;
pub use state_machine::usage_rate::MarkGrowth;
pub(crate) use state_machine::usage_rate::{RateTracker, Rates, UsageRate};
pub(crate) use state_machine::{StateMachine, TableReader};
#[cfg(test)]
pub(crate) use tests::error_samples;

use std::sync::{Arc, Weak};

use tokio::sync::oneshot;

use self::db::Database;
use self::failure::FailureSender;
#[cfg(not(test))]
use self::io_hook::IoHook;
use self::io_timer::IoTimer;
use self::log::writer::Writer;
use self::probe::DiskProbe;
use self::snapshot::SnapshotManager;
use self::snapshot::current::CurrentSnapshot;
use crate::table::FeatureLevel;
use crate::types::{LogId, Vote};

/// The components of an open store, for openraft and the rest of the node.
#[derive(Debug)]
pub(crate) struct Store {
    /// The Raft log.
    pub(crate) log: LogStore,
    /// Reports the size of the log and the snapshot.
    pub(crate) log_size: LogSize,
    /// The state machine that applies committed entries.
    pub(crate) machine: StateMachine,
    /// Reads the state machine's table concurrently.
    pub(crate) tables: TableReader,
    /// Receives snapshots from the leader.
    pub(crate) snapshots: SnapshotInbox,
    /// The vote found at startup.
    pub(crate) vote: Option<Vote>,
    /// The last log id found at startup. Once it is applied, the state includes everything that
    /// this node acknowledged before the restart.
    pub(crate) last_log_id: Option<LogId>,
    /// Reports a fatal error, even if no caller is waiting for a write.
    pub(crate) failed: FailureReceiver,
    /// Resolves when all writes are done and the files are closed.
    pub(crate) closed: StoreClosed,
    /// Times the pending disk operation.
    io_timer: IoTimer,
    failures: FailureSender,
    database: Weak<Database>,
    snapshot: CurrentSnapshot,
}

/// A signal that resolves once `log`, `machine`, and all their readers and snapshot builders are
/// dropped and the files are closed.
#[derive(Debug)]
pub(crate) struct StoreClosed {
    closed: oneshot::Receiver<()>,
}

impl StoreClosed {
    /// Waits until the store's files are closed.
    pub(crate) async fn wait(self) {
        // The sender never sends. It signals by being dropped.
        self.closed.await.ok();
    }
}

impl Store {
    /// Opens a directory's store, or creates one if none ever existed. Blocks on the disk.
    ///
    /// Fails if the persisted vote or an acknowledged entry is missing; the error names what is
    /// missing and how to recover. The store applies nothing above feature level `level_max`.
    pub(crate) fn open(dir: &DataDir, level_max: FeatureLevel) -> Result<Self, StoreError> {
        Self::open_with(dir, level_max, IoHook::default())
    }

    /// Runs [`Store::open`] on a blocking thread. Opening reads and verifies the whole log, which
    /// may take seconds.
    pub(crate) async fn open_async(
        dir: &DataDir,
        level_max: FeatureLevel,
    ) -> Result<Self, StoreError> {
        let locked = dir.clone();
        let opened = crate::host::blocking(move || Self::open(&locked, level_max)).await;
        opened.map_err(StoreError::io("open", dir.path()))?
    }

    /// Fails if a directory that is not yet in a cluster contains parts of another store, or if
    /// that cannot be determined. Call this before joining a cluster.
    pub(crate) fn check_no_orphan(dir: &DataDir) -> Result<(), StoreError> {
        recovery::check_no_orphan(dir)
    }

    /// Opens the store like [`Store::open`], with a hook around its disk operations.
    pub(crate) fn open_with(
        dir: &DataDir,
        level_max: FeatureLevel,
        io_hook: IoHook,
    ) -> Result<Self, StoreError> {
        let (closed_sender, closed) = oneshot::channel();
        let io_timer = io_hook.timer().clone();
        let recovered = recovery::recover(dir, level_max, io_hook, closed_sender)?;
        // This follows the checks, so that a node leaves a directory that it rejects unchanged.
        disk::permissions::restrict_data_directory(dir.path());
        let last_log_id = recovered
            .persisted
            .last
            .max(recovered.state.meta.last_log_id);
        let vote = recovered.persisted.vote;
        let has_pending_token = recovered.has_pending_token();
        if has_pending_token {
            tracing::debug!("an entry that is not known to be committed may change the tokens");
        }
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
        let mut tables = machine.reader();
        tables.started_with_pending_token = has_pending_token;
        Ok(Self {
            log_size,
            log: LogStore::new(shared, queue),
            tables,
            machine,
            snapshots: SnapshotInbox::new(recovered.directory, level_max, failure_sender.clone()),
            vote,
            last_log_id,
            failed,
            closed: StoreClosed { closed },
            io_timer,
            failures: failure_sender,
            database,
            snapshot,
        })
    }

    /// Records the state of the store's files, to detect later that they were deleted or replaced.
    pub(crate) async fn watch_directory(
        &self,
        dir: &DataDir,
    ) -> Result<DirectoryWatch, StoreError> {
        let path = dir.path().to_path_buf();
        let snapshot = self.snapshot.clone();
        let watch = crate::host::blocking(move || DirectoryWatch::new(&path, snapshot)).await;
        watch.flatten().map_err(StoreError::io("read", dir.path()))
    }

    /// Returns a disk health handle with a free-space threshold in bytes, and the task that
    /// monitors the disk.
    pub(crate) fn disk(&self, space: DiskSpace, threshold: u64) -> (Disk, DiskWatch) {
        let disk = Disk::new(space, threshold, self.io_timer.clone());
        let watch = DiskWatch::new(disk.clone(), Weak::clone(&self.database));
        (disk, watch)
    }

    /// Returns the task that probes `disk` while this store writes nothing.
    pub(crate) fn probe(&self, disk: Disk) -> DiskProbe {
        DiskProbe::new(disk, self.log.writer(), self.failures.clone())
    }
}
