//! Client-side metrics, reported through the `metrics` facade. Without the `metrics` feature,
//! nothing is recorded.
//!
//! Ids are counted when they are leased, not when they are taken, because counting an id would cost
//! more than taking it.

use std::time::Duration;

use highwater_common::sequence::SequenceName;

use crate::ClientError;

#[cfg(feature = "metrics")]
mod facade {
    use super::*;

    pub(super) fn record_lease(sequence: &SequenceName, count: u32, elapsed: Duration) {
        let sequence = || sequence.to_string();
        metrics::counter!("highwater_client_values_leased_total", "sequence" => sequence())
            .increment(count.into());
        metrics::histogram!("highwater_client_lease_seconds", "sequence" => sequence())
            .record(elapsed);
    }

    pub(super) fn count(name: &'static str, sequence: &SequenceName, by: u64) {
        metrics::counter!(name, "sequence" => sequence.to_string()).increment(by);
    }
}

#[cfg(not(feature = "metrics"))]
mod facade {
    use super::*;

    pub(super) fn record_lease(_sequence: &SequenceName, _count: u32, _elapsed: Duration) {}

    pub(super) fn count(_name: &'static str, _sequence: &SequenceName, _by: u64) {}
}

/// Records a successful lease and its latency.
pub(super) fn record_lease(sequence: &SequenceName, count: u32, elapsed: Duration) {
    facade::record_lease(sequence, count, elapsed);
}

/// Records a lease that failed after all its retries.
pub(super) fn record_failure(sequence: &SequenceName, error: &ClientError) {
    tracing::debug!(target: crate::LOG_TARGET, %sequence, %error, "range lease failed");
    facade::count("highwater_client_leases_failed_total", sequence, 1);
}

/// Records that a caller had to wait for ids.
pub(super) fn record_wait(sequence: &SequenceName) {
    facade::count("highwater_client_waits_total", sequence, 1);
}

/// Records ids that expired, or that a handle discarded or still held when it was closed.
pub(super) fn record_unused(sequence: &SequenceName, count: u64) {
    facade::count("highwater_client_values_unused_total", sequence, count);
}
