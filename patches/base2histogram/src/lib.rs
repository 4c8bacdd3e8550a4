//! A replacement for the `base2histogram` crate that records nothing.
//!
//! openraft fills histograms even without its `runtime-stats` feature, which is the only way to
//! read them. The first histogram of the real crate builds the lookup tables for all 16 bucket
//! widths, and they take about 20 MiB. This crate has only the items that openraft needs to compile
//! without that feature. Remove it once either crate avoids that cost.

use std::fmt;
use std::marker::PhantomData;

/// A histogram that is always empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// Creates a histogram.
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Discards a sample.
    pub fn record(&mut self, _value: u64) {}

    /// Discards several samples.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Returns the statistics of no samples.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// The number of samples and their percentiles, which are all 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not recorded")
    }
}

/// A chart that is always empty.
#[derive(Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Creates a chart.
    pub fn new() -> Self {
        Self
    }

    /// Discards a series.
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}
