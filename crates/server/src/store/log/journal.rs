//! The write-ahead journal, which makes a group of changes durable before it reaches the database.
//!
//! sled needs a few hundred microseconds of CPU time and two disk waits to make one small record
//! durable, and little more for a hundred. The journal makes a group durable with one fsync of
//! preallocated space in the superblock file, after the two slots. At a checkpoint, the writer
//! commits many groups to the database together and then writes a new slot. That makes those groups
//! obsolete, and the journal restarts at offset 0.
//!
//! The journal has two mirrored halves. Each group is written to both, so a copy that is corrupted
//! at rest is read from the other half.
//!
//! Each group records the counter of the slot that it follows and its own number after that slot.
//! This distinguishes current groups from those left by an earlier slot. A group is written only
//! after its predecessor is durable. The first missing group therefore marks the end of the
//! journal, and a valid group beyond it means corruption (I7, the log never regresses).

use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::superblock::{HardState, HardStateFormat};
use crate::codec;
use crate::store::db::{CHANGES_BYTES_MAX, META_BYTES_MAX, MetaKey, WriteBatch};
use crate::store::disk::frame::{self, CHECKSUM_LENGTH};
use crate::types::RECORD_BYTES_MAX;

/// The last byte is the format version.
const MAGIC: &[u8] = b"HWgroup\x01";
/// The size of one half. It holds 256 one-page groups, or 3 to 4 of the largest.
pub(super) const HALF_BYTES: usize = 1024 * 1024;
pub(super) const JOURNAL_BYTES: usize = 2 * HALF_BYTES;
/// Groups are page-aligned, so writing one never touches another.
const PAGE_BYTES: usize = 4096;
/// Two `u32` values precede a group's content: the page count and the content length in bytes.
const LENGTHS_BYTES: usize = 8;
/// The maximum overhead of a group in addition to its changes.
const ENVELOPE_BYTES: usize = 512;
/// The maximum size of a group's content. A larger one is treated as corruption.
/// Test: `largest_group_is_recovered`.
const GROUP_BYTES_MAX: usize = 260 * 1024;
const _: () = assert!(ENVELOPE_BYTES + CHANGES_BYTES_MAX <= GROUP_BYTES_MAX);
const _: () = assert!(GROUP_BYTES_MAX < HALF_BYTES);
const _: () = assert!(RECORD_BYTES_MAX + META_BYTES_MAX < CHANGES_BYTES_MAX);

/// The position of the next group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct JournalPosition {
    /// The counter of the slot that the group follows.
    slot: u64,
    /// The number of groups written since that slot.
    number: u64,
    /// The byte offset within each half.
    pub(super) offset: usize,
}

/// The valid groups read from a journal.
#[derive(Debug, Default)]
pub(super) struct Groups {
    /// The counter of the slot that the groups follow, or `None` if there are no groups.
    pub(super) slot: Option<u64>,
    /// The hard state recorded in the last group.
    pub(super) hard_state: Option<HardState>,
    /// The changes of each group, in write order.
    pub(super) changes: Vec<WriteBatch>,
}

/// The error for a missing or invalid group in the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Gap;

#[derive(Serialize, Deserialize)]
struct GroupFormat {
    slot: u64,
    number: u64,
    hard_state: HardStateFormat,
    records: Vec<(u64, Bytes)>,
    meta: Vec<(u8, Bytes)>,
}

impl JournalPosition {
    /// Returns the position of the first group after a slot.
    pub(crate) fn first(slot: u64) -> Self {
        Self {
            slot,
            number: 0,
            offset: 0,
        }
    }

    /// Returns whether a group with these changes fits at this position.
    pub(super) fn has_room(self, changes: &WriteBatch) -> bool {
        let bytes = (ENVELOPE_BYTES + changes.cost()).next_multiple_of(PAGE_BYTES);
        self.offset + bytes <= HALF_BYTES
    }

    /// Returns the position that follows a group of length `bytes`.
    pub(crate) fn after(self, bytes: usize) -> Self {
        Self {
            number: self.number + 1,
            offset: self.offset + bytes,
            ..self
        }
    }

    /// Encodes a group for this position, padded to whole pages.
    pub(crate) fn encode_group(self, hard_state: &HardState, changes: &WriteBatch) -> Vec<u8> {
        let records = changes.log.iter();
        // Removals never go through the journal.
        let records = records.filter_map(|(index, record)| Some((*index, record.clone()?)));
        let meta = changes.meta.iter();
        let meta = meta.map(|(key, value)| (key.code(), value.clone()));
        let content = codec::encode(&GroupFormat {
            slot: self.slot,
            number: self.number,
            hard_state: (*hard_state).into(),
            records: records.collect(),
            meta: meta.collect(),
        });
        let mut body = Vec::with_capacity(content.len() + PAGE_BYTES);
        let framed = MAGIC.len() + CHECKSUM_LENGTH + LENGTHS_BYTES + content.len();
        let pages = framed.div_ceil(PAGE_BYTES);
        for length in [pages, content.len()] {
            body.extend_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes());
        }
        body.extend_from_slice(&content);
        body.resize(body.len() + pages * PAGE_BYTES - framed, 0);
        frame::seal(MAGIC, &body)
    }
}

/// Reads the groups that follow the newest intact slot, whose counter is `newest`. Fails with
/// [`Gap`] if a group is missing before a valid one.
///
/// Groups that follow slot `newest + 1` are also accepted, in case that slot was corrupted after it
/// was written. This is safe because no group is written until the database holds everything that
/// the group's slot records.
pub(super) fn read(journal: &[u8], newest: u64) -> Result<Groups, Gap> {
    let (first, second) = journal.split_at(HALF_BYTES.min(journal.len()));
    let halves = [first, second];
    let mut groups = Groups::default();
    let mut slots = newest..=newest.saturating_add(1);
    let mut number = 0;
    let mut offset = 0;
    while let Some((group, bytes)) = group_at(halves, offset, &slots, |found| found == number) {
        slots = group.slot..=group.slot;
        groups.slot = Some(group.slot);
        groups
            .changes
            .push(changes(group.records, group.meta).ok_or(Gap)?);
        groups.hard_state = Some(group.hard_state.into());
        number += 1;
        offset += bytes;
    }
    let mut rest = (offset..HALF_BYTES).step_by(PAGE_BYTES);
    if rest.any(|offset| group_at(halves, offset, &slots, |found| number < found).is_some()) {
        return Err(Gap);
    }
    Ok(groups)
}

/// Returns the intact group at `offset` in either half, with its padded length. If both halves
/// match, prefers the group of the newer slot.
fn group_at(
    halves: [&[u8]; 2],
    offset: usize,
    slots: &RangeInclusive<u64>,
    is_wanted: impl Fn(u64) -> bool,
) -> Option<(GroupFormat, usize)> {
    let intact = halves
        .into_iter()
        .filter_map(|half| decode(half.get(offset..)?));
    intact
        .filter(|(group, _)| slots.contains(&group.slot) && is_wanted(group.number))
        .max_by_key(|(group, _)| group.slot)
}

fn decode(bytes: &[u8]) -> Option<(GroupFormat, usize)> {
    let head = bytes.strip_prefix(MAGIC)?.get(CHECKSUM_LENGTH..)?;
    let (pages, head) = head.split_first_chunk::<4>()?;
    let (length, _) = head.split_first_chunk::<4>()?;
    let bytes_used = usize::try_from(u32::from_le_bytes(*pages))
        .ok()?
        .checked_mul(PAGE_BYTES)?;
    let body = frame::open(MAGIC, bytes.get(..bytes_used)?).ok()?;
    let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
    let content = body.get(LENGTHS_BYTES..)?.get(..length)?;
    let group = codec::decode::<GroupFormat, GROUP_BYTES_MAX>(content).ok()?;
    Some((group, bytes_used))
}

/// Rebuilds a group's changes. Returns `None` if the writer cannot have produced them: a metadata
/// key is unknown, or they exceed the limits of one fsync.
fn changes(records: Vec<(u64, Bytes)>, meta: Vec<(u8, Bytes)>) -> Option<WriteBatch> {
    let mut changes = WriteBatch::default();
    for (index, record) in records {
        changes.put_record(index, record);
    }
    for (key, value) in meta {
        changes.put_framed(MetaKey::from_code(key)?, value);
    }
    WriteBatch::default()
        .has_room_for(&changes)
        .then_some(changes)
}
