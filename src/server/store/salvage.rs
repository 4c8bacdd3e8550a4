//! A backup of a stopped node's directory, for the day on which so many nodes are lost that no quorum comes back.
//!
//! Every entry of its log is applied, committed or not: one that was not may be granted or not, and marks only rise by it.
//! The directory passes the check of a start first, and nothing in it changes.

use std::fs;
use std::io;
use std::path::Path;
use std::time::SystemTime;

use openraft::entry::RaftEntry;
use tokio::sync::oneshot;

use super::applying::DecodedEntry;
use super::backup::{Backup, MarkGrowth};
use super::error::StoreError;
use super::frame::FrameError;
use super::inspect::{InspectError, with_private_database};
use super::probe::IoHook;
use super::snapshot_format::State;
use super::startup::{self, Paths, StorePresence};
use super::{DATABASE_NAME, directory, identity};
use crate::sequence::FeatureLevel;
use crate::server::types::ClusterId;

/// The sequences of a stopped node, as far as its log goes.
///
/// # Errors
/// [`InspectError`] where it is no data directory of a cluster's member, a node runs on it, or a start would be refused.
pub(crate) fn salvage(path: &Path) -> Result<Backup, InspectError> {
    let taken_ms = last_write_ms(&Paths::of(path));
    let (_copy, paths) = with_private_database(path)?;
    let original = path.join(DATABASE_NAME);
    let to_original = |error: StoreError| error.with_original_path(&paths.database, &original);
    let Some((identity, store)) = identity::read(path)? else {
        return Err(no_store_error(path));
    };
    if startup::detect_store(&paths, store).map_err(to_original)? == StorePresence::Absent {
        return Err(no_store_error(path));
    }
    let owner = startup::owner(&identity, path)?;
    let (closed, _) = oneshot::channel();
    let expected = (owner, FeatureLevel::LATEST);
    let checked = startup::check(&paths, expected, IoHook::default(), closed, |_| {});
    let checked = checked.map_err(to_original)?;
    let mut state = checked.state;
    let first = state
        .meta
        .last_log_id
        .map_or(0, |last| last.index().saturating_add(1));
    for found in checked.database.records(first..) {
        let (_, record) = found.map_err(to_original)?;
        let index = record.entry.index();
        DecodedEntry::try_from(record.entry)
            .and_then(|entry| state.apply(entry))
            .map_err(|error| apply_error(index, &error))?;
        FeatureLevel::LATEST
            .check(state.table.header().level)
            .map_err(StoreError::from)?;
    }
    // A node that was started meanwhile has changed what was read.
    directory::check_unused(path)?;
    Ok(to_backup(owner.cluster, taken_ms, state))
}

fn to_backup(cluster: ClusterId, taken_ms: u64, state: State) -> Backup {
    Backup {
        cluster,
        taken_ms,
        // A log does not tell when its entries were made.
        growth: MarkGrowth::default(),
        last: state.meta.last_log_id,
        table: state.table.restored(state.table.header().epoch),
    }
}

fn no_store_error(path: &Path) -> InspectError {
    InspectError::NotDataDirectory {
        path: path.to_path_buf(),
        what: "nothing was ever stored in it",
    }
}

fn apply_error(index: u64, error: &io::Error) -> StoreError {
    let reason = error.to_string();
    let source = FrameError::Invalid { reason };
    StoreError::RecordCorrupt { index, source }
}

/// When the node wrote for the last time: what others granted later is not in its directory.
fn last_write_ms(paths: &Paths) -> u64 {
    let files = [paths.superblock.clone(), paths.database.join("db")];
    let written = files.iter().filter_map(|file| {
        let modified = fs::metadata(file).ok()?.modified().ok()?;
        let since_1970 = modified.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        u64::try_from(since_1970.as_millis()).ok()
    });
    written.max().unwrap_or_default()
}
