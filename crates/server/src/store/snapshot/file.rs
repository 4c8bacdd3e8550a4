//! Snapshot files, either built locally or received from the leader.
//!
//! A file is written under a temporary name, checksummed, fsynced and renamed. Only then may the
//! superblock reference it. An unreferenced file is deleted when its last handle is dropped. Files
//! left by a crash are deleted at the next startup.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use highwater_common::platform::node::evict_from_cache;
use highwater_common::sync::IgnorePoison as _;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::error::SnapshotError;
use super::format::{self, State};
use crate::formats::LogIdFormat;
use crate::host;
use crate::store::disk::digest::{Digest, HashingStream};
use crate::store::disk::durable_file;
use crate::store::disk::permissions::create_file;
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
    is_damaged: AtomicBool,
}

/// A guard that marks a snapshot as being sent to another node.
#[derive(Debug)]
pub(crate) struct TransferGuard {
    file: SnapshotFile,
}

/// A sequential reader of a snapshot file. It records any damage that it finds.
#[derive(Debug)]
pub(crate) struct SnapshotReader {
    snapshot: SnapshotFile,
    stream: Arc<Mutex<HashingStream<File>>>,
    /// The number of bytes that remain.
    left: u64,
}

impl SnapshotReader {
    /// Reads exactly `bytes` bytes. The read of the last byte fails unless the file is intact.
    pub(crate) async fn next(&mut self, bytes: usize) -> io::Result<Bytes> {
        let left = self.left.checked_sub(bytes.try_into().unwrap_or(u64::MAX));
        self.left = left.ok_or(io::ErrorKind::UnexpectedEof)?;
        let checksum = (self.left == 0).then(|| self.snapshot.checksum());
        let stream = Arc::clone(&self.stream);
        let read = move || {
            let mut stream = stream.lock().ignore_poison();
            let mut piece = BytesMut::zeroed(bytes);
            stream.read_exact(&mut piece)?;
            if checksum.is_some_and(|checksum| checksum != stream.digest().checksum) {
                return Err(io::Error::other(SnapshotError::Checksum));
            }
            Ok(piece.freeze())
        };
        let piece = host::blocking(read).await?;
        piece.inspect_err(|error| self.snapshot.record_read_error(error))
    }
}

/// Returns whether an error from opening or reading a file is caused by that file, and not by a
/// shortage on the host.
fn shows_damage(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    !matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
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

    /// Opens the file for reading from the beginning. Fails if it is known to be damaged.
    pub(crate) async fn open(&self) -> io::Result<SnapshotReader> {
        if self.is_damaged() {
            return Err(io::Error::other("the snapshot file is damaged"));
        }
        let path = self.inner.path.clone();
        let length = self.length();
        let open = move || {
            let file = File::open(path)?;
            let found = file.metadata()?.len();
            if found != length {
                let problem = format!("the file has {found} bytes instead of {length}");
                return Err(io::Error::other(problem));
            }
            Ok(file)
        };
        let file = host::blocking(open).await?;
        let file = file.inspect_err(|error| self.record_read_error(error))?;
        Ok(SnapshotReader {
            snapshot: self.clone(),
            stream: Arc::new(Mutex::new(HashingStream::new(file))),
            left: length,
        })
    }

    /// Marks the file as damaged and logs the cause, unless the error is not the file's fault.
    pub(crate) fn record_read_error(&self, error: &io::Error) {
        if shows_damage(error) && !self.inner.is_damaged.swap(true, Ordering::AcqRel) {
            let path = self.inner.path.display();
            tracing::error!(%path, %error, "snapshot file is damaged; writing a new snapshot");
        }
    }

    /// Returns whether the file was found to be missing, corrupt or unreadable.
    pub(crate) fn is_damaged(&self) -> bool {
        self.inner.is_damaged.load(Ordering::Acquire)
    }

    /// Reads the file, and checks it against its checksum. Blocks on the disk.
    pub(super) fn verify(&self) -> io::Result<()> {
        let mut stream = HashingStream::new(File::open(&self.inner.path)?);
        io::copy(&mut stream, &mut io::sink())?;
        if stream.digest().checksum != self.checksum() {
            return Err(io::Error::other(
                "a new snapshot differs from the data written",
            ));
        }
        Ok(())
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
                is_damaged: AtomicBool::new(false),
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
        let file = create_file(&temporary.path)?;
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
                is_damaged: AtomicBool::new(false),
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

    #[test]
    fn shortage_on_the_host_is_no_damage() {
        let is_damage = |errno: Errno| shows_damage(&errno.into());

        assert_eq!(
            [Errno::MFILE, Errno::NFILE, Errno::NOMEM].map(is_damage),
            [false; 3]
        );
        assert_eq!(
            [Errno::NOENT, Errno::IO, Errno::ACCESS].map(is_damage),
            [true; 3]
        );
    }
}
