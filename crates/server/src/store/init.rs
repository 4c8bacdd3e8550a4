//! Prepares a data directory for the first start of a new cluster.

use std::path::{Path, PathBuf};

use super::disk::bootstrap_state::BootstrapState;
use super::disk::identity::DataDir;
use crate::store::error::StoreError;
use crate::store::recovery;
use crate::types::ClusterId;

/// Why a directory was not prepared.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// The directory already belongs to a cluster.
    #[error(
        "{} already belongs to cluster {cluster}; start it with highwater serve, or choose an \
         empty directory",
        path.display()
    )]
    AlreadyMember {
        /// The data directory.
        path: PathBuf,
        /// Its cluster.
        cluster: ClusterId,
    },
    /// The directory cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Allows the directory to start one new cluster. The permission is stored in the directory, so it
/// is lost with it.
///
/// Fails if the directory already belongs to a cluster, was reset or cannot be used.
pub fn init(path: &Path) -> Result<(), InitError> {
    let dir = DataDir::open(path)?;
    recovery::check_no_orphan(&dir)?;
    if let Some(record) = &dir.identity().formation {
        return Err(InitError::AlreadyMember {
            path: path.to_path_buf(),
            cluster: record.cluster,
        });
    }
    if super::was_reset(path) {
        return Err(StoreError::WasReset { path: path.into() }.into());
    }
    Ok(dir.set_bootstrap_state(Some(BootstrapState::Allowed))?)
}
