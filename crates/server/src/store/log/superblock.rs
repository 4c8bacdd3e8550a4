//! The superblock file, which stores the hard state outside sled so that startup can detect data
//! that sled has lost (I7, vote, log and snapshot never regress).
//!
//! The file holds two one-page slots, followed by the journal. The journal contains the groups made
//! durable since the newest slot, each with its own hard state.
//!
//! Invariants:
//!
//! - Slots are written alternately, so a torn write can corrupt only the slot that nothing depends
//!   on yet.
//! - When the state advances, the database is written before the slot. When the log is truncated,
//!   the slot is written first. A crash can therefore leave the database ahead of the slot, but
//!   never behind it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use highwater_common::platform::node::evict_from_cache;
use serde::{Deserialize, Serialize};

use super::journal::{self, Groups, HALF_BYTES, JOURNAL_BYTES, JournalPosition};
use crate::codec;
use crate::formats::{LogIdFormat, VoteFormat};
use crate::store::db::WriteBatch;
use crate::store::disk::{durable_file, frame};
use crate::store::error::StoreError;
use crate::store::io_hook::{IoHook, IoStep};
use crate::store::snapshot::file::SnapshotName;
use crate::types::{ClusterId, Incarnation, LogId, NodeId, Vote};

/// The last byte is the format version.
const MAGIC: &[u8] = b"HWslot\0\x02";
/// One page on every disk and file system in common use.
const SLOT_BYTES: usize = 4096;
const SLOT_BODY_BYTES: usize = SLOT_BYTES - MAGIC.len() - 4;
const SLOTS_BYTES: usize = 2 * SLOT_BYTES;
const FILE_BYTES: usize = SLOTS_BYTES + JOURNAL_BYTES;

/// The node that a superblock belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
}

/// The vote, log bounds and snapshot that must survive a crash. Startup fails if any of it is
/// missing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct HardState {
    /// The greatest vote.
    pub(crate) vote: Option<Vote>,
    /// The last log id, or the purge marker if no entry follows it.
    pub(crate) last: Option<LogId>,
    /// The last purged log id.
    pub(crate) purged: Option<LogId>,
    /// The current snapshot, which replaces the purged entries.
    pub(crate) snapshot: Option<SnapshotName>,
}

/// The contents of the file: the newest intact slot and the journal groups that follow it.
#[derive(Debug)]
pub(crate) struct SuperblockContents {
    pub(crate) owner: Owner,
    /// The hard state of the last group, or of the slot if no group follows it.
    pub(crate) hard_state: HardState,
    /// Changes that may not have reached the database, in write order.
    pub(crate) groups: Vec<WriteBatch>,
    /// The next slot is written with this counter plus 1.
    counter: u64,
}

/// The stored form of a slot. Each slot is written with a greater counter than the other slot has.
#[derive(Serialize, Deserialize)]
struct SlotFormat {
    counter: u64,
    cluster: ClusterId,
    node: NodeId,
    incarnation: Incarnation,
    hard_state: HardStateFormat,
}

/// The stored form of the hard state.
#[derive(Serialize, Deserialize)]
pub(super) struct HardStateFormat {
    vote: Option<VoteFormat>,
    last: Option<LogIdFormat>,
    purged: Option<LogIdFormat>,
    snapshot: Option<SnapshotName>,
}

impl From<HardState> for HardStateFormat {
    fn from(hard_state: HardState) -> Self {
        Self {
            vote: hard_state.vote.map(Into::into),
            last: hard_state.last.map(Into::into),
            purged: hard_state.purged.map(Into::into),
            snapshot: hard_state.snapshot,
        }
    }
}

impl From<HardStateFormat> for HardState {
    fn from(format: HardStateFormat) -> Self {
        Self {
            vote: format.vote.map(Into::into),
            last: format.last.map(Into::into),
            purged: format.purged.map(Into::into),
            snapshot: format.snapshot,
        }
    }
}

/// The superblock file, open for writing.
#[derive(Debug)]
pub(crate) struct Superblock {
    file: File,
    owner: Owner,
    counter: u64,
    /// The position of the next journal group.
    position: JournalPosition,
    io_hook: IoHook,
}

impl Superblock {
    /// Durably creates the file.
    pub(crate) fn create(
        path: &Path,
        owner: Owner,
        hard_state: &HardState,
    ) -> Result<(), StoreError> {
        let mut bytes = slot(0, owner, hard_state);
        // In an unoptimized build, `resize` would write one byte at a time.
        bytes.append(&mut vec![0; FILE_BYTES - bytes.len()]);
        durable_file::replace(path, &bytes).map_err(StoreError::io("write", path))
    }

    /// Opens the file for writing, continuing from the contents in `read`. The caller must write a
    /// slot before the first group.
    pub(crate) fn open(
        path: &Path,
        read: &SuperblockContents,
        io_hook: IoHook,
    ) -> Result<Self, StoreError> {
        let opened = || {
            let file = File::options().write(true).open(path)?;
            // Evict the file from the page cache. The kernel caches a file that was read or written
            // whole in large folios, and then walks every page of a folio for each small group
            // write. That is about a third of a group's cost.
            evict_from_cache(&file, 0, None)?;
            Ok(file)
        };
        Ok(Self {
            file: opened().map_err(StoreError::io("open", path))?,
            owner: read.owner,
            counter: read.counter,
            position: JournalPosition::first(read.counter),
            io_hook,
        })
    }

    /// Overwrites the older slot and fsyncs it. This restarts the journal, so the database must
    /// already hold all groups written so far.
    ///
    /// After an error the caller must not write again.
    pub(crate) fn write(&mut self, hard_state: &HardState) -> io::Result<()> {
        let _io = self.io_hook.start_io();
        self.io_hook.before(IoStep::Superblock)?;
        // The counter cannot saturate in practice: 2^64 writes outlast the disk.
        self.counter = self.counter.saturating_add(1);
        let at = if self.counter.is_multiple_of(2) {
            0
        } else {
            SLOT_BYTES as u64
        };
        self.file
            .write_all_at(&slot(self.counter, self.owner, hard_state), at)?;
        self.file.sync_data()?;
        self.position = JournalPosition::first(self.counter);
        Ok(())
    }

    /// Returns the node that the file belongs to.
    pub(super) fn node(&self) -> NodeId {
        self.owner.node
    }

    /// Returns whether the journal has room for a group with these changes.
    pub(super) fn has_room(&self, changes: &WriteBatch) -> bool {
        self.position.has_room(changes)
    }

    /// Writes a group and its hard state to both halves of the journal, and fsyncs. The caller must
    /// check `has_room` first.
    ///
    /// After an error the caller must not write again.
    pub(super) fn write_group(
        &mut self,
        hard_state: &HardState,
        changes: &WriteBatch,
    ) -> io::Result<()> {
        let _io = self.io_hook.start_io();
        let operations = changes.operations();
        self.io_hook.before(IoStep::Group { operations })?;
        let group = self.position.encode_group(hard_state, changes);
        let at = SLOTS_BYTES + self.position.offset;
        for half in [at, at + HALF_BYTES] {
            self.file.write_all_at(&group, half as u64)?;
        }
        self.file.sync_data()?;
        self.position = self.position.after(group.len());
        Ok(())
    }
}

pub(crate) fn slot(counter: u64, owner: Owner, hard_state: &HardState) -> Vec<u8> {
    let mut body = codec::encode(&SlotFormat {
        counter,
        cluster: owner.cluster,
        node: owner.node,
        incarnation: owner.incarnation,
        hard_state: (*hard_state).into(),
    });
    // A length prefix separates the value from the page's padding.
    let mut padded = u16::try_from(body.len())
        .unwrap_or(u16::MAX)
        .to_le_bytes()
        .to_vec();
    padded.append(&mut body);
    padded.resize(SLOT_BODY_BYTES, 0);
    frame::seal(MAGIC, &padded)
}

/// Reads the newest intact slot and the groups that follow it. Fails if no slot is intact or the
/// journal has a gap.
pub(crate) fn read(path: &Path) -> Result<SuperblockContents, StoreError> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(StoreError::SuperblockMissing {
                path: path.to_path_buf(),
            });
        }
        Err(error) => return Err(StoreError::io("read", path)(error)),
    };
    let corrupt = || StoreError::SuperblockCorrupt {
        path: path.to_path_buf(),
    };
    if bytes.len() != FILE_BYTES {
        return Err(corrupt());
    }
    let (slots, journal) = bytes.split_at(SLOTS_BYTES);
    let newest = newest(path, slots)?;
    let Groups {
        slot,
        hard_state,
        changes,
    } = journal::read(journal, newest.counter).map_err(|_gap| corrupt())?;
    // If the groups follow a newer slot that is now corrupt, skip ahead so that the next write
    // replaces that slot and not the only intact one.
    let counter = match slot {
        Some(lost_slot) if newest.counter < lost_slot => {
            tracing::debug!(
                intact_slot = newest.counter,
                lost_slot,
                "the newest superblock slot is corrupt; using the journal that follows it"
            );
            lost_slot.saturating_add(1)
        }
        _ => newest.counter,
    };
    Ok(SuperblockContents {
        owner: Owner {
            cluster: newest.cluster,
            node: newest.node,
            incarnation: newest.incarnation,
        },
        hard_state: hard_state.unwrap_or_else(|| newest.hard_state.into()),
        groups: changes,
        counter,
    })
}

/// Returns the newest intact slot.
fn newest(path: &Path, slots: &[u8]) -> Result<SlotFormat, StoreError> {
    let (first, second) = slots.split_at(SLOT_BYTES);
    if [first, second]
        .iter()
        .any(|slot| frame::is_newer_version(MAGIC, slot))
    {
        return Err(StoreError::NewerVersion {
            path: path.to_path_buf(),
        });
    }
    let both = [first, second].into_iter();
    both.filter_map(decode)
        .max_by_key(|slot| slot.counter)
        .ok_or_else(|| StoreError::SuperblockCorrupt {
            path: path.to_path_buf(),
        })
}

fn decode(slot: &[u8]) -> Option<SlotFormat> {
    let body = frame::open(MAGIC, slot).ok()?;
    let (length, rest) = body.split_first_chunk::<2>()?;
    let value = rest.get(..usize::from(u16::from_le_bytes(*length)))?;
    codec::decode::<SlotFormat, SLOT_BODY_BYTES>(value).ok()
}

/// Checks that the superblock's owner matches the identity file. The error names the first field
/// that differs.
pub(crate) fn check_owner(path: &Path, found: Owner, expected: Owner) -> Result<(), StoreError> {
    let differs = |what, found: String, expected: String| {
        if found == expected {
            return Ok(());
        }
        Err(StoreError::OwnerMismatch {
            path: path.to_path_buf(),
            what,
            found,
            expected,
        })
    };
    differs(
        "cluster",
        found.cluster.to_string(),
        expected.cluster.to_string(),
    )?;
    differs("node", found.node.to_string(), expected.node.to_string())?;
    differs(
        "incarnation",
        found.incarnation.to_string(),
        expected.incarnation.to_string(),
    )
}
