//! Keeps one token from filling the table of idempotency keys.
//!
//! The table never evicts a key during its first 15 seconds, so the scarce resource is the number
//! of ranges under such recent keys: the *load*. Every node reads the load from its own table.
//! Below [`SHARED_MAX`] every token may add to it, so a lone token is not slowed. Above that, a
//! token may hold no more than the room that remains below [`WORKERS_MAX`], which rejects heavy
//! users and admits light ones (Choudhury and Hahne's dynamic threshold). The rest of the table is
//! for admin tokens.
//!
//! A node sees only its own requests. It assumes that every other member has admitted as many.

use std::collections::VecDeque;
use std::sync::Mutex;

use highwater_common::sync::IgnorePoison as _;
use highwater_common::wire::ProblemOutcome;
use tokio::time::Instant;

use super::quota::QuotaError;
use super::{RequestContext, Service, ServiceError};
use crate::batcher::Committed;
use crate::table::{KEY_GRANTS_MAX, KEY_RETENTION_MIN_MS, Outcome, RequestKey, Table};

/// The load up to which every token is admitted.
/// Test: `one_token_gets_the_same_share_in_any_cluster_and_leaves_room_for_others`.
const SHARED_MAX: usize = 800_000;
/// The load above which only admin tokens are admitted.
/// Test: `many_tokens_leave_room_for_the_admin`.
const WORKERS_MAX: usize = 950_000;
/// How long a key counts against its token.
const RECENT_SECONDS: u64 = KEY_RETENTION_MIN_MS / 1_000;
/// How long a request with an unknown outcome counts as still in flight.
const UNKNOWN_SECONDS: u64 = 2;

const _: () = assert!(SHARED_MAX < WORKERS_MAX && WORKERS_MAX < KEY_GRANTS_MAX);

/// This node's view of the load.
#[derive(Debug)]
pub(super) struct KeyShares {
    started: Instant,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// Ranges of admitted requests that have no outcome yet.
    in_flight: usize,
    /// Ranges of requests that ended with an unknown outcome. The log may still store their keys.
    unknown: PerSecond,
    /// The highest state time that this node has read.
    state_time_ms: u64,
    /// When this node first read `state_time_ms`.
    state_time_read_at: Instant,
}

/// The ranges that one token has stored under keys through this node.
#[derive(Debug, Default)]
pub(super) struct KeyUsage(Mutex<PerSecond>);

/// Counts per second since the node started, oldest first.
#[derive(Debug, Default)]
struct PerSecond(VecDeque<(u64, usize)>);

/// An admitted request. If it is dropped without an outcome, the outcome is unknown.
#[derive(Debug)]
pub(super) struct Charge<'a> {
    shares: &'a KeyShares,
    usage: &'a KeyUsage,
    second: u64,
    ranges: usize,
    is_unknown: bool,
}

impl Service {
    /// Charges a keyed lease of `ranges` ranges to the caller's share. Returns `None` if the
    /// request needs no share. Fails if the share is exhausted and the key is new.
    pub(super) async fn charge_key<'a>(
        &'a self,
        key: RequestKey,
        ranges: usize,
        context: RequestContext<'a>,
    ) -> Result<Option<Charge<'a>>, ServiceError> {
        let Some(usage) = context.caller.key_usage() else {
            return Ok(None);
        };
        let tables = self.consensus.tables();
        let charge = tables.with_table(|table| self.key_shares.admit(table, usage, ranges));
        if charge.is_some() {
            return Ok(charge);
        }
        // A retry of a stored key adds nothing. Another node may have stored it just now.
        let table = self.table_for_write(context.deadline).await?;
        if table.keys().contains(key) {
            return Ok(None);
        }
        Err(QuotaError::Keys.into())
    }
}

impl KeyShares {
    /// Creates the state with no requests recorded.
    pub(super) fn new() -> Self {
        let started = Instant::now();
        let state = State {
            in_flight: 0,
            unknown: PerSecond::default(),
            state_time_ms: 0,
            state_time_read_at: started,
        };
        let state = Mutex::new(state);
        Self { started, state }
    }

    /// Returns true if the next entry is likely to find space for `ranges` more ranges in the
    /// table.
    pub(super) fn has_room(&self, table: &Table, ranges: usize) -> bool {
        self.state.lock().ignore_poison().stored(table) + ranges <= KEY_GRANTS_MAX
    }

    fn admit<'a>(
        &'a self,
        table: &Table,
        usage: &'a KeyUsage,
        ranges: usize,
    ) -> Option<Charge<'a>> {
        let members = table.nodes().iter().filter(|(_, node)| node.member);
        let members = members.count().max(1);
        let mut state = self.state.lock().ignore_poison();
        let mut used = usage.0.lock().ignore_poison();
        let second = self.second();
        let own = used.total(second, RECENT_SECONDS) + ranges;
        let pending = state.in_flight + state.unknown.total(second, UNKNOWN_SECONDS) + ranges;
        // The token's own count also limits it on a node whose table lags.
        let load = (state.stored(table) + pending * members).max(own);
        if load > SHARED_MAX && load + own * members > WORKERS_MAX {
            return None;
        }
        state.in_flight += ranges;
        used.add(second, ranges);
        Some(Charge {
            shares: self,
            usage,
            second,
            ranges,
            is_unknown: true,
        })
    }

    fn second(&self) -> u64 {
        self.started.elapsed().as_secs()
    }
}

impl State {
    /// Returns the load that the next entry will find. State time stalls while nothing is proposed,
    /// for example because this node rejects every request, so the time since it last changed is
    /// added.
    fn stored(&mut self, table: &Table) -> usize {
        let now_ms = table.header().state_time_ms;
        if self.state_time_ms < now_ms {
            self.state_time_ms = now_ms;
            self.state_time_read_at = Instant::now();
        }
        let idle = self.state_time_read_at.elapsed();
        let idle_ms = u64::try_from(idle.as_millis()).unwrap_or(u64::MAX);
        table.keys().recent_grants(now_ms.saturating_add(idle_ms))
    }
}

impl Charge<'_> {
    /// Records the outcome. A request that stored no key is refunded.
    pub(super) fn settle(mut self, committed: &Result<Committed, ServiceError>) {
        let is_stored = match committed {
            Ok(committed) => matches!(committed.outcome, Outcome::GrantedAll { .. }),
            Err(error) if error.outcome() == ProblemOutcome::NotApplied => false,
            Err(_) => return,
        };
        self.is_unknown = false;
        if !is_stored {
            self.usage
                .0
                .lock()
                .ignore_poison()
                .remove(self.second, self.ranges);
        }
    }
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        let mut state = self.shares.state.lock().ignore_poison();
        state.in_flight -= self.ranges;
        if self.is_unknown {
            state.unknown.add(self.shares.second(), self.ranges);
        }
    }
}

impl PerSecond {
    /// Returns the sum over the second `now` and the `seconds` before it. Drops older counts.
    fn total(&mut self, now: u64, seconds: u64) -> usize {
        self.0.retain(|(second, _)| now <= second + seconds);
        self.0.iter().map(|(_, count)| count).sum()
    }

    fn add(&mut self, now: u64, count: usize) {
        match self.0.back_mut() {
            Some((second, sum)) if *second == now => *sum += count,
            _ => self.0.push_back((now, count)),
        }
    }

    fn remove(&mut self, at: u64, count: usize) {
        if let Some((_, sum)) = self.0.iter_mut().find(|(second, _)| *second == at) {
            *sum -= count;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use highwater_common::sequence::{IdForm, Range};

    use super::*;
    use crate::table::{EntryId, Grant, KeyedReply, NodeInfo, Refusal, StoredReply};

    /// Ranges under each key of a flood.
    const RANGES: usize = 250;
    const ENTRY: EntryId = EntryId { term: 1, index: 1 };

    /// The table of a cluster, and the shares of each of its nodes.
    struct Cluster {
        table: Table,
        nodes: Vec<KeyShares>,
    }

    impl Cluster {
        fn new(size: u64) -> Self {
            let card = |id: u64| NodeInfo {
                incarnation: id.into(),
                api: String::new(),
                peer: String::new(),
            };
            let mut table = Table::default();
            table.set_members((1..=size).map(|id| (id, card(id))).collect());
            let nodes = (0..size).map(|_| KeyShares::new()).collect();
            Self { table, nodes }
        }

        /// Has one token fill the queues of the first `nodes` nodes and applies its requests, until
        /// all of them reject it. Returns the load.
        fn flood(&mut self, nodes: usize) -> usize {
            let usages: Vec<KeyUsage> = (0..nodes).map(|_| KeyUsage::default()).collect();
            loop {
                let mut admitted = Vec::new();
                for (node, usage) in self.nodes.iter().zip(&usages) {
                    admitted
                        .extend((0..4_096).map_while(|_| node.admit(&self.table, usage, RANGES)));
                }
                if admitted.is_empty() {
                    return self.table.keys().recent_grants(0);
                }
                for charge in admitted {
                    charge.settle(&store(&mut self.table));
                }
            }
        }
    }

    fn store(table: &mut Table) -> Result<Committed, ServiceError> {
        let range = Range::from_bounds(1, 1, 1.try_into().unwrap()).unwrap();
        let id_form = IdForm::Number;
        let grants = vec![Grant { range, id_form }; RANGES];
        let order = table.keys().len() as u64 + 1;
        let id = order.into();
        table.restore_key(StoredReply {
            key: RequestKey { id, request: 0 },
            order,
            at_ms: 0,
            entry: ENTRY,
            reply: KeyedReply::Granted(grants.clone()),
        });
        Ok(Committed {
            outcome: Outcome::GrantedAll { grants },
            entry: ENTRY,
        })
    }

    #[tokio::test(start_paused = true)]
    async fn one_token_gets_the_same_share_in_any_cluster_and_leaves_room_for_others() {
        for (size, flooded) in [(1, 1), (3, 1), (3, 3), (16, 16)] {
            let mut cluster = Cluster::new(size);

            let load = cluster.flood(flooded);

            let expected = SHARED_MAX - 16 * RANGES..=SHARED_MAX;
            assert!(expected.contains(&load), "{size} nodes: {load}");
            let other = KeyUsage::default();
            assert!(
                cluster.nodes[0]
                    .admit(&cluster.table, &other, RANGES)
                    .is_some()
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_tokens_leave_room_for_the_admin() {
        let mut cluster = Cluster::new(3);

        let load = (0..50).map(|_| cluster.flood(3)).max().unwrap();

        assert!(SHARED_MAX < load && load <= WORKERS_MAX, "{load}");
    }

    #[tokio::test(start_paused = true)]
    async fn share_recovers_although_no_entry_advances_state_time() {
        let mut cluster = Cluster::new(1);
        cluster.flood(1);
        let node = &cluster.nodes[0];
        let usage = KeyUsage::default();
        assert!(node.admit(&cluster.table, &usage, SHARED_MAX).is_none());

        tokio::time::advance(Duration::from_secs(RECENT_SECONDS + 1)).await;

        assert!(node.admit(&cluster.table, &usage, SHARED_MAX).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn rejected_request_is_refunded_and_abandoned_request_is_not() {
        let Cluster { table, nodes } = Cluster::new(1);
        let first = KeyUsage::default();
        let second = KeyUsage::default();
        let rejected = Err(ServiceError::Refused(Refusal::UnknownSequence));

        nodes[0]
            .admit(&table, &first, SHARED_MAX)
            .unwrap()
            .settle(&rejected);
        drop(nodes[0].admit(&table, &first, SHARED_MAX).unwrap());

        assert!(nodes[0].admit(&table, &second, SHARED_MAX).is_none());
    }
}
