//! Digests of committed log entries, by which two nodes check that they hold the same entry.

use std::sync::{Arc, Weak};

use openraft::entry::RaftEntry as _;

use super::cache::SharedLog;
use super::{LogReader, LogStore};
use crate::codec;
use crate::formats::EntryFormat;
use crate::types::{Entry, LogId};

/// A handle that computes digests of log entries. It does not keep the log open.
#[derive(Debug)]
pub(crate) struct LogDigests(Weak<SharedLog>);

impl LogStore {
    /// Returns a handle for the digests of this log's entries.
    pub(crate) fn digests(&self) -> LogDigests {
        LogDigests(Arc::downgrade(&self.reader.shared))
    }
}

impl LogDigests {
    /// Returns the digest of the entry at `index`, which is at or before the entry `committed`.
    /// Returns `None` if the log does not have both.
    pub(crate) async fn at(&self, index: u64, committed: LogId) -> Option<[u8; 32]> {
        // Just after a snapshot is installed, the log may still have entries that were never
        // committed. If it has a committed entry, all earlier ones are committed too.
        let last = self.entry(committed.index()).await;
        last.filter(|entry| entry.log_id() == committed)?;
        let entry = EntryFormat::from(&self.entry(index).await?);
        Some(blake3::hash(&codec::encode(&entry)).into())
    }

    async fn entry(&self, index: u64) -> Option<Entry> {
        let shared = self.0.upgrade()?;
        let entries = LogReader { shared }
            .read(index..index.saturating_add(1))
            .await;
        entries.ok()?.pop().map(|(_, entry)| entry)
    }
}
