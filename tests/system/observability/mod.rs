//! Prometheus and the status page.

mod exhaustion;
mod monitoring;
mod status_page;
mod token_expiry;
