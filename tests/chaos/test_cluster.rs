//! Shared fixtures: a local cluster with one sequence, its network, and workers whose history is
//! checked.

use std::time::{Duration, Instant};

use highwater::chaos::{
    ClusterSize, Connection, HarnessError, LocalCluster, Network, Program, Proxy,
};
use highwater::client::{Client, Spread};
use highwater::history::{Line, read_history};
use highwater::wire::{CreateBody, Number};
use highwater::{RangeCount, SequenceName};
use tokio::time::{sleep, timeout};

use crate::support::client::client_builder;
use crate::support::convergence::wait_until_converged;
use crate::support::recorded_load::RecordedLoad;
use crate::support::settings::{program, setting, with_default_logging};
use crate::support::stable_leader::with_stable_leader;
use crate::support::timeouts::{POLL_INTERVAL, WAIT_TIMEOUT};
use crate::support::turns::wait_for_turn;
use crate::support::wait::wait_until;

/// These tests generate load, so each needs a core.
pub(crate) const TESTS_PER_CORE: usize = 1;

/// A local cluster with the sequence `p`.
pub(crate) struct TestCluster {
    pub(crate) cluster: LocalCluster,
    pub(crate) directory: tempfile::TempDir,
}

impl TestCluster {
    /// Starts three nodes [with a stable leader](with_stable_leader).
    pub(crate) async fn new() -> Self {
        Self::with_program(with_stable_leader(program()), &[]).await
    }

    /// Starts three nodes with the default timeouts, for a test of failovers. The test must tolerate
    /// an election at any moment, because a busy machine causes them.
    pub(crate) async fn with_elections() -> Self {
        Self::with(&[]).await
    }

    /// Starts three nodes for a test that must cause no election. A long run, which sets `variable`,
    /// has an idle machine and uses the default timeouts. Any other run has a stable leader.
    pub(crate) async fn without_elections(variable: &str) -> Self {
        match setting::<String>(variable) {
            Some(_) => Self::with_elections().await,
            None => Self::new().await,
        }
    }

    /// Calls [`Self::with_elections`] and [`Self::create_cached`].
    pub(crate) async fn with_cached() -> Self {
        let fixture = Self::with_elections().await;
        fixture.create_cached().await;
        fixture
    }

    /// Creates the sequence `cached`, whose windows are quickly exhausted.
    pub(crate) async fn create_cached(&self) {
        let settings = CreateBody {
            cache: Some(500.into()),
            ..CreateBody::default()
        };
        let cached = "cached".parse().unwrap();
        let created = self.client().create_sequence(&cached, &settings).await;
        created.unwrap();
    }

    /// Starts three nodes with the default timeouts and these options.
    pub(crate) async fn with(settings: &[&str]) -> Self {
        Self::with_program(program(), settings).await
    }

    /// Starts three nodes with this binary and these options.
    pub(crate) async fn with_program(program: Program, settings: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let program = with_default_logging(program);
        let cluster = LocalCluster::create(directory.path(), ClusterSize::Three, program);
        let mut cluster = cluster.unwrap();
        cluster.serve_with(settings);
        Self::start(cluster, directory).await
    }

    /// Starts a cluster with the default timeouts, whose peer network supports fault injection.
    pub(crate) async fn with_network(size: ClusterSize) -> Self {
        Self::with_network_and(size, program(), &[]).await
    }

    /// Starts a cluster with this binary, these options and a peer network that supports fault
    /// injection.
    pub(crate) async fn with_network_and(
        size: ClusterSize,
        program: Program,
        settings: &[&str],
    ) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let program = with_default_logging(program);
        let cluster = LocalCluster::create_with_network(directory.path(), size, program).await;
        let mut cluster = cluster.unwrap();
        cluster.serve_with(settings);
        Self::start(cluster, directory).await
    }

    /// Starts the nodes of `cluster` and creates the sequence `p`.
    pub(crate) async fn start(cluster: LocalCluster, directory: tempfile::TempDir) -> Self {
        wait_for_turn(TESTS_PER_CORE);
        let mut fixture = Self { cluster, directory };
        fixture.restart().await;
        let settings = CreateBody::default();
        let created = fixture.client().create_sequence(&p(), &settings).await;
        created.unwrap();
        fixture
    }

    pub(crate) fn network(&self) -> &Network {
        self.cluster.network().unwrap()
    }

    pub(crate) fn url(&self, node: u64) -> String {
        self.cluster.url(node).unwrap()
    }

    /// Returns a client that uses all nodes round-robin.
    pub(crate) fn client(&self) -> Client {
        let nodes = client_builder(self.cluster.urls());
        nodes.spread(Spread::RoundRobin).build().unwrap()
    }

    pub(crate) fn log_of(&self, node: u64) -> String {
        let log = self.directory.path().join(format!("node-{node}.log"));
        std::fs::read_to_string(log).unwrap()
    }

    pub(crate) async fn leader(&mut self) -> u64 {
        self.cluster.leader(WAIT_TIMEOUT).await.unwrap()
    }

    /// Returns the current term and leader.
    pub(crate) async fn leadership(&self) -> (u64, Option<u64>) {
        let shown = self.client().cluster().await.unwrap();
        (shown.term, shown.leader)
    }

    /// Waits until a node exits on its own, and returns its last line of output.
    pub(crate) async fn wait_for_exit(&mut self) -> String {
        let mut line = None;
        wait_until("a node exits", async || {
            if let Err(HarnessError::Died { last_line, .. }) = self.cluster.check_alive() {
                line = Some(last_line);
            }
            line.is_some()
        })
        .await;
        line.unwrap()
    }

    /// Transfers leadership to `node`. Retries, because a transfer fails if the node lags or the
    /// machine is busy.
    pub(crate) async fn wait_for_transfer_to(&self, node: u64) {
        let client = self.client();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            match client.transfer_leader(Some(node)).await {
                Ok(transfer) if transfer.leader == node => return,
                result => assert!(Instant::now() < deadline, "{result:?}"),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(crate) async fn restart(&mut self) {
        self.cluster.start_all().unwrap();
        self.all_ready().await;
    }

    pub(crate) async fn all_ready(&mut self) {
        self.cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    }

    /// Returns the high-water mark of `p`.
    pub(crate) async fn high(&self) -> u64 {
        let shown = self.client().show_sequence(&p()).await.unwrap();
        shown.high.and_then(Number::get).unwrap()
    }

    /// Asserts that `values` has no duplicates or gaps, and that all nodes reach the same state.
    pub(crate) async fn check(&self, values: Vec<u64>) {
        self.check_values(values).await;
        self.wait_for_convergence().await;
    }

    /// Asserts that `values` has no duplicates or gaps. Does not compare node states, so a node may
    /// be down.
    pub(crate) async fn check_values(&self, mut values: Vec<u64>) {
        values.sort_unstable();
        let granted = values.len() as u64;
        assert!(
            values.into_iter().eq(1..=granted),
            "I1: ids must be unique and without gaps"
        );
        assert_eq!(self.high().await, granted);
    }

    /// Prints each node's readiness and view of the cluster.
    async fn print_status(&self) {
        for (url, path) in self
            .cluster
            .urls()
            .iter()
            .flat_map(|url| [(url, "/readyz"), (url, "/v1/cluster")])
        {
            let asked = async {
                let mut connection = Connection::open(url).await?;
                connection.ask("GET", path, "").await
            };
            let output = timeout(Duration::from_secs(2), asked).await;
            let output = output.map(|output| {
                output.map(|output| String::from_utf8_lossy(&output.body).into_owned())
            });
            eprintln!("{url}{path}: {output:?}");
        }
    }

    pub(crate) async fn wait_for_convergence(&self) {
        wait_for_convergence(&self.client(), WAIT_TIMEOUT).await;
    }
}

/// Waits until all nodes have applied the same entries, and asserts determinism (I8): their states
/// must be equal. Returns the state hash.
pub(crate) async fn wait_for_convergence(client: &Client, within: Duration) -> String {
    let status = || async { client.cluster().await.unwrap() };
    wait_until_converged(within, status).await.hash
}

impl Drop for TestCluster {
    /// Keeps the directory and its logs if the test failed.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.directory.disable_cleanup(true);
            eprintln!("kept for inspection: {}", self.directory.path().display());
        }
    }
}

pub(crate) fn p() -> SequenceName {
    "p".parse().unwrap()
}

/// The history that the workers recorded.
pub(crate) struct RecordedHistory {
    lines: Vec<Line>,
}

impl RecordedLoad {
    /// Starts `workers` workers per node. Each sends requests only to its own node.
    pub(crate) fn at_each(fixture: &TestCluster, workers: usize) -> Self {
        let urls = fixture.cluster.urls();
        let load = Self::new(fixture.directory.path(), &p());
        for (id, url) in (1..).zip(urls.chunks(1)) {
            for number in 0..workers {
                load.add(format!("{id}.{number}"), id, url);
            }
        }
        load
    }

    /// Leases one value at `node`, retrying until it succeeds.
    pub(crate) async fn lease_at(&self, fixture: &TestCluster, node: u64) {
        let name = format!("once-{node}");
        let worker = self.worker(name, node, &[fixture.url(node)]);
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while let Err(error) = worker.lease(RangeCount::ONE).await {
            if deadline < Instant::now() {
                fixture.print_status().await;
                panic!("node {node}: {error}");
            }
        }
    }

    /// Stops the workers and checks all guarantees.
    pub(crate) async fn stop_and_check(self, fixture: &TestCluster) -> RecordedHistory {
        self.stop_workers().await;
        let seen = self.check(fixture.high().await).await;
        fixture.wait_for_convergence().await;
        seen
    }

    /// Checks the history against all guarantees, given the final high-water mark.
    pub(crate) async fn check(self, high: u64) -> RecordedHistory {
        let path = self.run.path.clone();
        self.finish(Some(high)).await;
        let file = std::fs::File::open(path).unwrap();
        let lines = read_history(std::io::BufReader::new(file));
        RecordedHistory {
            lines: lines.map(|read| read.unwrap().1).collect(),
        }
    }
}

impl RecordedHistory {
    /// Returns the number of leases that were not granted.
    pub(crate) fn not_granted(&self) -> usize {
        let leases = self.lines.iter().filter(|line| line.lease().is_some());
        leases.filter(|line| !line.is_grant()).count()
    }

    /// Returns the number of grants by `node` whose request and response both fall within the
    /// interval.
    pub(crate) fn granted_by(&self, node: u64, (from_ns, to_ns): (u64, u64)) -> usize {
        let lines = self.lines.iter();
        let within = |line: &&Line| from_ns <= line.sent_ns && line.received_ns <= to_ns;
        lines
            .filter(|line| line.node == Some(node))
            .filter(within)
            .filter(|line| line.is_grant())
            .count()
    }
}

/// Starts a proxy in front of a node's API.
pub(crate) async fn start_proxy(url: &str) -> Proxy {
    let to = url.strip_prefix("http://").unwrap().parse().unwrap();
    Proxy::start(to).await.unwrap()
}

/// Waits until this node is ready.
pub(crate) async fn wait_until_ready(url: &str) {
    let deadline = Instant::now() + WAIT_TIMEOUT * 10;
    loop {
        if let Ok(mut connection) = Connection::open(url).await
            && let Ok(answer) = connection.ask("GET", "/readyz", "").await
            && answer.status == 200
        {
            return;
        }
        assert!(Instant::now() < deadline, "{url} is not ready");
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the node reports that it is not ready.
pub(crate) async fn wait_until_not_ready(url: &str) {
    wait_until(&format!("{url} is not ready"), async || {
        let mut connection = Connection::open(url).await.unwrap();
        connection.ask("GET", "/readyz", "").await.unwrap().status == 503
    })
    .await;
}
