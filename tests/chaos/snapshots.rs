//! Tests building, sending and installing snapshots over slow links and while nodes are killed.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use highwater::chaos::{ClusterSize, Connection, DiskAction, DiskFault, FaultyDisk, FlowFault};
use highwater::wire::MemberBody;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::faulty_disks::with_faulty_disks;
use crate::lease_load::{self, LeaseLoad};
use crate::support::recorded_load::RecordedLoad;
use crate::support::settings::{program, setting};
use crate::support::timeouts::{POLL_INTERVAL, WAIT_TIMEOUT};
use crate::test_cluster::TestCluster;

/// Uses the shortest allowed snapshot interval, so that snapshots are built continuously.
const SETTINGS: [&str; 3] = ["--snapshot-entries", "100", "--auto-create"];
/// The maximum number of leases per request.
const LEASES_MAX: usize = 256;
/// The number of tasks that create sequences.
const CREATORS: usize = 8;
/// Longer than a node takes to write a local snapshot. An unfinished file older than this is being
/// received.
const ARRIVING_MIN: Duration = Duration::from_millis(300);

/// Starts a cluster with `count` sequences. Each adds about 80 bytes to a snapshot.
async fn cluster_with_sequences(count: usize) -> TestCluster {
    let fixture = TestCluster::with_network_and(ClusterSize::Three, program(), &SETTINGS).await;
    create_sequences(&fixture.url(1), count).await;
    fixture
}

/// Creates `count` sequences by leasing with auto-create, which is the fastest way.
pub(crate) async fn create_sequences(url: &str, count: usize) {
    let names: Vec<String> = (0..count).map(|number| format!("s{number}")).collect();
    let mut making = JoinSet::new();
    for names in names.chunks(count.div_ceil(CREATORS).max(1)) {
        making.spawn(lease_from_all(url.to_owned(), names.to_vec()));
    }
    making.join_all().await;
}

async fn lease_from_all(url: String, names: Vec<String>) {
    let mut connection = Connection::open(&url).await.unwrap();
    for names in names.chunks(LEASES_MAX) {
        let leases = names
            .iter()
            .map(|name| serde_json::json!({ "sequence": name }));
        let body = serde_json::Value::from_iter(leases).to_string();
        let path = "/v1/leases?timeout=60s";
        let answer = connection.ask("POST", path, &body).await.unwrap();
        assert_eq!(answer.status, 201);
    }
}

/// Returns a fault that throttles each connection to `bytes_per_second`.
fn slow(bytes_per_second: u64) -> FlowFault {
    let bytes_per_second = NonZeroU64::new(bytes_per_second).unwrap();
    FlowFault::Throttle { bytes_per_second }
}

/// Waits until the leader's view of the node satisfies `is_so`, and returns that view.
pub(crate) async fn wait_until_member(
    fixture: &TestCluster,
    node: u64,
    is_so: impl Fn(&MemberBody) -> bool,
) -> MemberBody {
    let client = fixture.client();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let shown = client.cluster().await.unwrap();
        let mut members = shown.members.iter();
        let member = members.find(|member| member.id == node);
        if let Some(member) = member.filter(|member| is_so(member)) {
            return member.clone();
        }
        assert!(Instant::now() < deadline, "{shown:#?}");
        sleep(POLL_INTERVAL).await;
    }
}

// databendlabs/openraft#1706: the entries after a snapshot are purged while it is in transit, so
// the follower needs yet another snapshot.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "tests availability: run scripts/test-release"]
async fn lagging_follower_catches_up_by_snapshot_over_slow_link() {
    let mut fixture = cluster_with_sequences(setting("SNAPSHOT_SEQUENCES").unwrap_or(10_000)).await;
    let leader = fixture.leader().await;
    let behind = leader % 3 + 1;
    let load = LeaseLoad::start(&fixture.cluster.urls_without(behind), 1);
    fixture.cluster.kill(&[behind]).await.unwrap();
    let left = wait_until_member(&fixture, leader, |member| {
        member.snapshot_index.is_some() && member.match_index.is_some()
    })
    .await;
    let missed = left.match_index.unwrap() + setting("SNAPSHOT_MISSED_ENTRIES").unwrap_or(500);
    wait_until_member(&fixture, leader, |member| {
        member.snapshot_index.is_some_and(|index| missed < index)
    })
    .await;

    fixture.network().set_to(behind, slow(200_000));
    fixture.cluster.start_all().unwrap();
    let begun = Instant::now();
    let normal = |member: &MemberBody| {
        member.snapshot_index.is_some_and(|index| missed < index)
            && member.lag.is_some_and(|lag| lag < 64)
    };
    wait_until_member(&fixture, behind, normal).await;
    eprintln!("caught up after {:?}", begun.elapsed());
    load.wait_until_granted(100).await;

    let taken = load.stop().await;
    fixture.check(lease_load::values(&taken)).await;
}

// The follower sends no response while a large append arrives, and idle connections are closed. The
// transfer must still complete.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn follower_catches_up_on_large_entries_over_slow_link() {
    let mut fixture =
        TestCluster::with_network_and(ClusterSize::Three, program(), &["--auto-create"]).await;
    let leader = fixture.leader().await;
    let behind = leader % 3 + 1;
    fixture.cluster.kill(&[behind]).await.unwrap();
    create_sequences(&fixture.url(leader), 50_000).await;

    fixture.network().set_to(behind, slow(200_000));
    fixture.cluster.start_all().unwrap();
    let caught_up = |member: &MemberBody| member.lag == Some(0);
    wait_until_member(&fixture, behind, caught_up).await;

    fixture.wait_for_convergence().await;
}

/// A node's snapshot directory.
pub(crate) struct SnapshotFiles {
    directory: PathBuf,
}

impl SnapshotFiles {
    pub(crate) fn of(fixture: &TestCluster, node: u64) -> Self {
        let directory = fixture.cluster.data_dir(node).unwrap().join("snapshots");
        Self { directory }
    }

    /// Returns the files with this extension and their sizes. Skips files that are deleted during
    /// the scan.
    fn with_extension(&self, extension: &str) -> BTreeMap<PathBuf, u64> {
        let entries = std::fs::read_dir(&self.directory).unwrap();
        let paths = entries.map(|entry| entry.unwrap().path());
        paths
            .filter(|path| path.extension().is_some_and(|found| found == extension))
            .filter_map(|path| Some((path.clone(), std::fs::metadata(&path).ok()?.len())))
            .collect()
    }

    /// Returns whether a snapshot is being written.
    pub(crate) fn has_unfinished(&self) -> bool {
        !self.with_extension("new").is_empty()
    }

    fn whole(&self) -> BTreeMap<PathBuf, u64> {
        self.with_extension("snapshot")
    }

    /// Returns the unfinished snapshots that have reached `percent` of the size of the largest
    /// complete one.
    fn unfinished(&self, percent: u64) -> impl Iterator<Item = PathBuf> {
        let whole = self.whole().into_values().max().unwrap_or(0);
        let enough = move |bytes| bytes > 0 && whole * percent / 100 <= bytes;
        let files = self.with_extension("new").into_iter();
        files.filter_map(move |(path, bytes)| enough(bytes).then_some(path))
    }

    /// Waits until `percent` of a snapshot is written.
    async fn wait_until_unfinished(&self, percent: u64) {
        self.wait_until(|files| files.unfinished(percent).next().is_some())
            .await;
    }

    /// Waits until `percent` of a snapshot has arrived over a slow link.
    async fn wait_until_arrived(&self, percent: u64) {
        let mut seen = BTreeMap::new();
        self.wait_until(|files| {
            let begun = |path| *seen.entry(path).or_insert_with(Instant::now);
            let mut since = files.unfinished(0).map(begun);
            since.any(|since| since.elapsed() > ARRIVING_MIN)
        })
        .await;
        self.wait_until_unfinished(percent).await;
    }

    async fn wait_until(&self, mut is_so: impl FnMut(&Self) -> bool) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !is_so(self) {
            assert!(Instant::now() < deadline, "{}", self.directory.display());
            sleep(Duration::from_millis(1)).await;
        }
    }
}

/// The stage of a snapshot at which a node is killed.
#[derive(Debug, Clone, Copy)]
enum Phase {
    /// Kills the node that is building the snapshot.
    Built,
    /// Kills the leader that is sending the snapshot.
    Sent,
    /// Kills the node that is receiving the snapshot.
    Received,
    /// Kills the receiver once it has the complete snapshot.
    Installed,
}

impl Phase {
    const ALL: [Self; 4] = [Self::Built, Self::Sent, Self::Received, Self::Installed];

    /// Kills the node once `percent` of the snapshot exists. Returns whether the kill landed in
    /// this phase.
    async fn kill_node(
        self,
        fixture: &mut TestCluster,
        watched: &RecordedLoad,
        disks: &FaultyDisk,
        percent: u64,
    ) -> bool {
        let leader = fixture.leader().await;
        if matches!(self, Self::Built) {
            // Cover both the leader and a follower that builds its own snapshot.
            let builder = if percent < 50 { leader } else { leader % 3 + 1 };
            let files = SnapshotFiles::of(fixture, builder);
            files.wait_until_unfinished(percent).await;
            fixture.cluster.kill(&[builder]).await.unwrap();
            return files.has_unfinished();
        }
        let behind = leader % 3 + 1;
        fall_behind(fixture, watched, behind).await;
        let files = SnapshotFiles::of(fixture, behind);
        let before = files.whole();
        match self {
            Self::Built | Self::Received => {
                files.wait_until_arrived(percent).await;
                fixture.cluster.kill(&[behind]).await.unwrap();
                files.has_unfinished()
            }
            Self::Sent => {
                files.wait_until_arrived(percent).await;
                fixture.cluster.kill(&[leader]).await.unwrap();
                // Also drop the bytes that the leader had already sent.
                fixture.network().set_to(behind, FlowFault::Cut);
                files.whole() == before
            }
            Self::Installed => {
                files.wait_until_arrived(0).await;
                // The node syncs the file, renames it, and then hangs while it syncs the directory.
                let hang = DiskFault {
                    call: "fsync",
                    path: &format!("/node-{behind}/snapshots"),
                    nth: 2,
                    action: DiskAction::Hang,
                };
                disks.plant(hang).unwrap();
                files.wait_until(|_| disks.is_hit()).await;
                fixture.cluster.kill(&[behind]).await.unwrap();
                disks.lift().unwrap();
                // The previous snapshot is deleted only after the new one takes effect.
                files.whole().len() == 2
            }
        }
    }
}

/// Returns the index up to which the member's log is purged.
fn purged(member: &MemberBody) -> Option<u64> {
    member.match_index?.checked_sub(member.log_entries?)
}

/// Keeps a node down until the entries it lacks are purged. Then restarts it behind a slow link, so
/// that it must receive a snapshot slowly.
async fn fall_behind(fixture: &mut TestCluster, watched: &RecordedLoad, node: u64) {
    fixture.cluster.kill(&[node]).await.unwrap();
    watched.wait_until_granted(1).await;
    let leader = fixture.leader().await;
    let now = wait_until_member(fixture, leader, |leader| leader.match_index.is_some()).await;
    let has = now.match_index.unwrap();
    // A newer snapshot is not enough: the leader keeps the entries that a follower lacks while they
    // are smaller than a snapshot.
    wait_until_member(fixture, leader, |leader| {
        purged(leader).is_some_and(|purged| has < purged)
    })
    .await;
    // Make the transfer take about 2 seconds, whatever its size.
    let bytes = SnapshotFiles::of(fixture, leader)
        .whole()
        .into_values()
        .max();
    fixture.network().set_to(node, slow(bytes.unwrap() / 2));
    fixture.cluster.start(&[node]).unwrap();
}

// databendlabs/openraft#753: a node killed with a partial snapshot must restart unaided and reach
// the same state as the others.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn nodes_converge_after_kills_in_each_snapshot_phase() {
    let directory = tempfile::tempdir().unwrap();
    let (program, disks) = with_faulty_disks(directory.path());
    let mut fixture = TestCluster::with_network_and(ClusterSize::Three, program, &SETTINGS).await;
    create_sequences(&fixture.url(1), 1_000).await;
    let watched = RecordedLoad::at_each(&fixture, 1);
    for round in 0..setting("SNAPSHOT_KILLS").unwrap_or(4) {
        let phase = Phase::ALL[round % Phase::ALL.len()];
        // Kill at a different point in each round.
        let percent = u64::try_from(round * 37 % 100).unwrap();
        let mut tries = 0;
        loop {
            let hit = phase
                .kill_node(&mut fixture, &watched, &disks, percent)
                .await;
            fixture.network().heal();
            fixture.restart().await;
            tries += 1;
            if hit {
                break;
            }
            assert!(tries < 20, "{phase:?} was never interrupted");
        }
        eprintln!("round {round}: {phase:?} at {percent} %, {tries} tries");
        for node in fixture.cluster.ids() {
            watched.lease_at(&fixture, node).await;
        }
    }

    watched.stop_and_check(&fixture).await;
}
