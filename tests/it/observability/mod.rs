//! Metrics, alerts, traces and the status page.

mod alerts;
mod metrics;
mod traces;
