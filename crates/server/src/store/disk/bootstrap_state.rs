//! The `bootstrap` file, which exists only while a data directory starts a new or restored cluster
//! and for a short time afterwards.

use std::fs;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::data_dir::DataDir;
use super::names::BOOTSTRAP_NAME;
use super::{directory, durable_file, frame, identity};
use crate::codec;
use crate::store::error::StoreError;
use crate::types::{ClusterId, NodeId};

/// The last byte is the format version.
const MAGIC: &[u8] = b"HWboots\x01";
/// Larger than the encoding of any state. A larger file is corrupt.
/// Test: `bootstrap_state_round_trips_and_a_corrupt_file_is_an_error`.
const BYTES_MAX: usize = 256;

/// The content of the file. The encoding is positional: append variants, never reorder them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BootstrapState {
    /// `highwater init` has allowed this directory to start a new cluster.
    Allowed,
    /// The cluster is new, and an older cluster may still expect a member at this node's address.
    Probation,
    /// An older cluster dialed this node during probation.
    Conflict(ForeignDial),
    /// `highwater restore` created the cluster, which has not granted yet.
    Restored {
        /// The epoch of the most recent backup.
        backup_epoch: u64,
    },
    /// This other cluster was restored after the backup too, and began to grant first.
    Outdated(ClusterId),
}

/// A connection from a member of another cluster that expected a different data directory at this
/// node's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForeignDial {
    /// The caller's cluster.
    pub(crate) cluster: ClusterId,
    /// The caller.
    pub(crate) from: NodeId,
    /// The member that the caller expected.
    pub(crate) to: NodeId,
}

impl BootstrapState {
    /// Returns whether the directory was restored and has granted no ids.
    pub(crate) const fn is_unused_restore(self) -> bool {
        matches!(self, Self::Restored { .. } | Self::Outdated(_))
    }

    /// Reads the state of a directory. A corrupt file is an error, because most states forbid
    /// grants.
    pub(super) fn read(directory: &Path) -> Result<Option<Self>, StoreError> {
        let file = directory.join(BOOTSTRAP_NAME);
        match fs::read(&file) {
            Ok(bytes) => decode(&bytes)
                .map(Some)
                .ok_or(StoreError::BootstrapCorrupt { path: file }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StoreError::io("read", &file)(error)),
        }
    }

    /// Durably stores the state in a locked data directory.
    pub(crate) fn write(self, directory: &Path) -> Result<(), StoreError> {
        let file = directory.join(BOOTSTRAP_NAME);
        durable_file::replace(&file, &frame::seal(MAGIC, &codec::encode(&self)))
            .map_err(StoreError::io("write", &file))
    }
}

impl DataDir {
    /// Returns whether the directory has neither data nor a bootstrap state. Takes no lock.
    pub(crate) fn is_vacant(path: &Path) -> bool {
        let has_no_cluster = identity::read(path)
            .is_ok_and(|found| found.is_none_or(|(identity, _)| identity.formation.is_none()));
        has_no_cluster
            && !identity::has_store(path)
            && !path.join(BOOTSTRAP_NAME).exists()
            && directory::check_not_set_aside(path).is_ok()
    }

    pub(crate) fn bootstrap_state(&self) -> Result<Option<BootstrapState>, StoreError> {
        BootstrapState::read(self.path())
    }

    /// Durably replaces the bootstrap state. `None` removes the file.
    pub(crate) fn set_bootstrap_state(
        &self,
        state: Option<BootstrapState>,
    ) -> Result<(), StoreError> {
        let file = self.path().join(BOOTSTRAP_NAME);
        match state {
            Some(state) => return state.write(self.path()),
            None => fs::remove_file(&file).and_then(|()| durable_file::sync_directory(self.path())),
        }
        .map_err(StoreError::io("write", &file))
    }
}

fn decode(bytes: &[u8]) -> Option<BootstrapState> {
    let body = frame::open(MAGIC, bytes).ok()?;
    codec::decode::<BootstrapState, BYTES_MAX>(body).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bootstrap_state_round_trips_and_a_corrupt_file_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let dir = DataDir::open(directory.path()).unwrap();
        let conflict = BootstrapState::Conflict(ForeignDial {
            cluster: ClusterId::generate(),
            from: u64::MAX.into(),
            to: u64::MAX.into(),
        });

        for state in [Some(BootstrapState::Allowed), Some(conflict), None] {
            dir.set_bootstrap_state(state).unwrap();
            assert_eq!(dir.bootstrap_state().unwrap(), state);
        }
        for corrupt in [Vec::new(), frame::seal(MAGIC, &[0; BYTES_MAX + 1])] {
            fs::write(directory.path().join(BOOTSTRAP_NAME), corrupt).unwrap();
            let state = dir.bootstrap_state();
            assert!(matches!(state, Err(StoreError::BootstrapCorrupt { .. })));
        }
    }
}
