//! Inspects a stopped node's data directory without modifying it, and predicts whether the node
//! would start.
//!
//! sled writes when it opens, so the database is opened in a temporary copy. The verdict comes from
//! running the real startup check on that copy. An unreadable part is reported as such and does not
//! hide the other parts.

mod copy;
mod loss;
pub(super) mod report;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use openraft::entry::RaftEntry;
use tokio::sync::oneshot;

pub(super) use self::copy::DatabaseCopy;
pub use self::loss::UnreadData;
use self::report::{
    Inspection, LogView, MarkView, SnapshotView, UnreadablePart, Verdict, entry, file_name,
    identity_view, marks, superblock_view, table_view, vote_view,
};
use super::db::{Database, MetaKey};
use super::disk::names::IDENTITY_NAME;
use super::disk::{directory, identity};
use super::error::{StoreError, error_chain};
use super::io_hook::IoHook;
use super::log::superblock::{self, SuperblockContents};
use super::recovery::{self, Paths, StorePresence, apply_log};
use super::snapshot::file::{COMPLETE_EXTENSION, SnapshotFile};
use super::snapshot::format::{self, State};
use crate::formats::{LogIdFormat, VoteFormat};
use crate::table::FeatureLevel;
use crate::types::Vote;

/// An error that prevents an inspection.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// The path is not a data directory.
    #[error("{path} is not a data directory: {what}")]
    NotDataDirectory {
        path: PathBuf,
        /// What was found instead.
        what: &'static str,
    },
    /// The directory is in use, or cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The temporary copy of the database cannot be created or written.
    #[error(
        "cannot copy {path} to a temporary directory (set TMPDIR to a writable directory with \
         enough free space)"
    )]
    Copy {
        /// The source of the copy.
        path: PathBuf,
        source: io::Error,
    },
    /// The temporary copy of the database did not open in time. Its disk may be slow or full, or the
    /// database may be corrupt.
    #[error(
        "the temporary copy of {path} did not open within {limit:?}; set TMPDIR to a directory on \
         a fast disk with enough free space; if it fails again, see \
         docs/reference/recovery.md#the-temporary-copy"
    )]
    CopyTimeout {
        /// The source of the copy.
        path: PathBuf,
        /// The timeout.
        limit: Duration,
    },
}

/// Inspects a data directory. Fails if the path is not a data directory, a node is running on it,
/// or the temporary copy of the database fails.
pub fn inspect(path: &Path) -> Result<Inspection, InspectError> {
    check_is_stopped(path)?;
    let copy = DatabaseCopy::create(path)?;
    let parts = Arc::new(Mutex::new(Parts::default()));
    let startup_error = run_startup_check(path, &copy.paths, &parts).err();
    if !parts.lock().ignore_poison().database_opened && copy.paths.database.exists() {
        read_without_check(&copy.paths, &parts);
    }
    let found = std::mem::take(&mut *parts.lock().ignore_poison());
    let inspection = found.into_inspection(path, &copy, startup_error)?;
    // A node that started in the meantime may have changed the files while they were read.
    directory::check_unused(path)?;
    Ok(inspection)
}

/// Fails unless the path is a data directory on which no node is running.
pub(super) fn check_is_stopped(path: &Path) -> Result<(), InspectError> {
    check_is_data_directory(path)?;
    Ok(directory::check_unused(path)?)
}

fn check_is_data_directory(path: &Path) -> Result<(), InspectError> {
    let not_data_directory = |what| {
        let path = path.to_path_buf();
        Err(InspectError::NotDataDirectory { path, what })
    };
    match fs::metadata(path) {
        Ok(found) if !found.is_dir() => return not_data_directory("it is a file"),
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return not_data_directory("it does not exist");
        }
        Err(error) => return Err(StoreError::io("read", path)(error).into()),
    }
    let mut entries = fs::read_dir(path).map_err(StoreError::io("read", path))?;
    let is_empty = entries.next().is_none();
    if is_empty || identity::may_have_store(path) || path.join(IDENTITY_NAME).exists() {
        return Ok(());
    }
    not_data_directory("it contains only unrelated files")
}

/// Runs the startup check as a starting node would.
fn run_startup_check(
    path: &Path,
    paths: &Paths,
    parts: &Arc<Mutex<Parts>>,
) -> Result<(), StoreError> {
    directory::check_not_set_aside(path)?;
    let Some((identity, state)) = identity::read(path)? else {
        return Ok(());
    };
    if recovery::detect_store(paths, state)? == StorePresence::Absent {
        return Ok(());
    }
    let owner = match recovery::owner(&identity, path) {
        Ok(owner) => owner,
        Err(_) => recovery::unformed_owner(&identity, superblock::read(&paths.superblock)?.owner),
    };
    let (closed, _) = oneshot::channel();
    let seen = Arc::clone(parts);
    let checked = recovery::check(
        paths,
        owner,
        FeatureLevel::LATEST,
        IoHook::default(),
        closed,
        move |database| {
            read_database(database, &seen);
        },
    )?;
    match apply_log(checked) {
        Ok(state) => parts.lock().ignore_poison().latest_sequences = Some(marks(&state)),
        Err(error) => parts.lock().ignore_poison().unreadable("log", error),
    }
    super::disk::conflict::check_none(path)
}

/// Reads the database when the startup check failed before reaching it.
fn read_without_check(paths: &Paths, parts: &Arc<Mutex<Parts>>) {
    let (closed, _) = oneshot::channel();
    let seen = Arc::clone(parts);
    let result = Database::open(
        &paths.database,
        IoHook::default(),
        closed,
        move |database| {
            read_database(database, &seen);
            Ok(())
        },
    );
    if let Err(error) = result {
        parts.lock().ignore_poison().unreadable("log", error);
    }
}

/// Reads the vote and the log into `parts`. Each result is stored immediately, because a later read
/// may panic.
fn read_database(database: &Database, parts: &Mutex<Parts>) {
    parts.lock().ignore_poison().database_opened = true;
    match database.meta::<VoteFormat>(MetaKey::Vote) {
        Ok(vote) => parts.lock().ignore_poison().vote = vote.map(Into::into),
        Err(error) => parts.lock().ignore_poison().unreadable("vote", error),
    }
    let mut log = LogView::default();
    for (key, target) in [
        (MetaKey::Purged, &mut log.purged),
        (MetaKey::Committed, &mut log.committed),
    ] {
        match database.meta::<LogIdFormat>(key) {
            Ok(found) => *target = found.map(|found| entry(found.into())),
            Err(error) => parts.lock().ignore_poison().unreadable("log", error),
        }
    }
    parts.lock().ignore_poison().log = Some(log);
    let first = log
        .purged
        .map_or(0, |purged| purged.index.saturating_add(1));
    for found in database.records(first..) {
        match found {
            Ok((_, record)) => {
                let at = Some(entry(record.entry.log_id()));
                log.first = log.first.or(at);
                log.last = at;
                log.records += 1;
                parts.lock().ignore_poison().log = Some(log);
            }
            Err(error) => {
                let is_one_record = matches!(
                    error,
                    StoreError::RecordCorrupt { .. } | StoreError::NewerVersion { .. }
                );
                parts.lock().ignore_poison().unreadable("log", error);
                if !is_one_record {
                    break;
                }
            }
        }
    }
}

/// The results collected so far.
#[derive(Debug, Default)]
struct Parts {
    /// Whether the database was opened.
    database_opened: bool,
    vote: Option<Vote>,
    log: Option<LogView>,
    latest_sequences: Option<Vec<MarkView>>,
    unreadable: Vec<(&'static str, StoreError)>,
}

impl Parts {
    /// Records that a part is unreadable. Keeps only the first error for each part.
    fn unreadable(&mut self, part: &'static str, error: StoreError) {
        if !self.unreadable.iter().any(|(known, _)| *known == part) {
            self.unreadable.push((part, error));
        }
    }

    /// Reads the identity, superblock and snapshot, and builds the report.
    fn into_inspection(
        mut self,
        path: &Path,
        copy: &DatabaseCopy,
        startup_error: Option<StoreError>,
    ) -> Result<Inspection, InspectError> {
        let paths = &copy.paths;
        let identity = identity::read(path).unwrap_or_else(|error| {
            self.unreadable("identity", error);
            None
        });
        let slot = if paths.superblock.exists() {
            superblock::read(&paths.superblock)
                .map_err(|error| self.unreadable("superblock", error))
                .ok()
        } else {
            None
        };
        let (snapshot, state) = self.snapshot(paths, slot.as_ref());
        let vote = self.vote.map(VoteFormat::from);
        let superblock_vote = slot.as_ref().and_then(|slot| slot.hard_state.vote);
        let vote = vote
            .max(superblock_vote.map(VoteFormat::from))
            .map(Vote::from);
        let describe = |error| match copy.attribute(error) {
            InspectError::Store(error) => Ok(error_chain(&error)),
            error => Err(error),
        };
        let mut unreadable = Vec::new();
        for (part, error) in self.unreadable {
            let reason = describe(error)?;
            unreadable.push(UnreadablePart { part, reason });
        }
        Ok(Inspection {
            verdict: match startup_error {
                Some(_) => Verdict::Refused,
                None => Verdict::Starts,
            },
            reason: startup_error.map(describe).transpose()?,
            identity: identity.map(|(identity, _)| identity_view(identity)),
            vote: vote.map(vote_view),
            log: self.log,
            snapshot,
            superblock: slot.map(|slot| superblock_view(&slot, &paths.snapshots)),
            table: state.as_ref().map(table_view),
            sequences: state.as_ref().map(marks).unwrap_or_default(),
            latest_sequences: self.latest_sequences,
            unreadable,
        })
    }

    fn snapshot(
        &mut self,
        paths: &Paths,
        slot: Option<&SuperblockContents>,
    ) -> (Option<SnapshotView>, Option<State>) {
        let Some(slot) = slot else {
            return match newest_snapshot(&paths.snapshots) {
                Some((path, state)) => {
                    let last = state.meta.last_log_id.map(entry);
                    let file = file_name(&path);
                    (Some(SnapshotView { file, last }), Some(state))
                }
                None => (None, None),
            };
        };
        let Some(name) = slot.hard_state.snapshot else {
            return (None, None);
        };
        let view = SnapshotView {
            file: file_name(&name.path(&paths.snapshots)),
            last: name.last().map(entry),
        };
        match SnapshotFile::recover(&paths.snapshots, name, FeatureLevel::LATEST) {
            Ok((_, state)) => (Some(view), Some(state)),
            Err(error) => {
                self.unreadable("snapshot", error);
                (Some(view), None)
            }
        }
    }
}

/// Returns the newest readable snapshot in a directory, whether or not the superblock references
/// it.
pub(super) fn newest_snapshot(directory: &Path) -> Option<(PathBuf, State)> {
    let entries = fs::read_dir(directory).ok()?.flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.retain(|path| {
        path.extension()
            .is_some_and(|extension| extension == COMPLETE_EXTENSION)
    });
    // File names start with the zero-padded log index, so this sorts by index.
    paths.sort();
    paths.into_iter().rev().find_map(|path| {
        let (state, _) = format::read(File::open(&path).ok()?).ok()?;
        Some((path, state))
    })
}
