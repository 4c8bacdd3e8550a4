//! The node's metrics. Each component updates its own counters, and `/metrics` encodes them on
//! demand.
//!
//! Counters start at 0 with the process. Each label has a fixed set of values or a named limit on
//! their number (bounded resources, I9).

mod gauges;
mod history;
mod leases;
mod load;
mod process;
mod protocols;
mod raft;
mod rates;
mod timings;
mod windows;

use std::sync::Arc;
use std::time::SystemTime;

use prometheus_client::encoding::prometheus_text;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;

pub(crate) use self::gauges::{GaugeSet, Label};
pub(crate) use self::history::{ClusterLoad, LoadHistory};
pub(crate) use self::leases::LeaseMetrics;
pub(crate) use self::load::{LOAD_AGE_MAX, Load, LoadSampler};
pub(crate) use self::raft::RaftMetrics;
pub(crate) use self::rates::RequestRates;
pub(crate) use self::timings::Timings;
pub(crate) use self::windows::{Loss, WindowMetrics};
use super::warnings::Warnings;

/// An exposition format. Both have the same series.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TextFormat {
    /// The Prometheus text format, version 0.0.4.
    Prometheus,
    /// OpenMetrics 1.0.0.
    OpenMetrics,
}

/// All metrics of one node. Clones share the counters.
#[derive(Debug, Clone)]
pub(crate) struct Metrics {
    registry: Arc<Registry>,
    started: SystemTime,
    /// Grants and errors returned by this node.
    pub(crate) leases: LeaseMetrics,
    pub(crate) protocols: protocols::ProtocolMetrics,
    /// Commits, forwarded batches and leader changes.
    pub(crate) raft: RaftMetrics,
    /// Latency of durable disk writes.
    pub(crate) disk_syncs: Timings,
    /// Values reserved and lost in cache windows.
    pub(crate) windows: WindowMetrics,
    /// The current problems of this node's host.
    pub(crate) warnings: Warnings,
    certificates: Family<[(&'static str, &'static str); 1], Gauge>,
    authorities: Family<[(&'static str, &'static str); 1], Gauge>,
    last_backup: Gauge,
}

impl Metrics {
    /// Sets the expiry time of the certificate at `port`, in seconds since the Unix epoch.
    pub(crate) fn set_certificate_expiry(&self, port: &'static str, at: i64) {
        self.certificates.get_or_create(&[("port", port)]).set(at);
    }

    /// Sets or removes the expiry time of the CA that issued the certificate at `port`.
    pub(crate) fn set_ca_expiry(&self, port: &'static str, at: Option<i64>) {
        let labels = [("port", port)];
        if let Some(at) = at {
            self.authorities.get_or_create(&labels).set(at);
        } else {
            self.authorities.remove(&labels);
        }
    }

    /// Sets the time at which this node last finished sending a backup, in seconds since the Unix
    /// epoch.
    pub(crate) fn set_last_backup(&self, at: i64) {
        self.last_backup.set(at);
    }

    /// Encodes the registered metrics, `gauges` and the process metrics.
    #[expect(
        clippy::expect_used,
        reason = "encoding fails only if the writer fails, and writing to a String cannot fail"
    )]
    pub(crate) fn encode(&self, gauges: &GaugeSet, format: TextFormat) -> String {
        let process = process::registry(self.started);
        let mut registries = [&*self.registry, gauges.registry(), &process].into_iter();
        let mut text = String::new();
        let written = match format {
            TextFormat::Prometheus => {
                registries.try_for_each(|registry| prometheus_text::encode(&mut text, registry))
            }
            TextFormat::OpenMetrics => registries
                .try_for_each(|registry| encode_registry(&mut text, registry))
                .and_then(|()| encode_eof(&mut text)),
        };
        written.expect("writing to a String cannot fail");
        text
    }

    /// Encodes all metrics in the OpenMetrics format.
    #[cfg(test)]
    pub(crate) fn text(&self, gauges: &GaugeSet) -> String {
        self.encode(gauges, TextFormat::OpenMetrics)
    }
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::with_prefix(PREFIX);
        let version = [("version", env!("CARGO_PKG_VERSION"))];
        registry.register("build", "Build information", Info::new(version));
        let leases = LeaseMetrics::default();
        leases.register(&mut registry);
        let protocols = protocols::ProtocolMetrics::new(&mut registry);
        let raft = RaftMetrics::default();
        raft.register(&mut registry);
        let disk_syncs = Timings::default();
        registry.register(
            "disk_sync_duration_seconds",
            "Time to make a write durable on disk",
            disk_syncs.clone(),
        );
        let windows = WindowMetrics::default();
        windows.register(&mut registry);
        let warnings = Warnings::default();
        warnings.register(&mut registry);
        let certificates = Family::default();
        registry.register(
            "certificate_expiry_timestamp_seconds",
            "Expiry of the certificate that this node presents on a port, in Unix seconds",
            certificates.clone(),
        );
        let authorities = Family::default();
        registry.register(
            "certificate_authority_expiry_timestamp_seconds",
            "Expiry of the CA that issued the certificate on a port, in Unix seconds",
            authorities.clone(),
        );
        let last_backup = Gauge::default();
        registry.register(
            "last_backup_timestamp_seconds",
            "Time at which this node last finished sending a backup, in Unix seconds, or 0",
            last_backup.clone(),
        );
        Self {
            registry: Arc::new(registry),
            started: SystemTime::now(),
            leases,
            protocols,
            raft,
            disk_syncs,
            windows,
            warnings,
            certificates,
            authorities,
            last_backup,
        }
    }
}

/// The prefix of all metric names.
const PREFIX: &str = "highwater";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_encoded_as_openmetrics() {
        let metrics = Metrics::default();
        metrics.windows.reserved(1_000);
        metrics.windows.lost(Loss::Command, 900);
        metrics.windows.lost(Loss::Command, 90);

        let text = metrics.text(&GaugeSet::new());

        let version = env!("CARGO_PKG_VERSION");
        for line in [
            "# TYPE highwater_build info",
            &format!("highwater_build_info{{version=\"{version}\"}} 1"),
            "# TYPE highwater_window_values_reserved counter",
            "highwater_window_values_reserved_total 1000",
            "# TYPE highwater_window_values_lost counter",
            "highwater_window_values_lost_total{reason=\"command\"} 990",
            "highwater_window_values_lost_total{reason=\"leadership\"} 0",
        ] {
            assert!(text.lines().any(|other| other == line), "{line}\n{text}");
        }
        assert!(text.ends_with("# EOF\n"), "{text}");
    }

    #[test]
    fn every_histogram_has_an_infinite_bucket() {
        let text = Metrics::default().text(&GaugeSet::new());

        let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        let histograms = types.filter_map(|line| line.strip_suffix(" histogram"));
        let histograms: Vec<&str> = histograms.collect();
        assert!(!histograms.is_empty());
        for name in histograms {
            let bucket = format!("{name}_bucket{{le=\"+Inf\"}} 0\n");
            assert!(text.contains(&bucket), "{name}");
        }
    }

    #[test]
    fn every_loss_reason_is_exported_at_startup_and_documented() {
        let text = Metrics::default().text(&GaugeSet::new());
        let docs = include_str!("../../../../../docs/reference/metrics.md");

        for loss in Loss::ALL {
            let name = loss.name();
            let metric = "highwater_window_values_lost_total";
            assert!(
                text.contains(&format!("{metric}{{reason=\"{name}\"}} 0\n")),
                "{text}"
            );
            assert!(docs.contains(&format!("\n| `{name}` | ")), "{name}");
        }
    }
}
