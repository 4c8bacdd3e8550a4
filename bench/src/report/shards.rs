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
/// The measured inserts after a pause, for each table and round.
pub(crate) const PAUSES: usize = 30;
/// The duration of a measurement of single rows, as a multiple of `--secs`.
pub(crate) const LOAD_FACTOR: u32 = 2;

/// The transactions per second of one workload, with each source of ids. If the workload
/// measures a time, they are the inverse of its median.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Inserts {
    pub(crate) round: u32,
    pub(crate) workload: Workload,
    pub(crate) local: f64,
    pub(crate) native: f64,
    pub(crate) buffered: f64,
}

/// A way of inserting rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Workload {
    QuietPool,
    ConnectionPerRequest,
    PoolAfterPause,
    ConnectionAfterPause,
    Bulk,
    SingleRows,
}

impl Workload {
    pub(crate) const ALL: [Self; 6] = [
        Self::QuietPool,
        Self::ConnectionPerRequest,
        Self::PoolAfterPause,
        Self::ConnectionAfterPause,
        Self::Bulk,
        Self::SingleRows,
    ];

    fn title(self) -> String {
        match self {
            Self::QuietPool => format!("A pool of {CONNECTIONS} connections, ms per insert"),
            Self::ConnectionPerRequest => "A connection per request, ms per insert".to_owned(),
            Self::PoolAfterPause => "A pooled connection after a pause, ms per insert".to_owned(),
            Self::ConnectionAfterPause => {
                "A new connection after a pause, ms per insert".to_owned()
            }
            Self::Bulk => format!("A bulk insert of {} rows, ms", count(BULK_ROWS)),
            Self::SingleRows => format!("Single-row transactions/s, {CONNECTIONS} connections"),
        }
    }

    /// Converts transactions per second to the unit of the title.
    fn figure(self, rate: f64) -> f64 {
        match self {
            Self::SingleRows => rate,
            _ => 1000.0 / rate,
        }
    }
}

fn samples(results: &Results, workload: Workload) -> impl Iterator<Item = &Inserts> {
    (results.samples.iter()).filter_map(move |sample| match sample {
        Sample::Inserts(sample) if sample.workload == workload => Some(sample),
        _ => None,
    })
}

/// Summarizes the figures with a local sequence, a native range and a buffer.
fn figures(results: &Results, workload: Workload) -> [Option<Spread>; 3] {
    let spread = |rate: fn(&Inserts) -> f64| {
        Spread::of(samples(results, workload).map(|sample| workload.figure(rate(sample))))
    };
    [
        spread(|sample| sample.local),
        spread(|sample| sample.native),
        spread(|sample| sample.buffered),
    ]
}

pub(super) fn headline(results: &Results) -> Option<String> {
    let [local, native, buffered] = figures(results, Workload::QuietPool);
    let native = ratio(native, local)?;
    let pool = ratio(buffered, local)?;
    let [local, _, buffered] = figures(results, Workload::ConnectionAfterPause);
    let pause = ratio(buffered, local)?;
    Some(format!(
        "{native} × with `--native`. {pool} × with `--reserve`, or {pause} × on a new connection after a pause"
    ))
}

pub(super) fn shards(results: &Results) -> String {
    let mut rows = vec![row([
        "Measurement",
        "Local sequence",
        "Native key",
        "Native key's ratio",
        "Buffer",
        "Buffer's ratio",
    ])];
    for workload in Workload::ALL {
        let [local, native, buffered] = figures(results, workload);
        if let Some((native_ratio, buffered_ratio)) =
            ratio(native, local).zip(ratio(buffered, local))
        {
            rows.push(vec![
                workload.title(),
                cell(local),
                cell(native),
                native_ratio,
                cell(buffered),
                buffered_ratio,
            ]);
        }
    }
    let seconds = results.about.seconds(LOAD_FACTOR);
    let others = results.about.headline_secs;
    let caption = format!(
        "Three PostgreSQL tables have a `bigserial` primary key and one text column. One is [converted](../guide/shards.md) with `--native`.\n\
        Another has a buffer with the default reserve, which leases over TLS. Only an insert that refills the buffer waits for a node.\n\
        The first insert after a pause of 15 s also measures the buffer's demand, so a rarely used table pays that cost for each insert.\n\n\
        The first two rows run at {QUIET_RATE} inserts per second, and they and the bulk insert run for {others} s. The rows after a pause time {PAUSES} inserts.\n\
        The last row saturates each table for {seconds} s. All rows exclude the time to connect."
    );
    captioned(&caption, &rows)
}
