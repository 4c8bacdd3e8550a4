//! A load of clients that each lease single values from one node in a loop. Any response other than
//! a grant fails the test.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use highwater::chaos::Connection;
use highwater::wire::GrantBody;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// A timeout longer than any operation takes on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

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
pub(crate) fn values(taken: &[TimedGrant]) -> Vec<u64> {
    taken.iter().map(|taken| taken.value).collect()
}

/// Asserts uniqueness (I1) and ordering (I2): each value exceeds all values received before it was
/// requested.
pub(crate) fn check_order(mut taken: Vec<TimedGrant>) {
    let mut by_answer: Vec<(Instant, u64)> = taken
        .iter()
        .map(|one| (one.received_at, one.value))
        .collect();
    by_answer.sort_unstable();
    let mut answered = by_answer.into_iter().peekable();
    let mut highest = 0;
    taken.sort_unstable_by_key(|one| one.received_at - one.latency);
    for one in &taken {
        while let Some((_, value)) = answered.next_if(|(at, _)| *at < one.received_at - one.latency)
        {
            highest = highest.max(value);
        }
        assert!(highest < one.value, "I2: {one:?} comes after {highest}");
    }
    let mut values = values(&taken);
    values.sort_unstable();
    assert!(values.is_sorted_by(|one, next| one < next), "I1");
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
        let mut crowd = Self {
            stop: CancellationToken::new(),
            granted: Arc::default(),
            leasing: JoinSet::new(),
        };
        for url in urls.iter().flat_map(|url| vec![url; each]) {
            let (stop, granted) = (crowd.stop.clone(), Arc::clone(&crowd.granted));
            crowd
                .leasing
                .spawn(lease_until(stop, (sequence, url.clone()), granted));
        }
        crowd
    }

    /// Returns the number of grants so far.
    pub(crate) fn granted(&self) -> u64 {
        self.granted.load(Ordering::Relaxed)
    }

    pub(crate) async fn wait_until_granted(&self, more: u64) {
        let enough = self.granted() + more;
        let grown = async {
            while self.granted() < enough {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(WAIT_TIMEOUT, grown).await.expect("grants go on");
    }

    /// Stops the clients and returns all their grants.
    pub(crate) async fn stop(self) -> Vec<TimedGrant> {
        self.stop.cancel();
        self.leasing.join_all().await.concat()
    }
}

async fn lease_until(
    stop: CancellationToken,
    (sequence, url): (&str, String),
    granted: Arc<AtomicU64>,
) -> Vec<TimedGrant> {
    let mut connection = Connection::open(&url).await.unwrap();
    let mut taken: Vec<TimedGrant> = Vec::new();
    while !stop.is_cancelled() {
        // The timeout is longer than any fault in these tests.
        let path = format!("/v1/sequences/{sequence}/leases?timeout=60s");
        let asked = Instant::now();
        let answer = connection.ask("POST", &path, "").await.unwrap();
        let said = String::from_utf8_lossy(&answer.body);
        assert_eq!(answer.status, 201, "{url}: {said}");
        let grant: GrantBody = serde_json::from_slice(&answer.body).unwrap();
        let value = grant.first.get().unwrap();
        assert!(taken.last().is_none_or(|last| last.value < value), "I2");
        taken.push(TimedGrant {
            value,
            received_at: Instant::now(),
            latency: asked.elapsed(),
        });
        granted.fetch_add(1, Ordering::Relaxed);
    }
    taken
}
