//! The sled database that holds log records and log metadata, and the rules that make its writes
//! durable.
//!
//! - sled's `flush` hands pages to the operating system but does not make them durable
//!   (spacejam/sled#1452). Every commit therefore calls `flush` and then `sync_data` on the store's
//!   own handle to sled's file.
//! - The changes between two fsyncs stay small relative to a segment, because sled reuses segments
//!   on the assumption that its own barrier was durable.
//! - No value is large enough for sled to move it to a separate blob file.
//! - `flush_every_ms` is off, so sled does not flush in the background. The writer flushes once per
//!   checkpoint, for many groups. Until then the journal keeps those groups durable.

mod backend;
#[cfg(test)]
pub(super) mod memory;
pub(super) mod record;
mod sled_guard;

use std::fs;
use std::io;
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tokio::sync::oneshot;

#[cfg(test)]
use self::backend::Value;
use self::backend::{Backend, SEGMENT_BYTES};
use self::record::{Record, RecordError};
use self::sled_guard::{CHECK_TIME_MAX, OPEN_TIME_MAX, run_guarded, wait_until_unlocked};
use super::disk::durable_file;
use super::disk::frame::{self, FrameError};
use super::error::StoreError;
use super::io_hook::{IoHook, IoStep};
use crate::codec;

/// The maximum size of the changes between two fsyncs, counted as key + value + [`OPERATION_BYTES`]
/// each. Larger changes are split by an fsync.
/// Test: `oversized_append_is_split_into_groups`.
pub(super) const CHANGES_BYTES_MAX: usize = SEGMENT_BYTES / 32;
/// The maximum number of keys changed between two fsyncs. Larger changes are split by an fsync.
/// Test: `oversized_append_is_split_into_groups`.
pub(super) const CHANGES_OPERATIONS_MAX: usize = 400;
/// sled's overhead per key-value pair.
const OPERATION_BYTES: usize = 64;
const KEY_BYTES: usize = 8;

const META_FORMAT: &[u8] = &[1];
/// The maximum size of one metadata value. A larger one is treated as corruption.
/// Test: `log_metadata_format_is_stable`.
pub(super) const META_BYTES_MAX: usize = 256;

/// The key of a log metadata value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MetaKey {
    Vote,
    Purged,
    Committed,
}

impl MetaKey {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Vote => "vote",
            Self::Purged => "purged",
            Self::Committed => "committed",
        }
    }

    /// Returns the byte that represents this key in the journal.
    pub(super) fn code(self) -> u8 {
        match self {
            Self::Vote => 0,
            Self::Purged => 1,
            Self::Committed => 2,
        }
    }

    /// Returns the key for a journal code, or `None` if the code is unknown.
    pub(super) fn from_code(code: u8) -> Option<Self> {
        let all = [Self::Vote, Self::Purged, Self::Committed];
        all.into_iter().find(|key| key.code() == code)
    }
}

/// The open database. Dropping the last `Arc` closes it and resolves the `closed` channel.
pub(crate) struct Database {
    path: PathBuf,
    backend: Backend,
    io_hook: IoHook,
    /// Declared last so that it is dropped after sled has released its files.
    _closed: oneshot::Sender<()>,
}

impl std::fmt::Debug for Database {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Database")
    }
}

/// A set of changes small enough to commit with one fsync.
#[derive(Debug, Default)]
pub(super) struct WriteBatch {
    /// Records to write (`Some`) or remove (`None`), by log index.
    pub(super) log: Vec<(u64, Option<Bytes>)>,
    pub(super) meta: Vec<(MetaKey, Bytes)>,
    operations: usize,
    cost: usize,
}

impl WriteBatch {
    /// Returns whether there is room to write or remove a value of this size, followed by one
    /// metadata value.
    pub(super) fn has_room(&self, value_bytes: usize) -> bool {
        let total = self.cost + cost(value_bytes) + cost(META_BYTES_MAX);
        self.operations + 2 <= CHANGES_OPERATIONS_MAX && total <= CHANGES_BYTES_MAX
    }

    /// Returns whether `later` fits into the same fsync.
    pub(super) fn has_room_for(&self, later: &Self) -> bool {
        self.operations + later.operations <= CHANGES_OPERATIONS_MAX
            && self.cost + later.cost <= CHANGES_BYTES_MAX
    }

    /// Appends `later`. Only the latest value of each metadata key is kept.
    pub(super) fn extend(&mut self, later: Self) {
        self.log.extend(later.log);
        self.operations += later.operations;
        self.cost += later.cost;
        for (key, value) in later.meta {
            if let Some(at) = self.meta.iter().position(|(earlier, _)| *earlier == key) {
                let (_, earlier) = self.meta.swap_remove(at);
                self.operations -= 1;
                self.cost -= cost(earlier.len());
            }
            self.meta.push((key, value));
        }
    }

    /// Returns the number of key writes and removals.
    pub(super) fn operations(&self) -> usize {
        self.operations
    }

    /// Returns the size that counts toward [`CHANGES_BYTES_MAX`].
    pub(super) fn cost(&self) -> usize {
        self.cost
    }

    pub(super) fn is_empty(&self) -> bool {
        self.operations == 0
    }

    pub(super) fn put_record(&mut self, index: u64, record: Bytes) {
        self.count(record.len());
        self.log.push((index, Some(record)));
    }

    pub(super) fn put_meta<T: serde::Serialize>(&mut self, key: MetaKey, value: &T) {
        self.put_framed(key, frame::seal(META_FORMAT, &codec::encode(value)).into());
    }

    /// Adds a metadata value that is already encoded and framed.
    pub(super) fn put_framed(&mut self, key: MetaKey, framed: Bytes) {
        self.count(framed.len());
        self.meta.push((key, framed));
    }

    fn remove_record(&mut self, index: u64, record: &[u8]) {
        self.count(record.len());
        self.log.push((index, None));
    }

    fn count(&mut self, value_bytes: usize) {
        self.operations += 1;
        self.cost += cost(value_bytes);
    }
}

fn cost(value_bytes: usize) -> usize {
    KEY_BYTES + value_bytes + OPERATION_BYTES
}

/// The end of a range to remove records from. The caller picks the end that leaves no hole in the
/// log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Front,
    Back,
}

impl Database {
    /// Durably creates an empty database, syncing its files and directories in the order that sled
    /// needs.
    pub(super) fn create(path: &Path) -> Result<(), StoreError> {
        durable_file::create_directory(path).map_err(StoreError::io("create", path))?;
        let (closed, _) = oneshot::channel();
        let database = Self::start(path, IoHook::default(), closed)?;
        run_guarded(path, CHECK_TIME_MAX, move || database.sync_all())?;
        match path.parent() {
            Some(parent) => {
                durable_file::sync_directory(parent).map_err(StoreError::io("sync", parent))
            }
            None => Ok(()),
        }
    }

    /// Opens and syncs the database, then runs `check` on it before the caller can rely on its
    /// contents. Both steps have a timeout, and a panic becomes an error.
    pub(super) fn open<T: Send + 'static>(
        path: &Path,
        io_hook: IoHook,
        closed: oneshot::Sender<()>,
        check: impl FnOnce(&Self) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<(Self, T), StoreError> {
        Backend::check_files(path)?;
        remove_unfinished_snapshots(path)?;
        let database = Self::start(path, io_hook, closed)?;
        run_guarded(path, CHECK_TIME_MAX, move || {
            database.sync_all()?;
            let checked = check(&database)?;
            Ok((database, checked))
        })
    }

    fn start(
        path: &Path,
        io_hook: IoHook,
        closed: oneshot::Sender<()>,
    ) -> Result<Self, StoreError> {
        let path = path.to_path_buf();
        run_guarded(&path.clone(), OPEN_TIME_MAX, move || {
            wait_until_unlocked(&path.join("db"));
            Ok(Self {
                backend: Backend::open(&path)?,
                path,
                io_hook,
                _closed: closed,
            })
        })
    }

    /// Syncs all of sled's files. Every startup must do this before relying on what it reads.
    fn sync_all(&self) -> Result<(), StoreError> {
        self.backend.sync_all(&self.path)
    }

    /// Applies the changes and makes them durable.
    ///
    /// After an error the caller must neither retry nor write anything else: the kernel may have
    /// dropped the pages that it failed to write.
    pub(super) fn commit(&self, changes: WriteBatch) -> io::Result<()> {
        let operations = changes.operations;
        let cost = changes.cost;
        debug_assert!(WriteBatch::default().has_room_for(&changes));
        let _io = self.io_hook.start_io();
        self.backend.apply(changes).map_err(to_io_error)?;
        self.io_hook.before(IoStep::Database { operations, cost })?;
        self.backend.sync()
    }

    /// Commits the journal's groups to the database. Replaying a group that is already there has no
    /// effect.
    ///
    /// Fails on a disk error, or if the pages that the groups modify are corrupt.
    pub(super) fn replay(&self, groups: Vec<WriteBatch>) -> Result<(), StoreError> {
        let commit = |changes| {
            let committed = self.commit(changes);
            committed.map_err(StoreError::database_write(&self.path))
        };
        let mut merged = WriteBatch::default();
        for group in groups {
            if !merged.has_room_for(&group) {
                commit(std::mem::take(&mut merged))?;
            }
            merged.extend(group);
        }
        if merged.is_empty() {
            return Ok(());
        }
        commit(merged)
    }

    /// Wakes a `commit` that is still blocked although sled has already failed its write. Writes
    /// only data that the commit would write.
    pub(super) fn wake(&self) {
        self.backend.wake();
    }

    /// Returns a metadata value, or `None` if it was never written.
    pub(super) fn meta<T: serde::de::DeserializeOwned>(
        &self,
        key: MetaKey,
    ) -> Result<Option<T>, StoreError> {
        let what = key.name();
        let found = self.backend.meta(key);
        let Some(bytes) = found.map_err(|error| StoreError::sled(&self.path, &error))? else {
            return Ok(None);
        };
        if frame::is_newer_version(META_FORMAT, &bytes) {
            return Err(self.newer_version_error());
        }
        let corrupt = |cause| StoreError::ValueCorrupt { what, cause };
        let body = frame::open(META_FORMAT, &bytes).map_err(corrupt)?;
        codec::decode::<T, META_BYTES_MAX>(body)
            .map(Some)
            .map_err(|source| corrupt(FrameError::Content(source)))
    }

    /// Waits for the simulated disk's next fsync. The caller holds the guard while it writes, so
    /// that the wait and the write are timed as one disk operation.
    #[cfg(test)]
    pub(super) async fn wait_for_sync(&self) -> super::io_timer::IoGuard<'_> {
        let io_guard = self.io_hook.start_io();
        self.backend.wait_for_sync().await;
        io_guard
    }

    /// Returns the stored bytes of a metadata value, for format tests.
    #[cfg(test)]
    pub(super) fn raw_meta(&self, key: MetaKey) -> Option<Value> {
        self.backend.meta(key).ok()?
    }

    /// Returns the records in `range` in index order, each with its encoded size.
    pub(super) fn records(
        &self,
        range: impl RangeBounds<u64>,
    ) -> impl Iterator<Item = Result<(usize, Record), StoreError>> {
        self.backend.scan(range).map(|found| {
            let (key, value) = found.map_err(|error| StoreError::sled(&self.path, &error))?;
            if record::is_newer_version(&value) {
                return Err(self.newer_version_error());
            }
            decode(&key, &value)
                .map(|record| (value.len(), record))
                .map_err(|(index, cause)| StoreError::RecordCorrupt { index, cause })
        })
    }

    fn newer_version_error(&self) -> StoreError {
        StoreError::NewerVersion {
            path: self.path.clone(),
        }
    }

    /// Returns whether `range` contains a record.
    pub(super) fn has_records(&self, range: impl RangeBounds<u64>) -> bool {
        self.backend.scan(range).next().is_some()
    }

    /// Returns as many removals from `range` as fit into one fsync. The result is empty if the
    /// range has no records.
    pub(super) fn removals(
        &self,
        range: impl RangeBounds<u64>,
        end: End,
    ) -> io::Result<WriteBatch> {
        let mut changes = WriteBatch::default();
        let mut scan = self.backend.scan(range);
        while let Some(found) = match end {
            End::Front => scan.next(),
            End::Back => scan.next_back(),
        } {
            let (key, value) = found.map_err(to_io_error)?;
            if !changes.has_room(value.len()) {
                break;
            }
            changes.remove_record(index_of(&key), &value);
        }
        Ok(changes)
    }
}

/// Converts a sled error to an I/O error, preserving the OS error if there is one.
fn to_io_error(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) => restore_os_error(error),
        other => io::Error::other(other),
    }
}

/// Recovers the OS error code from the message. sled stores its first error and returns copies that
/// carry the code only as text.
fn restore_os_error(error: io::Error) -> io::Error {
    let text = error.to_string();
    let number = text
        .strip_prefix("Os { code: ")
        .and_then(|rest| rest.split(',').next()?.parse().ok());
    match (error.raw_os_error(), number) {
        (None, Some(number)) => io::Error::from_raw_os_error(number),
        _ => error,
    }
}

fn decode(key: &[u8], value: &[u8]) -> Result<Record, (u64, RecordError)> {
    let index = index_of(key);
    let record = record::decode(value).map_err(|source| (index, source))?;
    let found = record.entry.log_id.index();
    if key.len() != KEY_BYTES || found != index {
        return Err((
            index,
            FrameError::Invalid {
                reason: format!("the record has index {found}"),
            },
        ));
    }
    Ok(record)
}

/// Decodes a record's key into its log index.
fn index_of(key: &[u8]) -> u64 {
    key.try_into().map(u64::from_be_bytes).unwrap_or_default()
}

/// Removes unfinished sled snapshots, which would make the next open fail (spacejam/sled#1527).
fn remove_unfinished_snapshots(path: &Path) -> Result<(), StoreError> {
    let mut entries = fs::read_dir(path).map_err(StoreError::io("read", path))?;
    entries
        .try_for_each(|entry| {
            let entry = entry?;
            let name = entry.file_name();
            let name = name.to_string_lossy();
            if name.starts_with("snap.") && name.ends_with(".generating") {
                fs::remove_file(entry.path())?;
            }
            Ok(())
        })
        .and_then(|()| durable_file::sync_directory(path))
        .map_err(StoreError::io("clean", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn os_error_code_survives_cloning_by_sled() {
        let system = sled::Error::Io(io::Error::from_raw_os_error(28));
        let copied = system.clone();
        let own = sled::Error::Io(io::Error::new(io::ErrorKind::InvalidData, "damaged"));

        for error in [system, copied] {
            assert_eq!(to_io_error(error).raw_os_error(), Some(28));
        }
        assert_eq!(to_io_error(own).to_string(), "damaged");
    }
}
