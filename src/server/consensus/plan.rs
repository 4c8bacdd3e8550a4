//! What a node is told of its cluster before there is one.

use std::collections::BTreeMap;

use crate::server::config::MemberConfig;
use crate::server::protection::PeerAuth;
use crate::server::types::{Address, Incarnation, Member, NodeId};

/// What the cluster file says: who the members are to be, and which of them this node is.
#[derive(Debug, Clone)]
pub(crate) struct InitialMembers {
    /// This node.
    pub(crate) node: NodeId,
    /// Every member's addresses, this node's among them.
    pub(crate) members: BTreeMap<NodeId, MemberAddresses>,
    /// By what they know one another.
    pub(crate) peer_auth: PeerAuth,
}

impl InitialMembers {
    /// This node, with its disks, as the membership is to know it.
    pub(crate) fn own_member(&self, incarnation: Incarnation) -> Option<Member> {
        let MemberAddresses { api, peer } = self.members.get(&self.node)?.clone();
        Some(Member {
            api,
            peer,
            incarnation,
        })
    }

    /// A hash of who the members are to be: nodes with different cluster files form nothing together.
    pub(crate) fn file_hash(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new();
        for (id, member) in &self.members {
            hasher.update(format!("{id} {} {}\n", member.api, member.peer).as_bytes());
        }
        *hasher.finalize().as_bytes()
    }
}

/// A member as it is to be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberAddresses {
    /// Where workers reach it.
    pub(crate) api: Address,
    /// Where its peers reach it.
    pub(crate) peer: Address,
}

impl From<&MemberConfig> for MemberAddresses {
    fn from(MemberConfig { api, peer }: &MemberConfig) -> Self {
        Self {
            api: api.clone(),
            peer: peer.clone(),
        }
    }
}
