//! Metrics, alerts, traces and the status page.

mod alerts;
mod metrics;
mod monitoring;
mod status_page;
mod traces;
