//! Linearizable reads (I6) through ReadIndex (Raft dissertation §6.4).
//!
//! A read reflects every response that was sent before the read began. Any node can serve one: it
//! gets a read index from the leader and waits until it has applied that entry.

use std::pin::pin;

use futures::future::{Either, select};
use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

use super::{ReadError, Reads};
use crate::consensus::handle::{Leader, left_ms};
use crate::consensus::peer::messages::{Call, ReadIndexReply, Reply};
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::types::{Leadership, LogId, Member, NodeId};

impl Reads {
    /// Waits until this node's table contains every entry that was committed when the call began.
    /// The read index comes from the leader, which confirms its leadership first.
    pub(crate) async fn linearize(&self, deadline: Instant) -> Result<(), ReadError> {
        #[cfg(test)]
        if Bug::ReadWithoutLeaderCheck.is_injected() {
            return Ok(());
        }
        let _permit = self.acquire_permit(deadline).await?;
        let query = |leader| async move {
            match self.read_index_from(&leader, deadline).await {
                ReadIndexReply::Confirmed { read } => Some(LogId::from(read)),
                ReadIndexReply::NotLeader { .. } | ReadIndexReply::Unconfirmed => None,
            }
        };
        let read = self.query_leader(deadline, query).await?;
        // The leader has a quorum, so another node can serve the read without waiting.
        if self.handle.is_blocked_by_disk() && self.handle.tables().applied() < Some(read) {
            return Err(ReadError::DiskStuck);
        }
        self.await_applied(read.index(), deadline).await
    }

    /// Runs `query` for the current leader, and retries it until it returns a result or the
    /// deadline passes.
    pub(in crate::consensus) async fn query_leader<T, F: Future<Output = Option<T>>>(
        &self,
        deadline: Instant,
        query: impl Fn(Leader) -> F,
    ) -> Result<T, ReadError> {
        let mut changes = self.handle.changes();
        while Instant::now() < deadline {
            let leader = self.handle.leader();
            let result = pin!(query(leader.clone()));
            // A deposed leader may never reply.
            let superseded = pin!(self.handle.wait_for_other_leader(&leader));
            if let Ok(Either::Left((Some(result), _))) =
                timeout_at(deadline, select(result, superseded)).await
            {
                return Ok(result);
            }
            self.handle.wait_for_change(&mut changes).await;
        }
        if self.handle.is_leader_unreachable() {
            return Err(ReadError::LeaderUnreachable);
        }
        Err(ReadError::NoLeader)
    }

    /// Waits until this node may have another read in flight.
    pub(in crate::consensus) async fn acquire_permit(
        &self,
        deadline: Instant,
    ) -> Result<OwnedSemaphorePermit, ReadError> {
        self.limiter.acquire_read(deadline).await
    }

    /// Linearizes a read without forwarding it. Returns this node's confirmed leadership, or `None`
    /// if it is not the leader or the deadline passes.
    pub(in crate::consensus) async fn linearize_as_leader(
        &self,
        deadline: Instant,
    ) -> Option<Leadership> {
        let confirmed = self.leader_check.confirm(deadline).await?;
        let index = confirmed.read_index.index();
        self.await_applied(index, deadline).await.ok()?;
        Some(confirmed.leadership)
    }

    /// Requests a read index from `leader`, which confirms its leadership first.
    pub(crate) async fn read_index_from(
        &self,
        leader: &Leader,
        deadline: Instant,
    ) -> ReadIndexReply {
        match leader {
            Leader::Local(_) => self.read_index(deadline).await,
            Leader::Remote(id, member) => self.request_read_index(*id, member, deadline).await,
            Leader::Unknown => ReadIndexReply::Unconfirmed,
        }
    }

    /// Confirms that this node is the leader, and returns the entry that a read must wait for.
    pub(crate) async fn read_index(&self, deadline: Instant) -> ReadIndexReply {
        #[cfg(test)]
        if Bug::StaleAcknowledgement.is_injected() {
            let read = self
                .handle
                .raft()
                .get_read_linearizer(openraft::ReadPolicy::ReadIndex);
            return read.await.map_or(ReadIndexReply::Unconfirmed, |read| {
                ReadIndexReply::Confirmed {
                    read: (*read.read_log_id().log_id()).into(),
                }
            });
        }
        if let Some(confirmed) = self.leader_check.confirm(deadline).await {
            let read = confirmed.read_index.into();
            return ReadIndexReply::Confirmed { read };
        }
        match self.handle.leader() {
            Leader::Local(_) => ReadIndexReply::Unconfirmed,
            Leader::Remote(id, _) => ReadIndexReply::NotLeader { leader: Some(id) },
            Leader::Unknown => ReadIndexReply::NotLeader { leader: None },
        }
    }

    async fn request_read_index(
        &self,
        id: NodeId,
        member: &Member,
        deadline: Instant,
    ) -> ReadIndexReply {
        let call = Call::ReadIndex {
            left_ms: left_ms(deadline),
        };
        match self.handle.call(id, member, call, deadline).await {
            Ok(Reply::ReadIndex(reply)) => reply,
            Ok(_) | Err(_) => ReadIndexReply::Unconfirmed,
        }
    }

    /// Waits until this node has applied the entry at `index`.
    pub(crate) async fn await_applied(
        &self,
        index: u64,
        deadline: Instant,
    ) -> Result<(), ReadError> {
        let raft = self.handle.raft().wait(None);
        let applied = raft.applied_index_at_least(Some(index), "read");
        match timeout_at(deadline, applied).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_stopped)) => Err(ReadError::Stopped),
            Err(_elapsed) => Err(ReadError::NoLeader),
        }
    }

    /// Waits until the entries that are now in this node's log are committed or truncated, or until
    /// Raft stops.
    pub(crate) async fn wait_for_pending_commits(&self) {
        let raft = self.handle.raft();
        let pending = raft.metrics().borrow_watched().last_log_index;
        let waiter = raft.wait(None);
        let committed = waiter.metrics(
            |metrics| {
                let committed = metrics.cluster_committed.map(|id| id.index());
                // `None` is an empty log, which is below every index.
                pending.min(metrics.last_log_index) <= committed
            },
            "pending commits",
        );
        drop(committed.await);
    }

    /// Waits until this node has applied the entries that it now knows to be committed.
    pub(crate) async fn catch_up(&self) -> Result<(), ReadError> {
        let committed = self
            .handle
            .raft()
            .metrics()
            .borrow_watched()
            .cluster_committed;
        self.wait_for_recovery(committed).await
    }

    /// Waits until the log that this node had at startup is committed by a quorum and applied
    /// locally, or until the entries that a later leadership put in its place are.
    ///
    /// Until then the table may be older than responses that this node sent before the restart,
    /// which would break linearizable reads (I6). See databendlabs/openraft#1511.
    pub(crate) async fn wait_for_recovery(
        &self,
        started_with: Option<LogId>,
    ) -> Result<(), ReadError> {
        let raft = self.handle.raft().wait(None);
        let waited = raft.metrics(
            |metrics| {
                // Compare whole log ids, not indexes. If the tail was truncated, a shorter log of a
                // later leadership still covers it. `None` is an empty log, which every id covers.
                let committed = metrics.cluster_committed;
                committed.is_some()
                    && started_with <= committed
                    && started_with <= metrics.last_applied
            },
            "recovered",
        );
        waited
            .await
            .map(drop)
            .map_err(|_stopped| ReadError::Stopped)
    }
}
