//! Sessions make batches safe to retry (Raft dissertation §6.3). A batch is applied at most once,
//! and its result is stored until its origin, the batcher that sent it, acknowledges it.
//!
//! The origin numbers its batches from 1. Each batch also carries `ack`, the number up to which the
//! origin waits for no more results. The entry applier consults the session before it applies a
//! batch.
//!
//! A node opens a session through the log each time it starts. An entry opens at most one, so that
//! its index can be the session id. A second origin in the same entry retries.
//!
//! A different batch under a used number is treated as stale. It is a bug in the origin, but a
//! fatal error would stop every node that has the entry in its log, at every start.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::table::state_hash::{Part, PartsSum};
use crate::table::{Batch, BatchHash, BatchResult, Origin, SessionId};

/// The maximum number of stored results per session. Further batches are treated as stale, so an
/// origin never sends a batch this far beyond its oldest one in flight.
/// Tests: `results_are_stored_until_acknowledged_up_to_limit`,
/// `batches_do_not_overtake_a_delayed_one_by_more_than_the_session_stores`.
pub(crate) const RESULTS_MAX: usize = 64;
/// The maximum number of sessions per node: one for the current process, and one for the previous
/// process, whose batches may still be in flight. A further one closes the oldest.
/// Test: `node_keeps_sessions_of_last_two_processes`.
pub(crate) const SESSIONS_PER_NODE_MAX: usize = 2;

/// All sessions, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    by_id: OrdMap<SessionId, Session>,
}

/// The deduplication state of one origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Session {
    pub(crate) origin: Origin,
    /// The origin waits for no batch up to this number. It never decreases.
    pub(crate) ack: u64,
    /// The results of the applied batches above `ack`, by batch number.
    pub(crate) results: OrdMap<u64, StoredResult>,
}

/// The stored result of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredResult {
    /// The batch's hash.
    pub(crate) hash: BatchHash,
    /// The result, which every retry of the batch receives.
    pub(crate) result: BatchResult,
}

/// The action to take for a batch that belongs to a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum BatchAction {
    /// The batch is new. Apply it, then call [`Sessions::store_result`].
    Apply,
    /// The batch was already applied. Return this result.
    Replay(BatchResult),
    /// Do not apply the batch.
    Stale,
}

impl Sessions {
    /// Iterates over the sessions in the order in which they were opened.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&SessionId, &Session)> {
        self.by_id.iter()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Inserts a session from a snapshot.
    pub(super) fn restore(&mut self, id: SessionId, session: Session, sum: &mut PartsSum) {
        self.drop_session(id, sum);
        add_to_sum(id, &session, sum);
        self.by_id.insert(id, session);
    }

    /// Returns the origin's session, opening one with `id` if it has none. Returns `None` if `id`
    /// belongs to another origin. Removes the node's oldest sessions beyond
    /// [`SESSIONS_PER_NODE_MAX`].
    pub(super) fn open(
        &mut self,
        origin: Origin,
        id: SessionId,
        sum: &mut PartsSum,
    ) -> Option<SessionId> {
        let known = self.by_id.iter().find(|(_, known)| known.origin == origin);
        if let Some((known, _)) = known {
            return Some(*known);
        }
        if self.by_id.contains_key(&id) {
            return None;
        }
        let session = Session {
            origin,
            ack: 0,
            results: OrdMap::new(),
        };
        add_to_sum(id, &session, sum);
        self.by_id.insert(id, session);
        let of_node = self.ids_of_node(origin.node);
        for oldest in of_node.iter().rev().skip(SESSIONS_PER_NODE_MAX) {
            self.drop_session(*oldest, sum);
        }
        debug_assert!(
            self.ids_of_node(origin.node).len() <= SESSIONS_PER_NODE_MAX,
            "I9: a node has too many sessions"
        );
        Some(id)
    }

    /// Returns the ids of a node's sessions, oldest first.
    fn ids_of_node(&self, node: u64) -> Vec<SessionId> {
        self.by_id
            .iter()
            .filter(|(_, session)| session.origin.node == node)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Discards the results that the batch acknowledges, and decides what to do with the batch.
    pub(super) fn classify(&mut self, batch: &Batch, sum: &mut PartsSum) -> BatchAction {
        let Some(session) = self.by_id.get_mut(&batch.session) else {
            return BatchAction::Stale;
        };
        session.acknowledge(batch.session, batch.ack, sum);
        if batch.number <= session.ack {
            return BatchAction::Stale;
        }
        match session.results.get(&batch.number) {
            Some(known) if known.hash == batch.hash => BatchAction::Replay(known.result.clone()),
            // A different batch with the same number is a bug in the origin. Panicking here would
            // permanently stop every node that has the entry in its log.
            Some(_) => BatchAction::Stale,
            None if session.results.len() < RESULTS_MAX => BatchAction::Apply,
            None => BatchAction::Stale,
        }
    }

    /// Stores the result of a batch for which [`Self::classify`] has returned
    /// [`BatchAction::Apply`].
    pub(super) fn store_result(&mut self, batch: &Batch, result: BatchResult, sum: &mut PartsSum) {
        // A command of the batch may have opened a session, and so closed this one.
        let Some(session) = self.by_id.get_mut(&batch.session) else {
            return;
        };
        debug_assert!(
            session.ack < batch.number,
            "an acknowledged batch was applied"
        );
        debug_assert!(
            session.results.len() < RESULTS_MAX,
            "I9: a batch was applied although its session is full"
        );
        let hash = batch.hash;
        sum.add(Part::BatchResult(
            batch.session,
            batch.number,
            &hash,
            &result,
        ));
        let stored = StoredResult { hash, result };
        let replaced = session.results.insert(batch.number, stored);
        debug_assert!(replaced.is_none(), "a batch was applied twice");
    }

    /// Removes the sessions of all nodes for which `keep` returns false.
    pub(super) fn retain_nodes(&mut self, keep: impl Fn(u64) -> bool, sum: &mut PartsSum) {
        let gone = self.by_id.iter().filter(|(_, of)| !keep(of.origin.node));
        let gone: Vec<SessionId> = gone.map(|(id, _)| *id).collect();
        for id in gone {
            self.drop_session(id, sum);
        }
    }

    fn drop_session(&mut self, id: SessionId, sum: &mut PartsSum) {
        if let Some(gone) = self.by_id.remove(&id) {
            sum.remove(Part::Session(id, &gone));
            for (number, StoredResult { hash, result }) in &gone.results {
                sum.remove(Part::BatchResult(id, *number, hash, result));
            }
        }
    }
}

impl Session {
    fn acknowledge(&mut self, id: SessionId, ack: u64, sum: &mut PartsSum) {
        if ack <= self.ack {
            return;
        }
        sum.remove(Part::Session(id, self));
        self.ack = ack;
        sum.add(Part::Session(id, self));
        while let Some((number, _)) = self.results.get_min().filter(|(number, _)| *number <= ack) {
            let number = *number;
            if let Some(StoredResult { hash, result }) = self.results.remove(&number) {
                sum.remove(Part::BatchResult(id, number, &hash, &result));
            }
        }
        debug_assert!(
            self.results
                .get_min()
                .is_none_or(|(number, _)| ack < *number),
            "I9: an acknowledged result is still stored"
        );
    }
}

fn add_to_sum(id: SessionId, session: &Session, sum: &mut PartsSum) {
    sum.add(Part::Session(id, session));
    for (number, StoredResult { hash, result }) in &session.results {
        sum.add(Part::BatchResult(id, *number, hash, result));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use highwater_common::sequence::{RangeCount, Settings};
    use proptest::prelude::*;

    use super::*;
    use crate::table::testing::{at, batch};
    use crate::table::{BatchOutcome, Command, NodeInfo, Outcome, Table};

    const ORIGIN: Origin = Origin { node: 1, nonce: 5 };

    fn grant() -> Command {
        Command::Grant {
            sequence: "p".parse().unwrap(),
            count: RangeCount::ONE,
        }
    }

    /// Opens a session with the entry at this index.
    fn open(table: &mut Table, origin: Origin, index: u64) -> Option<SessionId> {
        let open = batch(vec![Command::OpenSession { origin }]);
        match &apply(table, index, &open) {
            BatchOutcome::Applied(BatchResult { outcomes, .. }) => match outcomes[..] {
                [Outcome::Opened { session }] => session,
                _ => panic!("{outcomes:?}"),
            },
            BatchOutcome::Stale => panic!("a batch without a session cannot be stale"),
        }
    }

    fn apply(table: &mut Table, index: u64, batch: &Batch) -> BatchOutcome {
        table
            .apply(at(index), std::slice::from_ref(batch))
            .batches
            .remove(0)
    }

    /// Returns a table with the sequence `p` and one session.
    fn with_session() -> (Table, SessionId) {
        let mut table = Table::default();
        let create = Command::Create {
            sequence: "p".parse().unwrap(),
            settings: Settings::default(),
        };
        apply(&mut table, 1, &batch(vec![create]));
        let session = open(&mut table, ORIGIN, 2).unwrap();
        (table, session)
    }

    fn high(table: &Table) -> Option<u64> {
        table.get(&"p".parse().unwrap()).unwrap().high
    }

    /// Builds a batch of one lease, with a hash derived from its number.
    fn lease(session: SessionId, number: u64, ack: u64) -> Batch {
        Batch {
            session,
            number,
            ack,
            hash: BatchHash([u8::try_from(number % 251).unwrap(); 16]),
            commands: vec![grant()],
        }
    }

    #[test]
    fn retried_batch_is_applied_once_with_same_result() {
        let (mut table, session) = with_session();
        let sent = lease(session, 1, 0);

        let first = apply(&mut table, 3, &sent);
        apply(&mut table, 4, &lease(session, 2, 0));
        let again = apply(&mut table, 5, &sent);
        let twice_in_one = table.apply(at(6), &[sent.clone(), sent]).batches;

        let BatchOutcome::Applied(result) = &first else {
            panic!("{first:?}");
        };
        assert_eq!(result.entry.index, 3);
        assert_eq!(again, first);
        assert_eq!(twice_in_one, [first.clone(), first]);
        assert_eq!(high(&table), Some(2));
    }

    #[test]
    fn stale_batch_changes_nothing() {
        let (mut table, session) = with_session();
        apply(&mut table, 3, &lease(session, 4, 3));
        let before = table.clone();

        let late = lease(session, 3, 0);
        let unknown = lease(SessionId::opened_at(99), 1, 0);
        let other = Batch {
            hash: BatchHash([0; 16]),
            ..lease(session, 4, 0)
        };

        for batch in [late, unknown, other] {
            assert_eq!(apply(&mut table, 4, &batch), BatchOutcome::Stale);
            assert_eq!(table, before);
        }
    }

    #[test]
    fn results_are_stored_until_acknowledged_up_to_limit() {
        let (mut table, session) = with_session();
        let kept = |table: &Table| table.sessions().by_id[&session].results.len();
        for number in (1..).take(RESULTS_MAX) {
            apply(&mut table, 3, &lease(session, number, 0));
        }
        assert_eq!(kept(&table), RESULTS_MAX);

        let beyond = lease(session, 65, 0);
        assert_eq!(apply(&mut table, 4, &beyond), BatchOutcome::Stale);
        assert_eq!(high(&table), Some(64));

        let with_ack = lease(session, 66, 60);
        assert_ne!(apply(&mut table, 5, &with_ack), BatchOutcome::Stale);
        assert_eq!(kept(&table), 5);
    }

    #[test]
    fn opening_session_is_idempotent() {
        let (mut table, session) = with_session();
        apply(&mut table, 3, &lease(session, 1, 0));
        let before = table.clone();

        assert_eq!(open(&mut table, ORIGIN, 4), Some(session));
        assert_eq!(table, before);
    }

    #[test]
    fn entry_opens_at_most_one_session() {
        let mut table = Table::default();
        let other = Origin { node: 2, nonce: 6 };
        let requests = [ORIGIN, other].map(|origin| batch(vec![Command::OpenSession { origin }]));

        let answers = crate::table::testing::outcomes(table.apply(at(7), &requests)).concat();

        let session = Some(SessionId::opened_at(7));
        assert_eq!(
            answers,
            [
                Outcome::Opened { session },
                Outcome::Opened { session: None }
            ]
        );
        assert_eq!(open(&mut table, other, 8), Some(SessionId::opened_at(8)));
    }

    #[test]
    fn node_keeps_sessions_of_last_two_processes() {
        let (mut table, first) = with_session();
        let process = |nonce| Origin { node: 1, nonce };
        let second = open(&mut table, process(6), 3).unwrap();
        open(&mut table, Origin { node: 2, nonce: 7 }, 4).unwrap();
        assert_ne!(
            apply(&mut table, 5, &lease(first, 1, 0)),
            BatchOutcome::Stale
        );

        let third = open(&mut table, process(8), 6).unwrap();

        assert_eq!(
            apply(&mut table, 7, &lease(first, 1, 0)),
            BatchOutcome::Stale
        );
        for session in [second, third] {
            assert_ne!(
                apply(&mut table, 8, &lease(session, 1, 0)),
                BatchOutcome::Stale
            );
        }
        assert_eq!(table.sessions().len(), 3);
    }

    fn card() -> NodeInfo {
        NodeInfo {
            incarnation: 1,
            api: String::new(),
            peer: String::new(),
        }
    }

    #[test]
    fn removing_node_drops_its_sessions() {
        let (mut table, _) = with_session();
        let empty_hash = {
            let mut without = table.clone();
            without.sessions.retain_nodes(|_| false, &mut without.sum);
            without.state_hash()
        };
        let session = open(&mut table, Origin { node: 2, nonce: 7 }, 4).unwrap();
        apply(&mut table, 5, &lease(session, 1, 0));

        table.set_members([(2, card())].into());
        assert_eq!(
            table
                .sessions()
                .iter()
                .map(|(id, _)| *id)
                .collect::<Vec<_>>(),
            [session]
        );
        assert_ne!(
            apply(&mut table, 6, &lease(session, 2, 1)),
            BatchOutcome::Stale
        );
        table.set_members(BTreeMap::new());
        assert_eq!(table.sessions().len(), 0);
        assert_ne!(
            table.state_hash(),
            empty_hash,
            "the stored grants must remain"
        );
    }

    /// Generates batches as (number, ack) pairs, and a delivery order that may reorder, drop and
    /// repeat them.
    fn deliveries() -> impl Strategy<Value = (Vec<(u64, u64)>, Vec<prop::sample::Index>)> {
        let batches = prop::collection::vec(0..4_u64, 1..30);
        let acks = batches.prop_map(|lags| {
            let place = |(number, lag): (u64, u64)| (number, (number - 1).saturating_sub(lag));
            (1..).zip(lags).map(place).collect::<Vec<_>>()
        });
        (
            acks,
            prop::collection::vec(any::<prop::sample::Index>(), 0..120),
        )
    }

    proptest! {
        // An origin retries a batch until it gets a response, and networks and old leaders can
        // deliver extra copies. Uniqueness (I1) and idempotency (I4) must still hold.
        #[test]
        fn reordered_and_duplicated_batches_apply_at_most_once((places, order) in deliveries()) {
            let (mut table, session) = with_session();
            let mut result: BTreeMap<u64, BatchResult> = BTreeMap::new();
            let mut acked = 0;
            let mut entries = 3..;

            for sent in order {
                let (number, ack) = places[sent.index(places.len())];
                let index = entries.next().unwrap();
                let outcome = apply(&mut table, index, &lease(session, number, ack));

                acked = acked.max(ack);
                match outcome {
                    BatchOutcome::Applied(now) => {
                        prop_assert!(acked < number);
                        let first = result.entry(number).or_insert_with(|| now.clone());
                        prop_assert_eq!(&*first, &now);
                    }
                    BatchOutcome::Stale => prop_assert!(number <= acked),
                }
                // Each applied batch has granted exactly one value.
                prop_assert_eq!(high(&table).unwrap_or(0), result.len() as u64);
                let hash = table.state_hash();
                let mut rebuilt = Table::with_header(table.header());
                for (name, sequence) in table.iter() {
                    rebuilt.restore(name.clone(), sequence.clone());
                }
                for (id, session) in table.sessions().iter() {
                    rebuilt.restore_session(*id, session.clone());
                }
                prop_assert_eq!(rebuilt.state_hash(), hash, "I8");
            }
        }
    }
}
