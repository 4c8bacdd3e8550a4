//! The samples and the table of the `shards` part.

use serde::{Deserialize, Serialize};

use super::data::{Results, Sample};
use super::figures::{Spread, count, number};
use super::markdown::{captioned, cell, row};

/// The rows of a bulk insert.
pub(crate) const BULK_ROWS: u64 = 10_000;
/// The connections that insert single rows.
pub(crate) const CONNECTIONS: u64 = 8;

/// The transactions per second of one workload, with each source of ids.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Inserts {
    pub(crate) round: u32,
    pub(crate) workload: Workload,
    pub(crate) local: f64,
    pub(crate) highwater: f64,
}

/// A way of inserting rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Workload {
    /// On a connection that has inserted one row.
    Bulk,
    BulkOnNewConnection,
    SingleRows,
}

impl Workload {
    pub(crate) const ALL: [Self; 3] = [Self::Bulk, Self::BulkOnNewConnection, Self::SingleRows];

    fn title(self) -> String {
        match self {
            Self::Bulk => format!("Time for one `INSERT` of {} rows, ms", count(BULK_ROWS)),
            Self::BulkOnNewConnection => {
                "The same as a connection's first statement, ms".to_owned()
            }
            Self::SingleRows => format!("Single-row transactions/s, {CONNECTIONS} connections"),
        }
    }

    /// Converts transactions per second to the unit of the title.
    fn figure(self, rate: f64) -> f64 {
        match self {
            Self::Bulk | Self::BulkOnNewConnection => 1000.0 / rate,
            Self::SingleRows => rate,
        }
    }
}

fn samples(results: &Results, workload: Workload) -> impl Iterator<Item = &Inserts> {
    (results.samples.iter()).filter_map(move |sample| match sample {
        Sample::Inserts(sample) if sample.workload == workload => Some(sample),
        _ => None,
    })
}

/// Returns the figure with Highwater relative to that with a local sequence, by round.
fn ratio(results: &Results, workload: Workload) -> Option<Spread> {
    let of_round =
        |sample: &Inserts| workload.figure(sample.highwater) / workload.figure(sample.local);
    Spread::of(samples(results, workload).map(of_round))
}

pub(super) fn headline(results: &Results) -> Option<String> {
    let single = number(ratio(results, Workload::SingleRows)?.median);
    let bulk = number(ratio(results, Workload::Bulk)?.median);
    Some(format!(
        "{single} × the single-row throughput of a local sequence. A bulk insert takes {bulk} × as long."
    ))
}

pub(super) fn shards(results: &Results) -> String {
    let mut rows = vec![row([
        "Measurement",
        "Local sequence",
        "`highwater.next_id`",
        "Ratio",
    ])];
    for workload in Workload::ALL {
        let figures = |rate: fn(&Inserts) -> f64| {
            Spread::of(samples(results, workload).map(|sample| workload.figure(rate(sample))))
        };
        rows.push(vec![
            workload.title(),
            cell(figures(|sample| sample.local)),
            cell(figures(|sample| sample.highwater)),
            cell(ratio(results, workload)),
        ]);
    }
    let caption = "A PostgreSQL table has a primary key and one text column. Its ids come from a `bigserial`, or from\n\
        the [column default for shards](../guide/shards.md) over TLS. A connection's first statement also connects to a node.";
    captioned(caption, &rows)
}
