//! Reads that show everything answered before they were sent: ReadIndex (Raft dissertation §6.4).

use std::pin::pin;

use futures::future::{Either, select};
use tokio::time::{Instant, timeout_at};

use super::{Call, Consensus, Leader, ReadIndexReply, Reply, left_ms};
#[cfg(test)]
use crate::planted::Bug;
use crate::server::types::{LogId, Member, NodeId};

/// Why a read could not be proved to be fresh. A read changes nothing, so all of these are safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReadError {
    /// No leader proved itself before the deadline.
    #[error("no leader proved itself in time")]
    NoLeader,
    /// It waited behind others until its deadline.
    #[error("the read waited behind others until its deadline")]
    Overloaded,
    /// Raft ended; the process is about to.
    #[error("raft has stopped")]
    Stopped,
}

impl Consensus {
    /// Waits until this node's table holds everything that was committed when the call began (ReadIndex, Raft
    /// dissertation §6.4), by asking whoever leads.
    ///
    /// # Errors
    /// [`ReadError`] where no leader proved itself before the deadline.
    pub(crate) async fn linearize(&self, deadline: Instant) -> Result<(), ReadError> {
        #[cfg(test)]
        if Bug::ReadUnproved.is_injected() {
            return Ok(());
        }
        let _permit = self.read_limiter.acquire_read(deadline).await?;
        let mut changes = self.changes();
        while Instant::now() < deadline {
            let leader = self.leader();
            let read_index = pin!(self.read_index_from(&leader, deadline));
            let superseded = pin!(self.wait_for_other_leader(&leader));
            // Elapsed: the deadline is what is looked at next. Superseded: the other one is asked.
            if let Ok(Either::Left((ReadIndexReply::Confirmed { read }, _))) =
                timeout_at(deadline, select(read_index, superseded)).await
            {
                return self
                    .await_applied(LogId::from(read).index(), deadline)
                    .await;
            }
            self.wait_for_change(&mut changes).await;
        }
        Err(ReadError::NoLeader)
    }

    async fn read_index_from(&self, leader: &Leader, deadline: Instant) -> ReadIndexReply {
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
                .raft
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
        match self.leader() {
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
        match self.call(id, member, call, deadline).await {
            Ok(Reply::ReadIndex(reply)) => reply,
            Ok(_) | Err(_) => ReadIndexReply::Unconfirmed,
        }
    }

    /// Waits until this node has applied this entry.
    pub(super) async fn await_applied(
        &self,
        index: u64,
        deadline: Instant,
    ) -> Result<(), ReadError> {
        let raft = self.raft.wait(None);
        let applied = raft.applied_index_at_least(Some(index), "read");
        match timeout_at(deadline, applied).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_stopped)) => Err(ReadError::Stopped),
            Err(_elapsed) => Err(ReadError::NoLeader),
        }
    }

    /// Waits until a quorum has committed, and this node applied, all that its log held when it started, or what a
    /// later leadership has put in its place (openraft#1511): before that its table may be older than what it once
    /// answered (I6).
    pub(crate) async fn wait_for_recovery(
        &self,
        started_with: Option<LogId>,
    ) -> Result<(), ReadError> {
        let raft = self.raft.wait(None);
        let waited = raft.metrics(
            |metrics| {
                // Whole log ids: of a tail that was truncated, a shorter log of a later leadership covers everything.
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
