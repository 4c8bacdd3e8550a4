//! The identity file, which records the node and cluster that a data directory belongs to. It is
//! written before any contact with a peer (I12, peer identity).
//!
//! The file has three fields:
//!
//! - The incarnation, generated when the directory is created.
//! - The formation record, which is adopted once and never changes.
//! - A flag recording that a store was created, which distinguishes a lost store from one that
//!   never existed.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::frame::{self, FrameError};
use super::names::{
    DATABASE_NAME, IDENTITY_NAME, RESET_IDENTITY_NAME, SNAPSHOTS_NAME, SUPERBLOCK_NAME,
};
use super::{directory, durable_file};
use crate::codec;
use crate::store::error::StoreError;
use crate::types::{ClusterId, Incarnation, Member, NodeId};

/// The last byte is the format version.
const MAGIC: &[u8] = b"HWident\x01";
/// Enough for a few hundred members with the longest host names. A larger file is treated as
/// corruption.
/// Test: `largest_formation_record_fits_and_oversized_one_is_rejected`.
const BYTES_MAX: usize = 256 * 1024;
/// The parts of a store.
const STORE_NAMES: [&str; 3] = [SUPERBLOCK_NAME, DATABASE_NAME, SNAPSHOTS_NAME];

/// The identity of a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Identity {
    /// Generated when the directory is created.
    pub(crate) incarnation: Incarnation,
    /// `None` until the node forms or joins a cluster.
    pub(crate) formation: Option<FormationRecord>,
}

/// A cluster's initial membership, and this directory's node id in that cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormationRecord {
    /// The cluster.
    pub(crate) cluster: ClusterId,
    /// This node.
    pub(crate) node: NodeId,
    /// All members at formation.
    pub(crate) members: BTreeMap<NodeId, Member>,
}

/// The stored form of the identity file.
#[derive(Serialize, Deserialize)]
struct IdentityFormat {
    incarnation: Incarnation,
    formation: Option<FormationRecord>,
    store_created: bool,
}

/// Whether a store was ever created in a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreState {
    /// No store was completed, so this node has never voted or acknowledged an entry.
    NeverCreated,
    /// A store was created and must still exist.
    Created,
}

/// Reads a directory's identity and store state, even if it was set aside. Returns `None` if the
/// directory has no identity yet.
///
/// Fails if the file is unreadable or corrupt, or is missing although a store exists.
pub(crate) fn read(path: &Path) -> Result<Option<(Identity, StoreState)>, StoreError> {
    let set_aside =
        Some(path.join(RESET_IDENTITY_NAME)).filter(|file| file.exists() || file.is_symlink());
    let file = set_aside.unwrap_or_else(|| path.join(IDENTITY_NAME));
    let bytes = match fs::read(&file) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // Generating a new identity would hand the existing store to a different node.
            return if has_store(path) || file.is_symlink() {
                Err(StoreError::IdentityMissing { path: file })
            } else {
                Ok(None)
            };
        }
        Err(error) => return Err(StoreError::io("read", &file)(error)),
    };
    let content = decode(&bytes).map_err(|source| decode_error(&file, &bytes, source))?;
    let store = if content.store_created {
        StoreState::Created
    } else {
        StoreState::NeverCreated
    };
    let identity = Identity {
        incarnation: content.incarnation,
        formation: content.formation,
    };
    Ok(Some((identity, store)))
}

/// Returns whether any part of a store exists.
pub(crate) fn has_store(path: &Path) -> bool {
    STORE_NAMES.iter().any(|name| path.join(name).exists())
}

/// Returns false only if every part of a store is known to be absent.
pub(crate) fn may_have_store(path: &Path) -> bool {
    STORE_NAMES
        .iter()
        .any(|name| directory::may_exist(&path.join(name)))
}

/// Generates and durably writes the identity of a new directory.
pub(super) fn create(path: &Path) -> Result<(Identity, StoreState), StoreError> {
    let identity = Identity {
        incarnation: Incarnation::generate(),
        formation: None,
    };
    write(path, &identity, StoreState::NeverCreated)?;
    Ok((identity, StoreState::NeverCreated))
}

/// Durably replaces a directory's identity file.
pub(super) fn write(path: &Path, identity: &Identity, store: StoreState) -> Result<(), StoreError> {
    let file = path.join(IDENTITY_NAME);
    let bytes = encode(identity, store);
    durable_file::replace(&file, &bytes).map_err(StoreError::io("write", &file))
}

pub(crate) fn encode(identity: &Identity, store: StoreState) -> Vec<u8> {
    let content = IdentityFormat {
        incarnation: identity.incarnation,
        formation: identity.formation.clone(),
        store_created: store == StoreState::Created,
    };
    frame::seal(MAGIC, &codec::encode(&content))
}

fn decode(bytes: &[u8]) -> Result<IdentityFormat, FrameError> {
    let body = frame::open(MAGIC, bytes)?;
    codec::decode::<IdentityFormat, BYTES_MAX>(body).map_err(FrameError::Content)
}

fn decode_error(file: &Path, bytes: &[u8], source: FrameError) -> StoreError {
    let path = file.to_path_buf();
    if frame::is_newer_version(MAGIC, bytes) {
        return StoreError::NewerVersion { path };
    }
    StoreError::IdentityCorrupt {
        path,
        cause: source,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::types::{ADDRESS_BYTES_MAX, Address, ClusterId, Member};

    #[test]
    fn largest_formation_record_fits_and_oversized_one_is_rejected() {
        let longest: Address = format!("{}:1", "a".repeat(ADDRESS_BYTES_MAX - 2))
            .parse()
            .unwrap();
        let member = Member {
            api: longest.clone(),
            peer: longest,
            ..Member::default()
        };
        let identity_with = |members: u64| Identity {
            incarnation: Incarnation::generate(),
            formation: Some(FormationRecord {
                cluster: ClusterId::generate(),
                node: 1.into(),
                members: (1..=members)
                    .map(|id| (id.into(), member.clone()))
                    .collect::<BTreeMap<_, _>>(),
            }),
        };

        let read = decode(&encode(&identity_with(9), StoreState::Created)).unwrap();
        let too_long = decode(&encode(&identity_with(1_000), StoreState::Created));

        assert_eq!(read.formation.unwrap().members.len(), 9);
        assert!(matches!(too_long, Err(FrameError::Content(_))));
    }
}
