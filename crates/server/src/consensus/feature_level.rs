//! Checks that every node currently supports a feature level, before the log starts to use it.
//!
//! The leader queries the nodes, because only it can confirm the membership. The check changes
//! nothing: if it succeeds, the caller raises the level with an ordinary command. A node that joins
//! later, or is downgraded between the check and the command, stops when it applies that command if
//! it lacks the level.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::forward::{LeaderError, call_leader};
use super::handle::RaftHandle;
use super::peer::messages::{Call, LeaderReply, LevelRefusal, LevelReply, ReadIndexReply, Reply};
use super::read::Reads;
use crate::table::FeatureLevel;
use crate::types::{LogId, Member, NodeId};

/// Maximum time for querying the nodes' feature levels. A node that has not responded is assumed to
/// lack the level.
/// Test: `level_check_passes_once_every_node_supports_the_level`.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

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
        let ReadIndexReply::Confirmed { read } = self.reads.read_index(until).await else {
            return LeaderReply::NotLeader;
        };
        // A new leader may not have applied the admission of a node yet.
        let applied = self.reads.await_applied(LogId::from(read).index(), until);
        if applied.await.is_err() {
            return LeaderReply::NotLeader;
        }
        // A membership change is in progress. `NotLeader` makes the caller wait and retry.
        let Some(membership) = self.handle.applied_membership() else {
            return LeaderReply::NotLeader;
        };
        // If a node is both admitted and a member, its addresses in the membership take precedence.
        let mut nodes = self.handle.admitted_nodes();
        nodes.extend(membership.nodes().map(|(id, member)| (*id, member.clone())));
        let queries = nodes.iter().map(async |(id, member)| {
            let known = self.query_level_max(*id, member, until).await;
            (*id, known)
        });
        let known = join_all(queries).await.into_iter();
        let lacking: BTreeMap<_, _> = known.filter(|(_, known)| *known < Some(level)).collect();
        if lacking.is_empty() {
            return LeaderReply::Done(());
        }
        LeaderReply::Refused(LevelRefusal { level, lacking })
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
