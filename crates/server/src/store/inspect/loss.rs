//! Decides whether an error shows that a node's data is lost.
//!
//! Invariant: only a listed error counts as a loss. A restore continues without lost data, so it
//! would repeat the ids that only intact data has recorded (uniqueness, I1). The lists have no
//! wildcard arm, so that each new error needs a decision.

use std::io;
use std::path::Path;

use rustix::io::Errno;

use super::InspectError;
use crate::store::disk::directory::dangling_symlink;
use crate::store::error::StoreError;
use crate::store::snapshot::error::SnapshotError;

/// The state of a node's data after a failure to read it, with the cause.
#[derive(Debug)]
pub enum UnreadData {
    /// A restore continues without this data.
    Lost(InspectError),
    /// A restore must not continue without this data.
    MayBeIntact(InspectError),
}

impl From<InspectError> for UnreadData {
    fn from(error: InspectError) -> Self {
        // The link's disk may not be mounted, or `reset` may have moved a relative link.
        if let Some(link) = missing_path(&error).and_then(dangling_symlink) {
            return Self::MayBeIntact(link.into());
        }
        let is_lost = match &error {
            InspectError::NotDataDirectory { .. } => true,
            InspectError::Store(error) => shows_lost_data(error),
            InspectError::Copy { .. } | InspectError::CopyTimeout { .. } => false,
        };
        if is_lost {
            Self::Lost(error)
        } else {
            Self::MayBeIntact(error)
        }
    }
}

/// Returns the file or directory that an error reports as missing.
fn missing_path(error: &InspectError) -> Option<&Path> {
    match error {
        InspectError::NotDataDirectory { path, .. }
        | InspectError::Store(
            StoreError::IdentityMissing { path }
            | StoreError::SuperblockMissing { path }
            | StoreError::DatabaseMissing { path }
            | StoreError::SnapshotMissing { path },
        ) => Some(path),
        _ => None,
    }
}

/// Returns whether the files are corrupt, missing or inconsistent, or their device cannot read them.
fn shows_lost_data(error: &StoreError) -> bool {
    match error {
        StoreError::Io { cause, .. }
        | StoreError::SnapshotCorrupt {
            cause: SnapshotError::Read(cause),
            ..
        } => is_lost_file(cause),
        StoreError::IdentityCorrupt { .. }
        | StoreError::BootstrapCorrupt { .. }
        | StoreError::SuperblockCorrupt { .. }
        | StoreError::DatabaseCorrupt { .. }
        | StoreError::ValueCorrupt { .. }
        | StoreError::RecordCorrupt { .. }
        | StoreError::SnapshotCorrupt { .. }
        | StoreError::IdentityMissing { .. }
        | StoreError::SuperblockMissing { .. }
        | StoreError::DatabaseMissing { .. }
        | StoreError::SnapshotMissing { .. }
        | StoreError::NotInCluster { .. }
        | StoreError::OwnerMismatch { .. }
        | StoreError::DatabaseOrphaned { .. }
        | StoreError::Blobs { .. }
        | StoreError::ChainBroken { .. }
        | StoreError::LogBehind { .. }
        | StoreError::PurgedBehind { .. }
        | StoreError::SnapshotBehind { .. } => true,
        StoreError::NotDirectory { .. }
        | StoreError::DanglingSymlink { .. }
        | StoreError::Locked { .. }
        | StoreError::AlreadyInCluster { .. }
        | StoreError::IncarnationMismatch { .. }
        | StoreError::HistoryConflict { .. }
        | StoreError::SetAside { .. }
        | StoreError::WasReset { .. }
        | StoreError::NewerVersion { .. }
        | StoreError::Level(_)
        | StoreError::DatabaseTimeout { .. } => false,
    }
}

/// Returns whether a file is truncated or of the wrong type, or its device cannot read it.
fn is_lost_file(error: &io::Error) -> bool {
    let is_truncated = error.kind() == io::ErrorKind::UnexpectedEof;
    let is_device_error = Errno::from_io_error(error) == Some(Errno::IO);
    is_truncated || is_wrong_file_type(error) || is_device_error
}

/// Returns whether a file is in the place of a directory, or the reverse.
pub(super) fn is_wrong_file_type(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::IsADirectory | io::ErrorKind::NotADirectory
    )
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    #[test]
    fn os_error_shows_a_loss_only_if_the_file_or_its_device_is_at_fault() {
        for (number, is_lost) in [
            (Errno::ACCESS, false),
            (Errno::PERM, false),
            (Errno::MFILE, false),
            (Errno::NOMEM, false),
            (Errno::STALE, false),
            (Errno::TIMEDOUT, false),
            (Errno::NOLCK, false),
            (Errno::IO, true),
            (Errno::ISDIR, true),
            (Errno::NOTDIR, true),
        ] {
            let in_snapshot = StoreError::SnapshotCorrupt {
                path: PathBuf::new(),
                cause: SnapshotError::Read(number.into()),
            };
            let in_other_file = StoreError::io("read", "file")(number.into());

            assert_eq!(shows_lost_data(&in_snapshot), is_lost, "{number}");
            assert_eq!(shows_lost_data(&in_other_file), is_lost, "{number}");
        }
    }
}
