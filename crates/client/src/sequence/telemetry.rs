//! The log messages and metrics of handles. Metrics go through the `metrics` facade, and need the
//! `metrics` feature.
//!
//! Ids are counted when they are leased, not when they are taken, because counting an id would cost
//! more than taking it.

use std::time::Duration;

use highwater_common::sequence::SequenceName;

use super::reserve::Shortfall;
use crate::types::error::ClientError;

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

    pub(super) fn set(name: &'static str, sequence: &SequenceName, value: f64) {
        metrics::gauge!(name, "sequence" => sequence.to_string()).set(value);
    }
}

#[cfg(not(feature = "metrics"))]
mod facade {
    use super::*;

    pub(super) fn record_lease(_sequence: &SequenceName, _count: u32, _elapsed: Duration) {}

    pub(super) fn count(_name: &'static str, _sequence: &SequenceName, _by: u64) {}

    pub(super) fn set(_name: &'static str, _sequence: &SequenceName, _value: f64) {}
}

/// Records a successful lease and its latency.
pub(super) fn record_lease(sequence: &SequenceName, count: u32, elapsed: Duration) {
    facade::record_lease(sequence, count, elapsed);
}

/// Records a lease that failed after all its retries.
pub(super) fn record_failure(sequence: &SequenceName, error: &ClientError) {
    tracing::debug!(target: crate::types::LOG_TARGET, %sequence, %error, "range lease failed");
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

/// Records how long the unused ids last at the recent rate.
pub(super) fn record_remaining_time(sequence: &SequenceName, time: Duration) {
    facade::set(
        "highwater_client_buffer_seconds",
        sequence,
        time.as_secs_f64(),
    );
}

/// Warns that refills fail, which the reserve hides from callers for about `time_left`.
pub(super) fn warn_of_outage(
    sequence: &SequenceName,
    time_left: Option<Duration>,
    error: &ClientError,
) {
    let time = time_left.map_or_else(
        || "an unknown time".to_owned(),
        |it| format!("about {} s", it.as_secs()),
    );
    tracing::warn!(
        target: crate::types::LOG_TARGET,
        "refills are failing, and the reserve of {sequence} covers {time}: {error}"
    );
}

pub(super) fn log_end_of_outage(sequence: &SequenceName) {
    tracing::info!(target: crate::types::LOG_TARGET, "the refill of {sequence} works again");
}

/// Warns that the reserve has only `target` ids. `error` is that of the read or the top-up.
pub(super) fn warn_of_shortfall(
    sequence: &SequenceName,
    cause: Shortfall,
    target: u64,
    error: Option<&ClientError>,
) {
    let error = error.map(ClientError::to_string).unwrap_or_default();
    let detail = match cause {
        Shortfall::Unread => format!(", because the sequence cannot be read: {error}"),
        Shortfall::TimeBased => ": a time-based sequence has no reserve, because its ids would \
                                 carry an old time; set a minimum range size to cover an outage"
            .to_owned(),
        Shortfall::FewIdsRemain => format!(
            " to {target} ids, which is 0.01% of those that remain; raise the sequence's \
             max_value if its key allows that"
        ),
        Shortfall::SmallLeases => format!(
            " to {target} ids for now, because leases are small; raise the sequence's max_lease, \
             the quota or the handle's maximum"
        ),
        Shortfall::Rejected => {
            format!(" to {target} ids for now, because the cluster rejected a lease: {error}")
        }
    };
    tracing::warn!(target: crate::types::LOG_TARGET, "the reserve of {sequence} is limited{detail}");
}
