//! Receives snapshots from the leader into temporary files.
//!
//! A snapshot is verified against the leader's length and checksum, and made durable, before the
//! state machine can install it.

use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::SnapshotError;
use super::file::{SnapshotDirectory, SnapshotFile, TemporaryFile};
use super::format::{self, SNAPSHOT_BYTES_MAX};
use crate::host;
use crate::store::disk::digest::Digest;
use crate::store::disk::permissions::create_file;
use crate::store::failure::FailureSender;
use crate::table::FeatureLevel;

/// The limit on concurrent incoming snapshots: the active one, and one whose sender has stalled. A
/// further transfer is rejected.
/// Test: `concurrent_incoming_snapshots_are_limited_to_two`.
const INCOMING_MAX: usize = 2;

/// The receiver for snapshots from the leader.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotInbox {
    directory: SnapshotDirectory,
    level_max: FeatureLevel,
    failures: FailureSender,
    pub(super) permits: Arc<Semaphore>,
}

impl SnapshotInbox {
    /// Creates an inbox. A snapshot above feature level `level_max` is reported as a fatal error.
    pub(crate) fn new(
        directory: SnapshotDirectory,
        level_max: FeatureLevel,
        failures: FailureSender,
    ) -> Self {
        Self {
            directory,
            level_max,
            failures,
            permits: Arc::new(Semaphore::new(INCOMING_MAX)),
        }
    }

    /// Starts receiving a snapshot. Fails if [`INCOMING_MAX`] are already in progress, or on a disk
    /// error.
    pub(crate) async fn begin(&self) -> io::Result<IncomingSnapshot> {
        let permit = Arc::clone(&self.permits)
            .try_acquire_owned()
            .map_err(|_full| {
                io::Error::new(
                    io::ErrorKind::ResourceBusy,
                    format!("already receiving {INCOMING_MAX} snapshots"),
                )
            })?;
        let temporary = self.directory.temporary();
        let path = temporary.path.clone();
        let file = host::blocking(move || create_file(&path)).await??;
        Ok(IncomingSnapshot {
            inbox: self.clone(),
            temporary,
            file: Arc::new(file),
            hasher: blake3::Hasher::new(),
            length: 0,
            _permit: permit,
        })
    }
}

/// A partially received snapshot. Dropping it removes its temporary file.
#[derive(Debug)]
pub(crate) struct IncomingSnapshot {
    inbox: SnapshotInbox,
    temporary: TemporaryFile,
    file: Arc<File>,
    hasher: blake3::Hasher,
    pub(crate) length: u64,
    _permit: OwnedSemaphorePermit,
}

impl IncomingSnapshot {
    /// Appends the next bytes. Fails if the snapshot exceeds [`SNAPSHOT_BYTES_MAX`], or on a disk
    /// error.
    pub(crate) async fn write(&mut self, bytes: Bytes) -> io::Result<()> {
        self.length = self.length.saturating_add(bytes.len() as u64);
        if self.length > SNAPSHOT_BYTES_MAX {
            return Err(invalid(format!(
                "a snapshot of {} bytes exceeds the limit of {SNAPSHOT_BYTES_MAX}",
                self.length
            )));
        }
        self.hasher.update(&bytes);
        let file = Arc::clone(&self.file);
        host::blocking(move || file.as_ref().write_all(&bytes)).await?
    }

    /// Verifies the length, checksum and feature level, then makes the snapshot durable under its
    /// final name.
    pub(crate) async fn finish(self, length: u64, checksum: [u8; 32]) -> io::Result<SnapshotFile> {
        let digest = Digest {
            length: self.length,
            checksum: self.hasher.finalize().into(),
        };
        if digest != (Digest { length, checksum }) {
            return Err(invalid(format!(
                "the received snapshot ({} bytes) does not match the one sent ({length} bytes)",
                self.length
            )));
        }
        let inbox = self.inbox;
        let temporary = self.temporary;
        let file = self.file;
        host::blocking(move || {
            file.sync_all()?;
            let unreadable =
                |error: SnapshotError| io::Error::new(io::ErrorKind::InvalidData, error);
            let received = || File::open(&temporary.path);
            let level = format::read_level(received()?).map_err(unreadable)?;
            inbox.failures.check(inbox.level_max, level)?;
            let meta = format::read_meta(received()?).map_err(unreadable)?;
            inbox.directory.publish(temporary, digest, meta)
        })
        .await?
    }
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
