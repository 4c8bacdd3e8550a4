//! The database's storage backend: sled, or an in-memory disk in the simulation.

use std::fs::{self, File};
use std::io;
use std::ops::RangeBounds;
use std::path::Path;

#[cfg(test)]
use super::memory::MemoryDisk;
use super::{MetaKey, WriteBatch};
use crate::store::disk::{durable_file, permissions};
use crate::store::error::StoreError;

/// sled's segment size, which cannot change after the database is created. The limit on changes
/// between two fsyncs derives from it.
pub(super) const SEGMENT_BYTES: usize = 8 * 1024 * 1024;
/// The size of sled's page cache. It is small because the log cache serves recent entries, and older
/// ones are read once, in order. sled exceeds it: each of its 256 shards keeps at least one page,
/// and evicts only after every 64 accesses.
/// Test: `log_larger_than_cache_is_read_from_disk`.
const CACHE_BYTES_MAX: u64 = 2 * 1024 * 1024;

/// The bytes of a record or metadata value.
pub(super) type Value = sled::IVec;

/// An open storage backend.
pub(super) enum Backend {
    Sled {
        db: sled::Db,
        log: sled::Tree,
        meta: sled::Tree,
        file: File,
    },
    #[cfg(test)]
    Memory(MemoryDisk),
}

impl Backend {
    /// Opens the backend, creating it if needed. sled may panic or hang on corrupt files.
    pub(super) fn open(path: &Path) -> Result<Self, StoreError> {
        #[cfg(test)]
        if let Some(disk) = MemoryDisk::lookup(path) {
            return Ok(Self::Memory(disk));
        }
        let sled_error = |error: sled::Error| StoreError::sled(path, &error);
        let db = sled::Config::new()
            .path(path)
            .segment_size(SEGMENT_BYTES)
            .cache_capacity(CACHE_BYTES_MAX)
            .flush_every_ms(None)
            .open()
            .map_err(sled_error)?;
        // sled has no option for modes. It creates files only while it opens, apart from the blobs
        // that the store avoids.
        permissions::restrict(path);
        let file = path.join("db");
        Ok(Self::Sled {
            log: db.open_tree("log").map_err(sled_error)?,
            meta: db.open_tree("meta").map_err(sled_error)?,
            file: File::open(&file).map_err(StoreError::io("open", &file))?,
            db,
        })
    }

    /// Checks that the required files of an existing database are present.
    pub(super) fn check_files(path: &Path) -> Result<(), StoreError> {
        #[cfg(test)]
        if MemoryDisk::lookup(path).is_some() {
            return Ok(());
        }
        for needed in [path.to_path_buf(), path.join("db"), path.join("conf")] {
            if !needed.exists() {
                return Err(StoreError::DatabaseMissing { path: needed });
            }
        }
        Ok(())
    }

    /// Syncs all of sled's files, and fails if any blob file exists. Every startup must do this
    /// before relying on what it reads.
    pub(super) fn sync_all(&self, path: &Path) -> Result<(), StoreError> {
        let db = match self {
            Self::Sled { db, .. } => db,
            #[cfg(test)]
            Self::Memory(_) => return Ok(()),
        };
        db.flush().map_err(|error| StoreError::sled(path, &error))?;
        for name in ["db", "conf", "blobs"] {
            let file = path.join(name);
            File::open(&file)
                .and_then(|file| file.sync_all())
                .map_err(StoreError::io("sync", &file))?;
        }
        durable_file::sync_directory(path).map_err(StoreError::io("sync", path))?;
        let blobs = path.join("blobs");
        let mut entries = fs::read_dir(&blobs).map_err(StoreError::io("read", &blobs))?;
        if entries.next().is_some() {
            return Err(StoreError::Blobs { path: blobs });
        }
        Ok(())
    }

    /// Applies the changes. They become visible but are not yet durable.
    pub(super) fn apply(&self, changes: WriteBatch) -> sled::Result<()> {
        match self {
            Self::Sled { db, log, meta, .. } => {
                let mut batch = sled::Batch::default();
                for (index, record) in changes.log {
                    let key = &index.to_be_bytes();
                    match record {
                        Some(record) => batch.insert(key, &record[..]),
                        None => batch.remove(key),
                    }
                }
                log.apply_batch(batch)?;
                let mut batch = sled::Batch::default();
                for (key, value) in changes.meta {
                    batch.insert(key.name(), &value[..]);
                }
                meta.apply_batch(batch)?;
                db.flush().map(drop)
            }
            #[cfg(test)]
            Self::Memory(disk) => {
                disk.apply(changes);
                Ok(())
            }
        }
    }

    /// Makes the applied changes durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        match self {
            Self::Sled { file, .. } => file.sync_data(),
            #[cfg(test)]
            Self::Memory(disk) => {
                disk.sync();
                Ok(())
            }
        }
    }

    /// Waits for the simulated disk's next fsync.
    #[cfg(test)]
    pub(super) async fn wait_for_sync(&self) {
        if let Self::Memory(disk) = self {
            disk.wait_for_sync().await;
        }
    }

    /// Wakes a thread that is still blocked although sled has already failed its write. Writes only
    /// data that is already pending.
    pub(super) fn wake(&self) {
        match self {
            // Ignore the error: the blocked thread receives it too.
            Self::Sled { db, .. } => drop(db.flush()),
            #[cfg(test)]
            Self::Memory(_) => {}
        }
    }

    /// Returns a metadata value.
    pub(super) fn meta(&self, key: MetaKey) -> sled::Result<Option<Value>> {
        match self {
            Self::Sled { meta, .. } => meta.get(key.name()),
            #[cfg(test)]
            Self::Memory(disk) => Ok(disk.meta(key)),
        }
    }

    /// Returns the keys and records in `range`, in index order.
    pub(super) fn scan(
        &self,
        range: impl RangeBounds<u64>,
    ) -> Box<dyn DoubleEndedIterator<Item = sled::Result<(Value, Value)>>> {
        match self {
            Self::Sled { log, .. } => {
                let bound = |index: &u64| index.to_be_bytes();
                let range = (range.start_bound().map(bound), range.end_bound().map(bound));
                Box::new(log.range(range))
            }
            #[cfg(test)]
            Self::Memory(disk) => Box::new(disk.records(range).into_iter().map(Ok)),
        }
    }
}
