//! Manages the current snapshot: builds new ones in the background and records them in the
//! superblock.
//!
//! The current snapshot is never replaced by an older one (I7, the snapshot never regresses).
//! The old file is released only after the superblock durably references the new one.
//!
//! A running node has the whole state in memory, so it replaces a damaged file with a new snapshot.
//!
//! `file` manages the snapshot files, and `receiver` accepts one from the leader. `format` and
//! `header` define the bytes.

pub(super) mod current;
pub(super) mod error;
pub(super) mod file;
pub(super) mod format;
pub(super) mod header;
pub(super) mod receiver;

use std::cmp::Ordering;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::RaftSnapshotBuilder;
use openraft::storage::Snapshot;
use openraft::type_config::alias::SnapshotOf;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use self::current::CurrentSnapshot;
use self::file::{SnapshotDirectory, SnapshotFile};
use self::format::State;
use super::disk::inodes;
use super::failure::FailureSender;
use super::log::size::LogSize;
use super::log::writer::WriterCommand;
use crate::host;
use crate::types::{LogId, TypeConfig};

/// The pause between checks for a free inode.
const INODE_PAUSE: Duration = Duration::from_secs(1);

/// The limit on the growth of the log while a snapshot is postponed (bounded resources, I9).
#[derive(Debug, Clone)]
pub(super) struct LogHold {
    pub(super) size: LogSize,
    pub(super) bytes_max: u64,
}

impl LogHold {
    /// Returns whether the log after `last` is still below the limit.
    pub(super) fn has_room_after(&self, last: Option<LogId>) -> bool {
        self.size.above(last).bytes < self.bytes_max
    }
}

/// A builder that writes a point-in-time state to a file while the state machine keeps applying
/// entries.
#[derive(Debug)]
pub(crate) struct SnapshotBuilder {
    state: State,
    snapshots: SnapshotManager,
    log_hold: Option<LogHold>,
}

impl SnapshotBuilder {
    /// Waits until the snapshot's file can be created, or until the log has reached its limit. The
    /// build then fails, which exits the process.
    async fn wait_for_inode(&self) {
        let Some(log_hold) = &self.log_hold else {
            return;
        };
        while log_hold.has_room_after(self.state.meta.last_log_id)
            && inodes::check_exhausted(self.snapshots.directory.path()).await
        {
            sleep(INODE_PAUSE).await;
        }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, SnapshotFile>> {
        self.wait_for_inode().await;
        // Move the state, so that any data that only this copy holds is freed on the background
        // thread.
        let state = std::mem::take(&mut self.state);
        let directory = self.snapshots.directory.clone();
        let is_rebuild = self.snapshots.current.is_damaged();
        let build = move || {
            let file = directory.build(&state)?;
            // A disk that damages every file has failed, and must not cause endless rebuilds.
            if is_rebuild {
                file.verify()?;
            }
            Ok(file)
        };
        let file = host::in_background("snapshot", build)
            .await
            .flatten()
            .inspect_err(|error| self.snapshots.failures.send(error))?;
        Ok(to_raft_snapshot(self.snapshots.set_current(file).await?))
    }
}

/// The current snapshot and the means to replace it. Clones share the same state.
#[derive(Debug, Clone)]
pub(super) struct SnapshotManager {
    directory: SnapshotDirectory,
    queue: mpsc::Sender<WriterCommand>,
    current: CurrentSnapshot,
    /// Serializes replacements, so that an older snapshot never replaces a newer one.
    replace_lock: Arc<tokio::sync::Mutex<()>>,
    pub(super) failures: FailureSender,
}

impl SnapshotManager {
    pub(super) fn new(
        directory: SnapshotDirectory,
        current: Option<SnapshotFile>,
        queue: mpsc::Sender<WriterCommand>,
        failures: FailureSender,
    ) -> Self {
        Self {
            directory,
            queue,
            current: CurrentSnapshot::new(current),
            replace_lock: Arc::default(),
            failures,
        }
    }

    /// Returns a builder for a snapshot of `state`.
    pub(super) fn builder(&self, state: State, log_hold: Option<LogHold>) -> SnapshotBuilder {
        SnapshotBuilder {
            state,
            snapshots: self.clone(),
            log_hold,
        }
    }

    /// Returns a handle that always refers to the current snapshot.
    pub(super) fn current(&self) -> CurrentSnapshot {
        self.current.clone()
    }

    /// Durably makes `file` the current snapshot if it is better than the current one, and
    /// returns the current snapshot.
    pub(super) async fn set_current(&self, file: SnapshotFile) -> io::Result<SnapshotFile> {
        let _guard = self.replace_lock.lock().await;
        if let Some(current) = self.current.file()
            && !replaces(&file, &current)
        {
            return Ok(current);
        }
        let writer_stopped = || io::Error::other("the storage writer has stopped");
        let (done, reply) = oneshot::channel();
        // Keep the file from here on. Even if the reply is lost, the superblock may reference it.
        file.keep();
        let command = WriterCommand::SetSnapshot {
            name: file.name(),
            done,
        };
        self.queue
            .send(command)
            .await
            .map_err(|_closed| writer_stopped())?;
        reply.await.map_err(|_closed| writer_stopped())??;
        let before = self.current.replace(file.clone());
        if let Some(before) = before {
            before.release();
            // Dropping the last handle deletes the file, which takes milliseconds if it is large.
            host::blocking(move || drop(before)).await?;
        }
        Ok(file)
    }
}

/// Returns whether `file` should replace the current snapshot.
fn replaces(file: &SnapshotFile, current: &SnapshotFile) -> bool {
    match file.name().last().cmp(&current.name().last()) {
        // A slow build can finish after a newer snapshot was installed.
        Ordering::Less => false,
        // An idle node has applied nothing since the damaged snapshot.
        Ordering::Equal => current.is_damaged(),
        Ordering::Greater => true,
    }
}

/// Wraps a snapshot file in openraft's snapshot type.
pub(super) fn to_raft_snapshot(file: SnapshotFile) -> SnapshotOf<TypeConfig, SnapshotFile> {
    Snapshot {
        meta: file.meta().clone(),
        snapshot: file,
    }
}
