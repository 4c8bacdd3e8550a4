//! Shares the current snapshot between the snapshot manager, which replaces it, and its readers.

use std::sync::{Arc, Mutex};

use highwater_common::sync::IgnorePoison as _;
use tokio::sync::Notify;

use super::file::SnapshotFile;
use crate::types::LogId;

/// A shared handle to the snapshot that the superblock currently references.
#[derive(Debug, Clone)]
pub(crate) struct CurrentSnapshot {
    file: Arc<Mutex<Option<SnapshotFile>>>,
    rebuild_request: Arc<Notify>,
}

impl CurrentSnapshot {
    pub(super) fn new(file: Option<SnapshotFile>) -> Self {
        Self {
            file: Arc::new(Mutex::new(file)),
            rebuild_request: Arc::default(),
        }
    }

    /// Makes `file` the current snapshot, and returns the previous one.
    pub(super) fn replace(&self, file: SnapshotFile) -> Option<SnapshotFile> {
        self.file.lock().ignore_poison().replace(file)
    }

    /// Returns the snapshot's last log id.
    pub(crate) fn last(&self) -> Option<LogId> {
        let file = self.file.lock().ignore_poison();
        file.as_ref().and_then(|file| file.name().last())
    }

    /// Returns the snapshot's size in bytes, or 0 if there is none.
    pub(crate) fn length(&self) -> u64 {
        let file = self.file.lock().ignore_poison();
        file.as_ref().map_or(0, SnapshotFile::length)
    }

    /// Returns whether the snapshot's file was found to be missing, corrupt or unreadable.
    pub(crate) fn is_damaged(&self) -> bool {
        let file = self.file.lock().ignore_poison();
        file.as_ref().is_some_and(SnapshotFile::is_damaged)
    }

    /// Requests a new snapshot if this one is damaged. Callers repeat the request, because Raft
    /// ignores it during another build.
    pub(crate) fn rebuild_if_damaged(&self) {
        if self.is_damaged() {
            self.rebuild_request.notify_one();
        }
    }

    /// Waits for a request to replace a damaged snapshot. This function is cancel safe.
    pub(crate) async fn wait_for_rebuild_request(&self) {
        loop {
            self.rebuild_request.notified().await;
            // A build may have completed since the request.
            if self.is_damaged() {
                return;
            }
        }
    }

    pub(crate) fn file(&self) -> Option<SnapshotFile> {
        self.file.lock().ignore_poison().clone()
    }
}
