//! Keeps this node's addresses in the membership current, and records those of other members.
//!
//! A node with new addresses asks each member in turn to record them. It may not know the leader,
//! because the leader cannot reach it. The member starts to use the new address before the
//! membership changes: it may hold an entry that the moved node lacks, in which case neither could
//! be elected until they connect.
//!
//! Invariant: an announcement never puts a wildcard or another unusable address into the
//! membership.

use std::time::Duration;

use futures::future::join_all;
use highwater_common::sync::IgnorePoison as _;
use tokio::time::{Instant, sleep};

use super::reconciler::{RECONCILE_INTERVAL, SELF_CHECK_INTERVAL};
use super::{MemberError, MembershipManager};
use crate::consensus::bootstrap::initial_members::InitialMembers;
use crate::consensus::handle::{Leader, left_ms};
use crate::consensus::peer::messages::{Call, MemberChange, MemberChangeOutcome, Reply};
use crate::host;
use crate::types::{Address, Member, NodeId, StoredMembership};

/// How long a node that has lost its leader waits before it suspects its recorded address. An
/// election takes much less time.
const LOST_CONTACT_WAIT: Duration = Duration::from_secs(10);

/// Whether the leader reaches this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Contact {
    /// The process has just started or has lost its leader, and waits until this deadline.
    Awaited(Instant),
    /// No leader has reached the process in time. The cluster may have a wrong address on record.
    /// This node's log cannot show that, because the entry was sent to the wrong address.
    Missing,
    /// This node receives the log, so it will see any wrong address.
    Established,
}

impl Contact {
    /// Returns the state after a check that found no contact with a leader.
    fn without_leader(self, now: Instant) -> Self {
        match self {
            // The leader may have switched to a wrong address that an earlier process announced.
            Self::Established => Self::Awaited(now + LOST_CONTACT_WAIT),
            Self::Awaited(deadline) if now < deadline => self,
            Self::Awaited(_) | Self::Missing => Self::Missing,
        }
    }
}

impl MembershipManager {
    /// Announces this node's addresses whenever the membership may have others. A wildcard in `plan`
    /// stands for a listener without an advertised address.
    pub(crate) async fn announce(&self, plan: InitialMembers) {
        let node = self.handle.node();
        let Some(own) = plan.member(node, self.handle.peers().incarnation()) else {
            self.is_announced.send_replace(true);
            return;
        };
        let mut contact = Contact::Awaited(Instant::now() + SELF_CHECK_INTERVAL);
        loop {
            contact = self.check_contact(contact).await;
            let membership = self.handle.membership();
            let mut pause = RECONCILE_INTERVAL;
            if contact == Contact::Missing {
                self.try_listed_addresses(&plan, &membership).await;
            }
            // A node that is not a member yet will be added with the addresses that it joined with.
            if let Some(recorded) = membership.get_node(&node) {
                let wanted = self.wanted_entry(&own, recorded, &membership).await;
                if wanted == *recorded {
                    self.is_announced.send_replace(true);
                }
                if wanted != *recorded || contact == Contact::Missing {
                    if self.announce_to_all(&membership, &wanted).await {
                        contact = Contact::Established;
                    } else if wanted.peer != recorded.peer && self.is_warning_due("moved") {
                        let old = &recorded.peer;
                        let new = &wanted.peer;
                        tracing::info!(%old, %new, "waiting for the members to accept this node's new address");
                    }
                } else if contact == Contact::Established {
                    pause = SELF_CHECK_INTERVAL;
                }
            }
            sleep(pause).await;
        }
    }

    /// Waits until the membership has this node's addresses, if it is the only member. A restored
    /// or moved node would otherwise report its former addresses to the nodes that join it.
    ///
    /// A member of a larger cluster does not wait, because its move depends on the others.
    pub(crate) async fn wait_for_own_addresses(&self) {
        if self.handle.membership().nodes().count() > 1 {
            return;
        }
        // `self` holds the sender, so the channel never closes.
        drop(self.is_announced.subscribe().wait_for(|done| *done).await);
    }

    /// Tries the addresses in the cluster file for the members that have left their recorded ones.
    async fn try_listed_addresses(&self, plan: &InitialMembers, membership: &StoredMembership) {
        let others = membership.nodes().filter(|(id, _)| **id != plan.node);
        let attempts = others.map(async |(id, recorded)| {
            if let Some(listed) = plan.member(*id, recorded.incarnation) {
                let listed = listed.or_recorded(recorded);
                let peers = self.handle.peers();
                peers.try_address(*id, recorded, &listed).await;
            }
        });
        join_all(attempts.collect::<Vec<_>>()).await;
    }

    async fn check_contact(&self, before: Contact) -> Contact {
        if !self.handle.has_leader_contact() {
            return before.without_leader(Instant::now());
        }
        match before {
            // The leader may be using an announced address that it has not recorded yet, so one
            // heartbeat is not enough. After a linearizable read, this node's log is current.
            Contact::Missing => {
                let read = self.reads.linearize(Instant::now() + SELF_CHECK_INTERVAL);
                read.await.map_or(before, |()| Contact::Established)
            }
            Contact::Awaited(_) | Contact::Established => Contact::Established,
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

    /// Announces `own` to each member in turn, and returns whether the leader has recorded it. One
    /// member is not enough, because any of them may be using an earlier announcement.
    async fn announce_to_all(&self, membership: &StoredMembership, own: &Member) -> bool {
        let mut is_recorded = false;
        for (id, member) in membership.nodes() {
            is_recorded |= self.announce_to(*id, member, own).await;
        }
        if is_recorded {
            let node = self.handle.node();
            let Member { api, peer, .. } = own;
            tracing::info!(%node, %api, %peer, "announced this node's addresses to the cluster");
        }
        is_recorded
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
    if let Some(address) = own.usable() {
        return address;
    }
    if let Some(address) = &recorded
        && !address.is_loopback()
    {
        return address.clone();
    }
    for other in remote {
        if let Ok(targets) = host::current_addresses(other).await
            && let Some(address) = own.on_route_to(&targets).await
            && !address.is_loopback()
        {
            return address;
        }
    }
    let recorded = recorded.filter(|at| at.port() == own.port());
    recorded.unwrap_or_else(|| own.on_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_contact_becomes_missing_after_a_wait() {
        let lost = Instant::now();

        let waiting = Contact::Established.without_leader(lost);

        let after = |wait| waiting.without_leader(lost + wait);
        assert_eq!(after(LOST_CONTACT_WAIT / 2), waiting);
        assert_eq!(after(LOST_CONTACT_WAIT), Contact::Missing);
    }
}
