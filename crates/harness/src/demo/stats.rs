//! Live statistics for the demo screen, computed from history lines as they are recorded: grant
//! rate, latency, each worker's last grant, and violations found by the online checker.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use hdrhistogram::Histogram;
use highwater_common::sequence::SequenceName;
use highwater_history::{LeaseOutcome, Line};

use super::online_checker::OnlineChecker;
use super::run::SEQUENCE_START;
use super::view::{LastGrant, Latency, StatsView, WorkerView};

/// Width of one time slice. About as long as an election, so that an election is visible in the
/// chart.
const SLICE: Duration = Duration::from_millis(250);
/// Number of slices kept, enough for the widest chart.
const SLICES_MAX: usize = 240;
/// The rate covers the last second.
const RATE_SLICES: usize = 4;
/// Latency percentiles cover the last 5 seconds.
const LATENCY_SLICES: usize = 20;
/// Upper limit of the histograms. Every request completes or times out sooner.
const LATENCY_MAX: Duration = Duration::from_secs(60);

/// The live statistics of a run.
#[derive(Debug)]
pub(super) struct Stats {
    /// Index of the last slice in `slices`.
    latest: u64,
    slices: VecDeque<Slice>,
    workers: Vec<WorkerStats>,
    checkers: BTreeMap<SequenceName, OnlineChecker>,
    empty: Histogram<u32>,
}

#[derive(Debug)]
struct Slice {
    grants: u64,
    /// In microseconds.
    latencies: Histogram<u32>,
}

#[derive(Debug)]
struct WorkerStats {
    name: String,
    sequence: SequenceName,
    last: Option<LastGrant>,
    received_ns: u64,
}

impl Stats {
    /// Creates empty statistics for the given workers, each paired with its sequence.
    pub(super) fn new(workers: impl IntoIterator<Item = (String, SequenceName)>) -> Self {
        #[expect(clippy::expect_used, reason = "the bounds are valid constants")]
        let empty = Histogram::new_with_bounds(1, micros(LATENCY_MAX), 2)
            .expect("the histogram bounds are valid");
        let worker_stats = |(name, sequence)| WorkerStats {
            name,
            sequence,
            last: None,
            received_ns: 0,
        };
        Self {
            latest: 0,
            slices: VecDeque::new(),
            workers: workers.into_iter().map(worker_stats).collect(),
            checkers: BTreeMap::new(),
            empty,
        }
    }

    /// Updates the statistics with one history line.
    pub(super) fn observe(&mut self, line: &Line) {
        let checker = self.checkers.entry(line.sequence.clone()).or_default();
        let is_new = checker.observe(line);
        let Some(LeaseOutcome::Granted { first, last, .. }) = line.lease() else {
            return;
        };
        let mut workers = self.workers.iter_mut();
        if let Some(worker) = workers.find(|worker| worker.name == line.worker) {
            worker.received_ns = line.received_ns;
            worker.last = Some(LastGrant {
                first,
                last,
                node: line.node,
                age: Duration::ZERO,
            });
        }
        self.advance(line.received_ns);
        let latency = Duration::from_nanos(line.received_ns.saturating_sub(line.sent_ns));
        let back = self.latest - slice_of(line.received_ns).min(self.latest);
        let at = usize::try_from(back).unwrap_or(usize::MAX);
        if let Some(slice) = self.slices.iter_mut().rev().nth(at) {
            slice.grants += u64::from(is_new);
            slice.latencies.saturating_record(micros(latency));
        }
    }

    /// Returns the number of gaps so far in a counter.
    pub(super) fn gaps(&self, counter: &str) -> u64 {
        let mut checkers = self.checkers.iter();
        let found = checkers.find(|(name, _)| name.as_str() == counter);
        found.map_or(0, |(_, checker)| checker.gaps(SEQUENCE_START))
    }

    /// Returns a snapshot of the statistics at `now_ns` on the history clock.
    pub(super) fn view(&mut self, now_ns: u64) -> StatsView {
        self.advance(now_ns);
        // Skip the latest slice, which is incomplete.
        let complete = || self.slices.iter().rev().skip(1);
        let grants = complete().take(RATE_SLICES).map(|slice| slice.grants);
        let mut latencies = self.empty.clone();
        for slice in self.slices.iter().rev().take(LATENCY_SLICES) {
            // Cannot fail: all histograms have the same bounds.
            latencies.add(&slice.latencies).ok();
        }
        let at = |quantile| Duration::from_micros(latencies.value_at_quantile(quantile));
        let latency = (!latencies.is_empty()).then(|| Latency {
            p50: at(0.5),
            p99: at(0.99),
        });
        let mut trace: Vec<u64> = complete()
            .map(|slice| slice.grants * RATE_SLICES as u64)
            .collect();
        trace.reverse();
        StatsView {
            grants: self.checkers.values().map(|checker| checker.grants).sum(),
            rate: grants.sum(),
            latency,
            trace,
            workers: self
                .workers
                .iter()
                .map(|worker| worker.view(now_ns))
                .collect(),
            duplicates: self
                .checkers
                .values()
                .map(|checker| checker.duplicates)
                .sum(),
            order_violations: self
                .checkers
                .values()
                .map(|checker| checker.order_violations)
                .sum(),
        }
    }

    /// Appends empty slices up to `now_ns` and drops the oldest ones.
    fn advance(&mut self, now_ns: u64) {
        let now = slice_of(now_ns);
        let passed = if self.slices.is_empty() {
            1
        } else {
            now.saturating_sub(self.latest)
        };
        let kept = usize::try_from(passed)
            .unwrap_or(usize::MAX)
            .min(SLICES_MAX);
        for _ in 0..kept {
            if self.slices.len() == SLICES_MAX {
                self.slices.pop_front();
            }
            self.slices.push_back(Slice {
                grants: 0,
                latencies: self.empty.clone(),
            });
        }
        self.latest = self.latest.max(now);
    }
}

impl WorkerStats {
    fn view(&self, now_ns: u64) -> WorkerView {
        let age = Duration::from_nanos(now_ns.saturating_sub(self.received_ns));
        WorkerView {
            name: self.name.clone(),
            sequence: self.sequence.to_string(),
            last: self.last.map(|last| LastGrant { age, ..last }),
        }
    }
}

fn slice_of(at_ns: u64) -> u64 {
    at_ns / u64::try_from(SLICE.as_nanos()).unwrap_or(u64::MAX)
}

/// Converts to microseconds, rounding up to 1, the lowest value that the histograms distinguish.
fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros())
        .unwrap_or(u64::MAX)
        .max(1)
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::RangeCount;
    use highwater_history::Operation;

    use super::*;

    const MS: u64 = 1_000_000;

    fn stats() -> Stats {
        let sequence: SequenceName = "s".parse().unwrap();
        Stats::new(["w1", "w2"].map(|name| (name.to_owned(), sequence.clone())))
    }

    /// Builds a line that grants one value.
    fn granted(worker: &str, value: u64, (sent_ms, received_ms): (u64, u64)) -> Line {
        Line {
            worker: worker.to_owned(),
            node: Some(2),
            sequence: "s".parse().unwrap(),
            sent_ns: sent_ms * MS,
            received_ns: received_ms * MS,
            operation: Operation::Lease {
                count: RangeCount::ONE,
                key: None,
                outcome: LeaseOutcome::Granted {
                    first: value,
                    last: value,
                    increment: 1,
                },
            },
        }
    }

    #[test]
    fn rate_covers_last_second_and_decays_when_idle() {
        let mut stats = stats();
        for value in 0..20 {
            let at = 1_000 + value * 50;
            stats.observe(&granted("w1", value, (at, at + 1)));
        }

        assert_eq!(stats.view(2_100 * MS).rate, 20);
        assert_eq!(stats.view(2_600 * MS).rate, 10);
        assert_eq!(stats.view(3_600 * MS).rate, 0);
        let trace = stats.view(3_600 * MS).trace;
        assert_eq!(trace, [20, 20, 20, 20, 0, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn latency_covers_only_recent_grants() {
        let mut stats = stats();
        assert_eq!(stats.view(900 * MS).latency, None);
        for value in 0..98 {
            stats.observe(&granted("w1", value, (1_000, 1_010)));
        }
        stats.observe(&granted("w1", 98, (1_000, 1_400)));
        stats.observe(&granted("w1", 99, (1_000, 1_400)));

        let latency = stats.view(1_500 * MS).latency.unwrap();
        let near = |actual: Duration, ms: u64| {
            let expected = Duration::from_millis(ms);
            expected.mul_f64(0.98) <= actual && actual <= expected.mul_f64(1.02)
        };
        assert!(near(latency.p50, 10), "{latency:?}");
        assert!(near(latency.p99, 400), "{latency:?}");
        assert_eq!(stats.view(7_000 * MS).latency, None);
    }

    #[test]
    fn tracks_last_grant_and_node_per_worker() {
        let mut stats = stats();
        stats.observe(&granted("w1", 1, (1_000, 1_001)));
        stats.observe(&granted("w1", 2, (1_002, 1_003)));
        // Workers that were not passed to `new` are not listed.
        stats.observe(&granted("last-1", 3, (1_004, 1_005)));

        let workers = stats.view(1_503 * MS).workers;

        let names: Vec<&str> = workers.iter().map(|worker| worker.name.as_str()).collect();
        assert_eq!(names, ["w1", "w2"]);
        let last = LastGrant {
            first: 2,
            last: 2,
            node: Some(2),
            age: Duration::from_millis(500),
        };
        assert_eq!((workers[0].last, workers[1].last), (Some(last), None));
    }

    #[test]
    fn trace_length_is_bounded() {
        let mut stats = stats();
        stats.observe(&granted("w1", 1, (0, 1)));
        let hour = 3_600_000;
        stats.observe(&granted("w1", 2, (hour, hour)));

        let view = stats.view((hour + 300) * MS);

        assert_eq!(view.trace.len(), SLICES_MAX - 1);
        assert_eq!(view.trace.iter().sum::<u64>(), 4);
    }

    #[test]
    fn view_includes_violation_counts() {
        let mut stats = stats();
        stats.observe(&granted("w1", 5, (0, 1)));
        stats.observe(&granted("w2", 5, (0, 1)));
        stats.observe(&granted("w2", 4, (2, 3)));

        let view = stats.view(4 * MS);

        assert_eq!(
            (view.grants, view.duplicates, view.order_violations),
            (3, 1, 1)
        );
    }
}
