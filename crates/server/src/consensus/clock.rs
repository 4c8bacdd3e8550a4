//! Cluster time: the latest time that the wall clocks of a majority of the voters have reached.
//!
//! A minority of wrong clocks can therefore neither move a time-based sequence into the future nor
//! hold it back. While such a sequence exists, every node polls the voters, so a new leader already
//! knows the time. Each node also logs a warning if cluster time jumps.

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
use crate::telemetry::log_throttle::LogThrottle;
use crate::types::NodeId;

/// The interval between polls, and the timeout of each.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a voter's reading counts. It outlasts an election. An older one is dropped.
/// Test: `old_reading_is_dropped`.
const READING_AGE_MAX: Duration = Duration::from_secs(10);
/// How closely the clocks of a majority must agree for the other voters' replies not to matter.
/// Test: `clocks_that_disagree_wait_for_the_other_voters`.
const AGREEMENT_MS: u64 = 100;
/// The smallest jump of cluster time, or lead of a sequence over it, that is logged. Slow replies, a
/// burst of leases and a routine NTP step together stay below it.
pub(crate) const CLOCK_WARNING_MS: u64 = 5_000;

/// The component that tracks cluster time.
#[derive(Debug)]
pub(crate) struct ClusterClock {
    handle: Arc<RaftHandle>,
    readings: Mutex<BTreeMap<NodeId, Reading>>,
}

/// What a node knows about the wall clock of a voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum VoterTime {
    /// No recent query has finished.
    Pending,
    Unreachable,
    UnixMs(u64),
}

/// The result of a query, and the instant at which it arrived.
#[derive(Debug, Clone, Copy)]
struct Reading {
    unix_ms: Option<u64>,
    received: Instant,
}

impl Reading {
    fn current(self) -> VoterTime {
        let age = self.received.elapsed();
        let age_ms = age.as_millis().try_into().unwrap_or(u64::MAX);
        match self.unix_ms {
            _ if age >= READING_AGE_MAX => VoterTime::Pending,
            None => VoterTime::Unreachable,
            Some(unix_ms) => VoterTime::UnixMs(unix_ms.saturating_add(age_ms)),
        }
    }
}

/// A value of cluster time, and the instants between which it was read. The process may have been
/// paused between them.
#[derive(Debug, Clone, Copy)]
struct Sample {
    before: Instant,
    unix_ms: u64,
    after: Instant,
}

/// A detector of changes in cluster time that the monotonic clock does not explain.
#[derive(Debug, Default)]
struct JumpDetector {
    last: Option<Sample>,
    throttle: LogThrottle,
}

impl JumpDetector {
    /// Records a sample. Returns the direction and size of a jump, if one should be logged.
    fn observe(&mut self, sample: Sample) -> Option<(&'static str, Duration)> {
        let last = self.last.replace(sample)?;
        let then = Duration::from_millis(last.unix_ms);
        let now = Duration::from_millis(sample.unix_ms);
        let earliest = then + sample.before.duration_since(last.after);
        let latest = then + sample.after.duration_since(last.before);
        let (direction, size) = match now.checked_sub(latest) {
            Some(size) => ("forward", size),
            None => ("backward", earliest.saturating_sub(now)),
        };
        let is_jump = Duration::from_millis(CLOCK_WARNING_MS) <= size;
        (is_jump && self.throttle.is_due(direction, sample.after)).then_some((direction, size))
    }
}

impl ClusterClock {
    pub(super) fn new(handle: Arc<RaftHandle>) -> Self {
        let readings = Mutex::default();
        Self { handle, readings }
    }

    /// Returns cluster time in Unix milliseconds, or `None` if the readings do not determine it.
    pub(crate) fn now(&self) -> Option<u64> {
        #[cfg(test)]
        if Bug::LeaderClockTrusted.is_injected() {
            return Some(host::unix_ms());
        }
        let voters = self.handle.raft().voter_ids();
        let readings = self.readings.lock().ignore_poison();
        let times = voters.map(|voter| {
            if voter == self.handle.node() {
                return VoterTime::UnixMs(host::unix_ms());
            }
            (readings.get(&voter)).map_or(VoterTime::Pending, |reading| reading.current())
        });
        cluster_time(&times.collect::<Vec<_>>())
    }

    /// Returns cluster time, or else this node's time. Never use the result for a grant.
    pub(crate) fn estimate(&self) -> u64 {
        self.now().unwrap_or_else(host::unix_ms)
    }

    /// Returns cluster time. If it is unknown, first polls the voters until it is known.
    /// The cluster must be at `FeatureLevel::TIME`.
    pub(super) async fn now_or_poll(&self, deadline: Instant) -> Option<u64> {
        if let Some(now) = self.now() {
            return Some(now);
        }
        let mut queries = self.poll(deadline);
        while self.now().is_none() && queries.next().await.is_some() {}
        self.now()
    }

    /// Keeps the readings current and warns of jumps while a time-based sequence exists.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut jumps = JumpDetector::default();
        loop {
            let next = Instant::now() + POLL_INTERVAL;
            if self.handle.tables().with_table(Table::needs_clock) {
                self.poll(next).count().await;
                if let Some((direction, size)) = self.sample().and_then(|it| jumps.observe(it)) {
                    tracing::warn!(
                        direction,
                        seconds = size.as_secs(),
                        "cluster time jumped; compare the clock of every node with a trusted one"
                    );
                }
            } else {
                jumps.last = None;
            }
            sleep_until(next).await;
        }
    }

    fn sample(&self) -> Option<Sample> {
        Some(Sample {
            before: Instant::now(),
            unix_ms: self.now()?,
            after: Instant::now(),
        })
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
            let received = Instant::now();
            let unix_ms = match reply {
                // A reply that arrived while this process was paused would set the time back.
                Ok(Reply::Clock { unix_ms }) if received <= deadline => Some(unix_ms),
                _ => None,
            };
            let mut readings = self.readings.lock().ignore_poison();
            let known = readings.get(&id).map(|reading| reading.current());
            if unix_ms.is_some() || !matches!(known, Some(VoterTime::UnixMs(_))) {
                readings.insert(id, Reading { unix_ms, received });
            }
        });
        queries.collect()
    }
}

/// Returns the latest time that more than half of the voters have reached.
///
/// The first majority to reply may include a slow clock. Its time could repeat ids after the loss of
/// all disks, so clocks that disagree wait for the other queries to finish.
fn cluster_time(voters: &[VoterTime]) -> Option<u64> {
    let times = voters.iter().filter_map(|time| match time {
        VoterTime::UnixMs(unix_ms) => Some(*unix_ms),
        VoterTime::Pending | VoterTime::Unreachable => None,
    });
    let mut times: Vec<u64> = times.collect();
    times.sort_unstable_by(|a, b| b.cmp(a));
    let reached = *times.get(voters.len() / 2)?;
    let agree = times.first()? - reached <= AGREEMENT_MS;
    (agree || !voters.contains(&VoterTime::Pending)).then_some(reached)
}

#[cfg(test)]
mod tests {
    use super::VoterTime::{Pending, UnixMs, Unreachable};
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn old_reading_is_dropped() {
        let reading = Reading {
            unix_ms: Some(5),
            received: Instant::now(),
        };
        let millisecond = Duration::from_millis(1);

        tokio::time::advance(READING_AGE_MAX.saturating_sub(millisecond)).await;
        assert_eq!(reading.current(), UnixMs(10_004));
        tokio::time::advance(millisecond).await;
        assert_eq!(reading.current(), Pending);
    }

    #[test]
    fn only_large_jumps_are_reported_and_once_per_minute_and_direction() {
        let mut jumps = JumpDetector::default();
        let start = Instant::now();
        // All times are in seconds.
        for (event, before, time, after, expected) in [
            ("start", 0, 1_000, 0, None),
            ("small step forward", 1, 1_005, 1, None),
            ("small step backward", 2, 1_002, 2, None),
            ("pause between samples", 100, 1_100, 100, None),
            ("pause before the read", 101, 1_200, 200, None),
            ("pause after the read", 201, 1_201, 300, None),
            ("resumption", 301, 1_301, 301, None),
            ("jump", 302, 1_307, 302, Some(("forward", 5))),
            ("correction", 303, 1_303, 303, Some(("backward", 5))),
            ("repeated jump", 304, 2_304, 304, None),
            ("steady offset", 400, 2_400, 400, None),
            ("later jump", 401, 2_501, 401, Some(("forward", 100))),
        ] {
            let jump = jumps.observe(Sample {
                before: start + Duration::from_secs(before),
                unix_ms: time * 1_000,
                after: start + Duration::from_secs(after),
            });
            let jump = jump.map(|(direction, size)| (direction, size.as_secs()));
            assert_eq!(jump, expected, "{event}");
        }
    }

    #[test]
    fn majority_overrules_wrong_and_unreachable_clocks() {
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
            let voters = times.iter().map(|time| time.map_or(Unreachable, UnixMs));
            assert_eq!(cluster_time(&Vec::from_iter(voters)), expected, "{times:?}");
        }
    }

    #[test]
    fn clocks_that_disagree_wait_for_the_other_voters() {
        for (voters, expected) in [
            ([UnixMs(800), UnixMs(900), Pending], Some(800)),
            ([UnixMs(799), UnixMs(900), Pending], None),
            ([UnixMs(799), UnixMs(900), UnixMs(901)], Some(900)),
            ([UnixMs(799), UnixMs(900), Unreachable], Some(799)),
        ] {
            assert_eq!(cluster_time(&voters), expected, "{voters:?}");
        }
    }
}
