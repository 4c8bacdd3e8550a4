//! Metrics, the audit and grant logs, cluster events, request traces and warnings about the host.

pub mod audit;
pub(crate) mod events;
pub(crate) mod metrics;
pub(crate) mod stall;
pub(crate) mod trace;
pub(crate) mod warnings;
