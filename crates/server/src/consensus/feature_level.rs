//! Checks that every node currently supports a feature level, before the log starts to use it.
//!
//! The leader queries the nodes, because only it can confirm the membership. The check changes
//! nothing: if it succeeds, the caller raises the level with an ordinary command. A node that joins
//! later, or is downgraded between the check and the command, stops when it applies that command if
//! it lacks the level.
//!
//! A new cluster has no version to roll back to, so its leader raises the level as far as the members
//! allow before it proposes anything else. The log alone shows whether a cluster is new, so this
//! step survives a crash or a leader change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::impls::ProgressResponder;
use tokio::time::{Instant, sleep, timeout};

use super::forward::{LeaderError, call_leader};
use super::handle::RaftHandle;
use super::peer::messages::{Call, LeaderReply, LevelRefusal, LevelReply, ReadIndexReply, Reply};
use super::read::Reads;
use crate::codec;
use crate::table::{Batch, Command, FeatureLevel, Table};
use crate::types::{Leadership, LogId, Member, NodeId, Proposal};

/// Maximum time for querying the nodes' feature levels. A node that has not responded is assumed to
/// lack the level.
/// Test: `level_check_passes_once_every_node_supports_the_level`.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time for which a new cluster waits for its members' feature levels. A member may still be
/// opening its store. If one has not responded, the cluster starts at the first level.
/// Test: `new_cluster_with_an_unreachable_member_starts_at_the_first_level`.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(3);

/// The failure of a feature level check.
pub(crate) type LevelError = LeaderError<LevelRefusal>;

/// The component that checks which feature levels the nodes support.
#[derive(Debug)]
pub(crate) struct LevelCheck {
    handle: Arc<RaftHandle>,
    reads: Arc<Reads>,
    /// The highest feature level that this node supports.
    level_max: FeatureLevel,
}

impl LevelCheck {
    pub(super) fn new(handle: Arc<RaftHandle>, reads: Arc<Reads>, level_max: FeatureLevel) -> Self {
        Self {
            handle,
            reads,
            level_max,
        }
    }

    /// Checks that all nodes support `level`, including admitted nodes that are not members yet.
    /// Changes nothing, whatever the result.
    pub(crate) async fn check_level_supported(
        &self,
        level: FeatureLevel,
        deadline: Instant,
    ) -> Result<(), LevelError> {
        let serve_locally = |left_ms| self.check_level_as_leader(level, left_ms);
        let call = |left_ms| Call::CheckLevel { level, left_ms };
        let reply_of = |reply| match reply {
            Reply::CheckLevel(reply) => Some(reply),
            _ => None,
        };
        let mut changes = self.handle.changes();
        loop {
            match call_leader(&self.handle, deadline, serve_locally, call, reply_of).await {
                // The check has no side effects, so it is safe to retry at the next leader.
                Err(LevelError::Unknown { .. }) => self.handle.wait_for_change(&mut changes).await,
                result => return result,
            }
        }
    }

    /// Runs the feature level check if this node is the leader.
    pub(super) async fn check_level_as_leader(
        &self,
        level: FeatureLevel,
        left_ms: u32,
    ) -> LevelReply {
        let left = Duration::from_millis(left_ms.into());
        // Use at most half of the remaining time. An unresponsive node consumes all of that, and
        // the caller still has to act on the result.
        let until = Instant::now() + (left / 2).min(STATUS_TIMEOUT);
        // `NotLeader` makes the caller wait and retry.
        let Some(nodes) = self.confirmed_nodes(until).await else {
            return LeaderReply::NotLeader;
        };
        let mut lacking = self.query_levels(&nodes, until).await;
        // A node that has not responded is assumed to lack the level.
        lacking.retain(|_, known| known.is_none_or(|known| known < level));
        tracing::debug!(
            %level,
            nodes = ?nodes.keys(),
            ?lacking,
            "checked which nodes support a feature level"
        );
        if lacking.is_empty() {
            return LeaderReply::Done(());
        }
        LeaderReply::Refused(LevelRefusal { level, lacking })
    }

    /// Waits until the cluster has its initial level, and sets it if this node leads a new cluster.
    /// This node must propose nothing else in the meantime.
    pub(crate) async fn settle_initial_level(&self) {
        let is_new = || self.handle.tables().with_table(Table::is_new);
        let deadline = || Instant::now() + FORMATION_TIMEOUT;
        let mut changes = self.handle.changes();
        while is_new() {
            // After a restart, any table can look new until the log is applied.
            if let Some(leadership) = self.handle.leadership()
                && let Some(nodes) = self.confirmed_nodes(deadline()).await
                && is_new()
            {
                let levels = self.query_levels(&nodes, deadline()).await;
                let level = highest_common_level(&levels);
                tracing::debug!(
                    %level,
                    supported = ?levels,
                    "chose the feature level of a new cluster"
                );
                if level == FeatureLevel::FIRST {
                    return;
                }
                self.propose_level(level, leadership).await;
            }
            if is_new() {
                self.handle.wait_for_change(&mut changes).await;
            }
        }
    }

    /// Proposes to raise the level, and waits for the result. The table shows whether it has risen.
    async fn propose_level(&self, to: FeatureLevel, leadership: Leadership) {
        let batch = Batch::without_session(Command::RaiseLevel { to });
        let proposal = Proposal {
            elapsed_ms: 0,
            batches: [codec::encode(&batch).into()].into_iter().collect(),
        };
        let (responder, result) = ProgressResponder::complete_only();
        let write = self.handle.raft().write(proposal).with_leader(leadership);
        if write.responder(responder).await.is_ok() {
            drop(timeout(self.handle.timing().election_max(), result).await);
        }
    }

    /// Returns the members and the admitted nodes once this node has applied all committed entries.
    /// Returns `None` if it is not the leader, or during a membership change.
    async fn confirmed_nodes(&self, deadline: Instant) -> Option<BTreeMap<NodeId, Member>> {
        let ReadIndexReply::Confirmed { read } = self.reads.read_index(deadline).await else {
            return None;
        };
        // A new leader may not have applied the admission of a node yet.
        let index = LogId::from(read).index();
        self.reads.await_applied(index, deadline).await.ok()?;
        let membership = self.handle.applied_membership()?;
        // If a node is both admitted and a member, its addresses in the membership take precedence.
        let mut nodes = self.handle.admitted_nodes();
        nodes.extend(membership.nodes().map(|(id, member)| (*id, member.clone())));
        Some(nodes)
    }

    /// Returns the highest level that each node supports, or `None` for an unreachable node.
    async fn query_levels(
        &self,
        nodes: &BTreeMap<NodeId, Member>,
        deadline: Instant,
    ) -> BTreeMap<NodeId, Option<FeatureLevel>> {
        let queries = nodes.iter().map(async |(id, member)| {
            let known = self.query_level_max(*id, member, deadline).await;
            (*id, known)
        });
        join_all(queries).await.into_iter().collect()
    }

    async fn query_level_max(
        &self,
        id: NodeId,
        member: &Member,
        deadline: Instant,
    ) -> Option<FeatureLevel> {
        if id == self.handle.node() {
            return Some(self.level_max);
        }
        // Retry, because a node that has just restarted reconnects shortly.
        while Instant::now() < deadline {
            if let Some(status) = self.handle.status_of(id, member, deadline).await {
                return Some(status.level_max);
            }
            sleep(self.handle.timing().heartbeat()).await;
        }
        None
    }
}

/// Returns the highest level that all nodes support. That is the first level if a node has not
/// responded.
fn highest_common_level(levels: &BTreeMap<NodeId, Option<FeatureLevel>>) -> FeatureLevel {
    // `None` is below every level.
    let lowest = levels.values().copied().min().flatten();
    lowest.unwrap_or(FeatureLevel::FIRST)
}
