//! What a run came to, as it is shown, kept and compared.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::arrivals::{ArrivalKind, Rate};
use crate::sequence::SequenceName;

/// The figures of one run. Its JSON form is an interface: docs/load.md.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct LoadReport {
    pub(crate) sequence: SequenceName,
    /// Values a lease.
    pub(crate) count: u32,
    pub(crate) clients: usize,
    /// Whether they had values in memory, where the others leased each time.
    pub(crate) buffered: bool,
    /// None in closed loop.
    pub(crate) rate: Option<Rate>,
    /// None in closed loop.
    pub(crate) arrivals: Option<ArrivalKind>,
    pub(crate) warmup_seconds: f64,
    /// From the end of the warm-up to the last answer.
    pub(crate) seconds: f64,
    pub(crate) grants: u64,
    pub(crate) ids: u64,
    pub(crate) grants_per_second: f64,
    pub(crate) ids_per_second: f64,
    pub(crate) latency_us: Latency,
    /// Requests that waited for a client.
    pub(crate) late: u64,
    /// Of those, the ones that were never sent.
    pub(crate) unsent: u64,
    /// Values that were left in memory at the end; none where nothing was buffered.
    pub(crate) unused: Option<u64>,
    /// How many requests failed, by code.
    pub(crate) errors: BTreeMap<String, u64>,
    pub(crate) verdict: Verdict,
    /// Grants with a value that was granted before (I1).
    pub(crate) duplicates: u64,
    /// Grants that are not above what was answered before they were asked for (I2).
    pub(crate) order_violations: u64,
    /// Grants that the client refused: of another cluster, or of one that has forgotten.
    pub(crate) fenced: u64,
    /// The first that is wrong, in words.
    pub(crate) violation: Option<String>,
    /// Beside an earlier run.
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    pub(crate) compared: Option<Comparison>,
}

/// Of granted requests, from when each should have been sent, in microseconds; of unsent ones, up to the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Latency {
    pub(crate) p50: u64,
    pub(crate) p90: u64,
    pub(crate) p99: u64,
    pub(crate) p99_9: u64,
    pub(crate) max: u64,
}

/// Whether all grants were right.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    /// They were.
    Holds,
    /// One was not.
    Violated,
}

/// A run beside an earlier one.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Comparison {
    /// Where the earlier one's figures are.
    pub(crate) file: String,
    /// For each figure how much better it is: above 1 is more a second, or sooner answered. The longest latency is that of
    /// one request, and is not compared.
    pub(crate) ratios: BTreeMap<&'static str, f64>,
    /// What is not alike about the load.
    pub(crate) differs: Vec<&'static str>,
}

impl LoadReport {
    /// This run beside an earlier one.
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
            |(_, numerator, denominator): &(_, f64, f64)| 0.0 < *numerator && 0.0 < *denominator;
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
    /// The lowest ratio.
    pub(crate) fn worst(&self) -> Option<f64> {
        self.ratios.values().copied().reduce(f64::min)
    }
}

/// Three places say what a run can tell.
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

        // A run that was compared may be compared with.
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
