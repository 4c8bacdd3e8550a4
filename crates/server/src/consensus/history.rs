//! Keeps nodes with different committed histories apart (uniqueness, I1; no regression, I7).
//!
//! Raft assumes that no disk goes back in time. Nodes that return from snapshots can form a quorum
//! and commit a second history, and so can copies. The rule against both is that, of two nodes'
//! committed logs, one is always a prefix of the other.
//!
//! - Two nodes compare their histories before they connect.
//! - A node checks each append and snapshot against its own history, so it never gives that up.
//! - A node votes for no candidate that lacks an entry which a member has committed. It dials the
//!   voters before it first votes, so rolled-back nodes that can reach an intact one lose nothing.
//!
//! A node that finds a conflict with a member halts: it grants nothing and closes its connections.
//! The other members then compare again, and halt too.
//!
//! Log ids are not enough for the comparison, because rolled-back nodes can hold the same election
//! again. The node that is ahead compares a digest of the other's last committed entry, and the
//! node that is behind asks the leader whether that entry can exist. A failover needs no
//! comparison, because the connections for votes stay open.
//!
//! A halted node does not exit, because its peers learn of the conflict by dialing it. Otherwise
//! the rolled-back nodes would keep granting.
//!
//! Invariant: a node halts only on its own grant log, or on the word of a process that it has
//! dialed at a member's address. A copy elsewhere dials the original, so it halts only itself. A
//! removed node can halt a member that has not learned of the removal, but the others do not follow.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use highwater_common::sync::IgnorePoison as _;
use openraft::entry::RaftEntry as _;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::handle::{Leader, RaftHandle};
use super::peer::comparison::{self, Comparer};
use super::peer::dial;
use super::peer::handler::Snapshot;
use super::peer::handshake::HandshakeError;
use super::peer::messages::{
    BootInfo, CommitPoint, Comparison, HistoryConflict, NodeHistory, PeerHello, PeerRefusal,
    Purpose, ReadIndexReply, Verdict,
};
use super::peer::rejection::RejectedByPeer;
use super::read::Reads;
use crate::host;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::store::LogDigests;
use crate::telemetry::log_throttle::LogThrottle;
use crate::types::{Address, LogId, NodeId, TypeConfig, Vote};

/// How long a comparison waits for the leader's read index. It then does without, because the two
/// nodes may need each other to elect a leader.
const LEADER_WAIT: Duration = Duration::from_millis(200);

/// The component that compares this node's committed history with those of its peers.
#[derive(Debug)]
pub(crate) struct HistoryCheck {
    handle: Arc<RaftHandle>,
    reads: Arc<Reads>,
    digests: LogDigests,
    /// The conflict because of which this node has halted.
    conflict: watch::Sender<Option<HistoryConflict>>,
    /// The unverified conflict because of which this node rejects clients.
    unverified: OnceLock<HistoryConflict>,
    /// The latest entry that a member has reported as committed.
    reported_commit: Mutex<Option<LogId>>,
    /// Set once every voter has been dialed, so that only the first election can wait for that.
    has_dialed: AtomicBool,
    warnings: Mutex<LogThrottle>,
}

impl HistoryCheck {
    pub(super) fn new(handle: Arc<RaftHandle>, reads: Arc<Reads>, digests: LogDigests) -> Self {
        Self {
            handle,
            reads,
            digests,
            conflict: watch::Sender::new(None),
            unverified: OnceLock::new(),
            reported_commit: Mutex::default(),
            has_dialed: AtomicBool::new(false),
            warnings: Mutex::default(),
        }
    }

    /// Resolves when this node halts.
    pub(super) async fn wait_for_conflict(&self) -> HistoryConflict {
        let mut changes = self.conflict.subscribe();
        loop {
            if let Some(conflict) = changes.borrow_and_update().clone() {
                return conflict;
            }
            // `self` holds the sender, so the channel never closes.
            drop(changes.changed().await);
        }
    }

    /// Replies to the comparison that the process at `at` requests as node `from`.
    pub(super) async fn serve_comparison(
        &self,
        from: NodeId,
        at: SocketAddr,
        other: CommitPoint,
    ) -> Comparison {
        let verdict = self.assess(from, other).await;
        match &verdict {
            // This node cannot dial a node that joined after the copy was made, so it has to
            // trust the caller. It dials every node that it knows.
            Verdict::Outgrown if self.handle.membership().get_node(&from).is_none() => {
                self.exit_as_outgrown(from, at);
            }
            Verdict::Conflict(error) if self.conflict().is_none() && self.is_due(from) => {
                tracing::warn!(peer = %from, %error, "peer rejected");
            }
            _ => {}
        }
        Comparison {
            boot_info: self.handle.peers().boot_info(),
            commit_point: self.commit_point().await,
            verdict,
        }
    }

    /// Returns whether a candidate with this last entry has everything that is known to be
    /// committed. Unless disks were rolled back, no other candidate can win anyway.
    pub(super) fn accepts_candidate(&self, vote: Vote, last: Option<LogId>) -> bool {
        let peer = vote.leader_id().node_id;
        // A voter that has not been dialed may know of more committed entries.
        if !self.has_dialed_members() {
            tracing::debug!(%peer, "rejecting a candidate until this node has dialed every voter");
            return false;
        }
        let committed = *self.reported_commit.lock().ignore_poison();
        // `None` is an empty log, which is below every log id.
        if committed <= last {
            return true;
        }
        tracing::debug!(
            %peer,
            last = last.map(tracing::field::display),
            committed = committed.map(tracing::field::display),
            "rejecting a candidate whose log ends before a committed entry"
        );
        if self.is_due(peer) {
            tracing::info!(%peer, "not voting for a candidate that lacks committed entries");
        }
        false
    }

    /// Returns whether this process has tried once to compare histories with every voter.
    fn has_dialed_members(&self) -> bool {
        if self.has_dialed.load(Ordering::Acquire) {
            return true;
        }
        let peers = self.handle.peers();
        let membership = self.handle.membership();
        let mut others = membership.voter_ids().filter(|id| *id != peers.node());
        let has_dialed = others.all(|id| {
            let member = membership.get_node(&id);
            let link = member.and_then(|member| peers.link(id, member));
            link.is_none_or(|link| link.was_dialed())
        });
        self.has_dialed.store(has_dialed, Ordering::Release);
        has_dialed
    }

    /// Returns the leader that sent this append, if the append contradicts this node's history.
    pub(super) fn contradicted_by(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Option<NodeId> {
        let entries = request.entries.iter().map(|entry| entry.log_id());
        let ids = entries.chain(request.prev_log_id);
        let is_contradicted = self.is_contradicted(request.vote, ids.chain(request.leader_commit));
        is_contradicted.then(|| request.vote.leader_id().node_id)
    }

    /// Returns whether this node loses nothing by installing the snapshot. The logs may no longer
    /// overlap, so the marks are compared too.
    pub(super) async fn accepts_snapshot(&self, vote: Vote, snapshot: &Snapshot) -> bool {
        let leader = vote.leader_id().node_id;
        let last = snapshot.meta.last_log_id;
        if self.is_contradicted(vote, last.into_iter()) {
            self.compare_again(leader).await;
            return false;
        }
        let (table, applied) = self.handle.tables().table_at();
        // Raft skips an older snapshot. `None` is an empty log, which is below every log id.
        if last <= applied {
            return true;
        }
        // An empty table has no marks to lose.
        if table.len() == 0 {
            return true;
        }
        let file = snapshot.snapshot.clone();
        let keeps_marks = move || file.read().map(|new| new.table.keeps_marks_of(&table));
        // The installation reports a file that cannot be read.
        if !matches!(host::blocking(keeps_marks).await, Ok(Ok(false))) {
            return true;
        }
        if self.handle.peers().reachable().contains(&leader) {
            self.halt(&self.conflict_with(leader, last));
        }
        false
    }

    /// Compares histories with the member `node`, after a message in its name has contradicted this
    /// node's history. The sender may have been a copy.
    pub(super) async fn compare_again(&self, node: NodeId) {
        let peers = self.handle.peers();
        if let Some(member) = self.handle.membership().get_node(&node)
            && let Some(member) = peers.destination(node, member)
        {
            let hello = peers.hello(node, &member, Purpose::Calls);
            // A conflict halts this node. After any other result, the leader sends again.
            drop(self.compare(&member.peer, hello).await);
        }
    }

    async fn compare(
        &self,
        address: &Address,
        hello: PeerHello,
    ) -> Result<BootInfo, HandshakeError> {
        let peer = hello.to.node;
        let peers = self.handle.peers();
        let socket = dial::connect(peers.peer_auth(), address, hello, peers.limits()).await?;
        let at = socket.peer;
        let within = peers.limits().handshake * 2;
        // A stall of this node's disk must not count toward the vacancy of the peer's address.
        let stalled = |_elapsed| PeerRefusal::Starting;
        let own = timeout(within, self.commit_point()).await;
        let own = own.map_err(stalled)?;
        let request = comparison::request(socket, peers.peer_auth(), address, hello, own, within);
        let reply = request.await?;
        let verdict = timeout(within, self.assess(peer, reply.commit_point)).await;
        let verdict = verdict.map_err(stalled)?;
        // A single rolled-back node must not stop the others, so `Outgrown` takes precedence.
        match (verdict, reply.verdict) {
            (Verdict::Outgrown, _) => {
                self.exit_as_outgrown(peer, at);
                Err(HandshakeError::Outgrown)
            }
            (_, Verdict::Outgrown) => Err(HandshakeError::Outgrown),
            (_, Verdict::Conflict(conflict)) | (Verdict::Conflict(conflict), _)
                if self.is_among_members(&conflict) =>
            {
                self.halt(&conflict);
                Err(conflict.into())
            }
            (_, Verdict::Conflict(conflict)) | (Verdict::Conflict(conflict), _) => {
                Err(conflict.into())
            }
            (Verdict::Consistent, Verdict::Consistent) => {
                let mut committed = self.reported_commit.lock().ignore_poison();
                *committed = committed.max(reply.commit_point.last.map(LogId::from));
                Ok(reply.boot_info)
            }
        }
    }

    /// Returns false if the conflict rests on the data of a removed node.
    fn is_among_members(&self, conflict: &HistoryConflict) -> bool {
        let mut witnesses = conflict.witnesses().into_iter();
        !witnesses.any(|node| self.handle.has_left(node))
    }

    async fn commit_point(&self) -> CommitPoint {
        let meta = self.handle.tables().applied_meta();
        let digest = match meta.last_log_id {
            Some(last) => self.digests.at(last.index(), last).await,
            None => None,
        };
        CommitPoint {
            last: meta.last_log_id.map(Into::into),
            digest,
            membership_index: meta.last_membership.log_id().map(|id| id.index()),
        }
    }

    /// Assesses another node's history, which was read before this call.
    async fn assess(&self, node: NodeId, other: CommitPoint) -> Verdict {
        #[cfg(test)]
        if Bug::HistoryNotCompared.is_injected() {
            return Verdict::Consistent;
        }
        // An outgrown copy that its grant log has halted must not halt the intact members.
        if self.is_outgrown(other).await {
            return Verdict::Outgrown;
        }
        if let Some(conflict) = self.conflict() {
            return Verdict::Conflict(conflict);
        }
        if self.conflicts_with(other).await {
            return Verdict::Conflict(self.conflict_with(node, other.last.map(LogId::from)));
        }
        Verdict::Consistent
    }

    /// Returns whether this node is the only voter, and another node has committed a later
    /// membership. That membership cannot have been committed without this node.
    async fn is_outgrown(&self, other: CommitPoint) -> bool {
        let raft = self.handle.raft();
        let node = self.handle.node();
        // The metrics list no voters until Raft has started.
        if raft.voter_ids().any(|id| id != node) {
            return false;
        }
        // The metrics may lag, so the Raft core decides.
        let state = raft.with_raft_state(move |state| {
            let membership = state.membership_state.effective();
            let index = membership.log_id().map(|id| id.index());
            // `None` means no membership, which is below every index.
            membership.voter_ids().eq([node]) && index < other.membership_index
        });
        // If Raft has stopped, the process exits anyway.
        state.await.unwrap_or(true)
    }

    async fn conflicts_with(&self, other: CommitPoint) -> bool {
        // An empty history is a prefix of every other.
        let Some(own) = self.handle.tables().applied() else {
            return false;
        };
        let Some(last) = other.last.map(LogId::from) else {
            return false;
        };
        if !fit_in_one_log(own, last) {
            return true;
        }
        if last.index() <= own.index() {
            let digest = self.digests.at(last.index(), own).await;
            return digest
                .zip(other.digest)
                .is_some_and(|(own, other)| own != other);
        }
        // The other node is ahead. A confirmed leader has everything that is committed.
        self.read_index()
            .await
            .is_some_and(|index| index < last.index())
    }

    /// Returns an index at or above every entry that was committed before this call.
    async fn read_index(&self) -> Option<u64> {
        let leader = self.handle.leader();
        // The link to the leader may be waiting for this comparison.
        if let Leader::Remote(id, _) = &leader
            && !self.handle.peers().reachable().contains(id)
        {
            return None;
        }
        if !self.handle.has_leader_contact() {
            return None;
        }
        let deadline = Instant::now() + LEADER_WAIT;
        let reply = timeout_at(deadline, self.reads.read_index_from(&leader, deadline));
        match reply.await.ok()? {
            ReadIndexReply::Confirmed { read } => Some(LogId::from(read).index()),
            ReadIndexReply::NotLeader { .. } | ReadIndexReply::Unconfirmed => None,
        }
    }

    /// Returns whether a leader with this vote has entries that cannot share a log with this node's
    /// committed ones. A deposed leader may have such entries, and Raft rejects it by its vote.
    fn is_contradicted(&self, vote: Vote, mut ids: impl Iterator<Item = LogId>) -> bool {
        #[cfg(test)]
        if Bug::HistoryNotCompared.is_injected() {
            return false;
        }
        let Some(applied) = self.handle.tables().applied() else {
            return false;
        };
        if ids.all(|id| fit_in_one_log(applied, id)) {
            return false;
        }
        let is_deposed = vote.leader_id() < self.handle.vote().leader_id();
        !is_deposed
    }

    fn conflict_with(&self, node: NodeId, last: Option<LogId>) -> HistoryConflict {
        let sides = [
            (self.handle.node(), self.handle.tables().applied()),
            (node, last),
        ];
        HistoryConflict::Members(sides.map(|(node, last)| NodeHistory {
            node,
            last: last.map(Into::into),
        }))
    }

    /// Stops this node from granting, and through it the other members.
    pub(super) fn halt(&self, conflict: &HistoryConflict) {
        self.conflict.send_if_modified(|known| {
            let is_first = known.is_none();
            if is_first {
                *known = Some(conflict.clone());
                log_halt(conflict);
            }
            is_first
        });
    }

    /// Makes this process reject clients. It keeps voting, because the quorum may depend on it.
    pub(super) fn halt_alone(&self, conflict: HistoryConflict) {
        log_halt(self.unverified.get_or_init(|| conflict));
    }

    /// Returns the conflict because of which this node rejects clients, whether verified or not.
    pub(crate) fn halt_reason(&self) -> Option<HistoryConflict> {
        self.conflict().or_else(|| self.unverified.get().cloned())
    }

    fn exit_as_outgrown(&self, reported_by: NodeId, at: SocketAddr) {
        let node = self.handle.node();
        let rejections = self.handle.peers().rejections();
        rejections.reject(RejectedByPeer::Outgrown {
            node,
            reported_by,
            at,
        });
    }

    fn is_due(&self, peer: NodeId) -> bool {
        let mut warnings = self.warnings.lock().ignore_poison();
        warnings.is_due(&peer.to_string(), Instant::now())
    }
}

impl Comparer for HistoryCheck {
    fn conflict(&self) -> Option<HistoryConflict> {
        self.conflict.borrow().clone()
    }

    fn compare_with<'a>(
        &'a self,
        address: &'a Address,
        hello: PeerHello,
    ) -> BoxFuture<'a, Result<BootInfo, HandshakeError>> {
        Box::pin(self.compare(address, hello))
    }
}

fn log_halt(conflict: &HistoryConflict) {
    let error = format!("{conflict}; {}", conflict.advice());
    tracing::error!(error, "this node grants no more ids");
}

/// Returns whether one log can contain both entries. In a log, ids rise with the index.
fn fit_in_one_log(one: LogId, other: LogId) -> bool {
    one.cmp(&other) == one.index().cmp(&other.index())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::tests::log_id;

    #[test]
    fn entries_fit_in_one_log_only_if_ids_rise_with_the_index() {
        let own = log_id(2, 1, 50);
        for (other, fits) in [
            (log_id(2, 1, 50), true),
            (log_id(1, 3, 49), true),
            (log_id(2, 1, 49), true),
            (log_id(2, 3, 51), true),
            (log_id(1, 1, 50), false),
            (log_id(3, 1, 50), false),
            (log_id(3, 1, 49), false),
            (log_id(1, 1, 51), false),
        ] {
            assert_eq!(fit_in_one_log(own, other), fits, "{other}");
            assert_eq!(fit_in_one_log(other, own), fits, "{other}");
        }
    }
}
