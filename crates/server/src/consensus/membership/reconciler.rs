//! Background reconciliation of the membership.
//!
//! - The leader adds admitted nodes as learners.
//! - The leader finishes a membership change that its predecessor left incomplete.
//! - A node that has been removed detects it and exits.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::ChangeMembers;
use tokio::time::{Instant, sleep};

use super::MembershipManager;
use super::plan::FormerVoters;
use crate::consensus::handle::Leader;
use crate::consensus::peer::rejection::RejectedByPeer;

/// Interval at which the leader checks for admitted nodes and for an unfinished membership change.
pub(super) const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of an address announcement, and the interval at which a node checks whether it is still
/// a member with the right addresses.
pub(super) const SELF_CHECK_INTERVAL: Duration = Duration::from_secs(1);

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
        if self.restore_gate.check().is_err() {
            return;
        }
        // Until the membership is applied, a node that the table lists as admitted may already have
        // joined and been removed.
        let Some(membership) = self.handle.applied_membership() else {
            return;
        };
        let is_joint = membership.membership().get_joint_config().len() > 1;
        let mut admitted = self.handle.admitted_nodes();
        admitted.retain(|id, _| membership.get_node(id).is_none());
        // An admission that release 0.1.0 stored can have a wildcard.
        for member in admitted.values_mut() {
            *member = member.with_usable_addresses();
        }
        let changes = if is_joint {
            tracing::debug!(
                voters = ?membership.membership().get_joint_config(),
                "finishing an interrupted membership change"
            );
            // An outgoing voter stays as a learner, because it is no longer known whether it was
            // being removed or only demoted.
            ChangeMembers::AddVoterIds(BTreeSet::new())
        } else if admitted.is_empty() {
            return;
        } else {
            tracing::debug!(nodes = ?admitted.keys(), "adding admitted nodes as learners");
            ChangeMembers::AddNodes(admitted.clone())
        };
        let deadline = Instant::now() + self.handle.timing().election_max();
        let written =
            self.write_membership(changes, FormerVoters::KeepAsLearners, &membership, deadline);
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
            disowned = self.handle.peers().rejections().wait_for_rejection() => disowned,
            () = removed => RejectedByPeer::Removed { node, reported_by: node },
        }
    }
}
