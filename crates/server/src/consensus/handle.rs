//! The handle that every component uses to reach Raft, the other nodes and the applied state.
//!
//! It reports this node's own view of the leader and the membership, which may be stale. A caller
//! that needs a current view confirms it through `read`.
//!
//! Raft's core blocks while a vote waits for a hung disk, and its metrics then keep naming the old
//! leader, which may be this node. A later leader that a peer reports therefore takes precedence.
//! That only directs requests, and no guarantee depends on it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use openraft::Raft;
use openraft::async_runtime::{Instant as _, WatchReceiver};
use openraft::metrics::RaftServerMetrics;
use tokio::sync::watch;
use tokio::time::Instant;

use super::latency::LatencyTracker;
use super::peer::latest_members::LatestMembers;
use super::peer::messages::{Call, NodeStatus, Reply};
use super::peer::pool::{CallError, Peers};
use super::replication::ReplicationWatch;
use crate::config::Timing;
use crate::store::{Disk, DiskState, FormationRecord, StateMachine, TableReader};
use crate::tasks::Tasks;
use crate::telemetry::log_throttle::LogThrottle;
use crate::telemetry::metrics::Metrics;
use crate::types::{Leadership, Member, NodeId, StoredMembership, TypeConfig, Vote};

/// The shortest wait in [`RaftHandle::wait_for_change`].
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(1);

/// A receiver that is notified when the leadership or membership changes.
pub(crate) type Changes = watch::Receiver<RaftServerMetrics<TypeConfig>>;

/// The current leader, according to this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Leader {
    /// This node, with its leadership.
    Local(Leadership),
    /// Another node.
    Remote(NodeId, Member),
    /// No leader is known.
    Unknown,
}

/// The Raft instance, with everything that all components share.
pub(crate) struct RaftHandle {
    raft: Raft<TypeConfig, StateMachine>,
    changes: Changes,
    peers: Peers,
    tables: TableReader,
    disk: Disk,
    latency: LatencyTracker,
    metrics: Metrics,
    last_append: LastEvent,
    last_stall: LastEvent,
    replication_watch: ReplicationWatch,
    /// The members that reported in the latest poll that they are not connected to a quorum.
    disconnected: Mutex<BTreeSet<NodeId>>,
    vote_seen: Mutex<VoteSeen>,
    reported_leader: Mutex<Option<ReportedLeader>>,
    /// The nodes whose release was recently logged as too old.
    logged_releases: Mutex<LogThrottle>,
}

/// The latest leader of which a peer has applied an entry.
struct ReportedLeader {
    leadership: Leadership,
    member: Member,
    /// The time of the latest report.
    at: Instant,
}

/// The vote that a waiting request saw last.
struct VoteSeen {
    vote: Option<Vote>,
    /// When a request first saw this vote.
    since: Instant,
}

impl std::fmt::Debug for RaftHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftHandle")
            .field("node", self.raft.node_id())
            .finish_non_exhaustive()
    }
}

impl RaftHandle {
    pub(super) fn new(
        raft: Raft<TypeConfig, StateMachine>,
        peers: Peers,
        tables: TableReader,
        disk: Disk,
        timing: Timing,
        metrics: Metrics,
    ) -> Self {
        Self {
            changes: watch_changes(&raft, peers.tasks()),
            raft,
            peers,
            tables,
            disk,
            latency: LatencyTracker::new(timing),
            metrics,
            last_append: LastEvent::default(),
            last_stall: LastEvent::default(),
            replication_watch: ReplicationWatch::default(),
            disconnected: Mutex::default(),
            vote_seen: Mutex::new(VoteSeen {
                vote: None,
                since: Instant::now(),
            }),
            reported_leader: Mutex::default(),
            logged_releases: Mutex::default(),
        }
    }

    /// Returns the Raft instance.
    pub(crate) fn raft(&self) -> &Raft<TypeConfig, StateMachine> {
        &self.raft
    }

    /// Returns this node's id.
    pub(crate) fn node(&self) -> NodeId {
        *self.raft.node_id()
    }

    /// Returns the heartbeat interval and the timeouts for the measured latency.
    pub(crate) fn timing(&self) -> Timing {
        self.latency.timing()
    }

    /// Returns the measurements that the timeouts follow.
    pub(super) fn latency(&self) -> &LatencyTracker {
        &self.latency
    }

    /// Returns the network round trip that a request at this node has to wait for.
    pub(crate) fn round_trip(&self) -> Duration {
        let leader = self.raft.server_metrics().borrow_watched().current_leader;
        self.latency.round_trip(leader)
    }

    /// Returns the reader for this node's applied state.
    pub(crate) fn tables(&self) -> &TableReader {
        &self.tables
    }

    /// Returns the disk that stores this node's vote and log.
    pub(super) fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Returns this node's metrics.
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Returns the connections to the other nodes.
    pub(super) fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Returns the time of the last append that this node accepted. Unlike openraft's known leader,
    /// which never expires, it shows whether contact is recent.
    pub(super) fn last_append(&self) -> &LastEvent {
        &self.last_append
    }

    /// Returns the time at which this node last gave way because it could not commit.
    pub(super) fn last_stall(&self) -> &LastEvent {
        &self.last_stall
    }

    /// Returns the observations from which this node judges replication.
    pub(super) fn replication_watch(&self) -> &ReplicationWatch {
        &self.replication_watch
    }

    /// Returns the members that reported in the latest poll that they are not connected to a quorum.
    pub(super) fn disconnected(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.disconnected.lock().ignore_poison()
    }

    /// Returns this node's vote from Raft's metrics, which may lag behind the Raft core.
    pub(super) fn vote(&self) -> Vote {
        self.raft.server_metrics().borrow_watched().vote
    }

    /// Returns the current leader, according to this node.
    pub(crate) fn leader(&self) -> Leader {
        if let Some((id, member)) = self.later_leader() {
            return Leader::Remote(id, member);
        }
        if let Ok(leader) = self.raft.as_leader() {
            return Leader::Local(leader.to_committed_leader_id());
        }
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let Some(id) = metrics.current_leader else {
            return Leader::Unknown;
        };
        // The metrics can name this node although it does not lead.
        if id == self.node() {
            return Leader::Unknown;
        }
        match metrics.membership_config.get_node(&id) {
            Some(member) => Leader::Remote(id, member.clone()),
            None => Leader::Unknown,
        }
    }

    /// Returns whether this node's Raft has yet to learn that `leadership` has won its election.
    pub(super) fn has_missed(&self, leadership: Leadership) -> bool {
        if leadership.node_id == self.node() {
            return false;
        }
        let vote = self.vote();
        // A node to which the winner cannot connect knows it only as a candidate.
        if *vote.leader_id() == leadership {
            return !vote.is_committed();
        }
        *vote.leader_id() < leadership
    }

    /// Records that a peer has applied an entry of a leadership that Raft has missed.
    pub(super) fn record_leader(&self, leadership: Leadership, member: Member) {
        let mut reported = self.reported_leader.lock().ignore_poison();
        let known = reported.as_ref().map(|known| known.leadership);
        // `None` is below every leadership.
        if Some(leadership) < known {
            return;
        }
        if known != Some(leadership) {
            tracing::debug!(%leadership, "a peer reports a later leader than raft knows");
        }
        *reported = Some(ReportedLeader {
            leadership,
            member,
            at: Instant::now(),
        });
    }

    /// Returns the leader that has replaced the one in Raft's metrics, if a peer has reported one.
    pub(super) fn later_leader(&self) -> Option<(NodeId, Member)> {
        let mut reported = self.reported_leader.lock().ignore_poison();
        reported.take_if(|leader| !self.has_missed(leader.leadership));
        let leader = reported.as_ref()?;
        // A leader that still works outweighs the report, whose sender may have another history.
        if self.has_leader_contact_within(leader.at.elapsed()) {
            return None;
        }
        Some((leader.leadership.node_id, leader.member.clone()))
    }

    /// Returns this node's leadership, or `None` if it is not the leader. Use it instead of
    /// [`RaftHandle::leader`] if other leaders are of no interest.
    pub(crate) fn leadership(&self) -> Option<Leadership> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        // The metrics have the stored vote, which still names this node after a restart.
        if !metrics.state.is_leader() {
            return None;
        }
        if !metrics.vote.is_committed() {
            return None;
        }
        let leadership = *metrics.vote.leader_id();
        (leadership.node_id == self.node()).then_some(leadership)
    }

    /// Returns a receiver that is notified when the leadership or membership changes.
    pub(crate) fn changes(&self) -> Changes {
        self.changes.clone()
    }

    /// Waits for a leadership or membership change, but at most one heartbeat. A node that just
    /// rejected a request may accept it now, without any change visible here.
    ///
    /// The wait is shorter right after an election. A new leader rejects requests until a quorum
    /// has acknowledged it, and other nodes cannot observe that moment.
    pub(crate) async fn wait_for_change(&self, changes: &mut Changes) {
        let age = self.leadership_age().unwrap_or(Duration::MAX);
        let pause = (age / 2).clamp(RETRY_PAUSE_MIN, self.timing().heartbeat());
        let changed = async {
            if changes.changed().await.is_err() {
                // Raft has stopped, so nothing will change. Wait for the timeout, or a caller that
                // retries immediately would spin.
                pending::<()>().await;
            }
        };
        // The caller checks again after either a timeout or a change.
        drop(tokio::time::timeout(pause, changed).await);
    }

    /// Returns the time since a waiting request first saw the current leadership, or `None` during
    /// an election.
    fn leadership_age(&self) -> Option<Duration> {
        let vote = self.vote();
        let mut seen = self.vote_seen.lock().ignore_poison();
        if seen.vote != Some(vote) {
            *seen = VoteSeen {
                vote: Some(vote),
                since: Instant::now(),
            };
        }
        vote.is_committed().then(|| seen.since.elapsed())
    }

    /// Resolves when a leader other than `leader` is known.
    pub(crate) async fn wait_for_other_leader(&self, leader: &Leader) {
        let mut changes = self.changes();
        loop {
            let now = self.leader();
            if now != Leader::Unknown && now != *leader {
                return;
            }
            self.wait_for_change(&mut changes).await;
        }
    }

    /// Returns whether a request sent now is likely to reach a leader. That holds if, within the
    /// maximum election timeout, this node was acknowledged by a quorum as the leader or accepted
    /// an append as a follower.
    ///
    /// It does not show that the leader commits, because a follower can acknowledge heartbeats and
    /// no entries. Nor does it show that a follower can connect to the leader.
    /// `Monitor::has_working_leader` checks both.
    pub(crate) fn has_leader_contact(&self) -> bool {
        self.has_leader_contact_within(self.timing().election_max())
    }

    /// Returns whether a stuck disk keeps this node from hearing from its leader, probably for some
    /// time. Its clients should then try another node.
    pub(crate) fn is_blocked_by_disk(&self) -> bool {
        !self.has_leader_contact() && self.disk.state() == DiskState::Stuck
    }

    fn has_leader_contact_within(&self, limit: Duration) -> bool {
        match self.raft.as_leader() {
            // A sole voter needs no acknowledgment.
            Ok(_) if self.raft.voter_ids().eq([self.node()]) => true,
            Ok(leader) => leader
                .last_quorum_acked()
                .is_some_and(|acked| acked.elapsed() < limit),
            Err(_) => self.last_append.within(limit),
        }
    }

    /// Returns this node's effective membership, which may be uncommitted.
    pub(super) fn membership(&self) -> StoredMembership {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        (*metrics.membership_config).clone()
    }

    /// Returns the other members, or none if Raft has stopped. It queries the Raft core, because
    /// the metrics may not show a membership that has just been loaded or applied.
    pub(crate) async fn other_members(&self) -> Vec<(NodeId, Member)> {
        let own = self.node();
        let members = self.raft.with_raft_state(move |state| {
            let members = state.membership_state.effective().nodes();
            let others = members.filter(|(id, _)| **id != own);
            others.map(|(id, member)| (*id, member.clone())).collect()
        });
        members.await.unwrap_or_default()
    }

    /// Returns whether this node has peers, and no connection to one of them is down.
    pub(crate) fn reaches_all_peers(&self) -> bool {
        let peers = self.peers.reachability();
        !peers.is_empty() && peers.iter().all(|(_, is_up)| *is_up)
    }

    /// Returns the membership if it is committed and applied to the table.
    pub(crate) fn applied_membership(&self) -> Option<StoredMembership> {
        let membership = self.membership();
        let (_, applied) = self.tables().table_at();
        // `None` is an empty log, which is below every log id.
        (*membership.log_id() <= applied).then_some(membership)
    }

    /// Returns the nodes that have an id but are not members yet, according to this node's applied
    /// state.
    pub(super) fn admitted_nodes(&self) -> BTreeMap<NodeId, Member> {
        let table = self.tables().table();
        let waiting = table.nodes().waiting().filter_map(|(id, info)| {
            // The addresses were validated before the node was admitted.
            Some((NodeId::from(*id), Member::try_from(info).ok()?))
        });
        waiting.collect()
    }

    /// Returns whether the node is a former member, according to this node's applied state.
    pub(super) fn has_left(&self, node: NodeId) -> bool {
        self.tables().table().nodes().has_left(node.get())
    }

    /// Sends one call to a node. The error states whether the node may have executed it.
    pub(crate) async fn call(
        &self,
        to: NodeId,
        member: &Member,
        call: Call,
        deadline: Instant,
    ) -> Result<Reply, CallError> {
        self.peers.call(to, member, call, deadline).await
    }

    /// Queries another node's status. Returns `None` if the call fails, or if the node's release is
    /// too old. Such a node counts as unavailable. This node keeps running, so that one forgotten
    /// node cannot stop an upgraded cluster.
    pub(super) async fn status_of(
        &self,
        id: NodeId,
        member: &Member,
        deadline: Instant,
    ) -> Option<NodeStatus> {
        let Ok(Reply::Status(status)) = self.call(id, member, Call::Status, deadline).await else {
            return None;
        };
        if status.is_too_old() {
            self.log_old_release(id, &status.version);
            return None;
        }
        Some(status)
    }

    fn log_old_release(&self, peer: NodeId, version: &str) {
        let mut logged = self.logged_releases.lock().ignore_poison();
        if logged.is_due(&peer.to_string(), Instant::now()) {
            let error = format!(
                "node {peer} runs {version}, and counts as unavailable because a rolling upgrade \
                 needs 0.11 or later; stop all nodes to upgrade, or roll through 0.13.0; see \
                 docs/operate/upgrade.md"
            );
            tracing::warn!(%peer, error, "peer runs an unsupported release");
        }
    }

    /// Keeps this node from dialing addresses that `record` or its log shows to be replaced. Must be
    /// called before Raft runs.
    pub(crate) fn avoid_replaced_addresses(&self, record: FormationRecord) {
        self.peers.set_latest_members(LatestMembers {
            record,
            metrics: self.raft.server_metrics(),
            tables: self.tables.clone(),
        });
    }

    /// Keeps the links to every other member open, so that a leader change needs no new connection.
    pub(super) async fn maintain_peer_connections(self: Arc<Self>) {
        let mut changes = self.changes();
        loop {
            // The membership in `changes` may already be outdated.
            let membership = self.membership();
            let nodes = membership.nodes();
            let members = nodes.map(|(id, member)| (*id, member.clone())).collect();
            self.peers.set_members(&members);
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Resolves with the reason when Raft has stopped. The process must then exit (liveness or
    /// exit, I10; databendlabs/openraft#2116).
    pub(crate) async fn wait_for_stop(&self) -> String {
        // The channel closes when the core stops.
        let mut changes = self.changes();
        while changes.changed().await.is_ok() {}
        match &self.raft.metrics().borrow_watched().running_state {
            Err(fatal) => fatal.to_string(),
            Ok(()) => "the raft core task has stopped".to_owned(),
        }
    }

    /// Stops Raft. Nothing is proposed, voted on or applied afterwards.
    pub(crate) async fn shutdown(&self) {
        // The only possible error is a panic in the core task, and the panic hook has then already
        // terminated the process.
        drop(self.raft.shutdown().await);
    }
}

/// Returns Raft's server metrics without the time of the last contact with the leader. That time
/// changes with every append, and would wake every waiting task.
fn watch_changes(raft: &Raft<TypeConfig, StateMachine>, tasks: &Tasks) -> Changes {
    let mut metrics = raft.server_metrics();
    let (sender, changes) = watch::channel(metrics.borrow_watched().clone());
    tasks.spawn(async move {
        while metrics.changed().await.is_ok() {
            let mut now = metrics.borrow_watched().clone();
            now.last_leader_contact = None;
            sender.send_if_modified(|known| mem::replace(known, now) != *known);
        }
    });
    changes
}

/// The time at which an event last happened. Clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct LastEvent(Arc<Mutex<Option<Instant>>>);

impl LastEvent {
    /// Returns whether the event happened less than `limit` ago.
    pub(super) fn within(&self, limit: Duration) -> bool {
        self.at().is_some_and(|last| last.elapsed() < limit)
    }

    pub(super) fn at(&self) -> Option<Instant> {
        *self.0.lock().ignore_poison()
    }

    pub(super) fn touch(&self) {
        *self.0.lock().ignore_poison() = Some(Instant::now());
    }
}

/// Returns whether `nodes` hold a majority of each voter set. A joint membership has two sets.
pub(super) fn is_quorum(nodes: &BTreeSet<NodeId>, voters: &[BTreeSet<NodeId>]) -> bool {
    let has_majority = |set: &BTreeSet<NodeId>| set.len() < 2 * set.intersection(nodes).count();
    voters.iter().all(has_majority)
}

/// Returns the milliseconds until the deadline, in the form that calls carry.
pub(crate) fn left_ms(deadline: Instant) -> u32 {
    let left = deadline
        .saturating_duration_since(Instant::now())
        .as_millis();
    u32::try_from(left).unwrap_or(u32::MAX)
}
