//! The samples and the table of the `shards` part.

use serde::{Deserialize, Serialize};

use super::data::{Results, Sample};
use super::figures::{Spread, count, ratio};
use super::markdown::{captioned, cell, row};

/// The rows of a bulk insert.
pub(crate) const BULK_ROWS: u64 = 10_000;
/// The connections that insert single rows.
pub(crate) const CONNECTIONS: u64 = 8;
/// The inserts per second of a quiet application.
pub(crate) const QUIET_RATE: u64 = 40;
/// The duration of a measurement of single rows, as a multiple of `--secs`.
pub(crate) const LOAD_FACTOR: u32 = 2;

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

/// Summarizes the figures with a local sequence and with Highwater.
fn figures(results: &Results, workload: Workload) -> [Option<Spread>; 2] {
    let spread = |rate: fn(&Inserts) -> f64| {
        Spread::of(samples(results, workload).map(|sample| workload.figure(rate(sample))))
    };
    [
        spread(|sample| sample.local),
        spread(|sample| sample.highwater),
    ]
}

pub(super) fn headline(results: &Results) -> Option<String> {
    let relative = |workload| {
        let [local, highwater] = figures(results, workload);
        ratio(highwater, local)
    };
    let pool = relative(Workload::QuietPool)?;
    let request = relative(Workload::ConnectionPerRequest)?;
    let bulk = relative(Workload::Bulk)?;
    Some(format!(
        "{pool} × the time with a local sequence in a quiet pool, {request} × on a new connection, {bulk} × in bulk"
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
        let [local, highwater] = figures(results, workload);
        if let Some(ratio) = ratio(highwater, local) {
            rows.push(vec![workload.title(), cell(local), cell(highwater), ratio]);
        }
    }
    let seconds = results.about.seconds(LOAD_FACTOR);
    let others = results.about.headline_secs;
    let caption = format!(
        "Two PostgreSQL tables have a `bigserial` primary key and one text column. One is [converted](../guide/shards.md) with the default\n\
        reserve, and leases over TLS. Only an insert that refills the buffer waits for a node.\n\n\
        The first two rows run at {QUIET_RATE} inserts per second, and exclude the time to connect. The last row saturates each table\n\
        for {seconds} s. The other rows run for {others} s."
    );
    captioned(&caption, &rows)
}
