//! Tests that clients see no errors when a leader is lost, and measures how long grants pause.
//!
//! By default the runs are short and enforce no time limits. `scripts/long failover` runs them
//! longer against the release binary and enforces limits.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use highwater::RangeCount;
use highwater::chaos::{FlowFault, Proxy};
use highwater::client::{Client, Spread};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::lease_load::{self, LeaseLoad, TimedGrant};
use crate::pauses::{Pauses, report};
use crate::support::client::client_builder;
use crate::support::settings::setting;
use crate::support::timeouts::WAIT_TIMEOUT;
use crate::test_cluster::{TestCluster, start_proxy};

/// Connections per surviving node and sequence.
const CONNECTIONS_PER_NODE: usize = 16;

/// Returns the longest pause between two grants, among the pauses that end after `since`.
fn longest_pause(taken: &[TimedGrant], since: Instant) -> Duration {
    let mut times: Vec<Instant> = taken.iter().map(|taken| taken.received_at).collect();
    times.sort_unstable();
    let pauses = times.windows(2).filter(|pair| since <= pair[1]);
    pauses
        .map(|pair| pair[1] - pair[0])
        .max()
        .expect("grants must resume")
}

/// One load on the plain sequence `p` and one on the cached sequence.
struct LeaseLoads([LeaseLoad; 2]);

impl LeaseLoads {
    /// Starts `each` clients per node and sequence.
    fn start(urls: &[String], each: usize) -> Self {
        Self([
            LeaseLoad::start(urls, each),
            LeaseLoad::start_cached(urls, each),
        ])
    }

    /// Waits for `more` further grants from each sequence.
    async fn wait_until_granted(&self, more: u64) {
        let [plain, cached] = &self.0;
        tokio::join!(
            plain.wait_until_granted(more),
            cached.wait_until_granted(more)
        );
    }

    async fn stop(self) -> [Vec<TimedGrant>; 2] {
        let [plain, cached] = self.0;
        let (plain, cached) = tokio::join!(plain.stop(), cached.stop());
        [plain, cached]
    }
}

/// The grants and pauses of both sequences over several rounds.
#[derive(Default)]
struct Observations {
    taken: [Vec<TimedGrant>; 2],
    pauses: [Pauses; 2],
}

impl Observations {
    fn add_grants(&mut self, taken: [Vec<TimedGrant>; 2]) {
        for (all, more) in self.taken.iter_mut().zip(taken) {
            all.extend(more);
        }
    }

    fn pauses(&mut self, taken: &[Vec<TimedGrant>; 2], since: Instant) {
        for (pauses, taken) in self.pauses.iter_mut().zip(taken) {
            pauses.0.push(longest_pause(taken, since));
        }
    }

    /// Checks uniqueness and ordering. Only `p` must have no gaps, because a lost leader's cached
    /// values are skipped.
    async fn check(&mut self, fixture: &TestCluster) {
        let [plain, cached] = std::mem::take(&mut self.taken);
        fixture.check(lease_load::values(&plain)).await;
        lease_load::check_order(plain);
        lease_load::check_order(cached);
    }

    fn report(&self, what: &str, variable: &str) {
        let [plain, cached] = &self.pauses;
        plain.report(what, variable);
        cached.report(&format!("{what}, of a cached sequence"), variable);
    }
}

// A batch that may have been appended is retried and applied once.
#[tokio::test(flavor = "multi_thread")]
async fn killing_the_leader_causes_no_errors_at_other_nodes() {
    let mut fixture = TestCluster::with_cached().await;
    let mut seen = Observations::default();
    for _ in 0..setting("FAILOVER_KILLS").unwrap_or(2) {
        let leader = fixture.leader().await;
        let crowds = LeaseLoads::start(&fixture.cluster.urls_without(leader), CONNECTIONS_PER_NODE);
        crowds.wait_until_granted(250).await;
        let gone = Instant::now();
        fixture.cluster.kill(&[leader]).await.unwrap();
        crowds.wait_until_granted(250).await;
        let taken = crowds.stop().await;
        seen.pauses(&taken, gone);
        seen.add_grants(taken);
        fixture.restart().await;
    }

    seen.check(&fixture).await;
    seen.report("leader killed", "FAILOVER_KILL_LIMITS");
}

// A leader that receives SIGTERM transfers leadership before it exits.
#[tokio::test(flavor = "multi_thread")]
async fn leader_shutdown_transfers_leadership_without_errors() {
    let mut fixture = TestCluster::new().await;
    fixture.create_cached().await;
    let mut seen = Observations::default();
    for _ in 0..setting("FAILOVER_STOPS").unwrap_or(2) {
        let leader = fixture.leader().await;
        let crowds = LeaseLoads::start(&fixture.cluster.urls_without(leader), CONNECTIONS_PER_NODE);
        crowds.wait_until_granted(250).await;
        let signaled = Instant::now();
        let before = fixture.log_of(leader).len();
        let ended = fixture
            .cluster
            .terminate(&[leader], WAIT_TIMEOUT)
            .await
            .unwrap();
        assert!(ended.iter().all(std::process::ExitStatus::success));
        let text = fixture.log_of(leader).split_off(before);
        crowds.wait_until_granted(250).await;
        let taken = crowds.stop().await;
        assert!(
            text.contains("transferred leadership before shutdown"),
            "{text}"
        );
        seen.pauses(&taken, signaled);
        seen.add_grants(taken);
        fixture.restart().await;
    }

    seen.check(&fixture).await;
    seen.report("leader shut down", "FAILOVER_STOP_LIMITS");
}

/// Workers that lease through the client library from all nodes until stopped. Any error fails the
/// test.
struct Workers {
    stop: CancellationToken,
    leasing: JoinSet<Vec<u64>>,
}

impl Workers {
    fn start(fixture: &TestCluster, count: usize) -> Self {
        let stop = CancellationToken::new();
        let mut leasing = JoinSet::new();
        for _ in 0..count {
            let client = fixture.client();
            let stop = stop.clone();
            leasing.spawn(async move {
                let name = "p".parse().unwrap();
                let mut values = Vec::new();
                while !stop.is_cancelled() {
                    let grant = client.lease(&name, RangeCount::ONE).await;
                    values.push(grant.expect("no lease fails").first());
                }
                assert!(values.is_sorted(), "I2");
                values
            });
        }
        Self { stop, leasing }
    }

    async fn stop(self) -> Vec<u64> {
        self.stop.cancel();
        self.leasing.join_all().await.concat()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_restart_causes_no_errors_or_gaps() {
    let mut fixture = TestCluster::with_elections().await;
    let workers = Workers::start(&fixture, 16);
    for _ in 0..setting("FAILOVER_ROLLS").unwrap_or(1) {
        for node in 1..=3 {
            let ended = fixture
                .cluster
                .terminate(&[node], WAIT_TIMEOUT)
                .await
                .unwrap();
            assert!(ended.iter().all(std::process::ExitStatus::success));
            fixture.restart().await;
        }
    }

    let values = workers.stop().await;
    fixture.check(values).await;
}

// The next node continues the sequence where the dead node left off.
#[tokio::test(flavor = "multi_thread")]
async fn keyed_retries_after_node_kill_cause_no_errors_or_gaps() {
    let mut fixture = TestCluster::with_elections().await;
    let workers = Workers::start(&fixture, 16);
    for _ in 0..setting("FAILOVER_KEYED_KILLS").unwrap_or(3) {
        let leader = fixture.leader().await;
        fixture.cluster.kill(&[leader]).await.unwrap();
        fixture.restart().await;
    }

    let values = workers.stop().await;
    fixture.check(values).await;
}

/// Starts a proxy in front of each node's API.
async fn proxies(fixture: &TestCluster) -> Vec<Proxy> {
    let mut proxies = Vec::new();
    for url in fixture.cluster.urls() {
        proxies.push(start_proxy(&url).await);
    }
    proxies
}

fn client_of(proxies: &[Proxy]) -> Client {
    let nodes = client_builder(proxies.iter().map(Proxy::url));
    nodes.spread(Spread::RoundRobin).build().unwrap()
}

// The response is lost after the commit. The client retries at the next node with the same
// idempotency key.
#[tokio::test(flavor = "multi_thread")]
async fn lease_with_lost_response_is_granted_once() {
    let fixture = TestCluster::new().await;
    let proxies = proxies(&fixture).await;
    // Drop about two thirds of the responses.
    for (proxy, every) in proxies.iter().zip([1, 2, 2]) {
        let every = NonZeroU64::new(every).unwrap();
        proxy.link().answers.set(FlowFault::LoseEvery(every));
    }
    let client = client_of(&proxies);
    let name = "p".parse().unwrap();

    let mut values = Vec::new();
    let wanted = setting("FAILOVER_LOST_ANSWERS").unwrap_or(60);
    let lost = || {
        proxies
            .iter()
            .map(|proxy| proxy.link().answers.lost())
            .sum::<u64>()
    };
    while lost() < wanted {
        let grant = client.lease(&name, RangeCount::ONE).await.unwrap();
        values.push(grant.first());
    }

    assert!(values.is_sorted(), "I2");
    fixture.check(values).await;
}

// If a node becomes unreachable without closing its connections, the client moves to another node
// within its deadline.
#[tokio::test(flavor = "multi_thread")]
async fn unreachable_node_causes_no_client_errors_or_gaps() {
    let fixture = TestCluster::new().await;
    let proxies = proxies(&fixture).await;
    let client = client_of(&proxies);
    let name = "p".parse().unwrap();
    let mut values = Vec::new();

    for proxy in &proxies {
        proxy.link().set(FlowFault::Hold);
        for _ in 0..3 {
            let grant = client.lease(&name, RangeCount::ONE).await.unwrap();
            values.push(grant.first());
        }
        proxy.link().set(FlowFault::Cut);
        for _ in 0..30 {
            let grant = client.lease(&name, RangeCount::ONE).await.unwrap();
            values.push(grant.first());
        }
        proxy.link().set(FlowFault::None);
    }

    assert!(values.is_sorted(), "I2");
    fixture.check(values).await;
}

/// Returns the durations for which the leader is paused, in milliseconds.
fn pause_lengths_ms() -> Vec<u64> {
    let asked = setting::<String>("FAILOVER_STANDSTILLS_MS").unwrap_or_else(|| "700".to_owned());
    asked
        .split(',')
        .map(|millis| millis.parse().unwrap())
        .collect()
}

/// Sleeps for a fixed time. The delay is part of the scenario, not a wait for a condition.
async fn wait_ms(millis: u64) {
    sleep(Duration::from_millis(millis)).await;
}

// The leader is paused between a request and its response.
#[tokio::test(flavor = "multi_thread")]
async fn paused_leader_grants_no_duplicates_after_resuming() {
    let mut fixture = TestCluster::with_cached().await;
    let crowds = LeaseLoads::start(&fixture.cluster.urls(), 8);
    for millis in pause_lengths_ms() {
        let leader = fixture.leader().await;
        crowds.wait_until_granted(100).await;
        fixture.cluster.freeze(leader, WAIT_TIMEOUT).await.unwrap();
        wait_ms(millis).await;
        crowds.wait_until_granted(100).await;
        fixture.cluster.thaw(leader).unwrap();
        fixture.all_ready().await;
        // Another leader has meanwhile served the requests that this node had proposed. As leader
        // again, it resends them.
        fixture.wait_for_transfer_to(leader).await;
        crowds.wait_until_granted(100).await;
    }

    let mut seen = Observations::default();
    seen.add_grants(crowds.stop().await);
    seen.check(&fixture).await;
}

/// The latencies of one phase of a test.
#[derive(Debug, Default)]
struct Latencies(Vec<Duration>);

impl Latencies {
    fn percentile(&self, of: usize) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        sorted[(sorted.len() - 1) * of / 100].as_secs_f64()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_follower_does_not_disrupt_other_nodes() {
    let mut fixture = TestCluster::with_elections().await;
    let mut quiet = Latencies::default();
    let mut broken = Latencies::default();
    let mut values = Vec::new();
    let grants = setting("FAILOVER_WINDOW_GRANTS").unwrap_or(500);
    for _ in 0..setting("FAILOVER_STOPPED_FOLLOWERS").unwrap_or(1) {
        let leader = fixture.leader().await;
        let stopped = leader % 3 + 1;
        for latencies in [&mut quiet, &mut broken] {
            let load = LeaseLoad::start(&fixture.cluster.urls_without(stopped), 8);
            load.wait_until_granted(grants).await;
            let taken = load.stop().await;
            latencies.0.extend(taken.iter().map(|taken| taken.latency));
            values.extend(lease_load::values(&taken));
            fixture.cluster.freeze(stopped, WAIT_TIMEOUT).await.unwrap();
        }
        fixture.cluster.thaw(stopped).unwrap();
        fixture.all_ready().await;
    }

    fixture.check(values).await;
    let limits = setting::<String>("FAILOVER_STOPPED_LIMITS");
    for (of, at) in [50, 99].into_iter().zip(0..) {
        let quiet = quiet.percentile(of);
        let broken = broken.percentile(of);
        let ratio = broken / quiet;
        let text = format!(
            "follower stopped: p{of} {:.2} ms, {ratio:.2} of the {:.2} ms when all run",
            broken * 1e3,
            quiet * 1e3,
        );
        report(&text);
        if let Some(limits) = &limits {
            let limit: f64 = limits.split(',').nth(at).unwrap().parse().unwrap();
            assert!(ratio <= limit, "{text}: the limit is {limit}");
        }
    }
}

// A long run also shows that the default election timeout is long enough for this load.
#[tokio::test(flavor = "multi_thread")]
async fn steady_load_grants_every_lease_once_under_one_leader() {
    let fixture = TestCluster::without_elections("FAILOVER_STEADY_SECONDS").await;
    let leadership = fixture.leadership().await;
    let workers = Workers::start(&fixture, 8);
    wait_ms(setting("FAILOVER_STEADY_SECONDS").unwrap_or(2) * 1000).await;

    let values = workers.stop().await;
    assert_eq!(fixture.leadership().await, leadership);
    report(&format!(
        "steady load: {} grants, 0 elections",
        values.len()
    ));
    fixture.check(values).await;
}
