//! The `history-conflict` file, which keeps a node from starting after it has found that members
//! committed different histories. A restart must not resume the grants (uniqueness, I1).

use std::fs;
use std::path::Path;

use super::data_dir::DataDir;
use super::durable_file;
use super::names::CONFLICT_NAME;
use crate::store::error::StoreError;

impl DataDir {
    /// Durably records a history conflict. The description is only for the operator.
    pub(crate) fn record_conflict(&self, description: &str) -> Result<(), StoreError> {
        let file = self.path().join(CONFLICT_NAME);
        durable_file::replace(&file, format!("{description}\n").as_bytes())
            .map_err(StoreError::io("write", &file))
    }
}

/// Fails if the data directory records a history conflict.
pub(crate) fn check_none(directory: &Path) -> Result<(), StoreError> {
    let path = directory.join(CONFLICT_NAME);
    if path.try_exists().map_err(StoreError::io("read", &path))? {
        let text = fs::read_to_string(&path).unwrap_or_else(|error| error.to_string());
        // The advice follows the first semicolon, and may be that of an earlier release.
        let evidence = text.split([';', '\n']).next().unwrap_or_default();
        let evidence = evidence.trim_start_matches("history conflict: ").to_owned();
        return Err(StoreError::HistoryConflict { path, evidence });
    }
    Ok(())
}
