//! Metrics, the audit and grant logs, cluster events and request traces.

pub mod audit;
pub(crate) mod events;
pub(crate) mod metrics;
pub(crate) mod trace;
