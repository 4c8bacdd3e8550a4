//! An in-memory disk for the simulation. Only synced data survives a power cut.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::{RangeBounds, RangeInclusive};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rand::Rng;
use tokio::time::sleep;

use super::backend::Value;
use super::{MetaKey, WriteBatch};

/// The default maximum duration of an fsync, slightly more than a good disk needs.
const SYNC_TIME: Duration = Duration::from_millis(3);
/// The interval at which a hung fsync checks whether the disk has recovered.
const HANG_POLL_INTERVAL: Duration = Duration::from_millis(10);

thread_local! {
    static DISKS: RefCell<BTreeMap<PathBuf, MemoryDisk>> = const { RefCell::new(BTreeMap::new()) };
}

/// The simulated disk of one database. Clones share the same contents.
#[derive(Debug, Clone)]
pub(crate) struct MemoryDisk(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    visible: Content,
    synced: Content,
    sync_time: RangeInclusive<Duration>,
    is_hung: bool,
    syncs: u64,
}

#[derive(Debug, Clone, Default)]
struct Content {
    log: BTreeMap<u64, Bytes>,
    meta: BTreeMap<&'static str, Bytes>,
}

impl MemoryDisk {
    /// Registers an empty disk for `path`. A database opened at that path on this thread uses it.
    pub(crate) fn register(path: &Path) -> Self {
        let disk = Self(Arc::new(Mutex::new(Inner {
            visible: Content::default(),
            synced: Content::default(),
            sync_time: Duration::ZERO..=SYNC_TIME,
            is_hung: false,
            syncs: 0,
        })));
        DISKS.with_borrow_mut(|disks| disks.insert(path.to_owned(), disk.clone()));
        disk
    }

    pub(super) fn lookup(path: &Path) -> Option<Self> {
        DISKS.with_borrow(|disks| disks.get(path).cloned())
    }

    /// Simulates a power cut by discarding unsynced changes.
    pub(crate) fn cut_power(&self) {
        self.with(|inner| inner.visible = inner.synced.clone());
    }

    /// Replaces the contents with the synced contents of `source`.
    pub(crate) fn copy_from(&self, source: &Self) {
        let content = source.with(|inner| inner.synced.clone());
        self.with(|inner| inner.synced = content);
        self.cut_power();
    }

    /// Erases the disk.
    pub(crate) fn wipe(&self) {
        self.with(|inner| {
            inner.visible = Content::default();
            inner.synced = Content::default();
        });
    }

    /// Sets the maximum duration of future fsyncs.
    pub(crate) fn set_sync_time_max(&self, time: Duration) {
        self.with(|inner| inner.sync_time = Duration::ZERO..=time);
    }

    /// Sets the exact duration of future fsyncs.
    pub(crate) fn set_sync_time(&self, time: Duration) {
        self.with(|inner| inner.sync_time = time..=time);
    }

    pub(crate) fn reset_sync_time_max(&self) {
        self.set_sync_time_max(SYNC_TIME);
    }

    /// Blocks all fsyncs, including one in progress.
    pub(crate) fn hang(&self) {
        self.with(|inner| inner.is_hung = true);
    }

    /// Lets blocked fsyncs complete.
    pub(crate) fn resume(&self) {
        self.with(|inner| inner.is_hung = false);
    }

    /// Waits for the random duration of an fsync, and then for as long as the disk hangs.
    pub(crate) async fn wait_for_sync(&self) {
        let range = self.with(|inner| inner.sync_time.clone());
        let time = rand::rng().random_range(range);
        sleep(time).await;
        while self.with(|inner| inner.is_hung) {
            sleep(HANG_POLL_INTERVAL).await;
        }
    }

    pub(super) fn apply(&self, changes: WriteBatch) {
        self.with(|inner| {
            for (index, record) in changes.log {
                match record {
                    Some(record) => inner.visible.log.insert(index, record),
                    None => inner.visible.log.remove(&index),
                };
            }
            for (key, value) in changes.meta {
                inner.visible.meta.insert(key.name(), value);
            }
        });
    }

    pub(super) fn sync(&self) {
        self.with(|inner| {
            inner.syncs += 1;
            inner.synced = inner.visible.clone();
        });
    }

    pub(super) fn meta(&self, key: MetaKey) -> Option<Value> {
        self.with(|inner| {
            inner
                .visible
                .meta
                .get(key.name())
                .map(|value| value[..].into())
        })
    }

    pub(super) fn records(&self, range: impl RangeBounds<u64>) -> Vec<(Value, Value)> {
        self.with(|inner| {
            let records = inner.visible.log.range(range);
            let bytes = |(index, record): (&u64, &Bytes)| {
                (index.to_be_bytes().as_slice().into(), record[..].into())
            };
            records.map(bytes).collect()
        })
    }

    fn with<T>(&self, access: impl FnOnce(&mut Inner) -> T) -> T {
        access(&mut self.0.lock().unwrap())
    }
}
