//! The node's load over the last few seconds, as shown in the cluster status.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::leases::Totals;
use super::timings::Counts;
use super::{Metrics, RequestRates};

/// How often the counters are sampled.
const INTERVAL: Duration = Duration::from_secs(1);
/// The age at which a measurement of the load expires, whether it is a sample or a peer's reply. Rates
/// cover the time between the first and the last sample.
/// Test: `load_from_before_a_freeze_is_not_reported`.
pub(crate) const LOAD_AGE_MAX: Duration = Duration::from_secs(6);

/// A summary of a node's recent load. It is sent to peers, so changing a field's order or type
/// requires a new protocol version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Load {
    /// Seconds since the node started.
    pub(crate) uptime_seconds: u64,
    /// Ranges granted per second.
    pub(crate) grants_per_second: u64,
    /// Values granted per second.
    pub(crate) ids_per_second: u64,
    /// Error responses per second.
    pub(crate) refusals_per_second: u64,
    /// Median lease latency in microseconds.
    pub(crate) p50_us: Option<u64>,
    /// 99th percentile of lease latency in microseconds.
    pub(crate) p99_us: Option<u64>,
    /// Median fsync latency in microseconds.
    pub(crate) sync_us: Option<u64>,
}

/// A sampler that derives recent rates from the node's counters. Clones share the samples.
#[derive(Debug, Clone)]
pub(crate) struct LoadSampler {
    metrics: Metrics,
    started: Instant,
    samples: Arc<Mutex<VecDeque<Sample>>>,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    at: Instant,
    totals: Totals,
    requests: Counts,
    syncs: Counts,
}

impl LoadSampler {
    /// Creates a sampler and starts counting uptime.
    pub(crate) fn new(metrics: Metrics) -> Self {
        Self {
            metrics,
            started: Instant::now(),
            samples: Arc::default(),
        }
    }

    /// Samples the counters until the node stops.
    pub(crate) async fn run(self) {
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let sample = self.sample();
            self.recent_samples().push_back(sample);
        }
    }

    /// Returns the recent load, with rounded rates. During the first second, only the uptime is set.
    pub(crate) fn load(&self) -> Load {
        let idle = Load {
            uptime_seconds: self.started.elapsed().as_secs(),
            ..Load::default()
        };
        let rates = self.rates();
        let samples = self.recent_samples();
        let (Some(first), Some(last)) = (samples.front(), samples.back()) else {
            return idle;
        };
        let requests = last.requests.since(&first.requests);
        Load {
            grants_per_second: rates.grants.rounded(),
            ids_per_second: rates.ids.rounded(),
            refusals_per_second: rates.refusals.rounded(),
            p50_us: requests.quantile(500),
            p99_us: requests.quantile(990),
            sync_us: last.syncs.since(&first.syncs).quantile(500),
            ..idle
        }
    }

    /// Returns the recent rates. They are 0 during the first second.
    pub(crate) fn rates(&self) -> RequestRates {
        let samples = self.recent_samples();
        let (Some(first), Some(last)) = (samples.front(), samples.back()) else {
            return RequestRates::default();
        };
        RequestRates::between(first.totals, last.totals, last.at - first.at)
    }

    /// Returns the samples that have not expired. A reader checks their age too, because it can run
    /// before the next sample when a frozen node continues.
    fn recent_samples(&self) -> MutexGuard<'_, VecDeque<Sample>> {
        let mut samples = self.samples.lock().ignore_poison();
        samples.retain(|sample| sample.at.elapsed() < LOAD_AGE_MAX);
        samples
    }

    fn sample(&self) -> Sample {
        Sample {
            at: Instant::now(),
            totals: self.metrics.leases.totals(),
            requests: self.metrics.leases.requests().counts(),
            syncs: self.metrics.disk_syncs.counts(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;
    use crate::tasks::poll_until_blocked;

    #[tokio::test(start_paused = true)]
    async fn load_covers_only_the_last_few_seconds() {
        let metrics = Metrics::default();
        let sampler = LoadSampler::new(metrics.clone());
        let mut sampling = pin!(sampler.clone().run());
        poll_until_blocked(sampling.as_mut()).await;
        assert_eq!(sampler.load(), Load::default());
        metrics
            .leases
            .granted(1_000, 5_000, Duration::from_micros(150));
        metrics.leases.refused("exhausted");

        tokio::time::advance(INTERVAL).await;
        poll_until_blocked(sampling.as_mut()).await;

        let load = sampler.load();
        assert_eq!((load.uptime_seconds, load.grants_per_second), (1, 1_000));
        assert_eq!((load.ids_per_second, load.refusals_per_second), (5_000, 1));
        assert_eq!(sampler.rates().lease_errors.rounded(), 0);
        assert_eq!((load.p50_us, load.sync_us), (Some(200), None));

        for _ in 0..LOAD_AGE_MAX.as_secs() {
            tokio::time::advance(INTERVAL).await;
            poll_until_blocked(sampling.as_mut()).await;
        }
        assert_eq!(
            (sampler.load().grants_per_second, sampler.load().p99_us),
            (0, None)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn load_from_before_a_freeze_is_not_reported() {
        let metrics = Metrics::default();
        let sampler = LoadSampler::new(metrics.clone());
        let mut sampling = pin!(sampler.clone().run());
        for _ in 0..3 {
            poll_until_blocked(sampling.as_mut()).await;
            metrics.leases.granted(500, 500, Duration::from_millis(1));
            tokio::time::advance(INTERVAL).await;
        }
        assert_eq!(sampler.load().grants_per_second, 500);

        tokio::time::advance(Duration::from_secs(30)).await;

        for _ in 0..3 {
            assert_eq!(sampler.rates(), RequestRates::default());
            assert_eq!(sampler.load().p99_us, None);
            poll_until_blocked(sampling.as_mut()).await;
            tokio::time::advance(INTERVAL).await;
        }
    }
}
