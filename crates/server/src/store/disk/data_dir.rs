//! An open data directory: its lock and its identity. `bootstrap_state`, `conflict` and `removal`
//! add the methods for their own files.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::directory;
use super::identity::{self, FormationRecord, Identity, StoreState};
use crate::store::error::StoreError;

/// A data directory, locked for as long as this value or a clone of it lives.
#[derive(Debug, Clone)]
pub(crate) struct DataDir {
    path: PathBuf,
    identity: Identity,
    store_created: Arc<AtomicBool>,
    /// Holds the lock.
    _lock: Arc<File>,
}

impl DataDir {
    /// Opens and locks a data directory, creating it and its identity if needed. Fails if the
    /// identity file is corrupt, or is missing although a store exists.
    pub(crate) fn open(path: &Path) -> Result<Self, StoreError> {
        let lock = directory::create_and_lock(path)?;
        directory::check_not_set_aside(path)?;
        let (identity, store) = match identity::read(path)? {
            Some(found) => found,
            None => identity::create(path)?,
        };
        Ok(Self {
            path: path.to_path_buf(),
            identity,
            store_created: Arc::new(AtomicBool::new(store == StoreState::Created)),
            _lock: Arc::new(lock),
        })
    }

    /// Returns whether [`DataDir::open`] would create a new identity at this path.
    pub(crate) fn is_new(path: &Path) -> bool {
        matches!(identity::read(path), Ok(None))
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Durably makes this directory a member of a cluster. Adopting the same record again has no
    /// effect.
    ///
    /// Fails if a different record was already adopted, or if the record lists this node with
    /// another incarnation.
    pub(crate) fn adopt(&mut self, record: FormationRecord) -> Result<(), StoreError> {
        if let Some(adopted) = &self.identity.formation {
            if *adopted == record {
                return Ok(());
            }
            return Err(StoreError::AlreadyInCluster {
                node: adopted.node,
                cluster: adopted.cluster.to_string(),
            });
        }
        let own_incarnation = self.identity.incarnation;
        if record
            .members
            .get(&record.node)
            .is_some_and(|member| member.incarnation != own_incarnation)
        {
            return Err(StoreError::IncarnationMismatch {
                node: record.node,
                path: self.path.clone(),
            });
        }
        let adopted = Identity {
            incarnation: own_incarnation,
            formation: Some(record),
        };
        identity::write(&self.path, &adopted, self.store_state())?;
        self.identity = adopted;
        Ok(())
    }

    /// Returns whether a store was ever created here.
    pub(crate) fn store_state(&self) -> StoreState {
        if self.store_created.load(Ordering::Acquire) {
            StoreState::Created
        } else {
            StoreState::NeverCreated
        }
    }

    /// Durably records that a store exists. From now on the node refuses to start if the store is
    /// missing.
    pub(crate) fn mark_store_created(&self) -> Result<(), StoreError> {
        identity::write(&self.path, &self.identity, StoreState::Created)?;
        self.store_created.store(true, Ordering::Release);
        Ok(())
    }
}
