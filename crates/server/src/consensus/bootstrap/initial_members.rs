//! The initial members of a cluster, as configured before bootstrap.

use std::collections::BTreeMap;

use crate::config::MemberConfig;
use crate::security::PeerAuth;
use crate::types::{Address, Incarnation, Member, NodeId};

/// The members listed in the cluster file, and which of them this node is.
#[derive(Debug, Clone)]
pub(crate) struct InitialMembers {
    /// This node.
    pub(crate) node: NodeId,
    /// The addresses of all members, including this node.
    pub(crate) members: BTreeMap<NodeId, MemberAddresses>,
    /// The means by which the members authenticate each other.
    pub(crate) peer_auth: PeerAuth,
}

impl InitialMembers {
    /// Returns a listed node's membership entry with the given incarnation.
    pub(crate) fn member(&self, node: NodeId, incarnation: Incarnation) -> Option<Member> {
        let MemberAddresses { api, peer } = self.members.get(&node)?.clone();
        Some(Member {
            api,
            peer,
            incarnation,
        })
    }

    /// Returns a hash of the member list. Nodes with different hashes do not form a cluster
    /// together.
    pub(crate) fn file_hash(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new();
        for (id, member) in &self.members {
            hasher.update(format!("{id} {} {}\n", member.api, member.peer).as_bytes());
        }
        *hasher.finalize().as_bytes()
    }
}

/// The configured addresses of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberAddresses {
    /// The address for clients.
    pub(crate) api: Address,
    /// The address for peers.
    pub(crate) peer: Address,
}

impl From<&MemberConfig> for MemberAddresses {
    fn from(MemberConfig { api, peer, .. }: &MemberConfig) -> Self {
        Self {
            api: api.clone(),
            peer: peer.clone(),
        }
    }
}
