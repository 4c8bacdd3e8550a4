//! Whether all nodes have applied an entry: for what has to hold everywhere once it is answered.

use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep};

use super::membership::LAG_MAX;
use super::{Call, Consensus, Reply};
use crate::server::types::{LogId, Member, NodeId};

/// How long the members are waited for. One that is gone would be waited for in vain.
pub(crate) const APPLY_BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

impl Consensus {
    /// Waits until every member has applied this entry, and names those that have not said so by the deadline.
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

    /// Whether this node has applied nearly all that is committed, as far as it hears.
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
            // It hears of a commit by the next append or heartbeat.
            sleep(self.timing().heartbeat() / 4).await;
        }
        false
    }
}
