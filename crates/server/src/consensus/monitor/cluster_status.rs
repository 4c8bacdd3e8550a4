//! Collects the status of all members for operators. It backs `/v1/cluster`.

use std::collections::BTreeMap;

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::Monitor;
use crate::config::Exposure;
use crate::consensus::handle::{Leader, left_ms};
use crate::consensus::peer::messages::{
    Call, ClusterView, LogStatus, MemberView, NodeStatus, Reply,
};
use crate::consensus::read::ReadError;
use crate::store::LogSpan;
use crate::types::{Member, NodeId};

impl Monitor {
    /// Returns the leader's view of the cluster, or this node's own if no leader replies before the
    /// deadline. Fails with [`ReadError::Overloaded`] if too many queries are in flight.
    pub(crate) async fn cluster(&self, deadline: Instant) -> Result<ClusterView, ReadError> {
        let _permit = self.limiter.acquire_status_query(deadline).await?;
        Ok(self.view(deadline).await)
    }

    async fn view(&self, deadline: Instant) -> ClusterView {
        match self.handle.leader() {
            Leader::Local(_) => self.collect_status(deadline).await,
            Leader::Remote(id, member) => {
                let call = Call::Cluster {
                    left_ms: left_ms(deadline),
                };
                match self.handle.call(id, &member, call, deadline).await {
                    Ok(Reply::Cluster(view)) => view,
                    Ok(_) | Err(_) => self.local_view(),
                }
            }
            Leader::Unknown => self.local_view(),
        }
    }

    /// Returns this node's status.
    pub(crate) fn status(&self) -> NodeStatus {
        let metrics = self.handle.raft().metrics();
        let last_log_index = metrics.borrow_watched().last_log_index;
        let (table, applied) = self.handle.tables().table_at();
        NodeStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            applied: applied.map(Into::into),
            last_log_index,
            state_hash: table.state_hash(),
            checkpoints: self.handle.tables().state_hashes(),
            disk: self.disk.state(),
            log: self.log_status(),
            level_max: self.level_max,
            insecure: self.handle.peers().exposure() == Exposure::Insecure,
            load: self.recent.load(),
        }
    }

    /// Returns the size of this node's log.
    pub(crate) fn log_status(&self) -> LogStatus {
        let LogSpan { entries, bytes } = self.log_size.above(None);
        LogStatus {
            entries,
            bytes,
            appended_bytes: self.log_size.appended_bytes(),
            snapshot_index: self.log_size.snapshot().map(|last| last.index()),
        }
    }

    /// Queries all members concurrently and adds their replication progress. Only the leader knows
    /// that progress, so any other node returns its local view.
    pub(crate) async fn collect_status(&self, deadline: Instant) -> ClusterView {
        let mut view = self.local_view();
        let (is_leader, last, matched) = {
            let metrics = self.handle.raft().metrics();
            let metrics = metrics.borrow_watched();
            let matched: BTreeMap<NodeId, u64> = metrics
                .replication
                .iter()
                .flatten()
                .filter_map(|(id, log_id)| Some((*id, log_id.as_ref()?.index())))
                .collect();
            (metrics.state.is_leader(), metrics.last_log_index, matched)
        };
        if !is_leader {
            return view;
        }
        view.leader = Some(self.handle.node());
        for (id, member) in &mut view.members {
            let own = *id == self.handle.node();
            member.leader_last = last;
            member.matched = if own { last } else { matched.get(id).copied() };
        }
        join_all(
            view.members
                .iter_mut()
                .map(|(id, member)| self.query_status(*id, member, deadline)),
        )
        .await;
        view
    }

    /// Queries one member's status and stores it in `view`.
    pub(super) async fn query_status(&self, id: NodeId, view: &mut MemberView, deadline: Instant) {
        view.status = if id == self.handle.node() {
            Some(self.status())
        } else {
            match self
                .handle
                .call(id, &view.member, Call::Status, deadline)
                .await
            {
                Ok(Reply::Status(status)) => Some(status),
                Ok(_) | Err(_) => None,
            }
        };
        view.reachable = Some(view.status.is_some());
    }

    /// Returns the members according to this node, without their status.
    pub(super) fn local_view(&self) -> ClusterView {
        let metrics = self.handle.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = &metrics.membership_config;
        let voters: Vec<NodeId> = membership.voter_ids().collect();
        let view = |(id, member): (&NodeId, &Member)| {
            let view = MemberView {
                member: member.clone(),
                votes: voters.contains(id),
                reachable: None,
                matched: None,
                leader_last: None,
                status: None,
            };
            (*id, view)
        };
        ClusterView {
            leader: None,
            term: metrics.vote.leader_id.term,
            members: membership.nodes().map(view).collect(),
        }
    }
}
