//! Finds out when no deposed leader can take values from its windows any more.
//!
//! A leader takes values for a command without confirming its leadership, and the log grants them
//! for as long as the table records their window (rule 6 in `docs/internals/cached-sequences.md`).
//! A deposed leader can therefore cause grants below the mark until it learns of its successor. The
//! table does not record which node reserved a window, so the successor asks every member.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use highwater_common::sync::IgnorePoison as _;
use tokio::time::{Instant, sleep};

use super::WindowCache;
use crate::consensus::handle::Leader;
use crate::consensus::peer::messages::ReadIndexReply;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::types::{Leadership, Member, NodeId};

/// The longest pause between two queries of a member that does not follow this leader yet. It is
/// also the timeout of a query.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// Whether a leader of an earlier leadership can still take values from its windows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeposedLeader {
    /// A member has not yet reported that it follows the current leader.
    Possible,
    /// Every member has reported that since the election.
    Excluded,
}

impl WindowCache {
    /// Returns whether a leadership before `owner` can still take values.
    pub(super) fn deposed_leader(&self, owner: Leadership) -> DeposedLeader {
        #[cfg(test)]
        if Bug::DeposedLeaderIgnored.is_injected() {
            return DeposedLeader::Excluded;
        }
        let known_to_all = *self.known_to_all.lock().ignore_poison();
        if known_to_all == Some(owner) {
            DeposedLeader::Excluded
        } else {
            DeposedLeader::Possible
        }
    }

    /// Records each leadership of this node once every member follows it. Runs until Raft stops.
    pub(in crate::consensus) async fn exclude_deposed_leaders(self: Arc<Self>) {
        let mut changes = self.handle.changes();
        loop {
            drop(changes.borrow_and_update());
            if let Some(owner) = self.handle.leadership()
                && self.deposed_leader(owner) == DeposedLeader::Possible
            {
                self.wait_for_members(owner).await;
                continue;
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Queries the members until each has named this node as its leader, or `owner` has ended.
    async fn wait_for_members(&self, owner: Leadership) {
        let mut following = Vec::new();
        let mut pause = Duration::from_millis(1);
        while self.handle.leadership() == Some(owner) {
            // A member that is removed in the meantime can submit no more commands.
            let membership = self.handle.membership();
            let others = membership.nodes().filter(|(id, _)| **id != owner.node_id);
            let waiting: Vec<_> = others.filter(|(id, _)| !following.contains(*id)).collect();
            if waiting.is_empty() {
                tracing::debug!(leadership = %owner, "every member follows this leader");
                *self.known_to_all.lock().ignore_poison() = Some(owner);
                return;
            }
            sleep(pause).await;
            pause = (pause * 2).min(QUERY_INTERVAL);
            let queries = waiting
                .into_iter()
                .map(async |(id, member)| self.follows_this_node(*id, member).await.then_some(*id));
            following.extend(join_all(queries).await.into_iter().flatten());
        }
    }

    /// Returns whether a member names this node as its leader. Every release does so in reply to a
    /// request for a read index, from the same state that decides whether it takes values. An
    /// acknowledged append would not do, because a node can send it before it updates that state.
    async fn follows_this_node(&self, id: NodeId, member: &Member) -> bool {
        let deadline = Instant::now() + QUERY_INTERVAL;
        let member = Leader::Remote(id, member.clone());
        let reply = self.reads.read_index_from(&member, deadline).await;
        let leader = Some(self.handle.node());
        reply == ReadIndexReply::NotLeader { leader }
    }
}
