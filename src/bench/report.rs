//! The report of a load run, which can be printed, saved as JSON and compared with an earlier one.

use std::collections::BTreeMap;

use highwater_common::sequence::SequenceName;
use serde::{Deserialize, Serialize};

use super::arrivals::{ArrivalKind, Rate};

/// The results of one run. The JSON form is a documented interface (see the load testing page).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct LoadReport {
    pub(crate) sequence: SequenceName,
    /// Values per lease.
    pub(crate) count: u32,
    pub(crate) clients: usize,
    /// Whether clients took ids from a local buffer instead of sending a lease for each request.
    pub(crate) buffered: bool,
    /// The target rate. `None` in a closed loop.
    pub(crate) rate: Option<Rate>,
    /// The arrival distribution. `None` in a closed loop.
    pub(crate) arrivals: Option<ArrivalKind>,
    pub(crate) warmup_seconds: f64,
    /// The time from the end of the warm-up to the last response.
    pub(crate) seconds: f64,
    pub(crate) grants: u64,
    pub(crate) ids: u64,
    pub(crate) grants_per_second: f64,
    pub(crate) ids_per_second: f64,
    pub(crate) latency_us: Latency,
    /// Requests that had to wait for a free client.
    pub(crate) late: u64,
    /// Late requests that were never sent.
    pub(crate) unsent: u64,
    /// Values left in client buffers at the end. `None` if the run was not buffered.
    pub(crate) unused: Option<u64>,
    /// Failed requests by error code.
    pub(crate) errors: BTreeMap<String, u64>,
    pub(crate) verdict: Verdict,
    /// Grants that contain a previously granted value, which violates uniqueness (I1).
    pub(crate) duplicates: u64,
    /// Grants that are not above every value received before their request was sent, which violates
    /// ordering (I2).
    pub(crate) order_violations: u64,
    /// Grants that the client rejected because they came from another cluster, or from one that has
    /// lost data.
    pub(crate) fenced: u64,
    /// A description of the first violation.
    pub(crate) violation: Option<String>,
    /// The comparison with an earlier run, if one was requested.
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    pub(crate) compared: Option<Comparison>,
}

/// Latency percentiles in microseconds, measured from each request's due time. They cover granted
/// requests, and unsent requests up to the end of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Latency {
    pub(crate) p50: u64,
    pub(crate) p90: u64,
    pub(crate) p99: u64,
    pub(crate) p99_9: u64,
    pub(crate) max: u64,
}

/// Whether every grant was correct.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    Holds,
    Violated,
}

/// A comparison of a run with a baseline run.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Comparison {
    /// The file that holds the baseline's report.
    pub(crate) file: String,
    /// The improvement of each metric: above 1 means higher throughput or lower latency. The
    /// maximum latency reflects a single request and is not compared.
    pub(crate) ratios: BTreeMap<&'static str, f64>,
    /// The load parameters that differ between the two runs.
    pub(crate) differs: Vec<&'static str>,
}

impl LoadReport {
    /// Compares this run with a baseline.
    pub(crate) fn compare_with(&self, baseline: &Self, file: String) -> Comparison {
        let rate = |name, of: fn(&Self) -> f64| (name, of(self), of(baseline));
        let latency = |name, of: fn(&Latency) -> u64| {
            let micros = |figures: &Self| of(&figures.latency_us) as f64;
            (name, micros(baseline), micros(self))
        };
        let figures = [
            rate("grants_per_second", |figures| figures.grants_per_second),
            rate("ids_per_second", |figures| figures.ids_per_second),
            latency("p50", |latency| latency.p50),
            latency("p90", |latency| latency.p90),
            latency("p99", |latency| latency.p99),
            latency("p99_9", |latency| latency.p99_9),
        ];
        let known =
            |(_, numerator, denominator): &(_, f64, f64)| *numerator > 0.0 && *denominator > 0.0;
        let ratios = figures.into_iter().filter(known);
        let differs = [
            ("count", self.count != baseline.count),
            ("clients", self.clients != baseline.clients),
            ("buffered", self.buffered != baseline.buffered),
            ("rate", self.rate != baseline.rate),
            ("arrivals", self.arrivals != baseline.arrivals),
        ];
        let differs = differs.into_iter().filter(|(_, differs)| *differs);
        Comparison {
            file,
            ratios: ratios
                .map(|(name, numerator, denominator)| (name, rounded(numerator / denominator)))
                .collect(),
            differs: differs.map(|(name, _)| name).collect(),
        }
    }
}

impl Comparison {
    /// Returns the lowest ratio.
    pub(crate) fn worst(&self) -> Option<f64> {
        self.ratios.values().copied().reduce(f64::min)
    }
}

/// Rounds to 3 decimal places, which is as precise as a run can be.
pub(super) fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures() -> LoadReport {
        LoadReport {
            sequence: "photos".parse().unwrap(),
            count: 10,
            clients: 8,
            buffered: false,
            rate: None,
            arrivals: None,
            warmup_seconds: 2.0,
            seconds: 10.0,
            grants: 1_000,
            ids: 10_000,
            grants_per_second: 100.0,
            ids_per_second: 1_000.0,
            latency_us: Latency {
                p50: 1_000,
                p90: 2_000,
                p99: 4_000,
                p99_9: 8_000,
                max: 9_000,
            },
            late: 0,
            unsent: 0,
            unused: None,
            errors: BTreeMap::from([("no_leader".to_owned(), 2)]),
            verdict: Verdict::Holds,
            duplicates: 0,
            order_violations: 0,
            fenced: 0,
            violation: None,
            compared: None,
        }
    }

    #[test]
    fn report_round_trips_through_json() {
        let mut written = figures();
        written.rate = Rate::new(500);
        written.arrivals = Some(ArrivalKind::Poisson);
        let json = serde_json::to_string(&written).unwrap();

        assert_eq!(serde_json::from_str::<LoadReport>(&json).unwrap(), written);

        // A report that contains a comparison can itself serve as a baseline.
        let compared = Some(written.compare_with(&figures(), "old.json".to_owned()));
        let json = serde_json::to_string(&LoadReport {
            compared,
            ..written.clone()
        });
        assert_eq!(
            serde_json::from_str::<LoadReport>(&json.unwrap()).unwrap(),
            written
        );
    }

    #[test]
    fn ratio_above_one_means_better_for_throughput_and_latency() {
        let mut now = figures();
        now.grants_per_second = 150.0;
        now.latency_us.p50 = 500;
        now.latency_us.p99 = 5_000;
        now.latency_us.p99_9 = 0;
        now.clients = 16;
        now.rate = Rate::new(200);

        let compared = now.compare_with(&figures(), "old.json".to_owned());

        let ratios: Vec<(&str, f64)> = compared.ratios.clone().into_iter().collect();
        assert_eq!(
            ratios,
            [
                ("grants_per_second", 1.5),
                ("ids_per_second", 1.0),
                ("p50", 2.0),
                ("p90", 1.0),
                ("p99", 0.8),
            ]
        );
        assert_eq!(compared.worst(), Some(0.8));
        assert_eq!(compared.differs, ["clients", "rate"]);
    }
}
