//! Builds a backup from a stopped node's data directory, for use after a quorum is permanently
//! lost.
//!
//! Every log entry is applied, whether or not it is known to be committed. Such an entry may or may
//! not have been granted, and applying it is safe because it can only raise marks.
//!
//! The directory must pass the startup check first, and is not modified.

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use tokio::sync::oneshot;

use super::Backup;
use crate::store::disk::{directory, identity};
use crate::store::inspect::{DatabaseCopy, InspectError, check_is_stopped};
use crate::store::io_hook::IoHook;
use crate::store::recovery::{self, Paths, StorePresence, apply_log};
use crate::store::snapshot::format::State;
use crate::store::state_machine::usage_rate::MarkGrowth;
use crate::table::FeatureLevel;
use crate::types::ClusterId;

/// Returns a backup of a stopped node's table with its whole log applied.
///
/// Fails if the path is not the data directory of a cluster member, a node is running on it, or the
/// startup check fails.
pub fn salvage(path: &Path) -> Result<Backup, InspectError> {
    let taken_ms = last_write_ms(&Paths::of(path));
    check_is_stopped(path)?;
    // The operator gives up unreadable data by renaming this file, so it must be read first.
    let Some((identity, store)) = identity::read(path)? else {
        return Err(no_store_error(path));
    };
    let copy = DatabaseCopy::create(path)?;
    let attribute = |error| copy.attribute(error);
    if recovery::detect_store(&copy.paths, store).map_err(attribute)? == StorePresence::Absent {
        return Err(no_store_error(path));
    }
    let owner = recovery::owner(&identity, path)?;
    let (closed, _) = oneshot::channel();
    let checked = recovery::check(
        &copy.paths,
        owner,
        FeatureLevel::LATEST,
        IoHook::default(),
        closed,
        |_| {},
    );
    let state = checked.and_then(apply_log).map_err(attribute)?;
    // A node that started in the meantime may have changed the files while they were read.
    directory::check_unused(path)?;
    Ok(to_backup(owner.cluster, taken_ms, state))
}

fn to_backup(cluster: ClusterId, taken_ms: u64, state: State) -> Backup {
    Backup {
        cluster,
        taken_ms,
        // The growth is unknown, because the log does not record when entries were created.
        growth: MarkGrowth::default(),
        last: state.meta.last_log_id,
        table: state.table.restored(state.table.header().epoch),
    }
}

fn no_store_error(path: &Path) -> InspectError {
    InspectError::NotDataDirectory {
        path: path.to_path_buf(),
        what: "it has never stored any data",
    }
}

/// Returns the time at which the files were last modified, or 0 if it is unknown. The data may be
/// much older, because a restart, a vote and a copy also modify them.
fn last_write_ms(paths: &Paths) -> u64 {
    let files = [paths.superblock.clone(), paths.database.join("db")];
    let written = files.iter().filter_map(|file| {
        let modified = fs::metadata(file).ok()?.modified().ok()?;
        let since_1970 = modified.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        u64::try_from(since_1970.as_millis()).ok()
    });
    written.max().unwrap_or_default()
}
