//! The registry of nodes: the cluster's members, and the nodes that were admitted but are not
//! members yet.
//!
//! A node id is never reused, even after its node is removed. A process that still runs under an
//! old id therefore cannot be mistaken for another node.
//!
//! Only a committed membership removes a node, because acting on an uncommitted one could stop a
//! node that remains a member. A peer whose id is not assigned yet is accepted, because this table
//! may be lagging.

use std::collections::BTreeMap;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::table::Refusal;
use crate::table::state_hash::{Part, PartsSum};

/// The maximum number of members and admitted nodes together. A membership of this size with the
/// longest addresses fits in one record, even as a joint configuration.
/// Test: `admit_is_rejected_at_node_limit`.
pub(crate) const NODES_MAX: usize = 16;

/// A node's identity and addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeInfo {
    /// The identity of the node's data directory.
    pub(crate) incarnation: u128,
    /// The address for clients.
    pub(crate) api: String,
    /// The address for peers.
    pub(crate) peer: String,
}

/// A node that has an id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownNode {
    pub(crate) info: NodeInfo,
    /// Whether the node is in the last committed membership.
    pub(crate) member: bool,
}

/// All nodes by id, and the next id to assign.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Nodes {
    next: u64,
    by_id: OrdMap<u64, KnownNode>,
}

impl Default for Nodes {
    fn default() -> Self {
        Self {
            next: 1,
            by_id: OrdMap::new(),
        }
    }
}

impl Nodes {
    /// Returns the id that the next node will get.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Iterates over the nodes in id order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&u64, &KnownNode)> {
        self.by_id.iter()
    }

    /// Iterates over the nodes that were admitted but are not members yet.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = (&u64, &NodeInfo)> {
        let waiting = self.by_id.iter().filter(|(_, node)| !node.member);
        waiting.map(|(id, node)| (id, &node.info))
    }

    /// Returns whether this id was assigned to a node that has since been removed.
    pub(crate) fn has_left(&self, id: u64) -> bool {
        id < self.next && !self.by_id.contains_key(&id)
    }

    /// Loads the nodes from a snapshot.
    pub(super) fn restore(
        &mut self,
        next: u64,
        nodes: impl IntoIterator<Item = (u64, KnownNode)>,
        sum: &mut PartsSum,
    ) {
        self.next = next;
        for (id, node) in nodes {
            self.put(id, node, sum);
        }
    }

    /// Assigns an id to a node. Safe to retry: the same incarnation gets the same id.
    pub(super) fn admit(&mut self, info: &NodeInfo, sum: &mut PartsSum) -> Result<u64, Refusal> {
        let known = self
            .by_id
            .iter()
            .find(|(_, known)| known.info.incarnation == info.incarnation);
        let id = match known {
            // A member's addresses change only through the membership.
            Some((id, KnownNode { member: true, .. })) => return Ok(*id),
            Some((id, _)) => *id,
            None if self.by_id.len() >= NODES_MAX => {
                return Err(Refusal::TooManyNodes {
                    limit: NODES_MAX as u64,
                });
            }
            None => self.next,
        };
        self.next = self.next.max(id.saturating_add(1));
        let node = KnownNode {
            info: info.clone(),
            member: false,
        };
        self.put(id, node, sum);
        Ok(id)
    }

    /// Applies a committed membership. Former members that it does not list are removed.
    pub(super) fn set_members(&mut self, members: &BTreeMap<u64, NodeInfo>, sum: &mut PartsSum) {
        let gone = self
            .by_id
            .iter()
            .filter(|(id, node)| node.member && !members.contains_key(id));
        let gone: Vec<u64> = gone.map(|(id, _)| *id).collect();
        for id in gone {
            if let Some(node) = self.by_id.remove(&id) {
                sum.remove(Part::Node(id, &node));
            }
        }
        for (id, info) in members {
            self.next = self.next.max(id.saturating_add(1));
            let node = KnownNode {
                info: info.clone(),
                member: true,
            };
            self.put(*id, node, sum);
        }
    }

    fn put(&mut self, id: u64, node: KnownNode, sum: &mut PartsSum) {
        sum.add(Part::Node(id, &node));
        if let Some(before) = self.by_id.insert(id, node) {
            sum.remove(Part::Node(id, &before));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::testing::{at, batch, outcomes};
    use crate::table::{Command, Outcome, Table};

    fn info(incarnation: u128) -> NodeInfo {
        NodeInfo {
            incarnation,
            api: format!("127.0.0.1:{}", 7100 + incarnation),
            peer: format!("127.0.0.1:{}", 7200 + incarnation),
        }
    }

    /// Returns the table of a newly formed cluster with members 1 to 3.
    fn three_members() -> Table {
        let mut table = Table::default();
        table.set_members((1..=3).map(|id| (id, info(id.into()))).collect());
        table
    }

    fn admit(table: &mut Table, index: u64, incarnation: u128) -> Outcome {
        let command = Command::Admit {
            node: info(incarnation),
        };
        let mut results = outcomes(table.apply(at(index), &[batch(vec![command])]));
        results.remove(0).remove(0)
    }

    fn members(table: &mut Table, ids: &[u64]) {
        table.set_members(ids.iter().map(|id| (*id, info((*id).into()))).collect());
    }

    #[test]
    fn admit_assigns_next_id_and_is_idempotent() {
        let mut table = three_members();

        assert_eq!(admit(&mut table, 1, 40), Outcome::Admitted { id: 4 });
        assert_eq!(admit(&mut table, 2, 50), Outcome::Admitted { id: 5 });
        assert_eq!(admit(&mut table, 3, 40), Outcome::Admitted { id: 4 });
        assert_eq!(admit(&mut table, 4, 2), Outcome::Admitted { id: 2 });
        let waiting: Vec<u64> = table.nodes().waiting().map(|(id, _)| *id).collect();
        assert_eq!(waiting, [4, 5]);
    }

    // A new node under an old id could form a second quorum. See openraft's FAQ on reusing node
    // ids, and databendlabs/openraft#2002.
    #[test]
    fn id_of_removed_node_is_not_reused() {
        let mut table = three_members();
        assert_eq!(admit(&mut table, 1, 4), Outcome::Admitted { id: 4 });
        members(&mut table, &[1, 2, 3, 4]);

        members(&mut table, &[1, 2]);

        assert!(table.nodes().has_left(3) && table.nodes().has_left(4));
        assert!(!table.nodes().has_left(2) && !table.nodes().has_left(5));
        assert_eq!(admit(&mut table, 2, 3), Outcome::Admitted { id: 5 });
    }

    #[test]
    fn admitted_node_survives_membership_change() {
        let mut table = three_members();
        admit(&mut table, 1, 40);

        members(&mut table, &[1, 2]);

        assert!(!table.nodes().has_left(4));
        assert_eq!(admit(&mut table, 2, 40), Outcome::Admitted { id: 4 });
    }

    #[test]
    fn admit_is_rejected_at_node_limit() {
        let mut table = three_members();
        for incarnation in 4..=NODES_MAX as u128 {
            assert!(matches!(
                admit(&mut table, 1, 100 + incarnation),
                Outcome::Admitted { .. }
            ));
        }

        let refusal = Refusal::TooManyNodes { limit: 16 };
        assert_eq!(
            refusal.to_string(),
            "the cluster has reached its limit of 16 nodes"
        );
        assert_eq!(admit(&mut table, 2, 99), Outcome::Refused(refusal));
        assert_eq!(admit(&mut table, 3, 104), Outcome::Admitted { id: 4 });
    }

    #[test]
    fn state_hash_covers_nodes_and_next_id() {
        let mut table = three_members();
        let before = table.state_hash();
        admit(&mut table, 1, 4);
        let waiting = table.state_hash();
        members(&mut table, &[1, 2, 3, 4]);
        let member = table.state_hash();
        members(&mut table, &[1, 2, 3]);
        let gone = table.state_hash();

        assert_ne!(before, waiting);
        assert_ne!(waiting, member);
        // The nodes are the same as before, but the next id differs.
        assert_ne!(gone, before);
        let mut rebuilt = Table::with_header(table.header());
        let nodes = table.nodes().iter().map(|(id, node)| (*id, node.clone()));
        rebuilt.restore_nodes(table.nodes().next(), nodes);
        assert_eq!(rebuilt.state_hash(), gone, "I8");
    }
}
