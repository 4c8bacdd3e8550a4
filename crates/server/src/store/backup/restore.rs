//! Restores a backup into a data directory. The node becomes the only member of a new cluster,
//! which continues above the old cluster's values.
//!
//! The snapshot, database, superblock and identity file are written in that order, each durable
//! before the next. A node refuses to start from a store without an identity file, so an
//! interrupted restore can never be used.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use highwater_common::sequence::SequenceName;
use openraft::vote::{RaftLeaderId, RaftVote};
use tokio::sync::oneshot;

use super::Backup;
use super::raise::{RaiseError, RaisePolicy};
use super::set_aside::{check_not_outdated, check_set_aside_marks, unread_data_advice};
use crate::formats::{LogIdFormat, VoteFormat};
use crate::store::db::{Database, MetaKey, WriteBatch};
use crate::store::disk::bootstrap_state::BootstrapState;
use crate::store::disk::data_dir::DataDir;
use crate::store::disk::identity::{self, FormationRecord, Identity, StoreState};
use crate::store::disk::names::{IDENTITY_NAME, REMOVED_NAME};
use crate::store::disk::reset::was_reset;
use crate::store::disk::{directory, durable_file};
use crate::store::error::{StoreError, error_chain};
use crate::store::inspect::InspectError;
use crate::store::io_hook::IoHook;
use crate::store::log::superblock::{HardState, Owner, Superblock};
use crate::store::recovery::Paths;
use crate::store::snapshot::file::SnapshotDirectory;
use crate::store::snapshot::format::State;
use crate::table::Table;
use crate::types::{
    Address, ClusterId, Incarnation, Leadership, LogId, Member, Membership, NodeId, SnapshotMeta,
    StoredMembership, Vote,
};

/// The only entry that a freshly formatted disk may contain.
const LOST_AND_FOUND: &str = "lost+found";
/// The id of a node that is restored in place. The other hosts join in any order, and must not get ids
/// that their cluster file gives to other hosts.
const NODE_AFTER_RESET: u64 = 101;

/// An error that prevents a restore.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The directory is not empty, and may hold another node's vote and log.
    #[error(
        "{} is not empty; restore into an empty directory, or first set this one's data aside \
         with highwater reset",
        path.display()
    )]
    NotEmpty {
        /// The data directory.
        path: PathBuf,
    },
    /// A cluster that was restored after the backup has run in this directory.
    #[error(
        "{} holds a cluster that was restored after this backup and may have granted ids; include \
         its backup, which highwater backup --from-dir writes",
        path.display()
    )]
    Outdated {
        /// The data that was set aside.
        path: PathBuf,
    },
    /// The directory holds a higher mark of the backup's cluster.
    #[error(
        "sequence {name} would repeat ids, because it has the mark {mark} in the data that reset \
         has set aside; run `{command}`, and restore that file together with the other backups"
    )]
    BelowSetAsideMark {
        /// The first such sequence.
        name: SequenceName,
        /// Its mark in the data that was set aside.
        mark: u64,
        /// The command that backs up that data.
        command: String,
    },
    /// The marks that were set aside cannot be read, although they may be intact.
    #[error(
        "cannot check the marks that reset has set aside: {}; {}",
        error_chain(cause),
        unread_data_advice(path)
    )]
    Unchecked {
        /// The data that was set aside.
        path: PathBuf,
        /// The failure to read it.
        cause: Box<InspectError>,
    },
    /// The marks cannot be raised as instructed.
    #[error(transparent)]
    Raise(#[from] RaiseError),
    /// The directory cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The result of a successful restore.
#[derive(Debug)]
pub struct RestoreSummary {
    /// The new cluster.
    pub cluster: ClusterId,
    /// The restored table, with its new epoch.
    pub table: Table,
}

/// Creates a data directory from a backup, with raised marks. The node becomes the only member of
/// a new cluster, at the given addresses.
///
/// Fails if the directory is not empty or not writable, or if the marks cannot be raised. Also
/// fails if data that was set aside there shows that ids would repeat.
pub fn restore(
    path: &Path,
    backup: &Backup,
    raise: &RaisePolicy,
    (api, peer): (Address, Address),
) -> Result<RestoreSummary, RestoreError> {
    let backup_epoch = backup.table.header().epoch;
    let epoch = next_epoch(backup_epoch, SystemTime::now());
    let mut table = raise.apply(&backup.table.restored(epoch))?;
    let _lock = directory::create_and_lock(path)?;
    clear_if_empty(path)?;
    check_not_outdated(path, backup_epoch)?;
    check_set_aside_marks(path, backup.cluster, &table, raise.now_ms)?;

    let incarnation = Incarnation::generate();
    let node = NodeId::from(if was_reset(path) { NODE_AFTER_RESET } else { 1 });
    let member = Member {
        api,
        peer,
        incarnation,
    };
    // The new cluster has never assigned any other node id.
    table.set_members([(node.get(), (&member).into())].into());
    let members = BTreeMap::from([(node, member)]);
    let cluster = ClusterId::generate();
    let owner = Owner {
        cluster,
        node,
        incarnation,
    };
    create_store(&Paths::of(path), owner, backup.last, &table, &members)?;
    BootstrapState::Restored { backup_epoch }.write(path)?;

    let file = path.join(IDENTITY_NAME);
    let identity = Identity {
        incarnation,
        formation: Some(FormationRecord {
            cluster,
            node,
            members,
        }),
    };
    let bytes = identity::encode(&identity, StoreState::Created);
    durable_file::replace(&file, &bytes).map_err(StoreError::io("write", &file))?;
    Ok(RestoreSummary { cluster, table })
}

/// Returns an epoch above `old`. The wall clock also puts it above every earlier restore of the
/// same backup, unless both run in the same second.
fn next_epoch(old: u64, now: SystemTime) -> u64 {
    let since_1970 = now.duration_since(SystemTime::UNIX_EPOCH);
    let seconds = since_1970.map_or(0, |since| since.as_secs());
    old.saturating_add(1).max(seconds)
}

/// Fails unless the directory is empty, except for what a reset or a node that waits for a cluster
/// leaves in it. Deletes that node's identity, so that an interrupted restore has none.
fn clear_if_empty(path: &Path) -> Result<(), RestoreError> {
    let unreadable = |error: io::Error| StoreError::io("read", path)(error);
    let is_vacant = DataDir::is_vacant(path);
    for entry in fs::read_dir(path).map_err(unreadable)? {
        let name = entry.map_err(unreadable)?.file_name();
        let is_unused = is_vacant && (name == IDENTITY_NAME || was_reset(path));
        if name != LOST_AND_FOUND && name != REMOVED_NAME && !is_unused {
            return Err(RestoreError::NotEmpty {
                path: path.to_path_buf(),
            });
        }
    }
    let file = path.join(IDENTITY_NAME);
    if file.exists() {
        fs::remove_file(&file)
            .and_then(|()| durable_file::sync_directory(path))
            .map_err(StoreError::io("write", &file))?;
    }
    Ok(())
}

/// Creates a store that looks as if this node had been leader, committed its membership, taken a
/// snapshot of `table` and purged the log.
fn create_store(
    paths: &Paths,
    owner: Owner,
    old_last: Option<LogId>,
    table: &Table,
    members: &BTreeMap<NodeId, Member>,
) -> Result<(), StoreError> {
    // Start above the backup's term and index, so that log ids keep increasing.
    let old_term = old_last.map_or(0, |last| last.committed_leader_id().term);
    let leadership = Leadership::new(old_term.saturating_add(1), owner.node);
    let index = old_last.map_or(0, |last| last.index().saturating_add(1));
    let last = LogId::new(leadership, index);
    let vote = Vote::from_leader_id(leadership, true);
    let voters = vec![BTreeSet::from([owner.node])];
    let membership = Membership::new(voters, members.clone())
        .map_err(|error| io::Error::other(error.to_string()))
        .map_err(StoreError::io("make", &paths.snapshots))?;
    let state = State {
        meta: SnapshotMeta {
            last_log_id: Some(last),
            last_membership: StoredMembership::new(Some(last), membership),
        },
        table: table.clone(),
    };
    let snapshot = SnapshotDirectory::open(&paths.snapshots, None)?
        .build(&state)
        .map_err(StoreError::io("write", &paths.snapshots))?;
    snapshot.keep();

    Database::create(&paths.database)?;
    let mut changes = WriteBatch::default();
    changes.put_meta(MetaKey::Vote, &VoteFormat::from(vote));
    changes.put_meta(MetaKey::Purged, &LogIdFormat::from(last));
    changes.put_meta(MetaKey::Committed, &LogIdFormat::from(last));
    let (closed_sender, closed) = oneshot::channel();
    let path = paths.database.clone();
    let (database, ()) = Database::open(
        &paths.database,
        IoHook::default(),
        closed_sender,
        move |database| {
            database
                .commit(changes)
                .map_err(StoreError::io("write", path))
        },
    )?;
    drop(database);
    // Wait for the database to close. The sender signals by being dropped.
    closed.blocking_recv().ok();

    let hard_state = HardState {
        vote: Some(vote),
        last: Some(last),
        purged: Some(last),
        snapshot: Some(snapshot.name()),
    };
    Superblock::create(&paths.superblock, owner, &hard_state)
}
