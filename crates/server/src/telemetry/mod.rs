//! Metrics, standard error, the audit and grant logs, cluster events, request traces, warnings
//! about the host and the throttling of log lines.

pub mod audit;
pub(crate) mod events;
pub(crate) mod log_throttle;
pub(crate) mod metrics;
pub(crate) mod output_queue;
pub(crate) mod stall;
pub mod stderr;
pub(crate) mod trace;
pub(crate) mod warnings;
