//! Fixtures for testing the peer port with several nodes in one process.

mod appends;
mod authentication;
mod bounds;
mod calls;
mod cluster;
mod comparisons;
mod dials;
mod elections;
mod forgeries;
mod fuzz;
mod installs;
mod levels;
mod links;
mod log;
mod members;
mod memory;
mod outsiders;
mod refusals;
mod releases;
mod snapshots;
mod stored;
mod transfer;
mod windows;
mod wire;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use highwater_harness::ClaimedPort;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::vote::RaftLeaderId;
use openraft::vote::RaftVote;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;

use super::ForeignDials;
use super::peer::frame::{Connection, Limits};
use super::peer::handler::{ForwardedBatch, PeerService, Snapshot};
use super::peer::handshake::{self, HELLO_BYTES_MAX};
use super::peer::link::{Destination, Link, PeerChecks};
use super::peer::listener::Listener;
use super::peer::messages::{
    BootInfo, Call, ClusterView, CommitPoint, Comparison, Hello, HelloReply, LeaderTransferReply,
    LogStatus, NodeStatus, Purpose, ReadIndexReply, Reply, Verdict,
};
use super::peer::pool::{LocalNode, Peers};
use crate::config::{Exposure, Timing};
use crate::formats::LogIdFormat;
use crate::security::PeerAuth;
use crate::store::{DiskState, FormationRecord, Identity, SnapshotInbox, testing};
use crate::table::{FeatureLevel, StateHash};
use crate::tasks::Tasks;
use crate::telemetry::audit::Audit;
use crate::telemetry::metrics::Load;
use crate::types::{
    Address, ClusterId, Incarnation, Leadership, LogId, Member, NodeId, TypeConfig, Vote,
};

/// A timeout that is long enough for any machine. A test that reaches it has failed.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn deadline() -> Instant {
    Instant::now() + TEST_TIMEOUT
}

/// Returns a timing so slow that no connection times out before the test does.
fn slow_timing() -> Timing {
    Timing::from_heartbeat_ms(10_000).unwrap()
}

/// Returns a timing under which a busy machine causes no election.
fn stable_timing() -> Timing {
    Timing::default().with_election_timeout_ms(1_500).unwrap()
}

/// Awaits the future, and panics after `TEST_TIMEOUT`.
async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TEST_TIMEOUT, future)
        .await
        .expect("test timed out")
}

/// Polls until the condition holds.
async fn wait_until(mut condition: impl FnMut() -> bool) {
    wait_until_async(async || condition()).await;
}

/// Polls until the async condition holds.
async fn wait_until_async(mut condition: impl AsyncFnMut() -> bool) {
    with_timeout(async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
}

pub(super) fn id(node: u64) -> NodeId {
    NodeId::from(node)
}

/// Returns an id that is the same in every run, for comparing bytes and messages.
pub(super) fn fixed<T: serde::de::DeserializeOwned>(number: u128) -> T {
    crate::codec::decode::<T, 16>(&number.to_le_bytes()).unwrap()
}

fn cluster_id() -> ClusterId {
    fixed(0xc1)
}

pub(super) fn incarnation(node: u64) -> Incarnation {
    fixed(0xa0 + u128::from(node))
}

pub(super) fn vote(term: u64, node: u64) -> Vote {
    Vote::from_leader_id(Leadership::new(term, id(node)), false)
}

pub(super) fn log_id(term: u64, node: u64, index: u64) -> LogId {
    LogId::new(Leadership::new(term, id(node)), index)
}

fn local(node: u64) -> LocalNode {
    LocalNode {
        cluster: cluster_id(),
        node: id(node),
        incarnation: incarnation(node),
        boot_info: BootInfo::default(),
        exposure: Exposure::Secure,
    }
}

fn member(node: u64, peer: SocketAddr) -> Member {
    Member {
        api: peer.into(),
        peer: peer.into(),
        incarnation: incarnation(node),
    }
}

fn identity(node: u64) -> Identity {
    let members = (1..=3).map(|n| {
        let nowhere = SocketAddr::from(([127, 0, 0, 1], 1));
        (id(n), member(n, nowhere))
    });
    Identity {
        incarnation: incarnation(node),
        formation: Some(FormationRecord {
            cluster: cluster_id(),
            node: id(node),
            members: members.collect(),
        }),
    }
}

async fn free_socket() -> (TcpListener, SocketAddr) {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

/// Returns a port on which nothing listens until the test binds it. An ephemeral port would not do,
/// because another test can take it while it is closed.
fn closed_port() -> ClaimedPort {
    ClaimedPort::claim(1).unwrap().remove(0)
}

/// Accepts the first connection with this purpose and completes its handshake. Nothing serves it
/// afterwards. Each comparison of histories until then finds no conflict.
async fn silent_peer(socket: &TcpListener, purpose: Purpose) -> Connection {
    loop {
        let (stream, _) = with_timeout(socket.accept()).await.unwrap();
        let mut connection = Connection::new(stream.try_into().unwrap(), HELLO_BYTES_MAX);
        match handshake::receive(&mut connection).await {
            Ok(Hello::Compare(..)) => {
                let reply = HelloReply::Compared(Comparison {
                    boot_info: BootInfo::default(),
                    commit_point: CommitPoint::default(),
                    verdict: Verdict::Consistent,
                });
                // The dialer repeats a comparison that it has abandoned.
                drop(handshake::reply(&mut connection, &reply).await);
            }
            Ok(Hello::Peer(hello)) if hello.purpose == purpose => {
                let welcome = HelloReply::Accepted(BootInfo::default());
                handshake::reply(&mut connection, &welcome).await.unwrap();
                return connection.admit();
            }
            Ok(_) | Err(_) => {}
        }
    }
}

/// A listener whose service records requests instead of running Raft.
struct Node {
    address: SocketAddr,
    service: Recorder,
    identity: watch::Sender<Identity>,
    running: watch::Sender<Option<Recorder>>,
    forwarded: mpsc::Receiver<ForwardedBatch>,
    tasks: Tasks,
    _directory: tempfile::TempDir,
}

const NODE: u64 = 2;
const FILE: [u8; 32] = [7; 32];

impl Node {
    /// Starts node 2 of the cluster.
    async fn start() -> Self {
        let (socket, _) = free_socket().await;
        Self::start_on(socket)
    }

    fn start_on(socket: TcpListener) -> Self {
        Self::start_with(socket, Timing::default())
    }

    fn start_with(socket: TcpListener, timing: Timing) -> Self {
        Self::start_with_auth(PeerAuth::default(), socket, timing)
    }

    fn start_with_auth(peer_auth: PeerAuth, socket: TcpListener, timing: Timing) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (forwards, forwarded) = mpsc::channel(2);
        let service = Recorder {
            shared: Arc::new(RecorderState::new(forwards, &directory)),
        };
        let (running, service_seen) = watch::channel(Some(service.clone()));
        let (identity, identity_seen) = watch::channel(identity(NODE));
        let tasks = Tasks::default();
        let address = socket.local_addr().unwrap();
        let listener = Listener {
            foreign_dials: ForeignDials::default(),
            node: id(NODE),
            file_hash: FILE,
            identity: identity_seen,
            service: service_seen,
            peer_auth,
            timing,
            tasks: tasks.clone(),
            audit: Audit::default(),
        };
        tasks.spawn(listener.serve(socket));
        Self {
            address,
            service,
            identity,
            running,
            forwarded,
            tasks,
            _directory: directory,
        }
    }

    fn member(&self) -> Member {
        member(NODE, self.address)
    }
}

/// The connection pool of node 1.
struct Caller {
    peers: Peers,
    tasks: Tasks,
}

impl Caller {
    fn new() -> Self {
        Self::with_auth(PeerAuth::default(), Timing::default())
    }

    fn with_auth(peer_auth: PeerAuth, timing: Timing) -> Self {
        let tasks = Tasks::default();
        Self {
            peers: Peers::new(local(1), timing, tasks.clone(), peer_auth),
            tasks,
        }
    }

    /// Opens a link for calls with these timeouts.
    fn link_to(&self, address: SocketAddr, limits: Limits) -> Link {
        let member = member(NODE, address);
        let destination = Destination {
            limits,
            checks: PeerChecks::default(),
            ..self.peers.destination_at(id(NODE), &member, Purpose::Calls)
        };
        Link::start(destination, &self.tasks)
    }

    async fn client_to(&self, member: &Member) -> super::peer::raft_network::PeerClient {
        use openraft::network::RaftNetworkFactory;
        self.peers.network(None).new_client(id(NODE), member).await
    }
}

#[derive(Clone)]
struct Recorder {
    shared: Arc<RecorderState>,
}

struct RecorderState {
    version: Mutex<&'static str>,
    roster: Mutex<BTreeMap<NodeId, Incarnation>>,
    roster_lookups: AtomicUsize,
    votes: Mutex<Vec<VoteRequest<TypeConfig>>>,
    appends: Mutex<Vec<AppendEntriesRequest<TypeConfig>>>,
    /// The append with this previous index is rejected once.
    conflict_at: Mutex<Option<u64>>,
    /// Each reply to an append consumes one permit.
    append_permits: Semaphore,
    /// The number of appends awaiting a reply, and its peak.
    append_count: AtomicUsize,
    append_count_peak: AtomicUsize,
    /// ReadIndex waits for a permit.
    read_permits: Semaphore,
    forwards: mpsc::Sender<ForwardedBatch>,
    inbox: SnapshotInbox,
    installed: Mutex<Vec<Snapshot>>,
}

impl RecorderState {
    fn new(forwards: mpsc::Sender<ForwardedBatch>, directory: &tempfile::TempDir) -> Self {
        Self {
            version: Mutex::new("1.2.3"),
            roster: Mutex::new((1..=3).map(|n| (id(n), incarnation(n))).collect()),
            roster_lookups: AtomicUsize::new(0),
            votes: Mutex::default(),
            appends: Mutex::default(),
            conflict_at: Mutex::default(),
            append_permits: Semaphore::new(Semaphore::MAX_PERMITS),
            append_count: AtomicUsize::new(0),
            append_count_peak: AtomicUsize::new(0),
            read_permits: Semaphore::new(0),
            forwards,
            inbox: testing::inbox(directory.path()),
            installed: Mutex::default(),
        }
    }

    fn votes(&self) -> usize {
        self.votes.lock().unwrap().len()
    }

    /// Returns the previous index of every received append, in arrival order.
    fn appended(&self) -> Vec<u64> {
        let appends = self.appends.lock().unwrap();
        let index = |append: &AppendEntriesRequest<TypeConfig>| append.prev_log_id.unwrap().index();
        appends.iter().map(index).collect()
    }
}

impl PeerService for Recorder {
    fn boot_info(&self) -> BootInfo {
        BootInfo::default()
    }

    fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        self.shared.roster_lookups.fetch_add(1, Ordering::Relaxed);
        self.shared.roster.lock().unwrap().get(&node).copied()
    }

    async fn vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        let response = VoteResponse::new(request.vote, Some(log_id(1, 3, 9)), true);
        self.shared.votes.lock().unwrap().push(request);
        Ok(response)
    }

    async fn pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        Ok(VoteResponse::new(request.vote, None, false))
    }

    async fn transfer_leader(
        &self,
        _request: TransferLeaderRequest<TypeConfig>,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Fatal<TypeConfig>> {
        Ok(Ok(()))
    }

    fn append(
        &self,
        requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    ) -> impl Stream<Item = Result<AppendResult<TypeConfig>, Fatal<TypeConfig>>> + Send + 'static
    {
        // Mimic openraft: accept requests immediately, reply in order, and end at the first
        // rejection.
        let shared = Arc::clone(&self.shared);
        let taken = requests.map(move |request| {
            let prev = request.prev_log_id.unwrap();
            let last = request.entries.last().map_or(prev, |entry| entry.log_id);
            shared.appends.lock().unwrap().push(request);
            let count = shared.append_count.fetch_add(1, Ordering::Relaxed) + 1;
            shared.append_count_peak.fetch_max(count, Ordering::Relaxed);
            let mut conflict_at = shared.conflict_at.lock().unwrap();
            let refused = *conflict_at == Some(prev.index());
            if refused {
                *conflict_at = None;
            }
            drop(conflict_at);
            let shared = Arc::clone(&shared);
            async move {
                shared.append_permits.acquire().await.unwrap().forget();
                shared.append_count.fetch_sub(1, Ordering::Relaxed);
                if refused {
                    return Err(AppendError::Conflict {
                        log_id: prev,
                        hint: None,
                    });
                }
                Ok(Some(last))
            }
        });
        let results = taken.buffered(1000);
        stream::unfold(Some(Box::pin(results)), |results| async move {
            let mut results = results?;
            let result = results.next().await?;
            let next = result.is_ok().then_some(results);
            Some((Ok(result), next))
        })
    }

    fn snapshots(&self) -> &SnapshotInbox {
        &self.shared.inbox
    }

    async fn install(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, Fatal<TypeConfig>> {
        self.shared.installed.lock().unwrap().push(snapshot);
        Ok(SnapshotResponse::new(vote))
    }

    fn forwards(&self) -> &mpsc::Sender<ForwardedBatch> {
        &self.shared.forwards
    }

    async fn read_index(&self, _within: Duration) -> ReadIndexReply {
        self.shared.read_permits.acquire().await.unwrap().forget();
        ReadIndexReply::Confirmed {
            read: log_id(1, 2, 3).into(),
        }
    }

    fn status(&self) -> NodeStatus {
        NodeStatus {
            version: (*self.shared.version.lock().unwrap()).to_owned(),
            applied: Some(LogIdFormat::from(log_id(1, 2, 3))),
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
