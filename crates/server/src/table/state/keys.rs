//! Idempotency keys: a request that is retried with the same key gets its original reply
//! (idempotency, I4).
//!
//! Keys expire by state time, which comes from the log, so every node removes a key at the same
//! entry. Memory use is limited by the total number of ranges in the stored replies. At that limit
//! the oldest key is evicted, but never one so recent that its client may still be retrying.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::key_queue::{KeyQueue, KeyRow};
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::table::state_hash::{Part, PartsSum};
use crate::table::{EntryId, KeyedReply, Refusal, RequestKey};

/// How long a key is retained, in milliseconds of state time.
pub(crate) const RETENTION_MS: u64 = 10 * 60 * 1_000;
/// How long a key is retained even at the size limit, in milliseconds of state time. It covers the
/// retries of a request with the default deadline.
pub(crate) const RETENTION_MIN_MS: u64 = 15 * 1_000;
/// The maximum number of ranges in all stored replies. An advance counts as one.
/// Test: `full_store_evicts_only_keys_at_least_15_seconds_old`.
pub(crate) const GRANTS_MAX: usize = 1_000_000;
/// The maximum number of expired keys that one entry removes. The next entry removes more.
/// Test: `entry_removes_at_most_1000_expired_keys`.
const EXPIRED_PER_ENTRY_MAX: usize = 1_000;

/// The stored idempotency keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Keys {
    queue: KeyQueue,
    /// The number of ranges in all stored replies.
    grants: usize,
    /// The number of ranges by the second of state time in which their keys were stored. This index
    /// is not part of snapshots or of the state hash, and no command depends on it.
    grants_by_second: OrdMap<u64, usize>,
}

/// An idempotency key and the reply to its request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredReply {
    pub(crate) key: RequestKey,
    /// The insertion order: it increases with each key.
    pub(crate) order: u64,
    /// The state time at which the request was applied, in milliseconds.
    pub(crate) at_ms: u64,
    /// The entry that applied the request.
    pub(crate) entry: EntryId,
    pub(crate) reply: KeyedReply,
}

impl StoredReply {
    fn grants(&self) -> usize {
        match &self.reply {
            KeyedReply::Granted(grants) => grants.len(),
            KeyedReply::Advanced { .. } => 1,
        }
    }

    fn second(&self) -> u64 {
        self.at_ms / 1_000
    }

    fn age_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.at_ms)
    }
}

impl Keys {
    /// Iterates over the stored replies, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = StoredReply> {
        self.queue.iter().map(KeyRow::to_stored)
    }

    /// Returns the number of keys.
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Returns whether a key with this id is stored.
    pub(crate) fn contains(&self, key: RequestKey) -> bool {
        self.queue.get(key.id).is_some()
    }

    /// Counts the ranges of the keys that are too recent to evict at this state time. The count
    /// includes up to 1 second of older keys.
    pub(crate) fn recent_grants(&self, now_ms: u64) -> usize {
        let since = now_ms.saturating_sub(RETENTION_MIN_MS) / 1_000;
        let seconds = self.grants_by_second.range(since..);
        seconds.map(|(_, grants)| grants).sum()
    }

    /// Returns the stored reply to this request, or `None` if the key is new. Fails with
    /// [`Refusal::KeyReused`] if a different request used the key.
    pub(super) fn find(&self, key: RequestKey) -> Result<Option<StoredReply>, Refusal> {
        match self.queue.get(key.id).map(KeyRow::to_stored) {
            Some(stored) if stored.key.request == key.request => Ok(Some(stored)),
            Some(_) => Err(Refusal::KeyReused),
            None => Ok(None),
        }
    }

    /// Removes up to [`EXPIRED_PER_ENTRY_MAX`] expired keys.
    pub(super) fn expire(&mut self, now_ms: u64, sum: &mut PartsSum) {
        for _ in 0..EXPIRED_PER_ENTRY_MAX {
            let retention_ms = RETENTION_MS;
            #[cfg(test)]
            let retention_ms = if Bug::KeyForgotten.is_injected() {
                500
            } else {
                retention_ms
            };
            if !self.remove_oldest(retention_ms, now_ms, sum) {
                return;
            }
        }
    }

    /// Checks that a reply with `grants` ranges fits, if necessary after evicting old keys. Fails
    /// with [`Refusal::TooManyKeys`] if those keys are too recent to evict.
    pub(super) fn check_capacity(&self, grants: usize, now_ms: u64) -> Result<(), Refusal> {
        let mut left = self.grants + grants;
        let mut oldest = self.iter();
        while left > GRANTS_MAX
            && let Some(stored) = oldest.next()
        {
            if stored.age_ms(now_ms) < RETENTION_MIN_MS {
                return Err(Refusal::TooManyKeys {
                    limit: GRANTS_MAX as u64,
                    seconds: RETENTION_MIN_MS / 1_000,
                });
            }
            left -= stored.grants();
        }
        Ok(())
    }

    /// Stores the reply to a new request, and evicts the oldest keys if necessary. The caller must
    /// have checked the capacity.
    pub(super) fn insert(
        &mut self,
        key: RequestKey,
        entry: EntryId,
        at_ms: u64,
        reply: KeyedReply,
        sum: &mut PartsSum,
    ) {
        let newest = self.newest_order().unwrap_or(0);
        let stored = StoredReply {
            key,
            order: newest + 1,
            at_ms,
            entry,
            reply,
        };
        self.push(stored, sum);
        while self.grants > GRANTS_MAX && self.remove_oldest(RETENTION_MIN_MS, at_ms, sum) {}
    }

    /// Appends a stored reply from a snapshot. Skips one that is out of order or repeats an id, which the
    /// snapshot reader detects by the count.
    pub(super) fn restore(&mut self, stored: StoredReply, sum: &mut PartsSum) {
        if self.newest_order() < Some(stored.order) && !self.contains(stored.key) {
            self.push(stored, sum);
        }
    }

    fn newest_order(&self) -> Option<u64> {
        self.queue.iter().next_back().map(|row| row.order)
    }

    fn push(&mut self, stored: StoredReply, sum: &mut PartsSum) {
        sum.add(Part::Key(&stored));
        self.grants += stored.grants();
        *self.grants_by_second.entry(stored.second()).or_default() += stored.grants();
        self.queue.push(stored);
    }

    /// Removes the oldest key if it is at least `age_ms` old. Returns whether it did.
    fn remove_oldest(&mut self, age_ms: u64, now_ms: u64, sum: &mut PartsSum) -> bool {
        let is_old = |row: &KeyRow| age_ms <= now_ms.saturating_sub(row.at_ms);
        let Some(stored) = self.queue.pop_if(is_old) else {
            return false;
        };
        sum.remove(Part::Key(&stored));
        self.grants -= stored.grants();
        match self.grants_by_second.get_mut(&stored.second()) {
            Some(grants) if stored.grants() < *grants => *grants -= stored.grants(),
            _ => _ = self.grants_by_second.remove(&stored.second()),
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::{RangeCount, SequenceName, Settings};

    use super::*;
    use crate::table::testing::{at, batch, outcomes};
    use crate::table::{Command, GrantPart, Outcome, Position, Table};

    fn name() -> SequenceName {
        "p".parse().unwrap()
    }

    fn key(id: u128) -> RequestKey {
        RequestKey { id, request: 1 }
    }

    /// Builds a keyed command of `count` leases of one value each.
    fn leases(key: RequestKey, count: usize) -> Command {
        let part = GrantPart {
            sequence: name(),
            count: RangeCount::ONE,
        };
        Command::GrantAllKeyed {
            key,
            parts: vec![part; count].try_into().unwrap(),
            create: None,
        }
    }

    fn table() -> Table {
        let mut table = Table::default();
        let create = Command::Create {
            sequence: name(),
            settings: Settings::default(),
        };
        run(&mut table, 0, vec![create]);
        table
    }

    /// Applies the commands as one entry, `elapsed_ms` after the previous one.
    fn run(table: &mut Table, elapsed_ms: u32, commands: Vec<Command>) -> Vec<Outcome> {
        let position = Position {
            elapsed_ms,
            ..at(7)
        };
        outcomes(table.apply(position, &[batch(commands)])).concat()
    }

    fn advance_time(table: &mut Table, millis: u64) {
        for _ in 0..millis / 60_000 {
            run(table, 60_000, Vec::new());
        }
        run(table, u32::try_from(millis % 60_000).unwrap(), Vec::new());
    }

    fn high(table: &Table) -> u64 {
        table.get(&name()).unwrap().high.unwrap_or(0)
    }

    #[test]
    fn retry_replays_original_reply_and_entry() {
        let mut table = table();
        let Outcome::GrantedAll { grants } = run(&mut table, 0, vec![leases(key(1), 2)]).remove(0)
        else {
            panic!("expected a grant");
        };
        run(&mut table, 0, vec![leases(key(2), 1)]);

        let again = table.apply(at(9), &[batch(vec![leases(key(1), 2)])]);

        let reply = KeyedReply::Granted(grants);
        let entry = at(7).entry;
        assert_eq!(
            outcomes(again).concat(),
            [Outcome::Replayed { entry, reply }]
        );
        assert_eq!(high(&table), 3);
    }

    #[test]
    fn retried_advance_replays_original_marks() {
        let mut table = table();
        let advance = |to| Command::AdvanceKeyed {
            key: key(1),
            sequence: name(),
            to,
        };
        run(&mut table, 0, vec![advance(5)]);
        run(&mut table, 0, vec![leases(key(2), 1)]);

        let again = run(&mut table, 0, vec![advance(5)]).remove(0);

        assert!(
            matches!(
                again,
                Outcome::Replayed {
                    reply: KeyedReply::Advanced {
                        previous: None,
                        high: Some(5),
                        ..
                    },
                    ..
                }
            ),
            "{again:?}"
        );
    }

    #[test]
    fn key_reuse_for_different_request_is_rejected() {
        let mut table = table();
        run(&mut table, 0, vec![leases(key(1), 1)]);
        let before = table.clone();

        let other = RequestKey { id: 1, request: 2 };
        let refused = run(&mut table, 0, vec![leases(other, 1)]);

        assert_eq!(refused, [Outcome::Refused(Refusal::KeyReused)]);
        assert_eq!(table, before);
    }

    #[test]
    fn rejected_request_can_be_retried_with_same_key() {
        let mut table = Table::default();
        let refused = run(&mut table, 0, vec![leases(key(1), 1)]).remove(0);
        assert!(matches!(refused, Outcome::RefusedAt { .. }), "{refused:?}");

        let create = Command::Create {
            sequence: name(),
            settings: Settings::default(),
        };
        let outcomes = run(&mut table, 0, vec![create, leases(key(1), 1)]);

        assert!(
            matches!(outcomes[1], Outcome::GrantedAll { .. }),
            "{outcomes:?}"
        );
    }

    #[test]
    fn key_expires_after_10_minutes_of_state_time() {
        let mut table = table();
        run(&mut table, 0, vec![leases(key(1), 1)]);

        advance_time(&mut table, RETENTION_MS - 1);
        let inside = run(&mut table, 0, vec![leases(key(1), 1)]);
        assert!(
            matches!(inside[..], [Outcome::Replayed { .. }]),
            "{inside:?}"
        );

        let outside = run(&mut table, 1, vec![leases(key(1), 1)]);
        assert!(
            matches!(outside[..], [Outcome::GrantedAll { .. }]),
            "{outside:?}"
        );
        assert_eq!((high(&table), table.keys().len()), (2, 1));
    }

    #[test]
    fn entry_removes_at_most_1000_expired_keys() {
        let mut table = table();
        let old = (0..2_500).map(|id| leases(key(id), 1));
        run(&mut table, 0, old.collect());
        advance_time(&mut table, RETENTION_MS - 1);

        let left = [1_500, 500, 0, 0].map(|_| {
            run(&mut table, 1, Vec::new());
            table.keys().len()
        });

        assert_eq!(left, [1_500, 500, 0, 0]);
    }

    /// Returns a table whose keys hold the maximum number of ranges, and the number of those keys.
    fn full() -> (Table, u128) {
        let mut table = table();
        let keys = GRANTS_MAX / 250;
        for id in 0..keys {
            run(&mut table, 0, vec![leases(key(id as u128), 250)]);
        }
        assert_eq!(table.keys().grants, GRANTS_MAX);
        (table, keys as u128)
    }

    #[test]
    fn full_store_evicts_only_keys_at_least_15_seconds_old() {
        let (mut table, next) = full();
        advance_time(&mut table, RETENTION_MIN_MS - 1);
        let before = table.clone();

        let refused = run(&mut table, 0, vec![leases(key(next), 1)]);

        let limit = GRANTS_MAX as u64;
        let seconds = 15;
        let refusal = |seconds| Refusal::TooManyKeys { limit, seconds };
        assert_eq!(refused, [Outcome::Refused(refusal(seconds))]);
        assert_eq!(
            refusal(seconds).to_string(),
            "the cluster has reached its limit of 1000000 grants with idempotency keys in 15 s"
        );
        assert_eq!(table, before, "I5");

        // Once the keys are old enough, only the oldest is evicted.
        let granted = run(&mut table, 1, vec![leases(key(next), 250)]);
        assert!(
            matches!(granted[..], [Outcome::GrantedAll { .. }]),
            "{granted:?}"
        );
        assert_eq!(table.keys().grants, GRANTS_MAX);
        assert_eq!(table.keys().find(key(0)), Ok(None));
        assert!(table.keys().find(key(1)).unwrap().is_some());
    }

    #[test]
    fn rejected_request_evicts_no_key() {
        let (mut table, next) = full();
        advance_time(&mut table, RETENTION_MIN_MS);
        let before = table.clone();
        let retire = Command::Retire { sequence: name() };
        run(&mut table, 0, vec![retire]);

        let refused = run(&mut table, 0, vec![leases(key(next), 1)]);

        assert!(
            matches!(refused[..], [Outcome::RefusedAt { .. }]),
            "{refused:?}"
        );
        assert_eq!(table.keys(), before.keys(), "I5");
    }
}
