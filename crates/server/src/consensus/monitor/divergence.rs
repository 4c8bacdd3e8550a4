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

/// One node's state hashes, keyed by log index.
type StateHashes = BTreeMap<u64, StateHash>;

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
    let Some(own) = status_of(node, view) else {
        return 0;
    };
    let own_hashes = state_hashes(own);
    let mut count = 0;
    for other in view.members.values().flat_map(|member| &member.status) {
        // Another version may hash the same state differently.
        if other.version != own.version {
            continue;
        }
        let differs = state_hashes(other).iter().any(|(index, hash)| {
            own_hashes
                .get(index)
                .is_some_and(|own_hash| own_hash != hash)
        });
        if differs {
            count += 1;
        }
    }
    count
}

/// Finds the first index at which a majority of the voters agree on a hash that this node lacks.
fn find_divergence(node: NodeId, view: &ClusterView) -> Option<DivergenceError> {
    let own = status_of(node, view)?;
    // The majority is of all voters, including those that cannot be compared.
    let voters = view.members.values().filter(|member| member.votes).count();
    let quorum = voters / 2 + 1;
    let others = hashes_of_other_voters(node, &own.version, view);
    for (index, own_hash) in state_hashes(own) {
        // Without a majority for one hash, it is unknown which node has diverged.
        let Some(peer_hash) = majority_hash(&others, index, quorum) else {
            continue;
        };
        if peer_hash != own_hash {
            return Some(DivergenceError {
                node,
                index,
                own: own_hash,
                peer_hash,
            });
        }
    }
    None
}

/// Returns the hashes of each other voter that can be compared with `node`, which runs `version`.
fn hashes_of_other_voters(node: NodeId, version: &str, view: &ClusterView) -> Vec<StateHashes> {
    let mut others = Vec::new();
    for (id, member) in &view.members {
        if *id == node {
            continue;
        }
        // A learner is not part of any majority.
        if !member.votes {
            continue;
        }
        // The voter did not reply to this poll.
        let Some(status) = &member.status else {
            continue;
        };
        // Another version may hash the same state differently.
        if status.version != version {
            continue;
        }
        others.push(state_hashes(status));
    }
    others
}

/// Returns the hash that at least `quorum` of these voters have at `index`.
fn majority_hash(voters: &[StateHashes], index: u64, quorum: usize) -> Option<StateHash> {
    let hashes = || voters.iter().filter_map(|hashes| hashes.get(&index));
    let voters_with = |hash: &StateHash| hashes().filter(|other| *other == hash).count();
    hashes().find(|hash| quorum <= voters_with(hash)).copied()
}

fn status_of(node: NodeId, view: &ClusterView) -> Option<&NodeStatus> {
    view.members.get(&node)?.status.as_ref()
}

/// Returns a node's checkpoint hashes and its current hash.
fn state_hashes(status: &NodeStatus) -> StateHashes {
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
