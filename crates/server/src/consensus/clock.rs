//! Cluster time: the latest time that the wall clocks of a majority of the voters have reached.
//!
//! A minority of wrong clocks can therefore neither move a time-based sequence into the future nor
//! hold it back. While such a sequence exists, every node polls the voters, so a new leader already
//! knows the time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use highwater_common::sync::IgnorePoison as _;
use tokio::time::{Instant, sleep_until};

use super::handle::RaftHandle;
use super::peer::messages::{Call, Reply};
use crate::host;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::table::Table;
use crate::types::NodeId;

/// The interval between polls, and the timeout of each.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a voter's reading counts. It outlasts an election. An older one is dropped.
/// Test: `old_reading_is_dropped`.
const READING_AGE_MAX: Duration = Duration::from_secs(10);

/// The component that tracks cluster time.
#[derive(Debug)]
pub(crate) struct ClusterClock {
    handle: Arc<RaftHandle>,
    readings: Mutex<BTreeMap<NodeId, Reading>>,
}

/// The wall clock of a peer, and the instant at which its reply arrived.
#[derive(Debug, Clone, Copy)]
struct Reading {
    unix_ms: u64,
    received: Instant,
}

impl Reading {
    /// Returns the peer's current time, or `None` if the reading is too old.
    fn current_ms(self) -> Option<u64> {
        let age = Some(self.received.elapsed()).filter(|age| *age < READING_AGE_MAX)?;
        Some(
            self.unix_ms
                .saturating_add(age.as_millis().try_into().ok()?),
        )
    }
}

impl ClusterClock {
    pub(super) fn new(handle: Arc<RaftHandle>) -> Self {
        let readings = Mutex::default();
        Self { handle, readings }
    }

    /// Returns cluster time in Unix milliseconds, or `None` without readings from a majority.
    pub(crate) fn now(&self) -> Option<u64> {
        #[cfg(test)]
        if Bug::LeaderClockTrusted.is_injected() {
            return Some(host::unix_ms());
        }
        let voters = self.handle.raft().voter_ids();
        let readings = self.readings.lock().ignore_poison();
        let times = voters.map(|voter| {
            if voter == self.handle.node() {
                return Some(host::unix_ms());
            }
            readings.get(&voter)?.current_ms()
        });
        reached_by_majority(times.collect())
    }

    /// Returns cluster time, or else this node's time. Never use the result for a grant.
    pub(crate) fn estimate(&self) -> u64 {
        self.now().unwrap_or_else(host::unix_ms)
    }

    /// Returns cluster time. If it is unknown, first polls the voters until a majority has replied.
    /// The cluster must be at `FeatureLevel::TIME`.
    pub(super) async fn now_or_poll(&self, deadline: Instant) -> Option<u64> {
        if let Some(now) = self.now() {
            return Some(now);
        }
        let mut queries = self.poll(deadline);
        while self.now().is_none() && queries.next().await.is_some() {}
        self.now()
    }

    /// Keeps the readings current while a time-based sequence exists.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            let next = Instant::now() + POLL_INTERVAL;
            if self.handle.tables().with_table(Table::needs_clock) {
                self.poll(next).count().await;
            }
            sleep_until(next).await;
        }
    }

    /// Returns a query to each other voter, which stores the reply.
    fn poll(&self, deadline: Instant) -> FuturesUnordered<impl Future<Output = ()>> {
        let membership = self.handle.membership();
        let is_member = |id: &NodeId| membership.get_node(id).is_some();
        (self.readings.lock().ignore_poison()).retain(|id, _| is_member(id));
        let peers = membership
            .voter_ids()
            .filter(|id| *id != self.handle.node());
        let peers = peers.filter_map(|id| Some((id, membership.get_node(&id)?.clone())));
        let queries = peers.map(|(id, member)| async move {
            let reply = self.handle.call(id, &member, Call::Clock, deadline).await;
            if let Ok(Reply::Clock { unix_ms }) = reply {
                let received = Instant::now();
                (self.readings.lock().ignore_poison()).insert(id, Reading { unix_ms, received });
            }
        });
        queries.collect()
    }
}

/// Returns the latest time that more than half of the voters have reached.
fn reached_by_majority(mut times: Vec<Option<u64>>) -> Option<u64> {
    times.sort_unstable_by(|a, b| b.cmp(a));
    *times.get(times.len() / 2)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn old_reading_is_dropped() {
        let reading = Reading {
            unix_ms: 5,
            received: Instant::now(),
        };
        let millisecond = Duration::from_millis(1);

        tokio::time::advance(READING_AGE_MAX.saturating_sub(millisecond)).await;
        assert_eq!(reading.current_ms(), Some(10_004));
        tokio::time::advance(millisecond).await;
        assert_eq!(reading.current_ms(), None);
    }

    #[test]
    fn majority_overrules_wrong_and_unknown_clocks() {
        for (times, expected) in [
            (vec![Some(5)], Some(5)),
            (vec![Some(900), Some(5), Some(6)], Some(6)),
            (vec![Some(0), Some(5), Some(6)], Some(5)),
            (vec![Some(900), None, Some(6)], Some(6)),
            (vec![Some(900), None, None], None),
            (vec![Some(900), Some(5)], Some(5)),
            (vec![Some(900), Some(900), Some(5), Some(4)], Some(5)),
            (vec![Some(900), Some(900), Some(5), None, None], Some(5)),
            (vec![], None),
        ] {
            assert_eq!(reached_by_majority(times.clone()), expected, "{times:?}");
        }
    }
}
