//! Checks a restore against the data that `highwater reset` has set aside in its data directory.

use std::path::{Path, PathBuf};

use highwater_common::shell::quote;

use super::restore::RestoreError;
use super::salvage::salvage;
use crate::store::disk::identity;
use crate::store::disk::reset::{latest_first, may_have_served, was_reset};
use crate::store::inspect::{InspectError, UnreadData};
use crate::table::Table;
use crate::types::ClusterId;

/// Fails if a restore of `cluster` with the table `raised` would continue below a mark of that
/// cluster which was set aside in the directory. Modifies nothing.
pub fn check_set_aside_marks(
    path: &Path,
    cluster: ClusterId,
    raised: &Table,
    unix_ms: u64,
) -> Result<(), RestoreError> {
    // After a rollback, the latest copy need not have the highest marks.
    for copy in copies(path)? {
        if is_of_other_cluster(&copy, cluster) {
            continue;
        }
        let Some(found) = unless_lost(&copy, salvage(&copy))? else {
            continue;
        };
        if let Some((name, mark)) = raised.first_uncovered_mark(&found.table, unix_ms) {
            return Err(RestoreError::BelowSetAsideMark {
                name,
                mark,
                command: backup_command(&copy),
            });
        }
    }
    Ok(())
}

/// Fails if a cluster that was restored after the backup has run in the directory. Restoring one
/// backup twice would grant the same ids twice (uniqueness, I1).
pub(super) fn check_not_outdated(path: &Path, backup_epoch: u64) -> Result<(), RestoreError> {
    if let Some(copy) = copies(path)?.into_iter().find(|copy| may_have_served(copy))
        && let Some(found) = unless_lost(&copy, salvage(&copy))?
        && backup_epoch < found.table.header().epoch
    {
        return Err(RestoreError::Outdated { path: copy });
    }
    Ok(())
}

/// Returns the copies that were set aside in a data directory, the latest first.
fn copies(path: &Path) -> Result<Vec<PathBuf>, RestoreError> {
    if !was_reset(path) {
        return Ok(Vec::new());
    }
    Ok(unless_lost(path, latest_first(path))?.unwrap_or_default())
}

/// Returns whether a copy's identity file is known not to name this cluster.
fn is_of_other_cluster(copy: &Path, cluster: ClusterId) -> bool {
    let Ok(Some((identity, _))) = identity::read(copy) else {
        return false;
    };
    identity
        .formation
        .is_none_or(|record| record.cluster != cluster)
}

/// Returns the result of reading `path`, or `None` if its data is lost. No other error may skip a
/// check.
fn unless_lost<T>(
    path: &Path,
    read: Result<T, impl Into<InspectError>>,
) -> Result<Option<T>, RestoreError> {
    match read.map_err(|error| UnreadData::from(error.into())) {
        Ok(found) => Ok(Some(found)),
        // A corrupt directory is a common reason for a restore, so it must not prevent one.
        Err(UnreadData::Lost(error)) => {
            tracing::debug!(path = %path.display(), %error, "skipped lost data");
            Ok(None)
        }
        Err(UnreadData::MayBeIntact(error)) => Err(RestoreError::Unchecked {
            path: path.to_path_buf(),
            cause: Box::new(error),
        }),
    }
}

/// Returns the advice for data that was set aside in `path`, and is unreadable but not lost.
#[must_use]
pub fn unread_data_advice(path: &Path) -> String {
    format!(
        "the data in {} may be intact, so fix the cause and repeat the same command; see \
         docs/reference/recovery.md#unreadable-data",
        path.display()
    )
}

/// Returns a command that backs up a copy. It writes to standard output, so that it also works over
/// SSH and in a container.
fn backup_command(copy: &Path) -> String {
    let directory = quote(&copy.display().to_string());
    let number = copy.file_name().unwrap_or_default().display();
    format!("highwater backup - --from-dir {directory} >reset-{number}.backup")
}
