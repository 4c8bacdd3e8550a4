//! Waits until all members have applied an entry, for changes that must be in effect on every node
//! when the response is sent.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::Reads;
use crate::types::{LogId, Member, NodeId};

/// Maximum time to wait for the members. A member that is down would never reply. The response
/// lists the members that have not confirmed the change. It is shorter than the clients' hedging
/// delay.
/// Test: `partitioned_node_grants_nothing_to_revoked_token`.
pub(crate) const APPLY_BARRIER_TIMEOUT: Duration = Duration::from_millis(700);

impl Reads {
    /// Waits until every member has applied the entry at `index`. Returns the members that have not
    /// confirmed it by the deadline.
    pub(crate) async fn wait_for_apply_barrier(
        &self,
        index: u64,
        deadline: Instant,
    ) -> Vec<NodeId> {
        let membership = self.handle.membership();
        let queries = membership.nodes().map(async |(id, member)| {
            let has_applied = self.has_applied(*id, member, index, deadline);
            (!has_applied.await).then_some(*id)
        });
        join_all(queries).await.into_iter().flatten().collect()
    }

    async fn has_applied(
        &self,
        id: NodeId,
        member: &Member,
        index: u64,
        deadline: Instant,
    ) -> bool {
        if id == self.handle.node() {
            return self.await_applied(index, deadline).await.is_ok();
        }
        while Instant::now() < deadline {
            if let Some(status) = self.handle.status_of(id, member, deadline).await
                && let Some(applied) = status.applied
                && index <= LogId::from(applied).index()
            {
                return true;
            }
            // The member learns of the commit from the next append or heartbeat.
            sleep(self.handle.timing().heartbeat() / 4).await;
        }
        false
    }
}
