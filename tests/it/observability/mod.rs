//! Metrics, alerts, traces and the status page.

mod alerts;
mod host_warnings;
mod metrics;
mod rates;
mod traces;
