//! Metrics, standard error, the audit and grant logs, cluster events, request traces and warnings
//! about the host.

pub mod audit;
pub(crate) mod events;
pub(crate) mod metrics;
pub(crate) mod output_queue;
pub(crate) mod stall;
pub mod stderr;
pub(crate) mod trace;
pub(crate) mod warnings;
