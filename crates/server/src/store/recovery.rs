//! Recovers and verifies the store before the node takes part in Raft again (I7, vote, log and
//! snapshot never regress).
//!
//! sled silently drops data that corruption has made unreadable. The superblock therefore records
//! what must exist, and the chain of records reveals any gap. Recovery loads the snapshot, replays
//! the journal into the database, and checks both against the superblock.
//!
//! If anything is missing, the node refuses to start and reports what is missing and how to
//! recover. Corruption is never repaired here.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::entry::RaftEntry;
use tokio::sync::oneshot;

use super::db::{Database, MetaKey};
use super::disk::data_dir::DataDir;
use super::disk::durable_file;
use super::disk::frame::FrameError;
use super::disk::identity::{Identity, StoreState};
use super::disk::names::{DATABASE_NAME, SNAPSHOTS_NAME, SUPERBLOCK_NAME};
use super::error::{StoreError, or_none};
use super::io_hook::IoHook;
#[cfg(test)]
use super::io_hook::SuperblockCheck;
use super::log::cache::{LogCache, SharedLog, next_index};
use super::log::superblock::{self, HardState, Owner, Superblock, SuperblockContents};
use super::snapshot::file::{SnapshotDirectory, SnapshotFile};
use super::snapshot::format::State;
use super::state_machine::apply::DecodedEntry;
use crate::formats::{LogIdFormat, VoteFormat};
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::table::FeatureLevel;
use crate::types::{LogId, Vote};

/// A verified store, ready for writing.
pub(super) struct RecoveredStore {
    pub(super) shared: Arc<SharedLog>,
    pub(super) superblock: Superblock,
    pub(super) persisted: HardState,
    pub(super) directory: SnapshotDirectory,
    pub(super) snapshot: Option<SnapshotFile>,
    pub(super) state: State,
}

impl RecoveredStore {
    /// Returns whether an entry that Raft does not apply at startup may change the tokens. The
    /// commit index is persisted lazily, so this node may have applied that entry before.
    pub(super) fn has_pending_token(&self) -> bool {
        let committed = self.shared.cache().committed;
        let applied = committed.max(self.state.meta.last_log_id);
        let mut records = self.shared.database.records(next_index(applied)..);
        records.any(|found| {
            let entry = found.ok().map(|(_, record)| record.entry);
            let decoded = entry.and_then(|entry| DecodedEntry::try_from(entry).ok());
            decoded.is_none_or(|entry| entry.changes_tokens())
        })
    }
}

/// The paths of a store's components. `inspect` points `database` at a copy.
#[derive(Debug, Clone)]
pub(super) struct Paths {
    pub(super) superblock: PathBuf,
    pub(super) database: PathBuf,
    pub(super) snapshots: PathBuf,
}

impl Paths {
    /// Returns the standard paths in a data directory.
    pub(super) fn of(directory: &Path) -> Self {
        Self {
            superblock: directory.join(SUPERBLOCK_NAME),
            database: directory.join(DATABASE_NAME),
            snapshots: directory.join(SNAPSHOTS_NAME),
        }
    }
}

/// Opens and verifies a directory's store, or creates one if none ever existed.
pub(super) fn recover(
    dir: &DataDir,
    level_max: FeatureLevel,
    io_hook: IoHook,
    closed: oneshot::Sender<()>,
) -> Result<RecoveredStore, StoreError> {
    let owner = owner(dir.identity(), dir.path())?;
    super::disk::conflict::check_none(dir.path())?;
    let paths = Paths::of(dir.path());
    create_if_new(dir, &paths, owner)?;
    let VerifiedStore {
        slot,
        database,
        cache,
        snapshot,
        state,
    } = check(&paths, owner, level_max, io_hook.clone(), closed, |_| {})?;

    let mut superblock = Superblock::open(&paths.superblock, &slot, io_hook)?;
    let directory = SnapshotDirectory::open(&paths.snapshots, slot.hard_state.snapshot)?;
    let persisted = HardState {
        vote: cache.vote,
        last: cache.last,
        purged: cache.purged,
        snapshot: slot.hard_state.snapshot,
    };
    tracing::debug!(
        acknowledged = %or_none(slot.hard_state.last),
        last = %or_none(persisted.last),
        "the store passed the startup check; keeping the whole log"
    );
    // Recovery keeps an unacknowledged log tail, so the hard state must cover it from now on. The
    // journal has been replayed into the database, so this slot may supersede it.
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

/// Returns the owner that the directory's superblock must record.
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

/// Fails if a directory that is not yet in a cluster has a non-empty database without a superblock,
/// or a superblock of another incarnation. This must run before joining a cluster, because joining
/// changes the identity file.
pub(super) fn check_no_orphan(dir: &DataDir) -> Result<(), StoreError> {
    let paths = Paths::of(dir.path());
    // A member's store is checked when it is opened.
    if dir.identity().formation.is_some() {
        return Ok(());
    }
    if detect_store(&paths, dir.store_state())? == StorePresence::Absent {
        return Ok(());
    }
    tracing::debug!("a directory that is in no cluster has a store; checking its owner");
    let found = superblock::read(&paths.superblock)?.owner;
    let expected = unformed_owner(dir.identity(), found);
    superblock::check_owner(&paths.superblock, found, expected)
}

/// Returns the expected owner for a directory that is not yet in a cluster. Only the incarnation is
/// known, so only the incarnation is compared.
pub(super) fn unformed_owner(identity: &Identity, found: Owner) -> Owner {
    Owner {
        incarnation: identity.incarnation,
        ..found
    }
}

/// Creates a store if none ever existed. Writes the database, the superblock and the flag in the
/// identity file in that order, each durable before the next. The node cannot vote or acknowledge
/// entries before the last step.
fn create_if_new(dir: &DataDir, paths: &Paths, owner: Owner) -> Result<(), StoreError> {
    let created = dir.store_state() == StoreState::Created;
    #[cfg(test)]
    let created = created && (!Bug::WipedNodeVotes.is_injected() || paths.superblock.exists());
    if created {
        tracing::debug!("the identity file records a store, so it must exist");
        return Ok(());
    }
    match detect_store(paths, StoreState::NeverCreated)? {
        StorePresence::Absent => {
            tracing::debug!("this directory never had a store; creating one");
            remove_unfinished_creation(&paths.database)?;
            Database::create(&paths.database)?;
            Superblock::create(&paths.superblock, owner, &HardState::default())?;
        }
        StorePresence::Present => {
            tracing::debug!("found a store that the identity file does not record; keeping it");
        }
    }
    dir.mark_store_created()
}

/// Whether a directory has a store to verify.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StorePresence {
    Present,
    /// No store was completed, although a partially created database may exist.
    Absent,
}

/// Distinguishes an existing store from an unfinished creation. An unfinished database is always
/// empty, so a database that has data but no superblock is an error.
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
        // Whether the database holds data is unknown, so return the error.
        Err(StoreError::Io { cause, .. }) if cause.kind() != io::ErrorKind::NotFound => {
            return found.map(|_| StorePresence::Present);
        }
        Err(StoreError::DatabaseTimeout { .. }) => return found.map(|_| StorePresence::Present),
        Err(_) => false,
    };
    tracing::debug!(
        opened = found.is_ok(),
        has_data,
        "found a database without a superblock"
    );
    if has_data {
        return Err(StoreError::DatabaseOrphaned { path: path.clone() });
    }
    Ok(StorePresence::Absent)
}

/// Removes a database whose creation was interrupted by a crash.
fn remove_unfinished_creation(path: &Path) -> Result<(), StoreError> {
    if !path.exists() {
        return Ok(());
    }
    tracing::debug!(path = %path.display(), "removing a database whose creation was interrupted");
    fs::remove_dir_all(path).map_err(StoreError::io("remove", path))?;
    match path.parent() {
        Some(parent) => {
            durable_file::sync_directory(parent).map_err(StoreError::io("sync", parent))
        }
        None => Ok(()),
    }
}

/// A store that passed the startup check.
pub(super) struct VerifiedStore {
    pub(super) slot: SuperblockContents,
    pub(super) database: Database,
    pub(super) cache: LogCache,
    pub(super) snapshot: Option<SnapshotFile>,
    pub(super) state: State,
}

/// Verifies that everything in the hard state is present.
///
/// Checks that do not need the database run first, because sled writes when it opens. `observe` is
/// called with the database after the journal is replayed and before the log is verified.
pub(super) fn check(
    paths: &Paths,
    owner: Owner,
    level_max: FeatureLevel,
    io_hook: IoHook,
    closed: oneshot::Sender<()>,
    observe: impl FnOnce(&Database) + Send + 'static,
) -> Result<VerifiedStore, StoreError> {
    let mut slot = superblock::read(&paths.superblock)?;
    superblock::check_owner(&paths.superblock, slot.owner, owner)?;
    let persisted = slot.hard_state;
    #[cfg(test)]
    let persisted = state_to_verify(persisted, io_hook.superblock_check());
    tracing::debug!(
        vote = persisted.vote.map(tracing::field::display),
        last = %or_none(persisted.last),
        purged = %or_none(persisted.purged),
        snapshot = %or_none(persisted.snapshot.and_then(|name| name.last())),
        journal_groups = slot.groups.len(),
        "the superblock requires this vote, log and snapshot"
    );
    let (snapshot, state) = match persisted.snapshot {
        Some(name) => {
            let (file, state) = SnapshotFile::recover(&paths.snapshots, name, level_max)?;
            tracing::debug!(
                last = %or_none(state.meta.last_log_id),
                sequences = state.table.len(),
                "loaded the snapshot"
            );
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
    tracing::debug!(
        vote = cache.vote.map(tracing::field::display),
        last = %or_none(cache.last),
        purged = %or_none(cache.purged),
        committed = %or_none(cache.committed),
        "replayed the journal and read the log"
    );
    check_log_bounds(persisted, &cache, state.meta.last_log_id)?;
    Ok(VerifiedStore {
        slot,
        database,
        cache,
        snapshot,
        state,
    })
}

/// Returns the hard state that startup must verify. With the check disabled, only the snapshot name
/// remains, because it is stored nowhere else.
#[cfg(test)]
fn state_to_verify(hard_state: HardState, check: SuperblockCheck) -> HardState {
    match check {
        SuperblockCheck::Enabled => hard_state,
        SuperblockCheck::Disabled => HardState {
            snapshot: hard_state.snapshot,
            ..HardState::default()
        },
    }
}

/// Returns the snapshot's state with every later log entry applied.
pub(super) fn apply_log(checked: VerifiedStore) -> Result<State, StoreError> {
    let mut state = checked.state;
    let first = state
        .meta
        .last_log_id
        .map_or(0, |last| last.index().saturating_add(1));
    for found in checked.database.records(first..) {
        let (_, record) = found?;
        let index = record.entry.index();
        DecodedEntry::try_from(record.entry)
            .and_then(|entry| state.apply(entry))
            .map_err(|error| apply_error(index, &error))?;
        FeatureLevel::LATEST.check(state.table.header().level)?;
    }
    Ok(state)
}

fn apply_error(index: u64, error: &io::Error) -> StoreError {
    let reason = error.to_string();
    let source = FrameError::Invalid { reason };
    StoreError::RecordCorrupt {
        index,
        cause: source,
    }
}

/// Reads the log above the purge marker, and verifies that each record is intact and links to its
/// predecessor.
fn check_log(database: &Database, slot: HardState) -> Result<LogCache, StoreError> {
    let purged = database
        .meta::<LogIdFormat>(MetaKey::Purged)?
        .map(LogId::from);
    // A purge reaches the database before the slot. `None` is below every log id.
    if purged < slot.purged
        && let Some(persisted) = slot.purged
    {
        return Err(StoreError::PurgedBehind {
            found: or_none(purged),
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
            before: or_none(cache.last),
        };
        if record.previous != cache.last {
            return Err(broken);
        }
        cache.append(record.entry, bytes).map_err(|_hole| broken)?;
        cache.mark_all_checkpointed();
    }
    Ok(cache)
}

/// Returns the greater of the database's vote and the superblock's. `None` is below every vote.
fn greater_vote(stored: Option<VoteFormat>, persisted: Option<Vote>) -> Option<Vote> {
    if stored < persisted.map(VoteFormat::from) {
        tracing::debug!(
            database = stored.map(Vote::from).map(tracing::field::display),
            superblock = persisted.map(tracing::field::display),
            "the database lacks the latest vote; using the superblock's"
        );
        return persisted;
    }
    stored.map(Vote::from)
}

/// Verifies that the snapshot covers the purged log, and that the log or the snapshot reaches the
/// last acknowledged entry. `None` is below every log id.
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
            snapshot: or_none(snapshot),
        });
    }
    let found = cache.last.max(snapshot);
    if found < slot.last
        && let Some(persisted) = slot.last
    {
        return Err(StoreError::LogBehind {
            found: or_none(found),
            promised: persisted,
        });
    }
    Ok(())
}
