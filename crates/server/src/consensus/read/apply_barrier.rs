//! Waits until all members have applied an entry, for changes that must be in effect on every node
//! when the response is sent.

use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep};

use crate::consensus::membership::LAG_MAX;
use crate::consensus::{Call, Consensus, Reply};
use crate::types::{LogId, Member, NodeId};

/// Maximum time to wait for the members. A member that is down would never reply.
pub(crate) const APPLY_BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

impl Consensus {
    /// Waits until every member has applied the entry at `index`. Returns the members that have not
    /// confirmed it by the deadline.
    pub(crate) async fn wait_for_apply_barrier(
        &self,
        index: u64,
        deadline: Instant,
    ) -> Vec<NodeId> {
        let members = self.local_view().members;
        let queries = members.iter().map(async |(id, view)| {
            let has_applied = self.has_applied(*id, &view.member, index, deadline);
            (!has_applied.await).then_some(*id)
        });
        join_all(queries).await.into_iter().flatten().collect()
    }

    /// Returns whether this node is in contact with a leader and has applied all but at most
    /// `LAG_MAX` of the entries that it knows to be committed.
    pub(crate) fn has_caught_up(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index());
        let (committed, applied) = (metrics.cluster_committed, metrics.last_applied);
        self.has_leader_contact() && index(committed) <= index(applied).saturating_add(LAG_MAX)
    }

    async fn has_applied(
        &self,
        id: NodeId,
        member: &Member,
        index: u64,
        deadline: Instant,
    ) -> bool {
        if id == self.node() {
            return self.await_applied(index, deadline).await.is_ok();
        }
        while Instant::now() < deadline {
            if let Ok(Reply::Status(status)) = self.call(id, member, Call::Status, deadline).await
                && status.applied.map(|applied| LogId::from(applied).index()) >= Some(index)
            {
                return true;
            }
            // The member learns of the commit from the next append or heartbeat.
            sleep(self.timing().heartbeat() / 4).await;
        }
        false
    }
}
