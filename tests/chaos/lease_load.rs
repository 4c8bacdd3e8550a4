//! A load of clients that each lease single values from one node in a loop. Any response other than
//! a grant fails the test.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use highwater_history::{RangeSet, ResponseLog};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::raw_client::{LeaseRequest, Outcome, RawClient};
use crate::support::wait::wait_until;

/// The result of one lease.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimedGrant {
    /// The granted value.
    pub(crate) value: u64,
    /// The time at which the response arrived.
    pub(crate) received_at: Instant,
    /// The request's latency.
    pub(crate) latency: Duration,
}

/// Returns the granted values.
pub(crate) fn values(grants: &[TimedGrant]) -> Vec<u64> {
    grants.iter().map(|grant| grant.value).collect()
}

/// Asserts uniqueness (I1) and ordering (I2): each value exceeds all values received before it was
/// requested.
pub(crate) fn check_order(mut grants: Vec<TimedGrant>) {
    let sent_at = |grant: &TimedGrant| grant.received_at - grant.latency;
    let origin = grants
        .iter()
        .map(sent_at)
        .min()
        .unwrap_or_else(Instant::now);
    let ns = |time: Instant| u64::try_from((time - origin).as_nanos()).unwrap();
    let mut granted = RangeSet::default();
    let mut responses = ResponseLog::new(u64::MAX);
    // In this order, every response that precedes a request is recorded before its grant.
    grants.sort_unstable_by_key(|grant| grant.received_at);
    for grant in &grants {
        let value = grant.value;
        assert_eq!(granted.insert(value..=value, 1), Ok(()), "I1: {grant:?}");
        let floor = responses.floor_at(ns(sent_at(grant)));
        assert_eq!(floor.check(value), Ok(()), "I2: {grant:?}");
        responses.record(ns(grant.received_at), value);
    }
}

/// A set of running clients that lease from one sequence.
pub(crate) struct LeaseLoad {
    stop: CancellationToken,
    granted: Arc<AtomicU64>,
    leasing: JoinSet<Vec<TimedGrant>>,
}

impl LeaseLoad {
    /// Starts `each` clients per node on the sequence `p`.
    pub(crate) fn start(urls: &[String], each: usize) -> Self {
        Self::start_on("p", urls, each)
    }

    /// Starts `each` clients per node on the cached sequence of `TestCluster::with_cached`.
    pub(crate) fn start_cached(urls: &[String], each: usize) -> Self {
        Self::start_on("cached", urls, each)
    }

    fn start_on(sequence: &'static str, urls: &[String], each: usize) -> Self {
        let mut load = Self {
            stop: CancellationToken::new(),
            granted: Arc::default(),
            leasing: JoinSet::new(),
        };
        for url in urls.iter().flat_map(|url| vec![url; each]) {
            let stop = load.stop.clone();
            let granted = Arc::clone(&load.granted);
            load.leasing
                .spawn(lease_until(stop, sequence, url.clone(), granted));
        }
        load
    }

    /// Returns the number of grants so far.
    pub(crate) fn granted(&self) -> u64 {
        self.granted.load(Ordering::Relaxed)
    }

    pub(crate) async fn wait_until_granted(&self, more: u64) {
        let enough = self.granted() + more;
        wait_until("more ids are granted", async || enough <= self.granted()).await;
    }

    /// Stops the clients and returns all their grants.
    pub(crate) async fn stop(self) -> Vec<TimedGrant> {
        self.stop.cancel();
        self.leasing.join_all().await.concat()
    }
}

async fn lease_until(
    stop: CancellationToken,
    sequence: &str,
    url: String,
    granted: Arc<AtomicU64>,
) -> Vec<TimedGrant> {
    let mut client = RawClient::connect(&url).await.unwrap();
    // The timeout is longer than any fault in these tests.
    let path = format!("/v1/sequences/{sequence}/leases?timeout=60s");
    let request = LeaseRequest::Single { path };
    let mut grants = Vec::new();
    while !stop.is_cancelled() {
        let sent_at = Instant::now();
        let value = match client.lease(&request).await {
            Ok(Outcome::Granted(grants)) => grants[0].first.get().unwrap(),
            Ok(Outcome::Rejected(reason) | Outcome::Unknown(reason)) | Err(reason) => {
                panic!("{url}: {reason}")
            }
        };
        grants.push(TimedGrant {
            value,
            received_at: Instant::now(),
            latency: sent_at.elapsed(),
        });
        granted.fetch_add(1, Ordering::Relaxed);
    }
    grants
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn order_check_rejects_duplicates_and_stale_grants() {
    let origin = Instant::now();
    let passes = |requests: [(u64, u64, u64); 2]| {
        let grants = requests.map(|(sent, received, value)| TimedGrant {
            value,
            received_at: origin + Duration::from_secs(received),
            latency: Duration::from_secs(received - sent),
        });
        std::panic::catch_unwind(|| check_order(grants.to_vec())).is_ok()
    };

    assert!(
        passes([(1, 4, 1), (0, 2, 2)]),
        "the requests were concurrent"
    );
    assert!(!passes([(3, 60, 1), (0, 2, 2)]), "I2");
    assert!(!passes([(1, 4, 2), (0, 2, 2)]), "I1");
}
