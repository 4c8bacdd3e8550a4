//! The cluster's load over the last 10 minutes, which fills the status page's charts when it opens.
//!
//! Every node polls all members once per second. The samples come from those replies, so the history
//! needs no task of its own.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use tokio::time::Instant;

use super::{Load, RequestRates};

/// The minimum time between samples.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long a sample is kept. With [`INTERVAL`], this limits the history to 300 samples.
const RETENTION: Duration = Duration::from_secs(600);

/// The load of several members: the sum of each rate and the maximum of each latency.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ClusterLoad {
    pub(crate) rates: RequestRates,
    pub(crate) p50_us: Option<u64>,
    pub(crate) p99_us: Option<u64>,
    pub(crate) sync_us: Option<u64>,
}

/// Recent samples of the cluster's load, oldest first.
#[derive(Debug, Default)]
pub(crate) struct LoadHistory {
    samples: Mutex<VecDeque<(Instant, ClusterLoad)>>,
}

impl LoadHistory {
    /// Combines the members' loads into one sample. Does nothing if the previous one is too recent.
    pub(crate) fn record(&self, members: impl Iterator<Item = (Load, RequestRates)>) {
        let now = Instant::now();
        let mut samples = self.samples.lock().ignore_poison();
        if samples.back().is_some_and(|(at, _)| now - *at < INTERVAL) {
            return;
        }
        samples.retain(|(at, _)| now - *at < RETENTION);
        samples.push_back((now, members.fold(ClusterLoad::default(), combine)));
    }

    /// Returns the samples with their ages, oldest first.
    pub(crate) fn samples(&self) -> Vec<(Duration, ClusterLoad)> {
        let samples = self.samples.lock().ignore_poison();
        let aged = samples.iter().map(|(at, load)| (at.elapsed(), *load));
        aged.collect()
    }
}

fn combine(total: ClusterLoad, (member, rates): (Load, RequestRates)) -> ClusterLoad {
    ClusterLoad {
        rates: total.rates.plus(rates),
        p50_us: total.p50_us.max(member.p50_us),
        p99_us: total.p99_us.max(member.p99_us),
        sync_us: total.sync_us.max(member.sync_us),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn history_keeps_ten_minutes_of_combined_load() {
        let history = LoadHistory::default();
        let load = |grants_per_second, p99_us| Load {
            grants_per_second,
            p99_us,
            ..Load::default()
        };

        for _ in 0..1_000 {
            let members = [load(1, Some(9)), load(2, Some(5)), load(4, None)];
            history.record(
                members
                    .into_iter()
                    .map(|it| (it, RequestRates::estimate(it))),
            );
            tokio::time::advance(Duration::from_secs(1)).await;
        }

        let samples = history.samples();
        assert_eq!(samples.len(), 300);
        let (age, oldest) = samples[0];
        assert_eq!(age, RETENTION);
        assert_eq!((oldest.rates.grants.rounded(), oldest.p99_us), (7, Some(9)));
        assert_eq!(samples[299].0, INTERVAL);
    }
}
