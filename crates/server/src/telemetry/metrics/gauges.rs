//! Gauges that are read from the node's state at scrape time.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::PREFIX;

/// A label's name and value.
pub(crate) type Label = (&'static str, String);

type Gauges = Family<Vec<Label>, Gauge<f64, AtomicU64>>;

/// The gauges of one scrape. An unknown value is exported as NaN, so that the metric name is always
/// present.
#[derive(Debug)]
pub(crate) struct GaugeSet(Registry);

impl GaugeSet {
    /// Creates an empty set.
    pub(crate) fn new() -> Self {
        Self(Registry::with_prefix(PREFIX))
    }

    /// Adds a gauge without labels.
    pub(crate) fn add(&mut self, name: &str, help: &str, value: Option<impl Into<f64>>) {
        let value = value.map_or(f64::NAN, Into::into);
        self.add_labeled(name, help, [(Vec::new(), value)]);
    }

    /// Adds a gauge with one value per label set.
    pub(crate) fn add_labeled(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Vec<Label>, f64)>,
    ) {
        let gauges = Gauges::default();
        for (labels, value) in values {
            gauges.get_or_create(&labels).set(value);
        }
        self.0.register(name, help, gauges);
    }

    pub(super) fn registry(&self) -> &Registry {
        &self.0
    }
}
