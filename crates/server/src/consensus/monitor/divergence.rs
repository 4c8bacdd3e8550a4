//! Detects replica divergence: the same log must produce the same state (determinism, I8).
//!
//! Each node compares its state hashes with those of the other members. A node exits with an error
//! if a majority of the voters agree on a different hash.
//!
//! Nodes are rarely at the same log index at the same time, so each keeps its hash at checkpoint
//! indexes that all nodes pass. Only nodes of the same version are compared, because another
//! version may hash differently.

use std::collections::BTreeMap;

use super::Monitor;
use crate::consensus::peer::messages::{ClusterView, NodeStatus};
use crate::table::StateHash;
use crate::types::{LogId, NodeId};

/// A mismatch between this node's state and the state of a majority.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "node {node} has diverged from the other replicas (I8): after entry {index} its state hash \
     is {own}, but a majority of nodes have {peer_hash}. If no disk was rolled back or copied, the \
     cause is faulty memory or a faulty binary: restart node {node}, and replace the machine if \
     this happens again. Otherwise see docs/operate/troubleshoot.md#history-conflict"
)]
pub struct DivergenceError {
    /// This node.
    pub(crate) node: NodeId,
    /// The log index at which the states were compared.
    pub(crate) index: u64,
    /// This node's state hash.
    pub(crate) own: StateHash,
    /// The state hash that a majority of the voters report.
    pub(crate) peer_hash: StateHash,
}

impl Monitor {
    /// Compares this node's state hashes with those that the other members reported.
    pub(crate) fn check_divergence(&self, view: &ClusterView) -> Option<DivergenceError> {
        let node = self.handle.node();
        self.handle.metrics().raft.differing(differing(node, view));
        find_divergence(node, view)
    }
}

/// Counts the members of this node's version whose hash differs from this node's at some index.
///
/// The diverged node is about to exit and cannot report the mismatch afterwards, so every node
/// exports this count.
fn differing(node: NodeId, view: &ClusterView) -> u64 {
    let status = |id| view.members.get(id)?.status.as_ref();
    let Some(own) = status(&node) else { return 0 };
    let own_hashes = state_hashes(own);
    let others = view.members.keys().filter_map(status);
    let others = others.filter(|other| other.version == own.version);
    let differing = others.filter(|other| {
        let peer_hashes = state_hashes(other);
        let mut both = peer_hashes
            .iter()
            .filter_map(|(index, hash)| Some((hash, own_hashes.get(index)?)));
        both.any(|(peer_hash, own)| peer_hash != own)
    });
    differing.map(|_| 1).sum()
}

fn find_divergence(node: NodeId, view: &ClusterView) -> Option<DivergenceError> {
    let own = view.members.get(&node)?.status.as_ref()?;
    let voters = || view.members.iter().filter(|(_, member)| member.votes);
    let quorum = voters().count() / 2 + 1;
    let others = voters().filter(|(id, _)| **id != node);
    let others: Vec<BTreeMap<u64, StateHash>> = others
        .filter_map(|(_, member)| member.status.as_ref())
        .filter(|status| status.version == own.version)
        .map(state_hashes)
        .collect();
    state_hashes(own).into_iter().find_map(|(index, own)| {
        let peer_hashes = || {
            others
                .iter()
                .filter_map(|state_hashes| state_hashes.get(&index))
        };
        let shared_by =
            |hash: &StateHash| peer_hashes().filter(|peer_hash| *peer_hash == hash).count();
        let peer_hash =
            peer_hashes().find(|peer_hash| **peer_hash != own && quorum <= shared_by(peer_hash))?;
        Some(DivergenceError {
            node,
            index,
            own,
            peer_hash: *peer_hash,
        })
    })
}

/// Returns a node's checkpoint hashes and its current hash, keyed by log index.
fn state_hashes(status: &NodeStatus) -> BTreeMap<u64, StateHash> {
    let now = status.applied.map(LogId::from);
    let now = now.map(|last| (last.index(), status.state_hash));
    status.checkpoints.iter().copied().chain(now).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::peer::messages::{LogStatus, MemberView};
    use crate::consensus::tests::{fixed, id, log_id};
    use crate::store::DiskState;
    use crate::table::FeatureLevel;
    use crate::telemetry::metrics::Load;
    use crate::types::Member;

    fn hash(number: u128) -> StateHash {
        fixed(number)
    }

    /// Returns the status of a node that has applied `index` and has two checkpoints. All its
    /// hashes derive from `state`.
    fn status(index: u64, state: u128) -> NodeStatus {
        NodeStatus {
            version: "1".to_owned(),
            applied: Some(log_id(1, 1, index).into()),
            last_log_index: None,
            state_hash: hash(state),
            checkpoints: vec![(64, hash(64 + state)), (128, hash(128 + state))],
            disk: DiskState::Fit,
            log: LogStatus::default(),
            level_max: FeatureLevel::FIRST,
            insecure: false,
            load: Load::default(),
        }
    }

    /// Returns the index at which node 1 finds that it has diverged from `others`.
    fn diverged_index(
        own: &NodeStatus,
        others: impl IntoIterator<Item = NodeStatus>,
    ) -> Option<u64> {
        let mut view = ClusterView::default();
        let statuses = std::iter::once(own.clone()).chain(others);
        for (node, status) in (1..).zip(statuses) {
            let member = MemberView {
                member: Member::default(),
                votes: true,
                reachable: None,
                matched: None,
                leader_last: None,
                status: Some(status),
            };
            view.members.insert(id(node), member);
        }
        let diverged = find_divergence(id(1), &view)?;
        assert_eq!(
            differing(id(1), &view),
            2,
            "2 peers must differ from this node"
        );
        assert_eq!(diverged.node, id(1));
        Some(diverged.index)
    }

    #[test]
    fn divergence_from_majority_reports_first_differing_index() {
        assert_eq!(
            diverged_index(&status(200, 1), [status(200, 0), status(200, 0)]),
            Some(64)
        );
        // The nodes are at different indexes, so only their checkpoints are compared.
        assert_eq!(
            diverged_index(&status(200, 1), [status(130, 0), status(150, 0)]),
            Some(64)
        );
    }

    #[test]
    fn no_divergence_unless_a_majority_disagrees() {
        assert_eq!(
            diverged_index(&status(200, 0), [status(200, 0), status(200, 1)]),
            None
        );
        // No majority agrees on a hash, so the diverged node cannot be identified.
        assert_eq!(
            diverged_index(&status(200, 0), [status(200, 1), status(200, 2)]),
            None
        );
        assert_eq!(diverged_index(&status(200, 0), [status(200, 1)]), None);
    }

    #[test]
    fn different_versions_are_not_compared() {
        let other = || NodeStatus {
            version: "2".to_owned(),
            ..status(200, 0)
        };

        assert_eq!(diverged_index(&status(200, 1), [other(), other()]), None);
    }
}
