//! Snapshot files, either built locally or received from the leader.
//!
//! A file is written under a temporary name, checksummed, fsynced and renamed. Only then may the
//! superblock reference it. An unreferenced file is deleted when its last handle is dropped. Files
//! left by a crash are deleted at the next startup.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use highwater_common::platform::node::evict_from_cache;
use serde::{Deserialize, Serialize};

use super::error::SnapshotError;
use super::format::{self, State};
use crate::formats::LogIdFormat;
use crate::host;
use crate::store::disk::digest::Digest;
use crate::store::disk::durable_file;
use crate::store::error::StoreError;
use crate::table::FeatureLevel;
use crate::types::{LogId, SnapshotMeta};

/// The number of bytes after which a build starts writeback and pauses. It is slightly less than
/// one buffered write of the snapshot encoder.
const BURST_BYTES: u64 = format::BUFFER_BYTES as u64 / 8 * 7;
/// The pause after each burst. A burst takes about 1 ms, so a full table of short names takes about
/// 6 s to write.
const BURST_PAUSE: Duration = Duration::from_millis(20);

pub(crate) const COMPLETE_EXTENSION: &str = "snapshot";
const TEMPORARY_EXTENSION: &str = "new";

/// The superblock's reference to a snapshot, which identifies both its file name and its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotName {
    last: Option<LogIdFormat>,
    /// A random id, so that receiving the same log position again creates a different file.
    id: u64,
    checksum: [u8; 32],
}

impl SnapshotName {
    /// Returns the snapshot's last log id.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.last.map(Into::into)
    }

    /// Returns the file's path. The name starts with the log index, so that a directory listing is
    /// in log order.
    pub(crate) fn path(&self, directory: &Path) -> PathBuf {
        let index = self.last().map_or(0, |last| last.index());
        directory.join(format!("{index:020}-{:016x}.{COMPLETE_EXTENSION}", self.id))
    }
}

/// A complete, verified, durable and immutable snapshot. The file exists as long as the superblock
/// references it or a handle is alive.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotFile {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    name: SnapshotName,
    meta: SnapshotMeta,
    length: u64,
    referenced: AtomicBool,
    /// The number of transfers in progress.
    transfers: AtomicUsize,
}

/// A guard that marks a snapshot as being sent to another node.
#[derive(Debug)]
pub(crate) struct TransferGuard {
    file: SnapshotFile,
}

/// A sequential reader of a snapshot file.
#[derive(Debug)]
pub(crate) struct SnapshotReader(Arc<File>);

impl SnapshotReader {
    /// Reads exactly `bytes` bytes. Fails with `UnexpectedEof` if fewer remain.
    pub(crate) async fn next(&mut self, bytes: usize) -> io::Result<Bytes> {
        let file = Arc::clone(&self.0);
        let read = move || {
            let mut piece = BytesMut::zeroed(bytes);
            file.as_ref().read_exact(&mut piece)?;
            Ok(piece.freeze())
        };
        host::blocking(read).await?
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        self.file.inner.transfers.fetch_sub(1, Ordering::Release);
    }
}

impl SnapshotFile {
    /// Returns the file size in bytes.
    pub(crate) fn length(&self) -> u64 {
        self.inner.length
    }

    /// Returns the file's modification time.
    pub(crate) fn written_at(&self) -> io::Result<SystemTime> {
        fs::metadata(&self.inner.path)?.modified()
    }

    /// Returns the BLAKE3 hash of the file.
    pub(crate) fn checksum(&self) -> [u8; 32] {
        self.inner.name.checksum
    }

    /// Returns openraft's metadata, as stored in the file's header.
    pub(crate) fn meta(&self) -> &SnapshotMeta {
        &self.inner.meta
    }

    /// Opens the file for reading from the beginning.
    pub(crate) async fn open(&self) -> io::Result<SnapshotReader> {
        let path = self.inner.path.clone();
        let file = host::blocking(move || File::open(path)).await??;
        Ok(SnapshotReader(Arc::new(file)))
    }

    /// Marks the snapshot as being sent until the guard is dropped.
    pub(crate) fn transfer(&self) -> TransferGuard {
        self.inner.transfers.fetch_add(1, Ordering::Release);
        TransferGuard { file: self.clone() }
    }

    /// Returns whether a transfer is in progress.
    pub(crate) fn is_being_sent(&self) -> bool {
        self.inner.transfers.load(Ordering::Acquire) > 0
    }

    pub(crate) fn name(&self) -> SnapshotName {
        self.inner.name
    }

    /// Reads and verifies the whole snapshot.
    pub(crate) fn read(&self) -> Result<State, SnapshotError> {
        let file = File::open(&self.inner.path).map_err(SnapshotError::Read)?;
        read_checked(file, self.inner.name)
    }

    /// Marks the file as referenced by the superblock, so that it is not deleted.
    pub(crate) fn keep(&self) {
        self.inner.referenced.store(true, Ordering::Release);
    }

    /// Marks the file as no longer referenced. It is deleted when its last handle is dropped.
    pub(super) fn release(&self) {
        self.inner.referenced.store(false, Ordering::Release);
    }

    /// Loads and verifies the snapshot that the superblock references. Fails if its feature level
    /// is above `level_max`.
    pub(crate) fn recover(
        directory: &Path,
        name: SnapshotName,
        level_max: FeatureLevel,
    ) -> Result<(Self, State), StoreError> {
        let path = name.path(directory);
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(StoreError::SnapshotMissing { path });
            }
            Err(error) => return Err(StoreError::io("open", path)(error)),
        };
        let length = file
            .metadata()
            .map_err(StoreError::io("read", &path))?
            .len();
        let state = match read_checked(file, name) {
            Ok(state) => state,
            Err(source) => {
                // If the checksum matches, the file is not corrupt and may come from a newer
                // version.
                let intact_level = format::level_if_intact(&path, name.checksum);
                intact_level.map_or(Ok(()), |level| level_max.check(level))?;
                return Err(match (intact_level, source) {
                    (Some(_), SnapshotError::Format) => StoreError::NewerVersion { path },
                    (_, cause) => StoreError::SnapshotCorrupt { path, cause },
                });
            }
        };
        level_max.check(state.table.header().level)?;
        let file = Self {
            inner: Arc::new(Inner {
                path,
                name,
                meta: state.meta.clone(),
                length,
                referenced: AtomicBool::new(true),
                transfers: AtomicUsize::new(0),
            }),
        };
        Ok((file, state))
    }
}

fn read_checked(file: File, name: SnapshotName) -> Result<State, SnapshotError> {
    let (state, digest) = format::read(file)?;
    if digest.checksum != name.checksum {
        return Err(SnapshotError::Checksum);
    }
    if state.meta.last_log_id != name.last() {
        return Err(SnapshotError::LogIdMismatch);
    }
    Ok(state)
}

impl Drop for Inner {
    fn drop(&mut self) {
        if !self.referenced.load(Ordering::Acquire) {
            // If this fails, the next startup removes the file.
            fs::remove_file(&self.path).ok();
        }
    }
}

/// The snapshot directory, created and cleaned up when it is opened.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotDirectory {
    path: Arc<Path>,
}

impl SnapshotDirectory {
    /// Creates the directory if needed, and removes every complete or partial snapshot except the
    /// referenced one.
    pub(crate) fn open(path: &Path, referenced: Option<SnapshotName>) -> Result<Self, StoreError> {
        durable_file::create_directory(path).map_err(StoreError::io("create", path))?;
        let keep = referenced.map(|name| name.path(path));
        fs::read_dir(path)
            .and_then(|mut entries| {
                entries.try_for_each(|entry| {
                    let found = entry?.path();
                    let is_snapshot = found.extension().is_some_and(|extension| {
                        extension == COMPLETE_EXTENSION || extension == TEMPORARY_EXTENSION
                    });
                    if !is_snapshot || Some(&found) == keep.as_ref() {
                        return Ok(());
                    }
                    fs::remove_file(found)
                })
            })
            .map_err(StoreError::io("clean", path))?;
        Ok(Self { path: path.into() })
    }

    /// Writes `state` to a new, durable snapshot file that the superblock does not reference yet.
    pub(crate) fn build(&self, state: &State) -> io::Result<SnapshotFile> {
        let temporary = self.temporary();
        let file = File::create(&temporary.path)?;
        let digest = format::write(state, ThrottledWriter::new(&file, thread::sleep))?;
        file.sync_all()?;
        self.publish(temporary, digest, state.meta.clone())
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn temporary(&self) -> TemporaryFile {
        TemporaryFile {
            path: self
                .path
                .join(format!("{:016x}.new", rand::random::<u64>())),
        }
    }

    pub(super) fn publish(
        &self,
        temporary: TemporaryFile,
        digest: Digest,
        meta: SnapshotMeta,
    ) -> io::Result<SnapshotFile> {
        let name = SnapshotName {
            last: meta.last_log_id.map(Into::into),
            id: rand::random(),
            checksum: digest.checksum,
        };
        let path = name.path(&self.path);
        durable_file::publish(&temporary.path, &path)?;
        Ok(SnapshotFile {
            inner: Arc::new(Inner {
                path,
                name,
                meta,
                length: digest.length,
                referenced: AtomicBool::new(false),
                transfers: AtomicUsize::new(0),
            }),
        })
    }
}

/// A writer that pauses between bursts. Writing a whole snapshot at full speed would delay grants.
struct ThrottledWriter<'a, R> {
    file: &'a File,
    pause: R,
    begin: u64,
    end: u64,
}

impl<'a, R: FnMut(Duration)> ThrottledWriter<'a, R> {
    fn new(file: &'a File, pause: R) -> Self {
        Self {
            file,
            pause,
            begin: 0,
            end: 0,
        }
    }
}

impl<R: FnMut(Duration)> Write for ThrottledWriter<'_, R> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.end += written as u64;
        let burst = NonZeroU64::new(self.end - self.begin);
        if let Some(burst) = burst.filter(|burst| burst.get() >= BURST_BYTES) {
            // On Linux this starts writeback without waiting for it. An fsync would block, and
            // would delay the log's fsyncs too, so the build syncs only at the end.
            evict_from_cache(self.file, self.begin, Some(burst)).ok();
            (self.pause)(BURST_PAUSE);
            self.begin = self.end;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// A temporary file that is deleted on drop unless it was renamed.
#[derive(Debug)]
pub(super) struct TemporaryFile {
    pub(super) path: PathBuf,
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // The path no longer exists if the file was renamed.
        fs::remove_file(&self.path).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttled_writer_pauses_after_each_burst() {
        let directory = tempfile::tempdir().unwrap();
        let file = File::create(directory.path().join("f")).unwrap();
        let mut pauses = 0;
        let mut throttled = ThrottledWriter::new(&file, |_| pauses += 1);

        for _ in 0..7 {
            throttled.write_all(&[1; 112 * 1024]).unwrap();
        }

        assert_eq!(pauses, 3);
    }
}

/// Fixtures for tests of snapshot transfer.
#[cfg(test)]
pub(crate) mod testing {
    use highwater_common::sequence::Settings;

    use super::*;
    use crate::store::failure;
    use crate::store::snapshot::receiver::SnapshotInbox;
    use crate::table::{Command, Table, testing};
    use crate::types::SnapshotMeta;

    /// The minimum number of bytes that one test sequence adds to a snapshot.
    const SEQUENCE_BYTES_MIN: usize = 128;

    fn snapshots(directory: &Path) -> SnapshotDirectory {
        SnapshotDirectory {
            path: directory.into(),
        }
    }

    /// Creates an inbox in `directory`.
    pub(crate) fn inbox(directory: &Path) -> SnapshotInbox {
        let (failed, _) = failure::channel();
        SnapshotInbox::new(snapshots(directory), FeatureLevel::LATEST, failed)
    }

    /// Returns how many more snapshots the inbox would accept. Takes no permit, so it cannot block
    /// a concurrent transfer.
    pub(crate) fn permits_left(inbox: &SnapshotInbox) -> usize {
        inbox.permits.available_permits()
    }

    /// Builds a snapshot of at least `bytes_min` bytes in `directory`.
    pub(crate) fn snapshot(
        directory: &Path,
        meta: &SnapshotMeta,
        bytes_min: usize,
    ) -> SnapshotFile {
        let commands = (0..bytes_min.div_ceil(SEQUENCE_BYTES_MIN)).map(|number| Command::Create {
            sequence: format!("{number:0>128}").parse().unwrap(),
            settings: Settings::default(),
        });
        let mut table = Table::default();
        table.apply(testing::at(1), &[testing::batch(commands.collect())]);
        let meta = meta.clone();
        snapshots(directory).build(&State { meta, table }).unwrap()
    }
}
