//! Background reconciliation of the membership.
//!
//! - The leader adds admitted nodes as learners.
//! - The leader finishes a membership change that its predecessor left incomplete.
//! - A node whose addresses have changed announces them.
//! - A node that has been removed detects it and exits.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::ChangeMembers;
use tokio::time::{Instant, sleep};

use super::plan::FormerVoters;
use super::{MemberError, MembershipManager};
use crate::consensus::handle::{Leader, left_ms};
use crate::consensus::peer::messages::{Call, MemberChange, MemberChangeOutcome, Reply};
use crate::consensus::peer::rollback_guard::RejectedByPeer;
use crate::types::{Member, NodeId};

/// Interval at which the leader checks for admitted nodes and for an unfinished membership change.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of an address announcement, and the interval at which a node checks whether it is still
/// a member.
const SELF_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl MembershipManager {
    /// Adds admitted nodes as learners and finishes an interrupted change, whenever this node is
    /// the leader.
    pub(crate) async fn run_reconciler(&self) {
        loop {
            sleep(RECONCILE_INTERVAL).await;
            if matches!(self.handle.leader(), Leader::Local(_))
                && let Ok(_permit) = self.lock.try_acquire()
            {
                self.reconcile_once().await;
            }
        }
    }

    pub(super) async fn reconcile_once(&self) {
        // Until the membership is applied, a node that the table lists as admitted may already have
        // joined and been removed.
        let Some(membership) = self.handle.applied_membership() else {
            return;
        };
        let joint = 1 < membership.membership().get_joint_config().len();
        let mut admitted = self.handle.admitted_nodes();
        admitted.retain(|id, _| membership.get_node(id).is_none());
        let changes = match (joint, admitted.is_empty()) {
            // An outgoing voter stays as a learner, because it is no longer known whether it was
            // being removed or only demoted.
            (true, _) => ChangeMembers::AddVoterIds(BTreeSet::new()),
            (false, false) => ChangeMembers::AddNodes(admitted.clone()),
            (false, true) => return,
        };
        let deadline = Instant::now() + self.handle.timing().election_max();
        let written = self.write_membership(
            (changes, FormerVoters::KeepAsLearners),
            &membership,
            deadline,
        );
        match written.await {
            Ok(()) => {
                for peer in admitted.keys() {
                    tracing::info!(%peer, "node admitted as a learner");
                }
            }
            // This leader or the next one will retry.
            Err(reply) => tracing::debug!(?reply, "membership reconciliation failed"),
        }
    }

    /// Resolves when a peer or this node's own log shows that this process must stop acting as this
    /// node.
    pub(crate) async fn wait_for_rejection(&self) -> RejectedByPeer {
        let node = self.handle.node();
        let removed = async {
            while !self.handle.has_left(node) {
                sleep(SELF_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            disowned = self.handle.peers().rollback_guard().wait_for_rejection() => disowned,
            () = removed => RejectedByPeer::Removed { node, reported_by: node },
        }
    }

    /// Updates this node's addresses in the membership if they differ from `own`. Returns once an
    /// applied membership contains them.
    pub(crate) async fn announce(&self, own: Member) {
        let node = self.handle.node();
        loop {
            let membership = self.handle.membership();
            let known = membership.get_node(&node);
            if known == Some(&own) {
                // Wait until the membership is applied, because another leader could undo an
                // uncommitted entry.
                if self.handle.applied_membership().as_ref() == Some(&membership) {
                    return;
                }
            } else if known.is_some() {
                for (id, member) in membership.nodes() {
                    if self.announce_to(*id, member, &own).await {
                        tracing::info!(%node, "announced this node's addresses to the cluster");
                        break;
                    }
                }
            }
            // A node that is not a member yet will be added with these addresses.
            sleep(RECONCILE_INTERVAL).await;
        }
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

    /// Asks the leader to record a member's new addresses.
    pub(crate) async fn move_member(
        &self,
        node: NodeId,
        member: Member,
        deadline: Instant,
    ) -> Result<MemberChangeOutcome, MemberError> {
        let change = MemberChange::Move { node, member };
        self.change_member(change, deadline).await
    }
}
