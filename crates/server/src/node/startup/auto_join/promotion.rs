//! Makes an `--auto-join` node a voter, in place of its predecessors.
//!
//! A predecessor is a member with this node's peer address and a lower id: this node before it lost
//! its data. The handshake checks ids, so a predecessor is unreachable although its address is not.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::consensus::{Consensus, LogThrottle, MemberChange};
use crate::node::startup::join::{Joiner, REQUEST_TIMEOUT};
use crate::tasks::Tasks;
use crate::types::{NodeId, StoredMembership};

/// The pause between steps.
const STEP_INTERVAL: Duration = Duration::from_millis(100);

/// The stages that an `--auto-join` process has reached. Clones share them.
#[derive(Debug, Clone, Default)]
pub(in crate::node) struct JoinProgress {
    /// Cancelled once this process has been confirmed as a member.
    pub(super) confirmed: CancellationToken,
    /// Cancelled once this node is a voter and has no predecessor.
    pub(in crate::node) promoted: CancellationToken,
}

impl Joiner {
    /// Starts the promotion, which runs until it is complete or the node begins to shut down.
    pub(in crate::node::startup) fn promote_automatically(
        &self,
        tasks: &Tasks,
        stopping: CancellationToken,
    ) {
        let promotion = Promotion {
            consensus: self.consensus.clone(),
            progress: self.progress.clone(),
        };
        tasks.spawn(async move {
            stopping.run_until_cancelled(promotion.run()).await;
        });
    }
}

struct Promotion {
    consensus: Consensus,
    progress: JoinProgress,
}

impl Promotion {
    async fn run(&self) {
        let mut throttle = LogThrottle::default();
        while !self.progress.promoted.is_cancelled() {
            if let Some(membership) = self.current_membership().await
                && let Err(error) = self.step(&membership).await
                && throttle.is_due(&error, Instant::now())
            {
                tracing::info!(error, "waiting to complete this node's membership");
            }
            sleep(STEP_INTERVAL).await;
        }
    }

    /// Returns the membership once this node has caught up with the leader.
    async fn current_membership(&self) -> Option<StoredMembership> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        self.consensus.linearize(deadline).await.ok()?;
        self.consensus.applied_membership()
    }

    /// Requests the next membership change, or reports that none is left.
    async fn step(&self, membership: &StoredMembership) -> Result<(), String> {
        let node = self.consensus.node();
        let Some(own) = membership.get_node(&node) else {
            return Ok(());
        };
        self.progress.confirmed.cancel();
        let is_voter = |id: &NodeId| membership.voter_ids().any(|voter| voter == *id);
        // A voter is replaced first, so that the number of voters stays the same.
        let predecessor = membership
            .nodes()
            .filter(|(id, member)| **id < node && member.peer == own.peer)
            .map(|(id, _)| *id)
            .max_by_key(is_voter);
        let change = match predecessor {
            Some(old) => {
                self.check_unreachable(old).await?;
                MemberChange::Replace { old, new: node }
            }
            None if is_voter(&node) => {
                self.progress.promoted.cancel();
                return Ok(());
            }
            None => MemberChange::Promote { node },
        };
        let deadline = Instant::now() + REQUEST_TIMEOUT * 2;
        let changed = self.consensus.change_member(change, deadline).await;
        changed.map_err(|error| error.to_string())?;
        match predecessor {
            Some(old) => {
                tracing::info!(%node, peer = %old, "replaced the previous node at this address");
            }
            None => tracing::info!(%node, "promoted this node to voter"),
        }
        Ok(())
    }

    /// Fails unless the leader has just failed to reach this member.
    async fn check_unreachable(&self, old: NodeId) -> Result<(), String> {
        let view = self.consensus.cluster(Instant::now() + REQUEST_TIMEOUT);
        let view = view.await.map_err(|error| error.to_string())?;
        let reachable = view.leader.and(view.members.get(&old));
        match reachable.and_then(|member| member.reachable) {
            Some(false) => Ok(()),
            Some(true) => Err(format!(
                "node {old} is running with the same peer address; give each node its own \
                 --peer-advertise"
            )),
            None => Err(format!("the leader has not reported on node {old}")),
        }
    }
}
