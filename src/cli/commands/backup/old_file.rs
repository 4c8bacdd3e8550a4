//! Decides whether `backup --force` may replace a file.
//!
//! A mark that the new backup lacks shows a rollback only if it was in the file before that backup
//! was fetched. An overlapping job may write a later backup in the meantime.
//!
//! The jobs take no lock, because they may run on several hosts that share a directory. If two jobs
//! rename their files at the same moment, either backup remains.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::SystemTime;

use highwater_common::clock::unix_ms;
use highwater_server::offline::{Backup, BackupError};

use crate::cli::diagnostic::{Diagnostic, one_line};
use crate::cli::error::CliError;

/// The maximum number of times that the file is read again. The command then replaces it.
/// Not reached: each time, another job must finish during the previous read.
const REREADS_MAX: usize = 100;

const OTHER_CLUSTER_HINT: &str = "check that you are backing up the right cluster and that it has \
    not lost its data; then choose another name, or move the file away";
const LOST_MARK_HINT: &str = "keep the file, and choose another name; if the cluster was rolled \
    back or restored, it repeats ids until you follow docs/guide/clients.md#fenced-refills";

/// The action to take with a new backup.
pub(super) enum Verdict {
    Replace,
    /// Another job has written this later backup, which makes the new one unnecessary.
    KeepLater {
        backup: Box<Backup>,
        bytes: u64,
    },
}

/// The output file at one point in time.
pub(super) struct OldFile<'a> {
    path: &'a Path,
    /// `None` unless the path is a regular file.
    version: Option<Version>,
    backup: Option<Result<Backup, BackupError>>,
}

/// The attributes that change when a file is replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    inode: u64,
    modified: Option<SystemTime>,
    bytes: u64,
}

impl Version {
    fn of(path: &Path) -> Option<Self> {
        let cached = path.metadata().ok().filter(|it| it.is_file())?;
        // NFS refreshes the attributes when a file is opened.
        let opened = File::open(path).and_then(|file| file.metadata());
        let metadata = opened.unwrap_or(cached);
        Some(Self {
            inode: metadata.ino(),
            modified: metadata.modified().ok(),
            bytes: metadata.len(),
        })
    }
}

impl<'a> OldFile<'a> {
    /// Reads the file. The caller must do this before it fetches the new backup.
    pub(super) fn read(path: &'a Path) -> Self {
        let version = Version::of(path);
        let backup = version.map(|_| match File::open(path) {
            Ok(file) => Backup::read(file, path),
            Err(source) => Err(BackupError::unreadable(path, source)),
        });
        Self {
            path,
            version,
            backup,
        }
    }

    /// Compares `new` with the file, and with each backup that another job has written there since.
    pub(super) fn compare(mut self, new: &Backup) -> Result<Verdict, CliError> {
        self.check_replaceable(new)?;
        for _ in 0..REREADS_MAX {
            if Version::of(self.path) == self.version {
                break;
            }
            self = Self::read(self.path);
            match self.backup {
                Some(Ok(other)) if is_later_state(&other, new) => {
                    let backup = Box::new(other);
                    let bytes = self.version.map_or(0, |version| version.bytes);
                    return Ok(Verdict::KeepLater { backup, bytes });
                }
                _ => self.check_replaceable(new)?,
            }
        }
        Ok(Verdict::Replace)
    }

    /// Fails if the file may be the only record of another cluster, or of ids that `new` lacks.
    fn check_replaceable(&self, new: &Backup) -> Result<(), CliError> {
        let kept = |why: String, hint: &str| {
            let what = format!("{} was not replaced", self.path.display());
            let diagnostic = Diagnostic::new(what).because(why).hint(hint);
            Err(CliError::BackupKept { diagnostic })
        };
        let old = match &self.backup {
            Some(Ok(old)) => old,
            Some(Err(error)) if error.may_be_valid() => {
                let why = format!("its cluster is unknown: {}", one_line(error));
                return kept(why, OTHER_CLUSTER_HINT);
            }
            // No restore can use the file.
            Some(Err(_)) | None => return Ok(()),
        };
        // The marks alone cannot show this, because a staging clone may be ahead in every sequence.
        if !new.continues(old) {
            let why = format!(
                "it is a backup of cluster {}; cluster {} was not restored from that cluster, or \
                 was restored before that backup was taken",
                old.cluster, new.cluster
            );
            return kept(why, OTHER_CLUSTER_HINT);
        }
        if let Some((name, mark)) = new.table.first_uncovered_mark(&old.table, unix_ms()) {
            let why =
                format!("sequence {name} has the mark {mark} there, but not in the new backup");
            return kept(why, LOST_MARK_HINT);
        }
        Ok(())
    }
}

/// Returns whether `other` can be a later state of the log from which `new` was taken.
fn is_later_state(other: &Backup, new: &Backup) -> bool {
    let index = |backup: &Backup| backup.last.map(|last| last.index());
    let lost_mark = other.table.first_uncovered_mark(&new.table, unix_ms());
    other.cluster == new.cluster && index(other) > index(new) && lost_mark.is_none()
}
