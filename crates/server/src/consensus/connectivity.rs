//! The directions in which this node is connected to its peers.
//!
//! Each node opens its own links to a peer, and a firewall can block one direction. A leader
//! replicates over the links that it opens, and its followers forward requests over those that they
//! open. Two nodes are therefore *connected* only if both directions are open.
//!
//! Invariant: these facts only choose a leader, decide readiness and explain errors. They can delay
//! a candidate but never exclude one, and no guarantee of safety depends on them.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::handle::{Leader, RaftHandle, is_quorum};
use super::peer::messages::{Call, Connectivity, Reply};
use crate::types::{Member, NodeId};

impl RaftHandle {
    /// Returns whether this node's own links reach a quorum, so that it can win an election and
    /// replicate.
    pub(super) fn reaches_quorum(&self) -> bool {
        self.forms_quorum_with(self.peers().linked())
    }

    /// Returns whether this node is connected to a quorum, which could then serve requests with
    /// this node as the leader.
    pub(super) fn is_connected_to_quorum(&self) -> bool {
        let mut connected = self.peers().linked();
        connected.retain(|id| self.peers().callers().contains(*id));
        self.forms_quorum_with(connected)
    }

    fn forms_quorum_with(&self, mut nodes: BTreeSet<NodeId>) -> bool {
        nodes.insert(self.node());
        self.is_quorum(&nodes)
    }

    /// Returns whether these nodes form a quorum of the current voters.
    pub(super) fn is_quorum(&self, nodes: &BTreeSet<NodeId>) -> bool {
        is_quorum(nodes, self.membership().membership().get_joint_config())
    }

    /// Returns whether this node hears from its leader, but cannot connect to it to forward
    /// requests. A leader that has exited falls silent before this holds.
    pub(crate) fn is_leader_unreachable(&self) -> bool {
        let Leader::Remote(leader, _) = self.leader() else {
            return false;
        };
        let Some(down_for) = self.peers().down_for(leader) else {
            return false;
        };
        down_for >= self.timing().election_max() && self.has_leader_contact()
    }

    /// Describes the peers whose path loses full-size packets, if there are any.
    pub(super) fn mtu_problem(&self) -> Option<String> {
        let peers = self.peers().losing_large_packets();
        let ids: Vec<String> = peers.iter().map(NodeId::to_string).collect();
        let noun = match ids.len() {
            0 => return None,
            1 => "node",
            _ => "nodes",
        };
        Some(format!(
            "full-size packets to or from {noun} {} are lost; check the MTU along the path",
            ids.join(", ")
        ))
    }

    /// Returns this node's report for its peers.
    pub(super) fn connectivity(&self) -> Connectivity {
        Connectivity {
            is_connected_to_quorum: self.is_connected_to_quorum(),
            unreachable: self.peers().unlinked(),
        }
    }

    /// Queries another node's report. Returns `None` if the call fails.
    pub(super) async fn connectivity_of(
        &self,
        id: NodeId,
        member: &Member,
        deadline: Instant,
    ) -> Option<Connectivity> {
        match self.call(id, member, Call::Connectivity, deadline).await {
            Ok(Reply::Connectivity(connectivity)) => Some(connectivity),
            Ok(_) | Err(_) => None,
        }
    }
}
