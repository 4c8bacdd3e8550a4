//! Metrics for the client requests that this node serves.

use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use super::Timings;

/// The error codes that alerts watch. They are exported from startup, because `rate()` cannot see
/// the first value of a series that appears later.
const WATCHED_CODES: [&str; 6] = [
    "no_leader",
    "overloaded",
    "disk_full",
    "disk_stuck",
    "timed_out",
    "leader_lost",
];

/// Counters of grants, replays and errors, and the lease latency histogram.
#[derive(Debug, Clone, Default)]
pub(crate) struct LeaseMetrics {
    grants: Counter,
    ids: Counter,
    replays: Counter,
    refusals: Family<[(&'static str, &'static str); 1], Counter>,
    refused: Counter,
    failed_leases: Counter,
    requests: Timings,
}

/// The counts since the node started.
#[derive(Debug, Clone, Copy)]
pub(super) struct Totals {
    pub(super) grants: u64,
    pub(super) ids: u64,
    pub(super) refusals: u64,
    pub(super) lease_errors: u64,
}

impl LeaseMetrics {
    /// Records a request that was granted `grants` ranges with `ids` values in total, `took` after
    /// it was read.
    pub(crate) fn granted(&self, grants: u64, ids: u64, took: Duration) {
        self.grants.inc_by(grants);
        self.ids.inc_by(ids);
        self.requests.record(took);
    }

    /// Records a response that replayed an earlier grant.
    pub(crate) fn replayed(&self) {
        self.replays.inc();
    }

    /// Records an error response to a request of any kind.
    pub(crate) fn refused(&self, code: &'static str) {
        self.refusals.get_or_create(&[("code", code)]).inc();
        self.refused.inc();
    }

    /// Records that an error response was to a lease.
    pub(crate) fn failed_lease(&self) {
        self.failed_leases.inc();
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        for code in WATCHED_CODES {
            self.refusals.get_or_create(&[("code", code)]).inc_by(0);
        }
        registry.register(
            "grants",
            "Ranges granted to clients by this node",
            self.grants.clone(),
        );
        registry.register(
            "ids",
            "Ids in the ranges granted by this node",
            self.ids.clone(),
        );
        registry.register(
            "replays",
            "Retries that received the response stored for their idempotency key",
            self.replays.clone(),
        );
        registry.register(
            "refusals",
            "Requests rejected by this node, by error code",
            self.refusals.clone(),
        );
        registry.register(
            "lease_duration_seconds",
            "Time from receiving a lease request to granting it on this node",
            self.requests.clone(),
        );
    }

    pub(super) fn totals(&self) -> Totals {
        Totals {
            grants: self.grants.get(),
            ids: self.ids.get(),
            refusals: self.refused.get(),
            lease_errors: self.failed_leases.get(),
        }
    }

    pub(super) fn requests(&self) -> &Timings {
        &self.requests
    }
}
