//! Checks a restore against the marks that `highwater reset` has set aside in its data directory.

use std::path::Path;

use highwater_common::shell::quote;

use super::Backup;
use super::restore::RestoreError;
use super::salvage::salvage;
use crate::store::disk::reset::copies_of_cluster;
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
    for copy in copies_of_cluster(path, cluster) {
        let Some(found) = read_set_aside(&copy)? else {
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

/// Reads data that was set aside. Returns `None` if it is corrupt or unreadable.
pub(super) fn read_set_aside(copy: &Path) -> Result<Option<Backup>, RestoreError> {
    match salvage(copy) {
        Ok(found) => Ok(Some(found)),
        // A corrupt directory is a common reason for a restore, so it must not prevent one.
        Err(error) if error.is_fault_of_data() => {
            tracing::debug!(copy = %copy.display(), %error, "skipped unreadable data");
            Ok(None)
        }
        Err(error) => Err(RestoreError::Unchecked(error)),
    }
}

/// Returns a command that backs up a copy. It writes to standard output, so that it also works over
/// SSH and in a container.
fn backup_command(copy: &Path) -> String {
    let directory = quote(&copy.display().to_string());
    let number = copy.file_name().unwrap_or_default().display();
    format!("highwater backup - --from-dir {directory} >reset-{number}.backup")
}
