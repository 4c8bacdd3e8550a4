//! Shares the current snapshot between the snapshot manager, which replaces it, and its readers.

use std::sync::{Arc, Mutex};

use highwater_common::sync::IgnorePoison as _;

use super::file::SnapshotFile;
use crate::types::LogId;

/// A shared handle to the snapshot that the superblock currently references.
#[derive(Debug, Clone)]
pub(crate) struct CurrentSnapshot(Arc<Mutex<Option<SnapshotFile>>>);

impl CurrentSnapshot {
    pub(super) fn new(file: Option<SnapshotFile>) -> Self {
        Self(Arc::new(Mutex::new(file)))
    }

    /// Makes `file` the current snapshot, and returns the previous one.
    pub(super) fn replace(&self, file: SnapshotFile) -> Option<SnapshotFile> {
        self.0.lock().ignore_poison().replace(file)
    }

    /// Returns the snapshot's last log id.
    pub(crate) fn last(&self) -> Option<LogId> {
        let file = self.0.lock().ignore_poison();
        file.as_ref().and_then(|file| file.name().last())
    }

    /// Returns the snapshot's size in bytes, or 0 if there is none.
    pub(crate) fn length(&self) -> u64 {
        let file = self.0.lock().ignore_poison();
        file.as_ref().map_or(0, SnapshotFile::length)
    }

    pub(crate) fn file(&self) -> Option<SnapshotFile> {
        self.0.lock().ignore_poison().clone()
    }
}
