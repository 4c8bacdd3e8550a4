//! Keeps this node's addresses in the membership current, and records those of other members.
//!
//! Invariant: an announcement never puts a wildcard or another unusable address into the
//! membership.

use highwater_common::sync::IgnorePoison as _;
use tokio::time::{Instant, sleep};

use super::reconciler::{RECONCILE_INTERVAL, SELF_CHECK_INTERVAL};
use super::{MemberError, MembershipManager};
use crate::consensus::handle::{Leader, left_ms};
use crate::consensus::peer::messages::{Call, MemberChange, MemberChangeOutcome, Reply};
use crate::types::{Address, Member, NodeId, StoredMembership};

/// Whether the leader has reached this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Contact {
    /// The process has just started.
    Awaited,
    /// No leader has reached the process in time. The cluster may have a wrong address on record.
    /// This node's log cannot show that, because the entry was sent to the wrong address.
    Missing,
    /// This node receives the log, so it will see any wrong address.
    Established,
}

impl MembershipManager {
    /// Announces this node's addresses whenever the membership may have others. A wildcard in `own`
    /// stands for a listener without an advertised address.
    pub(crate) async fn announce(&self, own: Member) {
        let node = self.handle.node();
        let contact_deadline = Instant::now() + SELF_CHECK_INTERVAL;
        let mut contact = Contact::Awaited;
        loop {
            contact = self.check_contact(contact, contact_deadline).await;
            let membership = self.handle.membership();
            let mut pause = RECONCILE_INTERVAL;
            // A node that is not a member yet will be added with the addresses that it joined with.
            if let Some(recorded) = membership.get_node(&node) {
                let wanted = self.wanted_entry(&own, recorded, &membership).await;
                if wanted != *recorded || contact == Contact::Missing {
                    if self.announce_to_any(&membership, &wanted).await {
                        contact = Contact::Established;
                    }
                } else if contact == Contact::Established {
                    pause = SELF_CHECK_INTERVAL;
                }
            }
            sleep(pause).await;
        }
    }

    async fn check_contact(&self, before: Contact, deadline: Instant) -> Contact {
        let has_contact = self.handle.has_leader_contact();
        match before {
            Contact::Awaited if has_contact => Contact::Established,
            Contact::Awaited if deadline <= Instant::now() => Contact::Missing,
            // The leader may be using an announced address that it has not recorded yet, so one
            // heartbeat is not enough. After a linearizable read, this node's log is current.
            Contact::Missing if has_contact => {
                let read = self.reads.linearize(Instant::now() + SELF_CHECK_INTERVAL);
                read.await.map_or(before, |()| Contact::Established)
            }
            _ => before,
        }
    }

    /// Returns the entry that the membership should have for this node.
    async fn wanted_entry(
        &self,
        own: &Member,
        recorded: &Member,
        membership: &StoredMembership,
    ) -> Member {
        let peers = membership.nodes().map(|(_, member)| member.peer.usable());
        let remote: Vec<Address> = peers.flatten().filter(|at| !at.is_loopback()).collect();
        let wanted = Member {
            api: wanted_address(&own.api, &recorded.api, &remote).await,
            peer: wanted_address(&own.peer, &recorded.peer, &remote).await,
            incarnation: own.incarnation,
        };
        for (listen, address) in [(&own.api, &wanted.api), (&own.peer, &wanted.peer)] {
            if listen.port() != address.port() && self.is_warning_due(address.as_str()) {
                let error = format!(
                    "this node listens on {listen}, but the cluster has {address} on record; set \
                     --advertise and --peer-advertise"
                );
                tracing::warn!(error, "recorded address has a different port");
            }
        }
        wanted
    }

    /// Tries the members in turn, and returns whether the leader has recorded `own`.
    async fn announce_to_any(&self, membership: &StoredMembership, own: &Member) -> bool {
        let node = self.handle.node();
        for (id, member) in membership.nodes() {
            if self.announce_to(*id, member, own).await {
                let (api, peer) = (&own.api, &own.peer);
                tracing::info!(%node, %api, %peer, "announced this node's addresses to the cluster");
                return true;
            }
        }
        false
    }

    /// Asks one member to pass this node's addresses to the leader, and returns whether the leader
    /// recorded them. The leader cannot reach this node, so it may be unknown here, or it may have
    /// moved too.
    async fn announce_to(&self, id: NodeId, member: &Member, own: &Member) -> bool {
        let deadline = Instant::now() + SELF_CHECK_INTERVAL;
        if id == self.handle.node() {
            let is_leader = matches!(self.handle.leader(), Leader::Local(_));
            return is_leader && self.move_member(id, own.clone(), deadline).await.is_ok();
        }
        let call = Call::Announce {
            node: self.handle.node(),
            member: own.clone(),
            left_ms: left_ms(deadline),
        };
        let reply = self.handle.call(id, member, call, deadline).await;
        matches!(reply, Ok(Reply::Announce { done: true }))
    }

    /// Starts using a member's announced addresses, and asks the leader to record them.
    pub(crate) async fn move_member(
        &self,
        node: NodeId,
        announced: Member,
        deadline: Instant,
    ) -> Result<MemberChangeOutcome, MemberError> {
        let membership = self.handle.membership();
        let recorded = membership.get_node(&node);
        let member = announced.or_recorded(recorded.unwrap_or(&announced));
        self.handle.peers().record_address(node, &member);
        // Release 0.1.0 announces its listen addresses, and repeats that 5 times per second until
        // it sees them in the membership. Reject repetitions here, without the leader's lock.
        if member != announced && recorded == Some(&member) {
            let reason = format!(
                "node {node} announced {} and {}, which other machines cannot use; upgrade it, or \
                 restart it with addresses that they can reach",
                announced.api, announced.peer
            );
            if self.is_warning_due(&reason) {
                tracing::warn!(error = reason, "keeping a member's recorded addresses");
            }
            return Err(MemberError::Unknown { reason });
        }
        let change = MemberChange::Move { node, member };
        self.change_member(change, deadline).await
    }

    fn is_warning_due(&self, key: &str) -> bool {
        // No code panics while holding this lock.
        let mut warnings = self.warnings.lock().ignore_poison();
        warnings.is_due(key, Instant::now())
    }
}

/// Returns the address to record for one listener. `remote` has the peer addresses in the
/// membership that are not loopback.
///
/// A wildcard listener keeps its recorded address, unless that is a wildcard too or is loopback.
/// A single node starts with loopback, and learns its address once the cluster has a remote member.
async fn wanted_address(own: &Address, recorded: &Address, remote: &[Address]) -> Address {
    let recorded = recorded.usable();
    let kept = recorded.clone().filter(|at| !at.is_loopback());
    if let Some(address) = own.usable().or(kept) {
        return address;
    }
    for other in remote {
        if let Some(address) = own.on_route_to(other).await.filter(|at| !at.is_loopback()) {
            return address;
        }
    }
    let recorded = recorded.filter(|at| at.port() == own.port());
    recorded.unwrap_or_else(|| own.on_loopback())
}
