//! What a node does once it is removed from its cluster.

use std::future::pending;

use highwater_client::ClientError;
use highwater_common::wire::ProblemCode;
use tokio::time::sleep;

use crate::consensus::RejectedByPeer;
use crate::node::startup::join::{Joiner, RETRY_INTERVAL};
use crate::node::startup::survey::{Report, Survey};
use crate::node::{Node, ServerError, supervisor};
use crate::store::FormationRecord;
use crate::types::NodeId;

impl Node {
    /// Returns the result of a node that has failed with `error`. If that is the removal of an
    /// `--auto-join` node, marks the directory so that the next start joins again.
    pub(in crate::node) async fn handle_removal(
        &self,
        error: ServerError,
    ) -> Result<(), ServerError> {
        let is_removal = matches!(&error, ServerError::RejectedByPeer(rejection)
            if matches!(**rejection, RejectedByPeer::Removed { .. }));
        if !is_removal {
            return Err(error);
        }
        if self.config.auto_join().is_none() {
            supervisor::notify_removed();
            return Err(error);
        }
        if self.stopping.is_cancelled() {
            tracing::info!("this node was removed from its cluster while it was shutting down");
            return Ok(());
        }
        self.service.send_replace(None);
        self.dir.mark_removed()?;
        tracing::warn!(
            "this node was removed from its cluster; it joins again when it is restarted"
        );
        if !self.join_progress.confirmed.is_cancelled() {
            return Err(error);
        }
        // The node is probably about to be stopped. If it exited now, its supervisor would restart
        // it and so undo the removal.
        self.tasks.stop().await;
        let watchdog = self
            .stopping
            .run_until_cancelled(supervisor::ping_watchdog());
        watchdog.await;
        self.stopping.cancelled().await;
        Ok(())
    }
}

impl Joiner {
    /// Resolves if a `--join` node proves that this `--auto-join` node was removed. The peers cannot
    /// report that if this node never received the log, or if all that it knows were replaced.
    pub(in crate::node) async fn wait_for_removal(&self) -> RejectedByPeer {
        let Ok(survey) = Survey::new(&self.config, self.token.as_ref()) else {
            return pending().await;
        };
        sleep(RETRY_INTERVAL).await;
        while self.config.is_automatic && !self.progress.confirmed.is_cancelled() {
            if let Some(reported_by) = prove_removal(&survey, &self.record).await {
                let node = self.record.node;
                return RejectedByPeer::Removed { node, reported_by };
            }
            sleep(RETRY_INTERVAL).await;
        }
        pending().await
    }
}

/// Returns a member of this node's cluster that confirms the removal.
async fn prove_removal(survey: &Survey, record: &FormationRecord) -> Option<NodeId> {
    let node = record.node.get();
    let found = survey.find(|target, report| {
        let Report::Member(status) = report else {
            return None;
        };
        let lacks_node = status.cluster == record.cluster.to_string()
            && status.leader.is_some()
            && status.members.iter().all(|member| member.id != node);
        lacks_node.then_some((target, status.node))
    });
    let (target, reported_by) = found.await?;
    // The list may be stale, or this node may not have been added yet. The leader checks a
    // membership change against the committed state, and this node wants a promotion anyway.
    match target.client.members().promote(node).await {
        Err(ClientError::Refused { problem }) if problem.code == ProblemCode::MemberLeft.name() => {
            Some(reported_by.into())
        }
        _ => None,
    }
}
