//! Raft metrics.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use super::Timings;
use crate::types::NodeId;

/// Metrics for commits, forwarded batches, leader changes and replica divergence.
#[derive(Debug, Clone)]
pub(crate) struct RaftMetrics {
    commits: Timings,
    entry_requests: Histogram,
    pipelined: Counter,
    forwards: Counter,
    leaderships: Counter,
    failover: Gauge<f64, AtomicU64>,
    differences: Counter,
    round_trips: Family<[(&'static str, u64); 1], Gauge<f64, AtomicU64>>,
}

impl RaftMetrics {
    /// Records that `members` other members have a different state from this node after the same
    /// log.
    pub(crate) fn differing(&self, members: u64) {
        self.differences.inc_by(members);
    }

    /// Records that this node, as leader, committed and applied an entry with `requests` requests.
    pub(crate) fn committed(&self, requests: usize, took: Duration) {
        let requests = u32::try_from(requests).unwrap_or(u32::MAX);
        self.entry_requests.observe(requests.into());
        self.commits.record(took);
    }

    /// Records an entry that was proposed while another was in flight.
    pub(crate) fn pipelined(&self) {
        self.pipelined.inc();
    }

    #[cfg(test)]
    pub(crate) fn count_pipelined(&self) -> u64 {
        self.pipelined.get()
    }

    /// Replaces the round-trip times to the other members.
    pub(crate) fn set_round_trips(&self, round_trips: &[(NodeId, Duration)]) {
        self.round_trips.clear();
        for (peer, time) in round_trips {
            self.round_trips
                .get_or_create(&[("peer", peer.get())])
                .set(time.as_secs_f64());
        }
    }

    /// Records a batch forwarded to the leader.
    pub(crate) fn forwarded(&self) {
        self.forwards.inc();
    }

    /// Records a new leader or term. `after` is the time since the previous leader was last heard
    /// from, if this node noticed a period without a leader.
    pub(crate) fn elected(&self, after: Option<Duration>) {
        self.leaderships.inc();
        if let Some(after) = after {
            self.failover.set(after.as_secs_f64());
        }
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "commit_duration_seconds",
            "Time from proposing a log entry on this node to receiving its outcome",
            self.commits.clone(),
        );
        registry.register(
            "entry_requests",
            "Requests per log entry proposed by this node",
            self.entry_requests.clone(),
        );
        registry.register(
            "entries_pipelined",
            "Log entries that this node proposed while another was in flight",
            self.pipelined.clone(),
        );
        registry.register(
            "batches_forwarded",
            "Request batches forwarded by this node to the leader",
            self.forwards.clone(),
        );
        registry.register(
            "peer_round_trip_seconds",
            "Round-trip time to another member, as the lowest of the last 3 status queries",
            self.round_trips.clone(),
        );
        registry.register(
            "leaderships",
            "Leader changes observed by this node",
            self.leaderships.clone(),
        );
        registry.register(
            "last_failover_duration_seconds",
            "Time this node had no known leader before the last leader change, or 0 before the \
             first",
            self.failover.clone(),
        );
        registry.register(
            "state_differences",
            "Checks in which another member's state differed from this node's at the same log \
             index",
            self.differences.clone(),
        );
    }
}

impl Default for RaftMetrics {
    fn default() -> Self {
        Self {
            commits: Timings::default(),
            // Buckets 1, 4, 16, ..., 4,096: the batches of three nodes can hold a few thousand
            // requests.
            entry_requests: Histogram::new(exponential_buckets(1.0, 4.0, 7)),
            pipelined: Counter::default(),
            forwards: Counter::default(),
            leaderships: Counter::default(),
            failover: Gauge::default(),
            differences: Counter::default(),
            round_trips: Family::default(),
        }
    }
}
