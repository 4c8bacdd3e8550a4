//! The samples and the table of the `shards` part.

use serde::{Deserialize, Serialize};

use super::data::{Results, Sample};
use super::figures::{Spread, count, number};
use super::markdown::{captioned, cell, row};

/// The rows of a bulk insert.
pub(crate) const BULK_ROWS: u64 = 10_000;
/// The connections that insert single rows.
pub(crate) const CONNECTIONS: u64 = 8;
/// The inserts per second of a quiet application.
pub(crate) const QUIET_RATE: u64 = 40;

/// The transactions per second of one workload, with each source of ids. If the workload
/// measures a time, they are the inverse of its median.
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
    QuietPool,
    ConnectionPerRequest,
    /// The alias keeps the data files of release 0.6.0 readable. Their samples are not reported.
    #[serde(alias = "bulk-on-new-connection")]
    Bulk,
    SingleRows,
}

impl Workload {
    pub(crate) const ALL: [Self; 4] = [
        Self::QuietPool,
        Self::ConnectionPerRequest,
        Self::Bulk,
        Self::SingleRows,
    ];

    fn title(self) -> String {
        match self {
            Self::QuietPool => format!("A quiet pool of {CONNECTIONS} connections, ms per insert"),
            Self::ConnectionPerRequest => "A connection per request, ms per insert".to_owned(),
            Self::Bulk => format!("A bulk insert of {} rows, ms", count(BULK_ROWS)),
            Self::SingleRows => format!("Single-row transactions/s, {CONNECTIONS} connections"),
        }
    }

    /// Converts transactions per second to the unit of the title.
    fn figure(self, rate: f64) -> f64 {
        match self {
            Self::QuietPool | Self::ConnectionPerRequest | Self::Bulk => 1000.0 / rate,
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
    let pool = number(ratio(results, Workload::QuietPool)?.median);
    let request = number(ratio(results, Workload::ConnectionPerRequest)?.median);
    let bulk = number(ratio(results, Workload::Bulk)?.median);
    Some(format!(
        "{pool} × the time with a local sequence in a quiet pool, {request} × on a new connection, {bulk} × in bulk"
    ))
}

pub(super) fn shards(results: &Results) -> String {
    // Results without this workload come from another method than the caption describes.
    if ratio(results, Workload::QuietPool).is_none() {
        return "The stored results are outdated. Run the `shards` part again.\n".to_owned();
    }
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
    let build = results.about.profile();
    let caption = format!(
        "Two PostgreSQL tables have a `bigserial` primary key and one text column. One is [converted](../guide/shards.md) with the default\n\
        reserve, and leases over TLS from the `{build}` build of the nodes. Only an insert that refills the buffer waits for a node.\n\n\
        pgbench inserts as an ordinary role, with durable commits. A round's time is the median of unprepared statements, which pick a table at\n\
        random. The first two rows run at {QUIET_RATE} inserts per second, and exclude the time to connect. The last row saturates one table at a\n\
        time with prepared statements."
    );
    captioned(&caption, &rows)
}
