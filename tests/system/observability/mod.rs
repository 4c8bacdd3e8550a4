//! Prometheus and the status page.

mod monitoring;
mod status_page;
