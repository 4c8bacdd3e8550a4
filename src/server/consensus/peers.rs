//! The warm connections to all peers, and calls on them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::{Instant, timeout_at};

use super::frame::Limits;
use super::handshake::{PeerHello, PeerIdentity, Purpose};
use super::link::Link;
use super::network::Network;
use super::promises::{BootInfo, RollbackGuard};
use super::protocol::{Call, Reply};
use super::retention::LagLimit;
use crate::server::config::{Exposure, Timing};
use crate::server::protection::PeerAuth;
use crate::server::tasks::Tasks;
use crate::server::types::{ClusterId, Incarnation, Member, NodeId};

/// Who this node is to its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LocalNode {
    /// Its cluster.
    pub(crate) cluster: ClusterId,
    /// Its id.
    pub(crate) node: NodeId,
    /// Its data directory.
    pub(crate) incarnation: Incarnation,
    /// With what this process began.
    pub(crate) boot_info: BootInfo,
    /// Whether strangers reach it and nothing protects it.
    pub(crate) exposure: Exposure,
}

/// Why a call has no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// The call certainly never reached the peer: it may be sent again, anywhere.
    #[error("node {to} was not called: {reason}")]
    NotSent {
        /// Who should have been called.
        to: NodeId,
        /// In words.
        reason: String,
    },
    /// The call was sent. Whether the peer carried it out is unknown.
    #[error("node {to} was called and did not reply: {reason}")]
    Lost {
        /// Who was called.
        to: NodeId,
        /// In words.
        reason: String,
    },
}

/// The pool of connections for calls: one to each peer, kept open in the background. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Peers {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    local: LocalNode,
    limits: Limits,
    tasks: Tasks,
    peer_auth: PeerAuth,
    links: Mutex<BTreeMap<NodeId, (Member, Arc<Link>)>>,
    address_book: Mutex<AddressBook>,
    rollback_guard: RollbackGuard,
}

impl Peers {
    /// An empty pool; a peer's connection is opened when it is first named.
    pub(crate) fn new(local: LocalNode, timing: Timing, tasks: Tasks, peer_auth: PeerAuth) -> Self {
        Self {
            shared: Arc::new(Shared {
                local,
                limits: timing.into(),
                tasks,
                peer_auth,
                links: Mutex::default(),
                address_book: Mutex::default(),
                rollback_guard: RollbackGuard::default(),
            }),
        }
    }

    /// Keeps connections to these members open from now on, and to no others.
    pub(crate) fn set_members(&self, members: &BTreeMap<NodeId, Member>) {
        self.address_book().set_members(members);
        let mut links = self.links();
        links.retain(|id, _| members.contains_key(id));
        drop(links);
        self.shared
            .rollback_guard
            .retain(|id| members.contains_key(id));
        for (id, member) in members {
            if *id != self.shared.local.node {
                self.link(*id, member);
            }
        }
    }

    /// A member says that it is reached elsewhere: whoever cannot reach it may be the one whose entries all others lack, and
    /// until they have them the membership does not change.
    pub(crate) fn record_address(&self, id: NodeId, member: &Member) {
        self.address_book().record_announcement(id, member);
    }

    /// Calls a peer, and waits for its reply until the deadline.
    ///
    /// # Errors
    /// [`CallError`] says whether the peer can have carried it out.
    pub(crate) async fn call(
        &self,
        to: NodeId,
        member: &Member,
        call: Call,
        deadline: Instant,
    ) -> Result<Reply, CallError> {
        let not_sent = |reason: String| CallError::NotSent { to, reason };
        let lost = |reason: String| CallError::Lost { to, reason };
        let link = self.link(to, member);
        let sent = timeout_at(deadline, async {
            let channel = link
                .channel()
                .await
                .map_err(|error| not_sent(error.to_string()))?;
            channel
                .send(&call)
                .await
                .map_err(|error| not_sent(error.to_string()))
        });
        let pending = sent
            .await
            .map_err(|_elapsed| not_sent("the deadline passed".to_owned()))??;
        timeout_at(deadline, pending.receive::<Reply>())
            .await
            .map_err(|_elapsed| lost("the deadline passed".to_owned()))?
            .map_err(|error| lost(error.to_string()))
    }

    /// Raft's network over these peers, which gives up on an append stream beyond the limit.
    pub(super) fn network(&self, lag: Option<LagLimit>) -> Network {
        Network::new(self.clone(), lag)
    }

    /// The connection for calls to this peer, which is opened where there is none.
    pub(super) fn link(&self, to: NodeId, member: &Member) -> Arc<Link> {
        let member = &self.current_member(to, member);
        let mut links = self.links();
        match links.get(&to) {
            Some((known, link)) if known == member => Arc::clone(link),
            _ => {
                let link = Arc::new(self.connect(to, member, Purpose::Calls));
                links.insert(to, (member.clone(), Arc::clone(&link)));
                link
            }
        }
    }

    /// Whether each peer is reached; of one to which the first attempt runs nothing is known.
    pub(super) fn reachability(&self) -> Vec<(NodeId, bool)> {
        let links = self.links();
        let known = |(id, (_, link)): (&NodeId, &(Member, Arc<Link>))| Some((*id, link.is_up()?));
        links.iter().filter_map(known).collect()
    }

    /// A connection of one's own to this peer.
    pub(super) fn connect(&self, to: NodeId, member: &Member, purpose: Purpose) -> Link {
        let hello = self.hello(to, member, purpose);
        Link::start(
            (self.peer_auth().clone(), member.peer.clone()),
            hello,
            self.limits(),
            &self.shared.tasks,
            self.rollback_guard(),
        )
    }

    /// The same node where it is reached now.
    pub(super) fn current_member(&self, to: NodeId, member: &Member) -> Member {
        let address_book = self.address_book();
        let current_member = address_book.get(to);
        let same = current_member
            .filter(|current_member| current_member.incarnation == member.incarnation);
        same.unwrap_or(member).clone()
    }

    /// What this node says first to that peer.
    pub(super) fn hello(&self, to: NodeId, member: &Member, purpose: Purpose) -> PeerHello {
        let local = self.shared.local;
        PeerHello {
            purpose,
            cluster: local.cluster,
            from: PeerIdentity {
                node: local.node,
                incarnation: local.incarnation,
            },
            to: PeerIdentity {
                node: to,
                incarnation: member.incarnation,
            },
            boot_info: local.boot_info,
        }
    }

    /// What connections to peers pass first.
    pub(super) fn peer_auth(&self) -> &PeerAuth {
        &self.shared.peer_auth
    }

    /// What the peers have promised.
    pub(super) fn rollback_guard(&self) -> &RollbackGuard {
        &self.shared.rollback_guard
    }

    /// This node.
    pub(super) fn node(&self) -> NodeId {
        self.shared.local.node
    }

    /// With what this node's process began.
    pub(super) fn boot_info(&self) -> BootInfo {
        self.shared.local.boot_info
    }

    /// Whether strangers reach this node.
    pub(super) fn exposure(&self) -> Exposure {
        self.shared.local.exposure
    }

    /// The time limits of all connections.
    pub(super) fn limits(&self) -> Limits {
        self.shared.limits
    }

    fn address_book(&self) -> MutexGuard<'_, AddressBook> {
        // Nothing panics while it is held.
        self.shared
            .address_book
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn links(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Member, Arc<Link>)>> {
        // Nothing that is done under it can leave the map half changed.
        self.shared
            .links
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Where the members are reached now. openraft's clients know where they were when they were made.
#[derive(Debug, Default)]
struct AddressBook {
    members: BTreeMap<NodeId, Member>,
    /// Those who say that they are elsewhere, until the membership says of them what is new.
    announced: BTreeMap<NodeId, Member>,
}

impl AddressBook {
    fn get(&self, id: NodeId) -> Option<&Member> {
        self.announced.get(&id).or_else(|| self.members.get(&id))
    }

    fn set_members(&mut self, members: &BTreeMap<NodeId, Member>) {
        let known = &self.members;
        self.announced
            .retain(|id, _| members.contains_key(id) && members.get(id) == known.get(id));
        members.clone_into(&mut self.members);
    }

    fn record_announcement(&mut self, id: NodeId, member: &Member) {
        let known = self.members.get(&id);
        if known.is_some_and(|known| known.incarnation == member.incarnation) {
            self.announced.insert(id, member.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announced_address_applies_until_the_membership_changes() {
        let at = |port: u16| Member {
            api: format!("127.0.0.1:{port}").parse().unwrap(),
            peer: format!("127.0.0.1:{}", port + 100).parse().unwrap(),
            incarnation: Incarnation::from_bits(7),
        };
        let two = NodeId::from(2);
        let mut address_book = AddressBook::default();
        address_book.set_members(&[(two, at(1))].into());

        address_book.record_announcement(two, &at(2));
        address_book.set_members(&[(two, at(1))].into());
        assert_eq!(address_book.get(two), Some(&at(2)));
        address_book.set_members(&[(two, at(3))].into());
        assert_eq!(address_book.get(two), Some(&at(3)));

        let other = Member {
            incarnation: Incarnation::from_bits(8),
            ..at(4)
        };
        address_book.record_announcement(two, &other);
        assert_eq!(address_book.get(two), Some(&at(3)), "another node");
        address_book.set_members(&BTreeMap::new());
        assert_eq!(address_book.get(two), None);
    }
}
