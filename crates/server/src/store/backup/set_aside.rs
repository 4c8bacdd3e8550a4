//! Checks a restore against the data that `highwater reset` has set aside in its data directory.

use std::path::{Path, PathBuf};

use highwater_common::shell::quote;

use super::restore::RestoreError;
use super::salvage::salvage;
use crate::store::disk::identity;
use crate::store::disk::names::RESET_NAME;
use crate::store::disk::reset::{latest_first, may_have_served, was_reset};
use crate::store::error::StoreError;
use crate::store::inspect::InspectError;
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
        if cluster_of(&copy)? != Some(cluster) {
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
    let parent = path.join(RESET_NAME);
    let listed = latest_first(path).map_err(StoreError::io("read", &parent));
    Ok(unless_lost(&parent, listed)?.unwrap_or_default())
}

/// Returns the cluster that a copy's identity file names.
fn cluster_of(copy: &Path) -> Result<Option<ClusterId>, RestoreError> {
    let found = unless_lost(copy, identity::read(copy))?.flatten();
    Ok(found.and_then(|(identity, _)| Some(identity.formation?.cluster)))
}

/// Returns the result of reading `path`, or `None` if its data is lost. Every read of a check passes
/// through here, so that no other error skips the check.
fn unless_lost<T>(
    path: &Path,
    read: Result<T, impl Into<InspectError>>,
) -> Result<Option<T>, RestoreError> {
    match read.map_err(Into::into) {
        Ok(found) => Ok(Some(found)),
        // A corrupt directory is a common reason for a restore, so it must not prevent one.
        Err(error) if error.shows_lost_data() => {
            tracing::debug!(path = %path.display(), %error, "skipped lost data");
            Ok(None)
        }
        Err(error) => Err(RestoreError::Unchecked {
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
