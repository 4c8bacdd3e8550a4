//! Tests with on-disk stores: the log across restarts, snapshots and lagging followers.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Condvar};

use highwater_common::sequence::{RangeCount, SequenceName, Settings};
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use tokio::sync::oneshot;

use super::*;
use crate::codec;
use crate::consensus::peer::messages::ForwardReply;
use crate::consensus::{Consensus, Gate, Inbound, Leader, Proposer, Retention};
use crate::store::{DataDir, DiskSpace, IoHook, LogSize, LogSpan, Store, StoreClosed};
use crate::table::testing::batch;
use crate::table::{Command, FeatureLevel};
use crate::telemetry::metrics::Metrics;
use crate::types::{
    BATCH_BYTES_MAX, BATCH_COMMANDS_MAX, Entry, PROPOSAL_BYTES_MAX, Payload, Proposal,
};

/// A disk that a test can stall.
#[derive(Clone, Default)]
pub(super) struct Disk(Arc<DiskShared>);

#[derive(Default)]
struct DiskShared {
    hangs: Mutex<bool>,
    changed: Condvar,
}

impl Disk {
    pub(super) fn io_hook(&self) -> IoHook {
        let disk = Arc::clone(&self.0);
        IoHook::new(move |_| {
            let DiskShared { hangs, changed } = &*disk;
            drop(changed.wait_while(hangs.lock().unwrap(), |hangs| *hangs));
            Ok(())
        })
    }

    pub(super) fn hang(&self) {
        *self.0.hangs.lock().unwrap() = true;
    }

    pub(super) fn resume(&self) {
        *self.0.hangs.lock().unwrap() = false;
        self.0.changed.notify_all();
    }
}

/// The directories and addresses of a cluster's nodes, whether or not they are running.
pub(super) struct Cluster {
    pub(super) slots: Vec<NodeSlot>,
    pub(super) members: BTreeMap<NodeId, Member>,
    _directory: tempfile::TempDir,
}

/// The directory, address and configuration of one node.
pub(super) struct NodeSlot {
    pub(super) node: NodeId,
    pub(super) path: PathBuf,
    port: ClaimedPort,
    pub(super) disk: Disk,
    /// The free-space threshold below which the disk counts as full.
    pub(super) free_bytes_min: u64,
    /// The highest feature level that the node supports.
    pub(super) level_max: FeatureLevel,
}

/// A running node, with its store and its peer port.
pub(super) struct StoredNode {
    pub(super) consensus: Consensus,
    log_size: LogSize,
    pub(super) inbound: Inbound,
    pub(super) proposals: mpsc::Sender<ForwardedBatch>,
    started_with: Option<LogId>,
    tasks: Tasks,
    closed: StoreClosed,
}

/// Creates the directories of `nodes` nodes that share one formation record.
pub(super) fn cluster(nodes: u64) -> Cluster {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster {
        slots: Vec::new(),
        members: BTreeMap::new(),
        _directory: directory,
    };
    let mut dirs = Vec::new();
    for node in 1..=nodes {
        let port = closed_port();
        let path = cluster._directory.path().join(format!("node-{node}"));
        let dir = DataDir::open(&path).unwrap();
        let member = Member {
            incarnation: dir.identity().incarnation,
            ..member(node, port.address())
        };
        cluster.members.insert(id(node), member);
        cluster.slots.push(NodeSlot {
            node: id(node),
            path,
            port,
            disk: Disk::default(),
            free_bytes_min: 0,
            level_max: FeatureLevel::LATEST,
        });
        dirs.push(dir);
    }
    for (dir, node) in dirs.iter_mut().zip(1..) {
        let record = FormationRecord {
            cluster: cluster_id(),
            node: id(node),
            members: cluster.members.clone(),
        };
        dir.adopt(record).unwrap();
    }
    cluster
}

impl Cluster {
    /// Starts all nodes and initializes Raft with all of them as voters.
    pub(super) async fn start(&self, retention: Retention) -> Vec<StoredNode> {
        let mut nodes = Vec::new();
        for slot in &self.slots {
            nodes.push(slot.start(retention).await);
        }
        let members = self.members.clone();
        nodes[0].consensus.raft().initialize(members).await.unwrap();
        nodes
    }

    /// Starts all nodes, with the first as the only voter and the others as learners.
    pub(super) async fn start_with_learners(&self) -> Vec<StoredNode> {
        let mut nodes = Vec::new();
        for slot in &self.slots {
            nodes.push(slot.start(Retention::default()).await);
        }
        let raft = nodes[0].consensus.raft();
        let members = self.members.clone();
        let first = members
            .iter()
            .take(1)
            .map(|(id, member)| (*id, member.clone()));
        let first: BTreeMap<NodeId, Member> = first.collect();
        raft.initialize(first).await.unwrap();
        wait_until_async(async || {
            let learn = ChangeMembers::AddNodes(members.clone());
            raft.change_membership(learn, true).await.is_ok()
        })
        .await;
        nodes
    }
}

impl NodeSlot {
    pub(super) async fn start(&self, retention: Retention) -> StoredNode {
        let dir = DataDir::open(&self.path).unwrap();
        let store = Store::open_with(&dir, self.level_max, self.disk.io_hook()).unwrap();
        let identity = dir.identity().clone();
        let record = identity.formation.clone().unwrap();
        let local = LocalNode {
            cluster: record.cluster,
            node: record.node,
            incarnation: identity.incarnation,
            boot_info: BootInfo::default(),
            exposure: Exposure::Secure,
        };
        let tasks = Tasks::default();
        let timing = stable_timing();
        let peers = Peers::new(local, timing, tasks.clone(), PeerAuth::default());
        let log_size = store.log_size.clone();
        let (disk, _) = store.disk(DiskSpace::of(&dir).unwrap(), self.free_bytes_min);
        let parts = crate::consensus::StoreParts {
            log: store.log,
            machine: store.machine,
            tables: store.tables,
            log_size: store.log_size,
            disk,
        };
        let metrics = Metrics::default();
        let built = Consensus::build(parts, peers, timing, retention, metrics, Gate::Open);
        let consensus = built.await.unwrap();
        let (proposals, queue) = Proposer::queue();
        tasks.spawn(Proposer::new(consensus.clone(), queue).run());
        let snapshots = store.snapshots;
        let forwards = proposals.clone();
        let inbound = Inbound::new(consensus.clone(), snapshots, forwards, record);
        let listener = Listener {
            foreign_dials: ForeignDials::default(),
            node: self.node,
            file_hash: FILE,
            identity: watch::channel(identity).1,
            service: watch::channel(Some(inbound.clone())).1,
            peer_auth: PeerAuth::default(),
            timing,
            tasks: tasks.clone(),
            audit: Audit::default(),
        };
        tasks.spawn(listener.serve(TcpListener::bind(self.port.address()).await.unwrap()));
        consensus.raft().run();
        tasks.spawn(consensus.clone().run_election_timer());
        tasks.spawn(Arc::clone(&consensus.reads).run_leader_checks());
        tasks.spawn(Arc::clone(&consensus.handle).maintain_peer_connections());
        tasks.spawn(Arc::clone(&consensus.snapshot_trigger).run());
        StoredNode {
            consensus,
            inbound,
            log_size,
            proposals,
            started_with: store.last_log_id,
            tasks,
            closed: store.closed,
        }
    }

    /// Appends entries that no other node has, as a partitioned leader would.
    async fn append_tail(&self, tail: Vec<Proposal>) {
        let dir = DataDir::open(&self.path).unwrap();
        let Store {
            mut log,
            machine,
            tables,
            closed,
            last_log_id,
            ..
        } = Store::open(&dir, self.level_max).unwrap();
        let last = last_log_id.unwrap();
        let entry = |(index, proposal)| {
            let log_id = LogId::new(*last.committed_leader_id(), index);
            openraft::entry::RaftEntry::new(log_id, Payload::Normal(proposal))
        };
        let tail: Vec<Entry> = (last.index() + 1..).zip(tail).map(entry).collect();
        let (done, flushed) = TypeConfig::oneshot();
        log.append(tail, IOFlushed::signal(done)).await.unwrap();
        flushed.await.unwrap().unwrap();
        drop((log, machine, tables));
        with_timeout(closed.wait()).await;
    }
}

impl StoredNode {
    pub(super) fn is_leader(&self) -> bool {
        matches!(self.consensus.leader(), Leader::Local(_)) && self.consensus.has_leader_contact()
    }

    pub(super) async fn stop(self) {
        self.tasks.stop().await;
        self.consensus.shutdown().await;
        drop((self.consensus, self.inbound, self.proposals));
        with_timeout(self.closed.wait()).await;
    }

    /// Proposes a batch of these commands, and returns whether it was applied.
    pub(super) async fn propose(&self, commands: Vec<Command>) -> bool {
        let (reply, answer) = oneshot::channel();
        let forwarded = ForwardedBatch {
            batch: codec::encode(&batch(commands)).into(),
            deadline: deadline(),
            required: None,
            traced: Vec::new(),
            reply,
        };
        self.proposals.send(forwarded).await.unwrap();
        matches!(
            with_timeout(answer).await.unwrap(),
            ForwardReply::Applied { .. }
        )
    }

    fn purged(&self) -> Option<LogId> {
        self.consensus.raft().metrics().borrow_watched().purged
    }

    pub(super) fn applied(&self) -> Option<LogId> {
        self.consensus.tables().applied()
    }
}

pub(super) async fn stored_leader(nodes: &[StoredNode]) -> &StoredNode {
    wait_until(|| nodes.iter().any(StoredNode::is_leader)).await;
    nodes.iter().find(|node| node.is_leader()).unwrap()
}

/// Proposes a batch of these commands at the leader, retrying until it is applied.
pub(super) async fn propose(nodes: &[StoredNode], commands: &[Command]) {
    wait_until_async(async || stored_leader(nodes).await.propose(commands.to_vec()).await).await;
}

/// Creates a sequence, and returns a command that grants one value of it.
pub(super) async fn sequence(nodes: &[StoredNode], name: &str) -> Command {
    let sequence: SequenceName = name.parse().unwrap();
    let create = Command::Create {
        sequence: sequence.clone(),
        settings: Settings::default(),
    };
    propose(nodes, &[create]).await;
    Command::Grant {
        sequence,
        count: RangeCount::ONE,
    }
}

/// Returns a stopped three-node cluster whose nodes have applied the same entries, and the last of
/// those entries.
async fn stopped_at_one_entry() -> (Cluster, Option<LogId>) {
    let cluster = cluster(3);
    let mut nodes = cluster.start(Retention::default()).await;
    sequence(&nodes, "s").await;
    let applied = stored_leader(&nodes).await.applied();
    wait_until(|| nodes.iter().all(|node| applied <= node.applied())).await;
    // Stop the leader last. Otherwise the followers elect another, which appends an entry.
    nodes.sort_by_key(StoredNode::is_leader);
    for node in nodes {
        node.stop().await;
    }
    (cluster, applied)
}

/// Returns a proposal without batches that advances state time by `elapsed_ms`.
fn empty_proposal(elapsed_ms: u32) -> Proposal {
    Proposal {
        elapsed_ms,
        batches: Vec::new(),
    }
}

/// Returns a batch of nearly the maximum size.
fn large_batch(command: Command) -> Vec<Command> {
    let size = codec::encode(&command).len();
    vec![command; (BATCH_BYTES_MAX / size).min(BATCH_COMMANDS_MAX) - 1]
}

// databendlabs/openraft#1511: recovery must compare whole log ids. The log that replaces the lost
// tail is shorter, and no client writes.
#[tokio::test(flavor = "multi_thread")]
async fn node_recovers_in_an_idle_cluster_after_a_shorter_log_replaces_its_tail() {
    let (cluster, applied) = stopped_at_one_entry().await;
    let (partitioned, others) = cluster.slots.split_last().unwrap();
    partitioned.append_tail(vec![empty_proposal(0); 20]).await;
    let mut nodes = Vec::new();
    for slot in others {
        nodes.push(slot.start(Retention::default()).await);
    }
    let led = stored_leader(&nodes).await;
    wait_until(|| applied < led.applied()).await;

    let node = partitioned.start(Retention::default()).await;
    let started_with = node.started_with.unwrap();
    with_timeout(node.consensus.reads.wait_for_recovery(node.started_with))
        .await
        .unwrap();

    let last = node.applied().unwrap();
    assert!(started_with < last, "{started_with} {last}");
    assert!(last.index() < started_with.index(), "{started_with} {last}");
}

// The logs have different entries under the same log id, so Raft considers them equal. Only the
// state hash reveals the difference.
#[tokio::test(flavor = "multi_thread")]
async fn only_the_diverged_node_reports_divergence() {
    let (cluster, applied) = stopped_at_one_entry().await;
    for (slot, elapsed_ms) in cluster.slots.iter().zip([0, 0, 5]) {
        slot.append_tail(vec![empty_proposal(elapsed_ms)]).await;
    }

    let mut nodes = Vec::new();
    for slot in &cluster.slots {
        nodes.push(slot.start(Retention::default()).await);
    }
    let diverged = with_timeout(nodes[2].consensus.monitor.poll_members()).await;

    assert_eq!(diverged.node, id(3));
    assert!(applied.unwrap().index() < diverged.index, "{diverged}");
    for node in &nodes[..2] {
        let (view, _) = node.consensus.monitor.measure_members().await;
        assert_eq!(
            node.consensus.monitor.check_divergence(&view),
            None,
            "a node in the majority must not report divergence"
        );
    }
}

// A limit on the entry count alone does not bound the log's size.
#[tokio::test(flavor = "multi_thread")]
async fn log_of_large_batches_is_purged_by_size() {
    let cluster = cluster(1);
    let retention = Retention::default();
    let nodes = cluster.start(retention).await;
    let batch = large_batch(sequence(&nodes, &"n".repeat(32)).await);

    let mut longest = 0;
    let mut snapshots = BTreeSet::new();
    while snapshots.len() < 3 {
        propose(&nodes, &batch).await;
        let log = nodes[0].log_size.above(None);
        assert!(log.entries < 1_000, "{log:?} without a snapshot");
        longest = longest.max(log.bytes);
        snapshots.extend(nodes[0].purged());
    }

    assert!(
        longest < 3 * retention.snapshot_bytes_min,
        "{longest} bytes of log"
    );
}

/// A thread that holds a read lock on a node's table, which keeps the node from publishing the next
/// one.
pub(super) struct BlockingReader {
    release: std::sync::mpsc::Sender<()>,
    reading: std::thread::JoinHandle<()>,
}

impl BlockingReader {
    pub(super) fn of(consensus: &Consensus) -> Self {
        let tables = consensus.tables().clone();
        let (holding, is_held) = std::sync::mpsc::channel();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let runtime = tokio::runtime::Handle::current();
        let reading = std::thread::spawn(move || {
            let _context = runtime.enter();
            let give_up = Instant::now() + TEST_TIMEOUT;
            tables.with_table(|_| {
                holding.send(()).unwrap();
                // The worker that waits for this lock may be the one that drives the timers. An idle
                // worker takes over only after a task has woken it.
                while released.recv_timeout(Duration::from_millis(10))
                    == Err(RecvTimeoutError::Timeout)
                    && Instant::now() < give_up
                {
                    Tasks::default().spawn(async {});
                }
            });
        });
        is_held.recv_timeout(TEST_TIMEOUT).unwrap();
        Self { release, reading }
    }

    pub(super) fn end(self) {
        drop(self.release);
        self.reading.join().unwrap();
    }
}

// Linearizable reads (I6): a client that reads immediately after a response must see that write.
// The reader blocks one worker, so the timeout needs another, also on a single core.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn write_completes_only_after_its_table_is_published() {
    let cluster = cluster(1);
    let nodes = cluster.start(Retention::default()).await;
    let consensus = &stored_leader(&nodes).await.consensus;

    let reader = BlockingReader::of(consensus);
    let proposal = Proposal {
        elapsed_ms: 0,
        batches: Vec::new(),
    };
    let mut write = std::pin::pin!(consensus.raft().client_write(proposal));
    let answered = tokio::time::timeout(Duration::from_millis(300), &mut write).await;
    reader.end();

    assert!(
        answered.is_err(),
        "the write was acknowledged before the table was published"
    );
    let answered = with_timeout(write).await.unwrap().log_id;
    assert!(Some(answered) <= consensus.tables().applied());
}

// Linearizable reads (I6): a read index says what must be applied, not that the queried node has
// applied it.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn follower_read_waits_until_the_read_index_is_applied() {
    let cluster = cluster(3);
    let nodes = cluster.start(Retention::default()).await;
    let grant = sequence(&nodes, "s").await;
    let created = stored_leader(&nodes).await.applied();
    wait_until(|| nodes.iter().all(|node| created <= node.applied())).await;
    let follower = nodes.iter().find(|node| !node.is_leader()).unwrap();

    let reader = BlockingReader::of(&follower.consensus);
    propose(&nodes, &[grant]).await;
    let granted = stored_leader(&nodes).await.applied();
    let soon = Instant::now() + Duration::from_millis(500);
    let early = follower.consensus.reads.linearize(soon).await;
    reader.end();

    assert!(
        early.is_err(),
        "I6: the read completed before the table contained the grant"
    );
    with_timeout(follower.consensus.reads.linearize(deadline()))
        .await
        .unwrap();
    assert!(granted <= follower.applied());
}

#[tokio::test(flavor = "multi_thread")]
async fn proposer_queue_and_entry_size_are_bounded() {
    let cluster = cluster(1);
    // The test counts the entries in the log, so none may be purged.
    let retention = Retention {
        snapshot_bytes_min: u64::MAX,
        ..Retention::default()
    };
    let nodes = cluster.start(retention).await;
    let grant = sequence(&nodes, &"n".repeat(32)).await;
    // Two batches fit into an entry, but three do not.
    let count = BATCH_BYTES_MAX / 2 / codec::encode(&grant).len();
    let commands = batch(vec![grant; count.min(BATCH_COMMANDS_MAX)]);
    let encoded: bytes::Bytes = codec::encode(&commands).into();
    assert!(2 * encoded.len() < PROPOSAL_BYTES_MAX && 3 * encoded.len() > PROPOSAL_BYTES_MAX);
    let before = nodes[0].log_size.above(None);
    cluster.slots[0].disk.hang();

    let mut answers = Vec::new();
    loop {
        let (reply, answer) = oneshot::channel();
        let forwarded = ForwardedBatch {
            batch: encoded.clone(),
            // The last batch waits for all the others, and each may take `TEST_TIMEOUT`.
            deadline: Instant::now() + 300 * TEST_TIMEOUT,
            required: None,
            traced: Vec::new(),
            reply,
        };
        if nodes[0].proposals.try_send(forwarded).is_err() {
            // The queue stays full, because one entry is in flight and the disk hangs.
            break;
        }
        answers.push(answer);
        assert!(answers.len() < 270, "the queue has no limit");
        tokio::task::yield_now().await;
    }
    let taken = answers.len();
    assert!(taken >= 256, "{taken}");
    cluster.slots[0].disk.resume();

    for answer in answers {
        let answer = with_timeout(answer).await.unwrap();
        assert!(matches!(answer, ForwardReply::Applied { .. }), "{answer:?}");
    }
    let after = nodes[0].log_size.above(None);
    let entries = after.entries - before.entries;
    assert!(taken / 2 <= usize::try_from(entries).unwrap());
}

/// Stalls a running follower's disk while the leader's log grows by twice the lag limit. Checks
/// that the leader still purges its log and that the follower catches up from a snapshot.
async fn assert_stalled_follower_gets_a_snapshot(
    retention: Retention,
    batch_of: impl Fn(Command) -> Vec<Command>,
) {
    let cluster = cluster(3);
    let nodes = cluster.start(retention).await;
    let commands = batch_of(sequence(&nodes, &"n".repeat(32)).await);
    let created = stored_leader(&nodes).await.applied();
    wait_until(|| nodes.iter().all(|node| created <= node.applied())).await;
    let (slow, slot) = nodes
        .iter()
        .zip(&cluster.slots)
        .find(|(node, _)| !node.is_leader())
        .unwrap();

    slot.disk.hang();
    let log_end = |node: &StoredNode| node.consensus.monitor.status().last_log_index;
    let behind = log_end(slow);
    let lag = retention.lag;
    let bytes = stored_leader(&nodes).await.log_size.appended_bytes();
    let mut entries = 0;
    let mut leader = stored_leader(&nodes).await;
    while entries < lag.entries.saturating_mul(2)
        && leader.log_size.appended_bytes() - bytes < lag.bytes.saturating_mul(2)
    {
        propose(&nodes, &commands).await;
        entries += 1;
        leader = stored_leader(&nodes).await;
    }
    wait_until(|| behind < leader.purged().map(|purged| purged.index())).await;
    let kept = leader.log_size.above(None);
    let entries_max = lag.entries.saturating_mul(2);
    let bytes_max = lag.bytes.saturating_mul(2);
    assert!(
        kept.entries <= entries_max && kept.bytes <= bytes_max,
        "{kept:?}"
    );

    slot.disk.resume();
    wait_until(|| slow.applied() == leader.applied()).await;
    assert!(
        behind < slow.purged().map(|purged| purged.index()),
        "the follower caught up from the log, not from a snapshot"
    );
    assert_eq!(
        slow.consensus.tables().table(),
        leader.consensus.tables().table()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_beyond_the_entry_lag_limit_does_not_block_a_purge() {
    let log_span = |entries| LogSpan {
        entries,
        bytes: u64::MAX,
    };
    let retention = Retention {
        snapshot: log_span(100),
        snapshot_bytes_min: u64::MAX,
        kept: 10,
        lag: log_span(200),
    };
    assert_stalled_follower_gets_a_snapshot(retention, |grant| vec![grant]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_beyond_the_byte_lag_limit_does_not_block_a_purge() {
    let retention = Retention {
        snapshot: LogSpan {
            entries: 1_000_000,
            bytes: 512 * 1024,
        },
        snapshot_bytes_min: u64::MAX,
        kept: 1,
        lag: LogSpan {
            entries: 1_000_000,
            bytes: 2 * 1024 * 1024,
        },
    };
    assert_stalled_follower_gets_a_snapshot(retention, large_batch).await;
}

/// The cluster is idle, so the new snapshot ends at the same entry as the damaged one.
#[tokio::test(flavor = "multi_thread")]
async fn leader_replaces_a_damaged_snapshot_that_a_follower_needs() {
    fn edit(path: &Path, change: fn(&mut Vec<u8>)) {
        let mut bytes = fs::read(path).unwrap();
        change(&mut bytes);
        fs::write(path, bytes).unwrap();
    }
    let damages: [fn(&Path); 3] = [
        |path| edit(path, |bytes| bytes[20] ^= 1),
        |path| edit(path, |bytes| bytes.truncate(20)),
        // No user can open a link to itself.
        |path| {
            let link = path.with_extension("link");
            std::os::unix::fs::symlink(path, &link).unwrap();
            fs::rename(link, path).unwrap();
        },
    ];
    let retention = Retention {
        kept: 0,
        ..Retention::default()
    };
    for damage in damages {
        let cluster = cluster(3);
        let mut nodes = cluster.start(retention).await;
        let grant = sequence(&nodes, "s").await;
        let behind = nodes.iter().position(|node| !node.is_leader()).unwrap();
        nodes.remove(behind).stop().await;
        propose(&nodes, &[grant]).await;
        let leader = stored_leader(&nodes).await;
        let raft = leader.consensus.raft();
        raft.trigger().snapshot().await.unwrap();
        wait_until(|| leader.purged() == leader.applied()).await;
        let mut slots = cluster.slots.iter();
        let slot = slots.find(|slot| slot.node == leader.consensus.node());
        let slot = slot.unwrap();
        let mut files = fs::read_dir(slot.path.join("snapshots")).unwrap();
        damage(&files.next().unwrap().unwrap().path());

        let follower = cluster.slots[behind].start(retention).await;

        wait_until(|| follower.applied() == leader.applied()).await;
        let table = leader.consensus.tables().table();
        assert_eq!(follower.consensus.tables().table(), table);
        for node in nodes {
            node.stop().await;
        }
        assert_eq!(
            slot.start(retention).await.consensus.tables().table(),
            table
        );
    }
}
