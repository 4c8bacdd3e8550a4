//! The snapshot that counts: how one is built beside the state machine, and how the superblock comes to name it.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openraft::RaftSnapshotBuilder;
use openraft::storage::Snapshot;
use openraft::type_config::alias::SnapshotOf;
use tokio::sync::{mpsc, oneshot};

use super::failure::FailureSender;
use super::snapshot::{SnapshotDirectory, SnapshotFile};
use super::snapshot_format::State;
use super::writer::Command;
use crate::server::host;
use crate::server::types::{LogId, TypeConfig};

/// Writes the state of one moment to a file, while the state machine goes on.
#[derive(Debug)]
pub(crate) struct SnapshotBuilder {
    state: State,
    snapshots: SnapshotManager,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, SnapshotFile>> {
        // Moved: what it alone holds is freed where it is written.
        let state = std::mem::take(&mut self.state);
        let directory = self.snapshots.directory.clone();
        let file = host::in_background("snapshot", move || directory.build(&state))
            .await
            .flatten()
            .inspect_err(|error| self.snapshots.failures.send(error))?;
        Ok(to_raft_snapshot(self.snapshots.set_current(file).await?))
    }
}

/// The snapshot that the superblock names, and how it comes to name another. Clones share it.
#[derive(Debug, Clone)]
pub(super) struct SnapshotManager {
    directory: SnapshotDirectory,
    queue: mpsc::Sender<Command>,
    current: CurrentSnapshot,
    /// One at a time, so that an older one never replaces a newer.
    replace_lock: Arc<tokio::sync::Mutex<()>>,
    pub(super) failures: FailureSender,
}

impl SnapshotManager {
    pub(super) fn new(
        directory: SnapshotDirectory,
        current: Option<SnapshotFile>,
        queue: mpsc::Sender<Command>,
        failures: FailureSender,
    ) -> Self {
        Self {
            directory,
            queue,
            current: CurrentSnapshot(Arc::new(Mutex::new(current))),
            replace_lock: Arc::default(),
            failures,
        }
    }

    /// Builds one of this state.
    pub(super) fn builder(&self, state: State) -> SnapshotBuilder {
        SnapshotBuilder {
            state,
            snapshots: self.clone(),
        }
    }

    /// Shows which one counts, also later.
    pub(super) fn current(&self) -> CurrentSnapshot {
        self.current.clone()
    }

    /// Makes a snapshot the one that counts, durably, unless a newer one does: a build that took long may end
    /// after an installation. Returns the one that counts.
    pub(super) async fn set_current(&self, file: SnapshotFile) -> io::Result<SnapshotFile> {
        let _guard = self.replace_lock.lock().await;
        if let Some(current) = self.current.file()
            && file.name().last() <= current.name().last()
        {
            return Ok(current);
        }
        let writer_stopped = || io::Error::other("the store's writer has ended");
        let (done, reply) = oneshot::channel();
        // Kept from here on: if the answer is lost, the superblock may name it.
        file.keep();
        let command = Command::SetSnapshot {
            name: file.name(),
            done,
        };
        self.queue
            .send(command)
            .await
            .map_err(|_closed| writer_stopped())?;
        reply.await.map_err(|_closed| writer_stopped())??;
        let before = self.current.lock().replace(file.clone());
        if let Some(before) = before {
            before.release();
            // Its file goes with it, which takes milliseconds for a large one.
            host::blocking(move || drop(before)).await?;
        }
        Ok(file)
    }
}

/// The snapshot that the superblock names, as it is now.
#[derive(Debug, Clone)]
pub(super) struct CurrentSnapshot(Arc<Mutex<Option<SnapshotFile>>>);

impl CurrentSnapshot {
    /// The last entry in it.
    pub(super) fn last(&self) -> Option<LogId> {
        self.lock().as_ref().and_then(|file| file.name().last())
    }

    /// Its bytes.
    pub(super) fn length(&self) -> u64 {
        self.lock().as_ref().map_or(0, SnapshotFile::length)
    }

    pub(super) fn file(&self) -> Option<SnapshotFile> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Option<SnapshotFile>> {
        // Nothing panics while it is changed.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// As openraft sees it.
pub(super) fn to_raft_snapshot(file: SnapshotFile) -> SnapshotOf<TypeConfig, SnapshotFile> {
    Snapshot {
        meta: file.meta().clone(),
        snapshot: file,
    }
}
