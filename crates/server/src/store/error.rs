//! Errors that prevent a store from opening. The messages are written for the operator who has to
//! fix them. Each message includes its cause, so that the advice comes last.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::db::record::RecordError;
use super::disk::frame::FrameError;
use super::snapshot::error::SnapshotError;
use crate::host::advice_for;
use crate::table::UnsupportedLevel;
use crate::types::{LogId, NodeId};

/// The advice for an operator whose node has lost its persisted vote or acknowledged entries, which
/// must never regress (I7).
///
/// Rejoining under the old node id is deliberately not offered, because it could create two
/// majorities. The runbook for a node that refuses to start describes both options.
pub(crate) const RECOVERY_ADVICE: &str = "put back the data directory exactly as the node left \
    it, or replace the node with a new one; see docs/operate/troubleshoot.md#recovery";

/// The advice for a history conflict. Only the operator can know its cause.
pub(crate) const CONFLICT_ADVICE: &str = "the fix depends on whether a disk was rolled back, or \
    that data came from a copy of the cluster; see docs/operate/troubleshoot.md#history-conflict";

/// An error opening a data directory or its store. A failed open repairs nothing, although sled
/// writes its own bookkeeping when it opens.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// An operating system error.
    #[error("cannot {action} {path}: {cause}; {}", advice_for(cause))]
    Io {
        /// The operation that failed.
        action: &'static str,
        path: PathBuf,
        cause: io::Error,
    },
    /// The data directory, or one of its ancestors, is not a directory.
    #[error("{path} is not a directory; check the path and the mount")]
    NotDirectory { path: PathBuf },
    /// The data directory, one of its ancestors or one of its files is a dangling symlink. Its disk
    /// may not be mounted.
    #[error(
        "{path} is a symlink to {target}, which does not exist; mount its disk, and create the \
         target only for a new node"
    )]
    DanglingSymlink {
        /// The link.
        path: PathBuf,
        /// The link's target.
        target: PathBuf,
    },
    /// Another process holds the directory's lock.
    #[error("{path} is in use by another process; check the path, or stop that process first")]
    Locked {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory has a store but no identity file.
    #[error("{path} is missing, but the directory contains node data; {RECOVERY_ADVICE}")]
    IdentityMissing {
        /// The identity file.
        path: PathBuf,
    },
    /// The identity file is corrupt.
    #[error("{path} is corrupt: {}; {RECOVERY_ADVICE}", error_chain(cause))]
    IdentityCorrupt {
        /// The identity file.
        path: PathBuf,
        cause: FrameError,
    },
    /// The `bootstrap` file is corrupt.
    #[error(
        "{path} is corrupt, so this node cannot tell whether it may grant ids; if its cluster is \
         a restore that has not granted yet, run highwater reset and restore again; otherwise \
         {RECOVERY_ADVICE}"
    )]
    BootstrapCorrupt { path: PathBuf },
    /// The directory has already adopted a different formation record.
    #[error(
        "this data directory already belongs to node {node} of cluster {cluster}; use a separate \
         data directory for each cluster"
    )]
    AlreadyInCluster {
        /// The directory's node id.
        node: NodeId,
        /// The directory's cluster.
        cluster: String,
    },
    /// The formation record lists this node with a different incarnation.
    #[error(
        "the cluster was formed with a different data directory for node {node} than {path}; \
         {RECOVERY_ADVICE}"
    )]
    IncarnationMismatch {
        /// The node id that the record assigns to this directory.
        node: NodeId,
        /// The data directory.
        path: PathBuf,
    },
    /// The node has found that members committed different histories.
    #[error("{path} records a history conflict: {evidence}; {CONFLICT_ADVICE}")]
    HistoryConflict {
        /// The file that records the conflict.
        path: PathBuf,
        /// The recorded description, which names the nodes.
        evidence: String,
    },
    /// `highwater reset` has set this data aside, or was interrupted.
    #[error(
        "{path} contains data that highwater reset has set aside, and no node can start from it; \
         if the reset was interrupted, run it again"
    )]
    SetAside {
        /// The data directory.
        path: PathBuf,
    },
    /// A directory that was reset is about to start an empty cluster.
    #[error(
        "{path} was reset, so it cannot start a new cluster, which would grant the same ids \
         again; restore a backup into it, or start the node with --cluster or --join"
    )]
    WasReset {
        /// The data directory.
        path: PathBuf,
    },
    /// The store was opened before the node formed or joined a cluster.
    #[error("{path} does not belong to a cluster yet; form or join a cluster first")]
    NotInCluster {
        /// The data directory.
        path: PathBuf,
    },
    /// The superblock, which holds the hard state, is missing.
    #[error(
        "{path} is missing, so this node's vote and acknowledged entries cannot be verified; \
         {RECOVERY_ADVICE}"
    )]
    SuperblockMissing {
        /// The superblock.
        path: PathBuf,
    },
    /// The superblock has the wrong length, no intact slot, or a gap in its journal.
    #[error(
        "{path} is corrupt, so this node's vote and acknowledged entries cannot be verified; \
         {RECOVERY_ADVICE}"
    )]
    SuperblockCorrupt {
        /// The superblock.
        path: PathBuf,
    },
    /// A file or record was written in a newer format version.
    #[error(
        "{path} was written by a newer version of highwater; run that version, or \
         {RECOVERY_ADVICE}"
    )]
    NewerVersion {
        /// The file.
        path: PathBuf,
    },
    /// The state is at a feature level that this node does not support.
    #[error(transparent)]
    Level(#[from] UnsupportedLevel),
    /// The superblock and the identity file belong to different nodes.
    #[error(
        "{path} belongs to {what} {found}, but the identity file has {what} {expected}; \
         {RECOVERY_ADVICE}"
    )]
    OwnerMismatch {
        /// The superblock.
        path: PathBuf,
        /// The field that differs: cluster, node or incarnation.
        what: &'static str,
        /// The value in the superblock.
        found: String,
        /// The value in the identity file.
        expected: String,
    },
    /// One of the database's files is missing.
    #[error("{path} is missing, so this node's Raft log is lost; {RECOVERY_ADVICE}")]
    DatabaseMissing {
        /// The file or directory.
        path: PathBuf,
    },
    /// The database holds a vote or records, but there is no superblock and the identity file
    /// records no store.
    #[error(
        "{path} contains a vote or log entries, but the superblock is missing; {RECOVERY_ADVICE}"
    )]
    DatabaseOrphaned {
        /// The database.
        path: PathBuf,
    },
    /// sled failed or panicked on its files.
    #[error("database {path} is corrupt: {reason}; {RECOVERY_ADVICE}")]
    DatabaseCorrupt {
        /// The database.
        path: PathBuf,
        /// sled's error or panic message.
        reason: String,
    },
    /// Opening or checking the database timed out.
    #[error(
        "database {path} did not open within {limit:?}; retry when the disk is less busy; if it \
         fails again, {RECOVERY_ADVICE}"
    )]
    DatabaseTimeout {
        /// The database.
        path: PathBuf,
        /// The timeout.
        limit: Duration,
    },
    /// sled moved a value to a blob file, which the store does not make durable.
    #[error("{path} contains unexpected blob files, which are not crash-safe; {RECOVERY_ADVICE}")]
    Blobs {
        /// sled's blob directory.
        path: PathBuf,
    },
    /// A log metadata value is corrupt.
    #[error(
        "the stored {what} value is corrupt: {}; {RECOVERY_ADVICE}",
        error_chain(cause)
    )]
    ValueCorrupt {
        /// The key: vote, purged or committed.
        what: &'static str,
        cause: FrameError,
    },
    /// A log record is corrupt.
    #[error(
        "the log record at index {index} is corrupt: {}; {RECOVERY_ADVICE}",
        error_chain(cause)
    )]
    RecordCorrupt { index: u64, cause: RecordError },
    /// A record does not link to its predecessor, so records are missing.
    #[error(
        "log records are missing before index {index} (previous entry: {before}); \
         {RECOVERY_ADVICE}"
    )]
    ChainBroken {
        /// The index of the record that was found.
        index: u64,
        /// The log id that it should link to.
        before: String,
    },
    /// Acknowledged entries are missing.
    #[error(
        "acknowledged log entries are missing (last entry: {found}, acknowledged: {promised}); \
         {RECOVERY_ADVICE}"
    )]
    LogBehind {
        /// The greatest log id among the last record, the purge marker and the snapshot.
        found: String,
        /// The last log id according to the superblock.
        promised: LogId,
    },
    /// The purge marker has regressed, so other values may have regressed too.
    #[error(
        "the log's purge marker moved backward (found: {found}, expected: {promised}); \
         {RECOVERY_ADVICE}"
    )]
    PurgedBehind {
        /// The marker in the database.
        found: String,
        /// The marker in the superblock.
        promised: LogId,
    },
    /// The snapshot that the superblock references is missing.
    #[error("snapshot {path} is missing; {RECOVERY_ADVICE}")]
    SnapshotMissing {
        /// The file.
        path: PathBuf,
    },
    /// The snapshot is corrupt.
    #[error(
        "snapshot {path} is corrupt: {}; {RECOVERY_ADVICE}",
        error_chain(cause)
    )]
    SnapshotCorrupt {
        /// The file.
        path: PathBuf,
        cause: SnapshotError,
    },
    /// Entries between the snapshot and the start of the log are missing.
    #[error(
        "the snapshot does not cover the purged log (purged to: {purged}, snapshot: {snapshot}); \
         {RECOVERY_ADVICE}"
    )]
    SnapshotBehind {
        /// The last purged log id.
        purged: LogId,
        /// The snapshot's last log id.
        snapshot: String,
    },
}

impl StoreError {
    /// Returns a function that wraps an OS error from `action` on `path`.
    pub(crate) fn io(
        action: &'static str,
        path: impl AsRef<Path>,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.as_ref().to_path_buf();
        move |cause| Self::Io {
            action,
            path,
            cause,
        }
    }
}

impl StoreError {
    /// Classifies a sled error as an OS error or as corruption.
    pub(super) fn sled(path: &Path, error: &sled::Error) -> Self {
        if let sled::Error::Io(source) = error
            && is_os_error(source)
        {
            let number = source.raw_os_error();
            let cause = number.map_or_else(|| source.kind().into(), io::Error::from_raw_os_error);
            return Self::io("open", path)(cause);
        }
        Self::DatabaseCorrupt {
            path: path.to_path_buf(),
            reason: error.to_string(),
        }
    }

    /// Returns a function that classifies a failed database write. sled reads a page before
    /// modifying it, so a write can detect corruption.
    pub(super) fn database_write(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| {
            if is_os_error(&error) {
                return Self::io("write", path)(error);
            }
            Self::DatabaseCorrupt {
                path: path.to_path_buf(),
                reason: error.to_string(),
            }
        }
    }

    /// Rewrites paths under the temporary `copy` of the database to point at the `original`.
    pub(super) fn with_original_path(mut self, copy: &Path, original: &Path) -> Self {
        if let Self::DatabaseCorrupt { reason, .. } = &mut self {
            let copy = copy.to_string_lossy();
            let original = original.to_string_lossy();
            *reason = reason.replace(&*copy, &original);
        }
        if let Self::Io { path, .. }
        | Self::NewerVersion { path }
        | Self::DatabaseMissing { path }
        | Self::DatabaseOrphaned { path }
        | Self::DatabaseCorrupt { path, .. }
        | Self::DatabaseTimeout { path, .. }
        | Self::Blobs { path } = &mut self
            && let Ok(below) = path.strip_prefix(copy)
        {
            // Join by components so that an empty `below` adds no trailing slash.
            *path = original.components().chain(below.components()).collect();
        }
        self
    }
}

/// Returns whether an I/O error from sled is the operating system's, which does not imply corrupt
/// data. The error's code cannot show that, because sled's copies of an error keep only its kind.
fn is_os_error(error: &io::Error) -> bool {
    // The standard library gives these kinds to no OS error.
    !matches!(
        error.kind(),
        io::ErrorKind::Other | io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData
    )
}

/// Formats the error and its causes on one line.
pub(super) fn error_chain(error: &dyn Error) -> String {
    let mut line = error.to_string();
    let mut cause = error.source();
    while let Some(source) = cause {
        line.push_str(": ");
        line.push_str(&source.to_string());
        cause = source.source();
    }
    line
}

/// Formats a log id, or "none" for `None`.
pub(super) fn or_none(log_id: Option<LogId>) -> String {
    log_id.map_or_else(|| "none".to_owned(), |log_id| log_id.to_string())
}
