//! What every start checks before this node takes part again (I7).
//!
//! The database forgets without an error what damage makes unreadable. So the superblock says what must be
//! there, the chain of records says whether anything is missing between, and where they disagree the start ends
//! with what is missing and the way out. Nothing is repaired here.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::oneshot;

use super::database::{Database, MetaKey};
use super::error::{StoreError, or_nothing};
use super::identity::{DataDir, Identity, StoreState};
use super::probe::IoHook;
use super::snapshot::{SnapshotDirectory, SnapshotFile};
use super::snapshot_format::State;
use super::superblock::{self, HardState, Owner, Superblock, SuperblockContents};
use super::view::{LogCache, SharedLog};
use super::{DATABASE_NAME, SNAPSHOTS_NAME, SUPERBLOCK_NAME, files};
#[cfg(test)]
use crate::planted::Bug;
use crate::sequence::FeatureLevel;
use crate::server::formats::{LogIdFormat, VoteFormat};
use crate::server::types::{LogId, Vote};
use openraft::entry::RaftEntry;

/// A store that passed.
pub(super) struct RecoveredStore {
    pub(super) shared: Arc<SharedLog>,
    pub(super) superblock: Superblock,
    pub(super) persisted: HardState,
    pub(super) directory: SnapshotDirectory,
    pub(super) snapshot: Option<SnapshotFile>,
    pub(super) state: State,
}

/// Where the parts of a store are. `inspect` has the database in a copy.
#[derive(Debug, Clone)]
pub(super) struct Paths {
    pub(super) superblock: PathBuf,
    pub(super) database: PathBuf,
    pub(super) snapshots: PathBuf,
}

impl Paths {
    /// Those of a data directory.
    pub(super) fn of(directory: &Path) -> Self {
        Self {
            superblock: directory.join(SUPERBLOCK_NAME),
            database: directory.join(DATABASE_NAME),
            snapshots: directory.join(SNAPSHOTS_NAME),
        }
    }
}

/// Opens a directory's store, or makes it where there never was one.
pub(super) fn recover(
    dir: &DataDir,
    level_max: FeatureLevel,
    io_hook: IoHook,
    closed: oneshot::Sender<()>,
) -> Result<RecoveredStore, StoreError> {
    let owner = owner(dir.identity(), dir.path())?;
    let paths = Paths::of(dir.path());
    create_if_new(dir, &paths, owner)?;
    let VerifiedStore {
        slot,
        database,
        cache,
        snapshot,
        state,
    } = check(&paths, (owner, level_max), io_hook.clone(), closed, |_| {})?;

    let mut superblock = Superblock::open(&paths.superblock, &slot, io_hook)?;
    let directory = SnapshotDirectory::open(&paths.snapshots, slot.hard_state.snapshot)?;
    let persisted = HardState {
        vote: cache.vote,
        last: cache.last,
        purged: cache.purged,
        snapshot: slot.hard_state.snapshot,
    };
    // An unacknowledged tail is kept, so from now on it is promised. The database has what the journal had.
    superblock
        .write(&persisted)
        .map_err(StoreError::io("write", &paths.superblock))?;
    Ok(RecoveredStore {
        shared: Arc::new(SharedLog::new(cache, Arc::new(database))),
        superblock,
        persisted,
        directory,
        snapshot,
        state,
    })
}

/// Whose promises a directory's store must hold.
pub(super) fn owner(identity: &Identity, directory: &Path) -> Result<Owner, StoreError> {
    let Some(record) = &identity.formation else {
        return Err(StoreError::NotInCluster {
            path: directory.to_path_buf(),
        });
    };
    Ok(Owner {
        cluster: record.cluster,
        node: record.node,
        incarnation: identity.incarnation,
    })
}

/// Refuses what is there of a store beside an identity that is in no cluster: a database that holds something, or the
/// superblock of other disks. Told before a cluster is joined, because that changes the identity.
pub(super) fn check_no_orphan(dir: &DataDir) -> Result<(), StoreError> {
    let paths = Paths::of(dir.path());
    if dir.identity().formation.is_some()
        || detect_store(&paths, dir.store_state())? == StorePresence::Absent
    {
        return Ok(());
    }
    let found = superblock::read(&paths.superblock)?.owner;
    let expected = unformed_owner(dir.identity(), found);
    superblock::check_owner(&paths.superblock, found, expected)
}

/// Whose promises a store must hold beside an identity that is in no cluster: the cluster is not known, its disks are.
pub(super) fn unformed_owner(identity: &Identity, found: Owner) -> Owner {
    Owner {
        incarnation: identity.incarnation,
        ..found
    }
}

/// Makes a store where there never was one: database, then superblock, then the mark in the identity, each
/// durable before the next. Nothing is promised before the last.
fn create_if_new(dir: &DataDir, paths: &Paths, owner: Owner) -> Result<(), StoreError> {
    let created = dir.store_state() == StoreState::Created;
    #[cfg(test)]
    let created = created && (!Bug::WipedNodeVotes.is_injected() || paths.superblock.exists());
    if created {
        return Ok(());
    }
    if detect_store(paths, StoreState::NeverCreated)? == StorePresence::Absent {
        remove_unfinished_creation(&paths.database)?;
        Database::create(&paths.database)?;
        Superblock::create(&paths.superblock, owner, &HardState::default())?;
    }
    dir.mark_store_created()
}

/// Whether there is a store to check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StorePresence {
    Present,
    /// None came to be, whatever is there of a database in the making.
    Absent,
}

/// Tells a store from one that was never finished. Where none was, a database that holds anything was not in the making.
pub(super) fn detect_store(paths: &Paths, state: StoreState) -> Result<StorePresence, StoreError> {
    if state == StoreState::Created || paths.superblock.exists() {
        return Ok(StorePresence::Present);
    }
    let path = &paths.database;
    if !path.exists() {
        return Ok(StorePresence::Absent);
    }
    let (closed, _) = oneshot::channel();
    let found = Database::open(path, IoHook::default(), closed, |database| {
        let vote = database.meta::<VoteFormat>(MetaKey::Vote)?;
        Ok(vote.is_some() || database.has_records(..))
    });
    let has_data = match &found {
        Ok((_, holds)) => *holds,
        Err(
            StoreError::ValueCorrupt { .. }
            | StoreError::RecordCorrupt { .. }
            | StoreError::NewerVersion { .. },
        ) => true,
        // Whether it holds anything is not known.
        Err(StoreError::Io { source, .. }) if source.kind() != io::ErrorKind::NotFound => {
            return found.map(|_| StorePresence::Present);
        }
        Err(StoreError::DatabaseTimeout { .. }) => return found.map(|_| StorePresence::Present),
        Err(_) => false,
    };
    if has_data {
        return Err(StoreError::DatabaseOrphaned { path: path.clone() });
    }
    Ok(StorePresence::Absent)
}

/// Removes what a crash left of a database in the making.
fn remove_unfinished_creation(path: &Path) -> Result<(), StoreError> {
    if !path.exists() {
        return Ok(());
    }
    fs::remove_dir_all(path).map_err(StoreError::io("remove", path))?;
    match path.parent() {
        Some(parent) => files::sync_directory(parent).map_err(StoreError::io("sync", parent)),
        None => Ok(()),
    }
}

/// A store in which nothing is missing.
pub(super) struct VerifiedStore {
    pub(super) slot: SuperblockContents,
    pub(super) database: Database,
    pub(super) cache: LogCache,
    pub(super) snapshot: Option<SnapshotFile>,
    pub(super) state: State,
}

/// The check: whatever was promised is there. What can be told without opening the database comes first, because sled
/// writes when it opens. `look` sees the database before it is judged.
pub(super) fn check(
    paths: &Paths,
    (owner, level_max): (Owner, FeatureLevel),
    io_hook: IoHook,
    closed: oneshot::Sender<()>,
    observe: impl FnOnce(&Database) + Send + 'static,
) -> Result<VerifiedStore, StoreError> {
    let mut slot = superblock::read(&paths.superblock)?;
    superblock::check_owner(&paths.superblock, slot.owner, owner)?;
    let persisted = io_hook.state_to_verify(slot.hard_state);
    let (snapshot, state) = match persisted.snapshot {
        Some(name) => {
            let (file, state) = SnapshotFile::recover(&paths.snapshots, name, level_max)?;
            (Some(file), state)
        }
        None => (None, State::default()),
    };
    let groups = std::mem::take(&mut slot.groups);
    let (database, cache) = Database::open(&paths.database, io_hook, closed, move |database| {
        database.replay(groups)?;
        observe(database);
        check_log(database, persisted)
    })?;
    check_log_bounds(persisted, &cache, state.meta.last_log_id)?;
    Ok(VerifiedStore {
        slot,
        database,
        cache,
        snapshot,
        state,
    })
}

/// Reads everything above the purge marker: each record whole, each naming the one before it.
fn check_log(database: &Database, slot: HardState) -> Result<LogCache, StoreError> {
    let purged = database
        .meta::<LogIdFormat>(MetaKey::Purged)?
        .map(LogId::from);
    if purged < slot.purged
        && let Some(persisted) = slot.purged
    {
        return Err(StoreError::PurgedBehind {
            found: or_nothing(purged),
            promised: persisted,
        });
    }
    let mut cache = LogCache::purged_to(purged);
    cache.vote = greater_vote(database.meta(MetaKey::Vote)?, slot.vote);
    cache.committed = database
        .meta::<LogIdFormat>(MetaKey::Committed)?
        .map(Into::into);
    for found in database.records(cache.first()..) {
        let (bytes, record) = found?;
        let index = record.entry.index();
        let broken = StoreError::ChainBroken {
            index,
            before: or_nothing(cache.last),
        };
        if record.previous != cache.last {
            return Err(broken);
        }
        cache.append(record.entry, bytes).map_err(|_hole| broken)?;
        cache.mark_all_checkpointed();
    }
    Ok(cache)
}

fn greater_vote(stored: Option<VoteFormat>, persisted: Option<Vote>) -> Option<Vote> {
    stored.max(persisted.map(Into::into)).map(Into::into)
}

/// Whether all that was promised is there: as records, as purged, or in the snapshot.
fn check_log_bounds(
    slot: HardState,
    cache: &LogCache,
    snapshot: Option<LogId>,
) -> Result<(), StoreError> {
    if snapshot < cache.purged
        && let Some(purged) = cache.purged
    {
        return Err(StoreError::SnapshotBehind {
            purged,
            snapshot: or_nothing(snapshot),
        });
    }
    let found = cache.last.max(snapshot);
    if found < slot.last
        && let Some(persisted) = slot.last
    {
        return Err(StoreError::LogBehind {
            found: or_nothing(found),
            promised: persisted,
        });
    }
    Ok(())
}
