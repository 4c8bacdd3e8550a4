//! The samples and the table of the `fairness` part.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::data::{Results, Sample, WORKERS};
use super::figures::{Spread, count, number, ratio};
use super::markdown::{captioned, cell, row};

/// The duration of a measurement, as a multiple of `--secs`.
pub(crate) const LOAD_FACTOR: u32 = 2;

/// The latency of the light client during one background load.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Fairness {
    pub(crate) round: u32,
    pub(crate) background: Background,
    pub(crate) p99_us: f64,
    pub(crate) max_us: f64,
    /// The median latency of `/metrics`.
    pub(crate) metrics_us: f64,
    /// The throughput of the background load.
    pub(crate) ids_per_second: f64,
    pub(crate) elections: u64,
    /// The number of rejected or lost requests, by error message.
    pub(crate) light_faults: BTreeMap<String, u64>,
    pub(crate) background_faults: BTreeMap<String, u64>,
}

/// A load that competes with the light client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Background {
    Ordinary,
    TinyId,
    Series,
    Pipeline,
    MultiLease,
}

impl Background {
    pub(crate) const ALL: [Self; 5] = [
        Self::Ordinary,
        Self::TinyId,
        Self::Series,
        Self::Pipeline,
        Self::MultiLease,
    ];

    /// Returns the ids per request. A heavy request is at the node's limit. A pipeline has no limit,
    /// and is 8 times as deep as the leases that a connection may have in flight.
    pub(crate) const fn ids(self) -> u32 {
        match self {
            Self::Ordinary => 1,
            Self::TinyId => 100_000,
            Self::Series => 1_000_000,
            Self::Pipeline => 2048,
            Self::MultiLease => 256,
        }
    }

    pub(crate) const fn workers(self) -> usize {
        match self {
            Self::Ordinary => WORKERS,
            // These workers have as many ids in flight as the TinyId workers.
            Self::Series => 20,
            Self::TinyId | Self::Pipeline | Self::MultiLease => 200,
        }
    }

    const fn title(self) -> &'static str {
        match self {
            Self::Ordinary => "Ordinary HTTP leases",
            Self::TinyId => "TinyId batches",
            Self::Series => "PostgreSQL `generate_series`",
            Self::Pipeline => "Redis pipelines of different keys",
            Self::MultiLease => "HTTP multi-leases",
        }
    }
}

fn samples(results: &Results, background: Background) -> impl Iterator<Item = &Fairness> {
    results
        .samples
        .iter()
        .filter_map(move |sample| match sample {
            Sample::Fairness(sample) if sample.background == background => Some(sample),
            _ => None,
        })
}

pub(super) fn fairness(results: &Results) -> String {
    let mut rows = vec![row([
        "Background load",
        "c",
        "Ids per request",
        "Ids/s",
        "Light p99, ms",
        "Relative to ordinary",
        "Light maximum, ms",
        "`/metrics`, ms",
        "Elections",
        "Light errors",
        "Background errors",
    ])];
    let p99_ms = |sample: &Fairness| sample.p99_us / 1000.0;
    let ordinary = Spread::of(samples(results, Background::Ordinary).map(p99_ms));
    for background in Background::ALL {
        let all = || samples(results, background);
        let spread = |figure: fn(&Fairness) -> f64| Spread::of(all().map(figure));
        let total = |figure: fn(&Fairness) -> u64| count(all().map(figure).sum());
        if let Some(rate) = spread(|sample| sample.ids_per_second) {
            // The page gives each figure once.
            let rate = match background {
                Background::Ordinary => "See [Throughput](#throughput)".to_owned(),
                _ => number(rate.median),
            };
            rows.push(vec![
                background.title().to_owned(),
                background.workers().to_string(),
                count(background.ids().into()),
                rate,
                cell(spread(p99_ms)),
                ratio(spread(p99_ms), ordinary).unwrap_or_default(),
                cell(spread(|sample| sample.max_us / 1000.0)),
                cell(spread(|sample| sample.metrics_us / 1000.0)),
                total(|sample| sample.elections),
                total(|sample| sample.light_faults.values().sum()),
                total(|sample| sample.background_faults.values().sum()),
            ]);
        }
    }
    let seconds = results.about.seconds(LOAD_FACTOR);
    let caption = format!(
        "One light HTTP client leases single ids for {seconds} s while a background load runs at the same node. Elections\n\
        and errors are totals of all rounds."
    );
    captioned(&caption, &rows)
}
