//! How far Raft is at this node, as it knows without asking anybody.

use std::collections::BTreeMap;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;

use super::Consensus;
use crate::server::types::NodeId;

/// What a node knows of itself, and as the leader of the others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Whether it leads.
    pub(crate) is_leader: bool,
    /// The term that it is in.
    pub(crate) term: u64,
    /// The last entry of its log.
    pub(crate) last: u64,
    /// The last that a quorum has, as far as it knows.
    pub(crate) committed: u64,
    /// The last that its table holds.
    pub(crate) applied: u64,
    /// How many vote.
    pub(crate) voters: u32,
    /// The other members; none where it does not lead.
    pub(crate) peers: BTreeMap<NodeId, PeerProgress>,
}

/// What a leader knows of another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PeerProgress {
    /// How many entries it lacks.
    pub(crate) lag: u64,
    /// Whether it votes.
    pub(crate) is_voter: bool,
    /// Whether it answered within the longest election time-out.
    pub(crate) is_responsive: bool,
}

impl Consensus {
    /// The snapshot's bytes, and when it was made, in seconds since 1970.
    pub(crate) fn snapshot(&self) -> (u64, Option<u64>) {
        (
            self.log_size.snapshot_bytes(),
            self.log_size.snapshot_written_at(),
        )
    }

    /// How far this node is.
    pub(crate) fn progress(&self) -> Progress {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let last = metrics.last_log_index.unwrap_or(0);
        let is_responsive = |id: &NodeId| {
            let last_ack = metrics.heartbeat.as_ref()?.get(id)?.as_ref()?;
            Some(last_ack.elapsed() < self.timing().election_max())
        };
        let matched = |id: &NodeId| {
            let matched = metrics.replication.as_ref()?.get(id)?.as_ref()?;
            Some(matched.index())
        };
        let is_leader = metrics.state.is_leader();
        let peers = members.nodes().map(|(id, _)| *id);
        let peers = peers.filter(|id| is_leader && *id != self.node());
        let peers = peers.map(|id| {
            let peer = PeerProgress {
                lag: last.saturating_sub(matched(&id).unwrap_or(0)),
                is_voter: members.voter_ids().any(|voter| voter == id),
                is_responsive: is_responsive(&id).unwrap_or(false),
            };
            (id, peer)
        });
        Progress {
            is_leader,
            term: metrics.current_term,
            last,
            committed: metrics.cluster_committed.map_or(0, |id| id.index()),
            applied: metrics.last_applied.map_or(0, |id| id.index()),
            voters: u32::try_from(members.voter_ids().count()).unwrap_or(u32::MAX),
            peers: peers.collect(),
        }
    }
}
