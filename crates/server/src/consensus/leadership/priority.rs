//! Moves leadership to the healthy voter with the highest leader priority.
//!
//! Priorities do not affect elections, so a failover never waits for a preferred node. The leader
//! polls the other voters, and transfers leadership once a preferred one has been healthy for a while.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::LeaderTransfer;
use crate::consensus::handle::Leader;
use crate::consensus::peer::messages::{Call, Reply};
use crate::types::{LogId, Member, NodeId};

/// The interval between polls, and the timeout of each.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The number of consecutive polls that a voter must pass, so that a flapping node gets no
/// leadership.
const STABLE_POLLS: u32 = 3;
/// The pause after a failed transfer, because each attempt briefly holds back proposals.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

impl LeaderTransfer {
    /// Returns this node's leader priority.
    fn priority(&self) -> u32 {
        self.priority.load(Ordering::Relaxed)
    }

    /// Returns the priority to report to the leader. It is 0 unless this node is fit to lead and
    /// connected to a quorum, because it could not win the election or would have to give way again.
    pub(crate) fn reported_priority(&self) -> u32 {
        if self.handle.is_fit_to_lead() && self.handle.is_connected_to_quorum() {
            self.priority()
        } else {
            0
        }
    }

    /// Sets this node's leader priority.
    pub(crate) fn set_priority(&self, priority: u32) {
        self.priority.store(priority, Ordering::Relaxed);
    }

    /// Transfers leadership whenever a voter with a higher priority is healthy and has caught up.
    /// Runs until the node stops.
    pub(crate) async fn transfer_to_preferred(&self) {
        let mut passed: BTreeMap<NodeId, u32> = BTreeMap::new();
        loop {
            let (_, applied) = self.handle.tables().table_at();
            sleep(POLL_INTERVAL).await;
            let preferred = self.preferred_voters(applied).await;
            let count = |id: &NodeId| (*id, passed.get(id).map_or(1, |polls| polls + 1));
            passed = preferred.keys().map(count).collect();
            if !passed.is_empty() {
                tracing::debug!(
                    own_priority = self.priority(),
                    priorities = ?preferred,
                    polls_passed = ?passed,
                    polls_needed = STABLE_POLLS,
                    "found healthy voters with a higher leader priority"
                );
            }
            let stable = passed.iter().filter(|(_, polls)| **polls >= STABLE_POLLS);
            let Some(peer) = stable.map(|(id, _)| *id).max_by_key(|id| preferred.get(id)) else {
                continue;
            };
            passed.clear();
            match self.transfer_leader(Some(peer)).await {
                Ok(_) => {
                    tracing::info!(%peer, "transferred leadership to a node with a higher priority");
                }
                Err(error) => {
                    tracing::warn!(%peer, %error, "leadership transfer to a node with a higher priority failed");
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Returns the voters that outrank this node, are healthy and have applied `applied`, with their
    /// priorities. Returns none unless this node is the leader.
    async fn preferred_voters(&self, applied: Option<LogId>) -> BTreeMap<NodeId, u32> {
        if !matches!(self.handle.leader(), Leader::Local(_)) {
            return BTreeMap::new();
        }
        let membership = self.handle.membership();
        let others = membership
            .voter_ids()
            .filter(|id| *id != self.handle.node());
        let queries = others.map(async |id| {
            let priority = self
                .query_priority(id, membership.get_node(&id)?, applied)
                .await?;
            (self.priority() < priority).then_some((id, priority))
        });
        join_all(queries).await.into_iter().flatten().collect()
    }

    async fn query_priority(
        &self,
        id: NodeId,
        member: &Member,
        applied: Option<LogId>,
    ) -> Option<u32> {
        let deadline = Instant::now() + POLL_INTERVAL;
        let status = self.handle.status_of(id, member, deadline).await?;
        self.check_available(id, status.disk).ok()?;
        // The voter lags by more than one poll. `None` is an empty log, which is below every id.
        if status.applied.map(LogId::from) < applied {
            return None;
        }
        match self
            .handle
            .call(id, member, Call::LeaderPriority, deadline)
            .await
        {
            Ok(Reply::LeaderPriority(priority)) => Some(priority),
            Ok(_) | Err(_) => None,
        }
    }
}
