//! A lock-free latency histogram.
//!
//! The histogram of prometheus-client takes a lock for each observation and does not expose its
//! counts, which the status page needs for recent quantiles.

use std::array;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

/// Upper bounds of all buckets except the last, in microseconds. They range from a lease served
/// from memory to the longest deadline.
const UPPER_BOUNDS: [u64; 18] = [
    50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 500_000,
    1_000_000, 2_000_000, 5_000_000, 10_000_000, 60_000_000,
];
const BUCKETS: usize = UPPER_BOUNDS.len() + 1;

/// A latency histogram. It is lock-free because every lease updates it, and it exposes its counts
/// so that quantiles can be computed over an interval. Clones share the buckets.
#[derive(Debug, Clone, Default)]
pub(crate) struct Timings(Arc<Buckets>);

#[derive(Debug)]
struct Buckets {
    buckets: [AtomicU64; BUCKETS],
    micros: AtomicU64,
}

impl Default for Buckets {
    fn default() -> Self {
        Self {
            buckets: array::from_fn(|_| AtomicU64::default()),
            micros: AtomicU64::default(),
        }
    }
}

impl Timings {
    /// Records one duration.
    pub(crate) fn record(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let index = UPPER_BOUNDS.partition_point(|end| *end < micros);
        if let Some(bucket) = self.0.buckets.get(index) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
        self.0.micros.fetch_add(micros, Ordering::Relaxed);
    }

    /// Returns the current count of each bucket.
    pub(super) fn counts(&self) -> Counts {
        let buckets = &self.0.buckets;
        Counts(
            buckets
                .each_ref()
                .map(|count| count.load(Ordering::Relaxed)),
        )
    }
}

/// A copy of a histogram's bucket counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Counts([u64; BUCKETS]);

impl Counts {
    pub(super) fn sum(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Returns the counts added since `before`.
    pub(super) fn since(&self, before: &Self) -> Self {
        let mut before = before.0.iter();
        Self(
            self.0
                .map(|count| count.saturating_sub(*before.next().unwrap_or(&0))),
        )
    }

    /// Returns the `per_mille` quantile in microseconds, interpolating linearly within its bucket.
    /// Returns `None` if there are no samples.
    pub(super) fn quantile(&self, per_mille: u64) -> Option<u64> {
        let wanted = (self.sum() * per_mille).div_ceil(1_000);
        let mut below = 0;
        let mut start = 0;
        // The last bucket has no upper bound, so report its lower bound.
        for (count, end) in self
            .0
            .iter()
            .zip(UPPER_BOUNDS.iter().chain(UPPER_BOUNDS.last()))
        {
            if *count > 0 && wanted <= below + count {
                return Some(start + (end - start) * (wanted - below) / count);
            }
            below += count;
            start = *end;
        }
        None
    }
}

impl EncodeMetric for Timings {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), fmt::Error> {
        let counts = self.counts();
        let bounds = UPPER_BOUNDS.iter().map(|end| seconds(*end));
        let bounds = bounds.chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds.zip(counts.0).collect();
        let sum = seconds(self.0.micros.load(Ordering::Relaxed));
        encoder.encode_histogram::<NoLabelSet>(sum, counts.sum(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

fn seconds(micros: u64) -> f64 {
    Duration::from_micros(micros).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_interpolated_within_buckets() {
        let timings = Timings::default();
        assert_eq!(timings.counts().quantile(500), None);
        for _ in 0..99 {
            timings.record(Duration::from_micros(150));
        }
        let before = timings.counts();
        timings.record(Duration::from_millis(15));

        let counts = timings.counts();

        assert_eq!(counts.sum(), 100);
        assert_eq!(counts.quantile(500), Some(150));
        assert_eq!(counts.quantile(990), Some(200));
        assert_eq!(counts.quantile(1_000), Some(20_000));
        assert_eq!(counts.since(&before).quantile(500), Some(20_000));
    }

    #[test]
    fn duration_above_all_bounds_goes_to_the_last_bucket() {
        let timings = Timings::default();
        timings.record(Duration::from_secs(90));
        timings.record(Duration::from_micros(50));

        let counts = timings.counts();

        assert_eq!((counts.0[0], counts.0[BUCKETS - 1]), (1, 1));
        assert_eq!(counts.quantile(1_000), Some(60_000_000));
    }
}
