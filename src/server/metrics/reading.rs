//! What is read off the node when somebody asks, and not counted.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::PREFIX;

/// A label and what it says.
pub(crate) type Label = (&'static str, String);

type Gauges = Family<Vec<Label>, Gauge<f64, AtomicU64>>;

/// Gauges as they are at one moment. One that nothing is known of is no number, so that its name is there all the same.
#[derive(Debug)]
pub(crate) struct GaugeSet(Registry);

impl GaugeSet {
    /// Nothing is read yet.
    pub(crate) fn new() -> Self {
        Self(Registry::with_prefix(PREFIX))
    }

    /// One more gauge.
    pub(crate) fn add(&mut self, name: &str, help: &str, value: Option<impl Into<f64>>) {
        let value = value.map_or(f64::NAN, Into::into);
        self.add_labeled(name, help, [(Vec::new(), value)]);
    }

    /// One more, with a value for each of these labels.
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
