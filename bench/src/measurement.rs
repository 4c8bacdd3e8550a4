//! Computes a sample from the measurement window of a load.

use std::ops::Range;
use std::time::Duration;

use crate::checker::Received;
use crate::load::Observations;
use crate::report::data::{Load, Work};
use crate::usage::UsageDelta;

/// Request latencies in nanoseconds.
#[derive(Debug, Default)]
pub(crate) struct Latencies(Vec<u64>);

impl Latencies {
    pub(crate) fn add(&mut self, time: Duration) {
        self.0
            .push(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
    }

    pub(crate) fn per_second(&self, time: Duration) -> f64 {
        rounded(usize_to_f64(self.0.len()) / time.as_secs_f64())
    }

    /// Returns the latency at the given percentile, in µs.
    pub(crate) fn percentile_us(&self, percent: usize) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        let rank = (sorted.len() * percent).div_ceil(100).saturating_sub(1);
        let nanoseconds = sorted.get(rank).copied().unwrap_or_default();
        rounded(Duration::from_nanos(nanoseconds).as_secs_f64() * 1e6)
    }
}

/// The measured time slices of a load, on the workers' clock, and the resources used during them.
#[derive(Debug, Default)]
pub(crate) struct Window {
    /// The slices in ascending order. The servers were paused between them.
    turns: Vec<Range<u64>>,
    used: UsageDelta,
    /// The memory of all servers at the end, in bytes.
    pub(crate) memory: u64,
}

impl Window {
    pub(crate) fn add(&mut self, turn: Range<u64>, used: UsageDelta) {
        self.turns.push(turn);
        self.used.add(used);
    }

    /// Returns the latency of a request, excluding the time the servers were paused. Returns `None`
    /// if the response arrived outside the slices.
    fn latency(&self, grant: &Received) -> Option<Duration> {
        let sent = grant.sent_ns;
        let received = grant.received_ns;
        self.turns.iter().find(|turn| turn.contains(&received))?;
        let pauses = self.turns.iter().zip(self.turns.iter().skip(1));
        let paused =
            pauses.map(|(last, next)| next.start.min(received).saturating_sub(last.end.max(sent)));
        Some(Duration::from_nanos(received - sent - paused.sum::<u64>()))
    }

    /// Builds the sample. The caller must have checked the grants.
    pub(crate) fn sample(&self, round: u32, work: Work, seen: Observations) -> Load {
        let mut latencies = Latencies::default();
        for latency in seen.received.iter().filter_map(|grant| self.latency(grant)) {
            latencies.add(latency);
        }
        let grants = latencies.0.len();
        let lengths = self.turns.iter().map(|turn| turn.end - turn.start);
        let seconds = Duration::from_nanos(lengths.sum()).as_secs_f64();
        let per_grant = |used: u64| rounded(u64_to_f64(used) / usize_to_f64(grants).max(1.0));
        let processors = usize_to_f64(std::thread::available_parallelism().map_or(1, usize::from));
        let used = &self.used;
        Load {
            round,
            work,
            grants: u64::try_from(grants).unwrap_or(u64::MAX),
            grants_per_second: rounded(usize_to_f64(grants) / seconds),
            p50_us: latencies.percentile_us(50),
            p99_us: latencies.percentile_us(99),
            server_cpu_us: per_grant(used.servers_us),
            client_cpu_us: per_grant(used.own_us),
            syncs: used.disk.map(|disk| per_grant(disk.flushes)),
            written_bytes: used.disk.map(|disk| per_grant(disk.written_bytes)),
            memory_mib: mebibytes(self.memory),
            others_busy: rounded(u64_to_f64(used.others_us) / 1e6 / seconds / processors),
            faults: seen.faults,
        }
    }
}

pub(crate) fn mebibytes(bytes: u64) -> f64 {
    rounded(u64_to_f64(bytes) / f64::from(1 << 20))
}

/// Rounds to 4 decimal places, which is finer than the variation between runs.
pub(crate) fn rounded(figure: f64) -> f64 {
    (figure * 1e4).round() / 1e4
}

#[expect(clippy::cast_precision_loss, reason = "no count in a run reaches 2^53")]
pub(crate) fn u64_to_f64(count: u64) -> f64 {
    count as f64
}

fn usize_to_f64(count: usize) -> f64 {
    u64_to_f64(u64::try_from(count).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::data::Subject;

    #[test]
    fn time_and_grants_between_slices_are_excluded() {
        const MS: u64 = 1_000_000;
        let mut window = Window::default();
        for turn in [100 * MS..200 * MS, 300 * MS..400 * MS] {
            window.add(
                turn,
                UsageDelta {
                    servers_us: 30,
                    ..UsageDelta::default()
                },
            );
        }
        let times = [(80, 90), (110, 112), (199, 201), (198, 303), (399, 400)];
        let received = times.map(|(sent, received)| Received {
            sequence: 0,
            first: sent,
            last: sent,
            sent_ns: sent * MS,
            received_ns: received * MS,
        });
        let seen = Observations {
            received: received.into(),
            ..Observations::default()
        };

        let load = window.sample(1, Work::plain(Subject::Highwater, 1), seen);

        assert_eq!((load.grants_per_second, load.server_cpu_us), (10.0, 30.0));
        assert_eq!((load.p50_us, load.p99_us), (2_000.0, 5_000.0));
    }
}
