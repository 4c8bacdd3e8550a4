//! Tests of three Raft instances that communicate only through the peer port.

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Config, Raft, ServerState, SnapshotPolicy};

use super::memory::{MemoryLog, MemoryMachine, Snapshots};
use super::*;
use crate::consensus::peer::messages::{Call, Reply};
use crate::types::Proposal;

struct Peer {
    raft: Raft<TypeConfig, MemoryMachine>,
    machine: MemoryMachine,
    tasks: Tasks,
    _directory: tempfile::TempDir,
}

#[derive(Clone)]
struct RaftService {
    raft: Raft<TypeConfig, MemoryMachine>,
    inbox: SnapshotInbox,
    forwards: mpsc::Sender<ForwardedBatch>,
}

impl PeerService for RaftService {
    fn boot_info(&self) -> BootInfo {
        BootInfo::default()
    }

    fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let known = metrics.membership_config.membership().get_node(&node);
        known.map(|member| member.incarnation)
    }

    async fn vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        self.raft.vote(request).await
    }

    async fn pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        self.raft.pre_vote(request).await
    }

    async fn transfer_leader(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Fatal<TypeConfig>> {
        self.raft.handle_transfer_leader(request).await
    }

    fn append(
        &self,
        requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    ) -> impl Stream<Item = Result<AppendResult<TypeConfig>, Fatal<TypeConfig>>> + Send + 'static
    {
        self.raft.stream_append(requests)
    }

    fn snapshots(&self) -> &SnapshotInbox {
        &self.inbox
    }

    async fn install(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, Fatal<TypeConfig>> {
        self.raft.install_full_snapshot(vote, snapshot).await
    }

    fn forwards(&self) -> &mpsc::Sender<ForwardedBatch> {
        &self.forwards
    }

    async fn read_index(&self, _within: Duration) -> ReadIndexReply {
        ReadIndexReply::Unconfirmed
    }

    fn status(&self) -> NodeStatus {
        NodeStatus {
            version: String::new(),
            applied: None,
            last_log_index: None,
            state_hash: StateHash::default(),
            checkpoints: Vec::new(),
            disk: DiskState::Fit,
            log: LogStatus::default(),
            level_max: FeatureLevel::FIRST,
            insecure: false,
            load: Load::default(),
        }
    }

    async fn latest_leadership(&self) -> Option<Leadership> {
        None
    }

    async fn serve_as_leader(&self, _from: NodeId, _call: Call) -> Reply {
        Reply::RequestLeaderTransfer(LeaderTransferReply::NotLeader)
    }

    fn has_removed(&self, _node: NodeId) -> bool {
        false
    }

    async fn announce(&self, _node: NodeId, _member: Member, _within: Duration) -> bool {
        false
    }

    async fn cluster(&self, _within: Duration) -> ClusterView {
        ClusterView::default()
    }
}

fn config() -> Arc<Config> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap();
    let timing = stable_timing();
    let config = Config {
        heartbeat_interval: millis(timing.heartbeat()),
        election_timeout_min: millis(timing.election_min()),
        election_timeout_max: millis(timing.election_max()),
        quorum_loss_probe_interval: None,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        install_snapshot_timeout: 30_000,
        max_append_entries: Some(64),
        ..Config::default()
    };
    Arc::new(config.validate().unwrap())
}

impl Peer {
    async fn start(node: u64, socket: TcpListener, snapshots: &Snapshots) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let machine = MemoryMachine::new(&directory, snapshots);
        let tasks = Tasks::default();
        let timing = stable_timing();
        let peers = Peers::new(local(node), timing, tasks.clone(), PeerAuth::default());
        let raft = Raft::new(
            id(node),
            config(),
            peers.network(None),
            MemoryLog::default(),
            machine.clone(),
        )
        .await
        .unwrap();
        let (forwards, _) = mpsc::channel(1);
        let service = RaftService {
            raft: raft.clone(),
            inbox: testing::inbox(directory.path()),
            forwards,
        };
        let listener = Listener {
            foreign_dials: ForeignDials::default(),
            node: id(node),
            file_hash: FILE,
            identity: watch::channel(identity(node)).1,
            service: watch::channel(Some(service)).1,
            peer_auth: PeerAuth::default(),
            timing,
            tasks: tasks.clone(),
            audit: Audit::default(),
        };
        tasks.spawn(listener.serve(socket));
        Self {
            raft,
            machine,
            tasks,
            _directory: directory,
        }
    }

    async fn stop(&self) {
        self.raft.shutdown().await.unwrap();
        self.tasks.stop().await;
    }

    fn is_leader(&self) -> bool {
        self.raft.metrics().borrow_watched().state == ServerState::Leader
    }

    async fn propose(&self, batch: &'static [u8]) -> bool {
        let proposal = Proposal {
            elapsed_ms: 0,
            batches: vec![Bytes::from_static(batch)],
        };
        self.raft.client_write(proposal).await.is_ok()
    }
}

/// Starts nodes 1 to 3, and returns them with their membership entries.
async fn start_three_nodes() -> (Vec<Peer>, BTreeMap<NodeId, Member>) {
    let mut sockets = Vec::new();
    let mut members = BTreeMap::new();
    for node in 1..=3 {
        let (socket, address) = free_socket().await;
        sockets.push(socket);
        members.insert(id(node), member(node, address));
    }
    let mut nodes = Vec::new();
    let snapshots = Snapshots::default();
    for (node, socket) in (1..).zip(sockets) {
        nodes.push(Peer::start(node, socket, &snapshots).await);
    }
    (nodes, members)
}

async fn leader(nodes: &[Peer]) -> usize {
    wait_until(|| nodes.iter().any(Peer::is_leader)).await;
    nodes.iter().position(Peer::is_leader).unwrap()
}

#[tokio::test]
async fn three_nodes_elect_replicate_and_survive_leader_loss() {
    let (mut nodes, members) = start_three_nodes().await;
    nodes[0].raft.initialize(members).await.unwrap();
    let first = leader(&nodes).await;

    wait_until_async(async || nodes[first].propose(b"one").await).await;
    assert!(nodes[first].propose(b"two").await);
    let both = [b"one".as_slice(), b"two"];
    wait_until(|| nodes.iter().all(|node| node.machine.batches() == both)).await;

    nodes.remove(first).stop().await;
    let second = leader(&nodes).await;
    wait_until_async(async || nodes[second].propose(b"three").await).await;
    let all = [b"one".as_slice(), b"two", b"three"];
    wait_until(|| nodes.iter().all(|node| node.machine.batches() == all)).await;
}

#[tokio::test]
async fn node_behind_the_purged_log_receives_a_snapshot() {
    let (nodes, mut members) = start_three_nodes().await;
    let late = members.remove(&id(3)).unwrap();
    nodes[0].raft.initialize(members).await.unwrap();
    let first = leader(&nodes).await;
    wait_until_async(async || nodes[first].propose(b"one").await).await;
    let raft = &nodes[first].raft;
    raft.trigger().snapshot().await.unwrap();
    let snapshot_taken = |raft: &Raft<TypeConfig, MemoryMachine>| {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.purged.is_some() && metrics.purged == metrics.snapshot
    };
    wait_until(|| snapshot_taken(raft)).await;

    raft.add_learner(id(3), late, false).await.unwrap();

    wait_until(|| nodes[2].machine.batches() == [b"one".as_slice()]).await;
    let installed = nodes[2].raft.get_snapshot().await.unwrap();
    assert!(
        installed.is_some(),
        "the node caught up from the log, not from a snapshot"
    );
}

#[tokio::test]
async fn leadership_transfers_to_the_chosen_node() {
    let (nodes, members) = start_three_nodes().await;
    nodes[0].raft.initialize(members).await.unwrap();
    let first = leader(&nodes).await;
    wait_until_async(async || nodes[first].propose(b"one").await).await;
    let next = (first + 1) % 3;
    wait_until(|| nodes[next].machine.applied() == nodes[first].machine.applied()).await;

    let to = id(u64::try_from(next).unwrap() + 1);
    nodes[first]
        .raft
        .trigger()
        .transfer_leader(to)
        .await
        .unwrap();

    wait_until(|| nodes[next].is_leader()).await;
}

#[tokio::test]
async fn vote_request_from_a_wiped_node_does_not_raise_the_term() {
    let (nodes, members) = start_three_nodes().await;
    nodes[0].raft.initialize(members.clone()).await.unwrap();
    let first = leader(&nodes).await;
    let term = || nodes[first].raft.metrics().borrow_watched().current_term;
    let before = term();
    let wiped = LocalNode {
        incarnation: fixed(0xbad),
        ..local(u64::try_from((first + 1) % 3).unwrap() + 1)
    };
    let peers = Peers::new(
        wiped,
        Timing::default(),
        Tasks::default(),
        PeerAuth::default(),
    );

    let request = VoteRequest {
        vote: vote(before + 100, wiped.node.get()),
        last_log_id: Some(log_id(before + 99, 1, 1_000_000)),
        leadership_transfer_from: Some(vote(before, 1)),
    };
    let to = id(u64::try_from(first).unwrap() + 1);
    let call = Call::Vote(request.into());
    let reply = with_timeout(peers.call(to, &members[&to], call, deadline())).await;

    assert!(!matches!(reply, Ok(Reply::Vote(_))), "{reply:?}");
    assert!(
        term() < before + 100,
        "I12: the rejected node's vote was counted"
    );
}
