//! Detects that the data directory of a running node was deleted, unmounted or replaced.
//!
//! Writes to an open file still succeed after the file is deleted, but the next startup would not
//! find them. That would break durability (I3) and let the vote and log regress (I7).

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::disk::names::{DATABASE_NAME, IDENTITY_NAME, SNAPSHOTS_NAME, SUPERBLOCK_NAME};
use crate::host;
use crate::store::error::RECOVERY_ADVICE;
use crate::store::snapshot::current::CurrentSnapshot;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A file or directory that the node needs for its next start is gone.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} was deleted, unmounted or replaced while the node was running; {RECOVERY_ADVICE}",
    path.display()
)]
pub struct DirectoryLost {
    /// The first path that failed the check.
    pub(crate) path: PathBuf,
}

/// Compares the data directory with its state at startup.
#[derive(Debug)]
pub(crate) struct DirectoryWatch {
    expected: Vec<(PathBuf, Fingerprint)>,
    snapshots: PathBuf,
    snapshot: CurrentSnapshot,
}

/// The property of a path that must not change while the node runs.
#[derive(Debug, PartialEq, Eq)]
enum Fingerprint {
    /// Only for files that the node holds open: some file systems renumber the others.
    Inode {
        device: u64,
        inode: u64,
    },
    Content(Vec<u8>),
    Exists,
}

impl Fingerprint {
    fn inode(path: &Path) -> io::Result<Self> {
        fs::metadata(path).map(|found| Self::Inode {
            device: found.dev(),
            inode: found.ino(),
        })
    }

    fn content(path: &Path) -> io::Result<Self> {
        fs::read(path).map(Self::Content)
    }

    fn exists(path: &Path) -> io::Result<Self> {
        fs::metadata(path).map(|_| Self::Exists)
    }

    /// Returns whether the path has certainly changed. An error such as "too many open files"
    /// proves nothing.
    fn is_lost(&self, path: &Path) -> bool {
        use io::ErrorKind::{IsADirectory, NotADirectory, NotFound, StaleNetworkFileHandle};
        let found = match self {
            Self::Inode { .. } => Self::inode(path),
            Self::Content(_) => Self::content(path),
            Self::Exists => Self::exists(path),
        };
        match found {
            Ok(found) => found != *self,
            Err(error) => matches!(
                error.kind(),
                NotFound | NotADirectory | IsADirectory | StaleNetworkFileHandle
            ),
        }
    }
}

impl DirectoryWatch {
    /// Records the state of a directory whose store is open. Blocks on the disk.
    pub(crate) fn new(directory: &Path, snapshot: CurrentSnapshot) -> io::Result<Self> {
        let record = |path: PathBuf, read: fn(&Path) -> io::Result<Fingerprint>| {
            read(&path).map(|fingerprint| (path, fingerprint))
        };
        let database = directory.join(DATABASE_NAME);
        let snapshots = directory.join(SNAPSHOTS_NAME);
        let expected = vec![
            record(directory.to_path_buf(), Fingerprint::inode)?,
            record(directory.join(IDENTITY_NAME), Fingerprint::content)?,
            record(directory.join(SUPERBLOCK_NAME), Fingerprint::inode)?,
            record(database.join("db"), Fingerprint::inode)?,
            record(database.join("conf"), Fingerprint::exists)?,
            record(snapshots.clone(), Fingerprint::exists)?,
        ];
        Ok(Self {
            expected,
            snapshots,
            snapshot,
        })
    }

    /// Resolves when the directory or an essential file in it is lost.
    pub(crate) async fn lost(self) -> DirectoryLost {
        poll(move || self.check()).await
    }

    fn check(&self) -> Option<DirectoryLost> {
        let mut expected = self.expected.iter();
        if let Some((path, _)) = expected.find(|(path, known)| known.is_lost(path)) {
            return Some(DirectoryLost { path: path.clone() });
        }
        // The handle keeps the store from deleting the file if a newer snapshot replaces it during
        // the check.
        let snapshot = self.snapshot.file()?;
        let path = snapshot.name().path(&self.snapshots);
        if Fingerprint::Exists.is_lost(&path) {
            return Some(DirectoryLost { path });
        }
        // Repeat the request, which Raft ignores during another build.
        self.snapshot.rebuild_if_damaged();
        None
    }
}

/// Runs one check at a time outside the runtime, so a hanging disk holds one thread and is never
/// reported as a loss.
async fn poll(check: impl Fn() -> Option<DirectoryLost> + Send + Sync + 'static) -> DirectoryLost {
    let check = Arc::new(check);
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let check = Arc::clone(&check);
        if let Ok(Some(lost)) = host::blocking(move || check()).await {
            return lost;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::Notify;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hanging_check_neither_blocks_the_runtime_nor_counts_as_a_loss() {
        let shared = Arc::new((Notify::new(), Barrier::new(2), AtomicUsize::new(0)));
        let in_check = Arc::clone(&shared);
        let (entered, disk, checks) = &*shared;
        let mut lost = pin!(poll(move || {
            let (entered, disk, checks) = &*in_check;
            checks.fetch_add(1, Ordering::Relaxed);
            entered.notify_one();
            disk.wait();
            Some(DirectoryLost { path: "DIR".into() })
        }));

        tokio::select! {
            () = entered.notified() => {}
            lost = &mut lost => panic!("{lost}"),
        }
        tokio::time::advance(Duration::from_secs(3_600)).await;
        let while_hanging = futures::poll!(&mut lost);
        disk.wait();

        assert!(while_hanging.is_pending());
        assert_eq!(lost.await.path, Path::new("DIR"));
        assert_eq!(checks.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn unreadable_path_does_not_count_as_a_loss() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("loop");
        assert!(Fingerprint::Exists.is_lost(&path));

        std::os::unix::fs::symlink(&path, &path).unwrap();

        assert!(Fingerprint::exists(&path).is_err());
        assert!(!Fingerprint::Exists.is_lost(&path));
    }
}
