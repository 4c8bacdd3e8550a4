//! The memory layout of the idempotency keys: a queue in insertion order, and an index by key id.

use imbl::OrdSet;

use super::StoredReply;
use super::column::{Column, PAGE_ROWS};
use crate::table::{EntryId, Grant, KeyedReply, RequestKey};

/// A [`StoredReply`] that needs no allocation for a single lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyRow {
    key: RequestKey,
    pub(super) order: u64,
    pub(super) at_ms: u64,
    entry: EntryId,
    reply: Reply,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Reply {
    Single(Grant),
    Other(Box<KeyedReply>),
}

// The sizing advice in the manual depends on this.
const _: () = assert!(size_of::<KeyRow>() <= 96);

impl KeyRow {
    pub(super) fn to_stored(&self) -> StoredReply {
        StoredReply {
            key: self.key,
            order: self.order,
            at_ms: self.at_ms,
            entry: self.entry,
            reply: match &self.reply {
                Reply::Single(grant) => KeyedReply::Granted(vec![*grant]),
                Reply::Other(reply) => KeyedReply::clone(reply),
            },
        }
    }
}

/// A queue of fewer than 2^32 keys. Clones share structure.
#[derive(Debug, Clone, Default)]
pub(super) struct KeyQueue {
    rows: Column<KeyRow>,
    /// The number of removed rows that are still in the first page.
    removed: usize,
    /// The positions of the oldest key and of the next new key. They wrap around.
    front: u32,
    back: u32,
    /// The [`tag`] and the position of each key.
    index: OrdSet<(u32, u32)>,
}

impl KeyQueue {
    pub(super) fn len(&self) -> usize {
        self.index.len()
    }

    /// Iterates over the keys, oldest first.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &KeyRow> {
        (self.removed..self.rows.len()).filter_map(|number| self.rows.get(number))
    }

    pub(super) fn get(&self, id: u128) -> Option<&KeyRow> {
        let tagged = self.index.range((tag(id), 0)..=(tag(id), u32::MAX));
        let offsets = tagged.map(|(_, position)| position.wrapping_sub(self.front) as usize);
        let mut rows = offsets.filter_map(|offset| self.rows.get(self.removed + offset));
        rows.find(|row| row.key.id == id)
    }

    /// Appends a key whose id is not in the queue.
    pub(super) fn push(&mut self, stored: StoredReply) {
        let StoredReply {
            key,
            order,
            at_ms,
            entry,
            reply,
        } = stored;
        let reply = if let KeyedReply::Granted(grants) = &reply
            && let [grant] = grants.as_slice()
        {
            Reply::Single(*grant)
        } else {
            Reply::Other(Box::new(reply))
        };
        self.rows.push(KeyRow {
            key,
            order,
            at_ms,
            entry,
            reply,
        });
        self.index.insert((tag(key.id), self.back));
        self.back = self.back.wrapping_add(1);
    }

    /// Removes the oldest key if it meets the condition.
    pub(super) fn pop_if(
        &mut self,
        condition: impl FnOnce(&KeyRow) -> bool,
    ) -> Option<StoredReply> {
        let oldest = self.iter().next().filter(|row| condition(row))?.to_stored();
        self.index.remove(&(tag(oldest.key.id), self.front));
        self.front = self.front.wrapping_add(1);
        self.removed += 1;
        if self.removed == PAGE_ROWS {
            self.rows.remove_first_page();
            self.removed = 0;
        }
        Some(oldest)
    }
}

/// Ignores positions, which differ between a node that loaded a snapshot and one that applied the log.
impl PartialEq for KeyQueue {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for KeyQueue {}

/// Returns 32 bits of a key id. The id is a cryptographic hash, so few keys share a tag.
fn tag(id: u128) -> u32 {
    let [a, b, c, d, ..] = id.to_le_bytes();
    u32::from_le_bytes([a, b, c, d])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a key that shares its tag with 2 others.
    fn stored(order: u64) -> StoredReply {
        let id = (u128::from(order) << 64) + u128::from(order / 3);
        StoredReply {
            key: RequestKey { id, request: 0 },
            order,
            at_ms: 0,
            entry: EntryId { term: 1, index: 2 },
            reply: KeyedReply::Granted(Vec::new()),
        }
    }

    #[test]
    fn keys_are_found_across_shared_tags_removed_pages_and_wrapping_positions() {
        let front = u32::MAX - 2_000;
        let mut queue = KeyQueue {
            front,
            back: front,
            ..KeyQueue::default()
        };
        let find = |queue: &KeyQueue, order| queue.get(stored(order).key.id).map(KeyRow::to_stored);
        (0..1_500).for_each(|order| queue.push(stored(order)));
        let clone = queue.clone();

        for order in 0..5_000 {
            queue.push(stored(order + 1_500));
            assert_eq!(queue.pop_if(|_| true), Some(stored(order)));
            assert_eq!(find(&queue, order), None);
            for kept in [order + 1, order + 1_500] {
                assert_eq!(find(&queue, kept), Some(stored(kept)));
            }
        }

        assert!(queue.rows.len() < 1_500 + PAGE_ROWS);
        assert!((0..1_500).all(|order| find(&clone, order) == Some(stored(order))));
    }
}
