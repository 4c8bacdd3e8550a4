//! Prepares a data directory for the first start of a new cluster.

use std::path::{Path, PathBuf};

use super::disk::bootstrap_state::BootstrapState;
use super::disk::data_dir::DataDir;
use super::disk::identity::{self, Identity};
use super::disk::names::{BOOTSTRAP_NAME, IDENTITY_NAME};
use super::disk::permissions::give_to_directory_owner;
use super::disk::reset::was_reset;
use crate::store::error::StoreError;
use crate::store::recovery;
use crate::types::ClusterId;

/// Why a directory was not prepared.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// The directory already belongs to a cluster.
    #[error(
        "{} already belongs to cluster {cluster}, so it needs no init; to add a node to that \
         cluster, see docs/operate/members.md",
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
    let dir = DataDir::open(path).map_err(|error| open_error(path, error))?;
    recovery::check_no_orphan(&dir)?;
    if let Some(error) = membership_error(path, dir.identity()) {
        return Err(error);
    }
    if was_reset(path) {
        return Err(StoreError::WasReset { path: path.into() }.into());
    }
    dir.set_bootstrap_state(Some(BootstrapState::Allowed))?;
    for name in [IDENTITY_NAME, BOOTSTRAP_NAME] {
        // Some file systems forbid it. If the node then cannot read the file, its error names the fix.
        drop(give_to_directory_owner(path, name));
    }
    Ok(())
}

/// Reports a running member as a member, because stopping it would not let `init` succeed.
fn open_error(path: &Path, error: StoreError) -> InitError {
    if !matches!(error, StoreError::Locked { .. }) {
        return error.into();
    }
    // The file is replaced atomically, so reading it needs no lock.
    let Ok(Some((identity, _))) = identity::read(path) else {
        return error.into();
    };
    membership_error(path, &identity).unwrap_or(error.into())
}

/// Returns the error for a directory that belongs to a cluster, or `None` if it does not.
fn membership_error(path: &Path, identity: &Identity) -> Option<InitError> {
    let record = identity.formation.as_ref()?;
    Some(InitError::AlreadyMember {
        path: path.to_path_buf(),
        cluster: record.cluster,
    })
}
