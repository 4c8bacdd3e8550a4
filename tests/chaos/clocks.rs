//! Time-based sequences on nodes with wrong wall clocks. libfaketime changes only the wall clock.

use std::ops::RangeBounds;
use std::time::{Instant, SystemTime};

use highwater::chaos::{ClusterSize, Connection, LocalCluster};
use highwater::client::Run;
use highwater::wire::CreateBody;
use highwater::{RangeCount, SequenceName, TimeLayout};
use highwater_harness::{FaultyClock, find_faketime};
use tokio::time::sleep;

use crate::support::recorded_load::RecordedLoad;
use crate::support::settings::program;
use crate::support::timeouts::{POLL_INTERVAL, WAIT_TIMEOUT};
use crate::support::wait::wait_until;
use crate::test_cluster::TestCluster;

const YEAR_SECONDS: i32 = 365 * 24 * 60 * 60;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
const JUMP_WARNING: &str = "cluster time jumped";

fn real_ms() -> u64 {
    let since_1970 = SystemTime::UNIX_EPOCH.elapsed().unwrap();
    since_1970.as_millis().try_into().unwrap()
}

/// Three nodes with faulty clocks, and workers that lease from a time-based sequence.
struct SkewedCluster {
    fixture: TestCluster,
    load: RecordedLoad,
}

impl SkewedCluster {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_owned();
        let library = find_faketime().expect("libfaketime is installed");
        let mut cluster = LocalCluster::create(&path, ClusterSize::Three, program()).unwrap();
        cluster.set_environment(move |name| {
            let mut variables = FaultyClock::new(path.join(format!("{name}.clock"))).variables();
            variables.push(("LD_PRELOAD".into(), library.clone().into()));
            variables
        });
        let fixture = TestCluster::start(cluster, directory).await;
        let client = fixture.client();
        let settings = CreateBody {
            time: Some(TimeLayout::JS),
            ..CreateBody::default()
        };
        let name: SequenceName = "time".parse().unwrap();
        let changes = client.changes(Run::Real);
        changes.create_sequence(&name, &settings).await.unwrap();
        let load = RecordedLoad::new(fixture.directory.path(), &name);
        let urls = fixture.cluster.urls();
        for (node, url) in (1..).zip(urls.chunks(1)) {
            load.add(format!("w{node}"), node, url);
        }
        Self { fixture, load }
    }

    fn clock(&self, node: u64) -> FaultyClock {
        let directory = self.fixture.directory.path();
        FaultyClock::new(directory.join(format!("node-{node}.clock")))
    }

    /// Offsets a node's clock, and waits until the node reports at least half of the offset.
    async fn step(&self, node: u64, seconds: i32) {
        self.clock(node).set(seconds.into()).unwrap();
        let (half, double) = (f64::from(seconds) / 2.0, f64::from(seconds) * 2.0);
        self.wait_for_offset(node, half.min(double)..half.max(double))
            .await;
    }

    /// Waits until a node's offset from the cluster time is in this range of seconds.
    async fn wait_for_offset(&self, node: u64, expected: impl RangeBounds<f64>) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let mut connection = Connection::open(&self.fixture.url(node)).await.unwrap();
            let response = connection.ask("GET", "/metrics", "").await.unwrap();
            let metrics = String::from_utf8_lossy(&response.body);
            let offset = (metrics.lines())
                .find_map(|line| line.strip_prefix("highwater_clock_offset_seconds "));
            if offset.is_some_and(|offset| expected.contains(&offset.parse::<f64>().unwrap())) {
                return;
            }
            assert!(Instant::now() < deadline, "node {node}: {offset:?}");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Leases until an id has at least this time, and returns the id's time.
    async fn wait_for_id_time(&self, unix_ms: u64) -> u64 {
        let urls = self.fixture.cluster.urls();
        let worker = self.load.worker("probe".to_owned(), 1, &urls);
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let grant = worker.lease(RangeCount::ONE).await;
            match grant.map(|grant| TimeLayout::JS.unix_ms(grant.last())) {
                Ok(time) if unix_ms <= time => return time,
                other => assert!(Instant::now() < deadline, "{other:?} is before {unix_ms}"),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Asserts that the ids keep up with the real time. They only rise, so the limit on the latest
    /// id covers all earlier ones.
    async fn assert_ids_follow_real_time(&self) {
        let time = self.wait_for_id_time(real_ms()).await;
        assert!(time < real_ms() + DAY_MS, "an id has the time {time}");
    }

    /// Makes `node` the leader and kills it, with grants before, during and after the outage.
    async fn lead_and_kill(&mut self, node: u64, check: impl AsyncFn(&Self)) {
        self.fixture.wait_for_transfer_to(node).await;
        self.load.wait_until_granted(20).await;
        check(self).await;
        self.fixture.cluster.kill(&[node]).await.unwrap();
        self.load.wait_until_granted(20).await;
        self.fixture.restart().await;
        check(self).await;
    }

    async fn check_history(self) {
        self.load.stop_workers().await;
        let urls = self.fixture.cluster.urls();
        let reader = self.load.worker("last".to_owned(), 1, &urls);
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while let Err(error) = reader.read_finally().await {
            assert!(Instant::now() < deadline, "{error}");
        }
        drop(reader);
        assert!(self.load.finish(None).await.gaps > 0);
        self.fixture.wait_for_convergence().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: run scripts/test-system"]
async fn time_based_ids_follow_real_time_while_a_minority_of_clocks_is_wrong() {
    let mut nodes = SkewedCluster::start().await;
    let check = SkewedCluster::assert_ids_follow_real_time;

    for seconds in [-YEAR_SECONDS, YEAR_SECONDS, -10] {
        nodes.step(1, seconds).await;
        nodes.lead_and_kill(1, check).await;
    }
    nodes.clock(1).freeze(real_ms() / 1_000).unwrap();
    nodes.wait_for_offset(1, ..-2.0).await;
    nodes.lead_and_kill(1, check).await;

    // One clock errs in each direction, and the only correct node is killed.
    nodes.step(1, YEAR_SECONDS).await;
    nodes.step(2, -YEAR_SECONDS).await;
    nodes.lead_and_kill(3, check).await;

    nodes.check_history().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: run scripts/test-system"]
async fn time_based_ids_stay_unique_and_ordered_when_all_clocks_are_wrong() {
    let mut nodes = SkewedCluster::start().await;
    let next_year = real_ms() + 364 * DAY_MS;
    let check = async |nodes: &SkewedCluster| _ = nodes.wait_for_id_time(next_year).await;

    for (leader, seconds) in [(1, YEAR_SECONDS), (2, -YEAR_SECONDS)] {
        for node in 1..=3 {
            nodes.clock(node).set(seconds.into()).unwrap();
        }
        nodes.lead_and_kill(leader, check).await;
    }
    for node in 1..=3 {
        nodes.clock(node).freeze(real_ms() / 1_000).unwrap();
    }
    nodes.lead_and_kill(3, check).await;

    nodes.check_history().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: run scripts/test-system"]
async fn jump_is_logged_only_if_a_majority_of_the_clocks_jumps() {
    let nodes = SkewedCluster::start().await;
    nodes.load.stop_workers().await;
    // A follower reports its offset only after a poll, from which it measures the jump.
    for node in 1..=3 {
        nodes.wait_for_offset(node, ..).await;
    }
    let count = |text: &str| {
        let logs = [1, 2, 3].map(|node| nodes.fixture.log_of(node));
        logs.concat().matches(text).count()
    };

    nodes.step(1, YEAR_SECONDS).await;
    nodes.fixture.wait_for_transfer_to(2).await;
    nodes.assert_ids_follow_real_time().await;
    assert_eq!(count(JUMP_WARNING), 0);

    for node in [2, 3] {
        nodes.clock(node).set((-YEAR_SECONDS).into()).unwrap();
    }
    for warning in [JUMP_WARNING, "sequence is ahead of cluster time"] {
        wait_until(warning, async || count(warning) > 0).await;
    }
    assert!(count(JUMP_WARNING) <= 3, "each node logs the jump once");
}
