//! This node's Raft progress, read from local state without contacting any peer.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;

use super::Monitor;
use crate::types::NodeId;

/// A node's Raft progress and, on the leader, that of the other members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Whether this node is the leader.
    pub(crate) is_leader: bool,
    /// The current term.
    pub(crate) term: u64,
    /// The index of the last log entry.
    pub(crate) last: u64,
    /// The highest index known to be committed.
    pub(crate) committed: u64,
    /// The highest index applied to the table.
    pub(crate) applied: u64,
    /// The number of voters.
    pub(crate) voters: u32,
    /// The other members. Empty unless this node is the leader.
    pub(crate) peers: BTreeMap<NodeId, PeerProgress>,
}

/// The leader's view of another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PeerProgress {
    /// The number of entries that the member lacks.
    pub(crate) lag: u64,
    /// Whether the member is a voter.
    pub(crate) is_voter: bool,
    /// Whether the member's disk or replication is stalled, also if it has another failure.
    pub(crate) is_stalled: bool,
    /// The age of the latest heartbeat that the member has acknowledged.
    heartbeat_age: Option<Duration>,
}

impl PeerProgress {
    /// Returns whether the member has acknowledged a heartbeat that is younger than `limit`.
    pub(crate) fn is_heard_within(self, limit: Duration) -> bool {
        self.heartbeat_age.is_some_and(|age| age < limit)
    }
}

impl Monitor {
    /// Returns the snapshot's size in bytes and its creation time in Unix seconds.
    pub(crate) fn snapshot(&self) -> (u64, Option<u64>) {
        (
            self.log_size.snapshot_bytes(),
            self.log_size.snapshot_written_at(),
        )
    }

    /// Returns this node's Raft progress.
    pub(crate) fn progress(&self) -> Progress {
        let stalled_disks = self.handle.replication_watch().stalled_disks();
        let stalled = &self.handle.replication().stalled | &stalled_disks;
        let is_replaced = self.handle.later_leader().is_some();
        let metrics = self.handle.raft().metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let last = metrics.last_log_index.unwrap_or(0);
        let heartbeat_age = |id: &NodeId| {
            let last_ack = metrics.heartbeat.as_ref()?.get(id)?.as_ref()?;
            Some(last_ack.elapsed())
        };
        let matched = |id: &NodeId| {
            let matched = metrics.replication.as_ref()?.get(id)?.as_ref()?;
            Some(matched.index())
        };
        let is_leader = metrics.state.is_leader() && !is_replaced;
        let peers = members.nodes().map(|(id, _)| *id);
        let peers = peers.filter(|id| is_leader && *id != self.handle.node());
        let peers = peers.map(|id| {
            let peer = PeerProgress {
                lag: last.saturating_sub(matched(&id).unwrap_or(0)),
                is_voter: members.voter_ids().any(|voter| voter == id),
                is_stalled: stalled.contains(&id),
                heartbeat_age: heartbeat_age(&id),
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
