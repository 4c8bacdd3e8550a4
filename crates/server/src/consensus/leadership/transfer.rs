//! Leadership transfer: the leader asks another voter to start an election immediately (Raft
//! dissertation §3.10).
//!
//! The request is sent directly over the peer connection, not through openraft's trigger. The
//! trigger stops the leader's writes and heartbeats. If the successor does not take over, the cluster
//! would have no leader until openraft's election timeout of 3 s. Here the leader remains fully
//! functional until it sees the election. It only holds back its own proposals for the duration of
//! the attempt.

use std::time::Duration;

use openraft::raft::TransferLeaderRequest;
use tokio::time::Instant;

use super::LeaderTransfer;
use crate::consensus::forward::{LeaderError, call_leader};
use crate::consensus::handle::Leader;
use crate::consensus::peer::messages::{
    Call, LeaderTransferRefusal, LeaderTransferReply, Reply, TransferLeaderReply,
};
use crate::consensus::peer::pool::CallError;
use crate::types::{Leadership, LogId, Member, NodeId};

/// The failure of a leadership transfer. This node remains the leader unless the variant states
/// otherwise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TransferError {
    /// This node is not the leader.
    #[error("this node is not the leader")]
    NotLeader,
    /// The requested successor is not one of the other voters.
    #[error("node {to} is not a voter in this cluster")]
    NotVoter {
        /// The requested successor.
        to: NodeId,
    },
    /// No other voter is reachable, has a healthy disk and is connected to a quorum.
    #[error("no other voter can take over leadership: {why}")]
    NoEligibleVoter {
        /// The problem with each candidate.
        why: String,
    },
    /// An entry in flight did not commit in time.
    #[error("an in-flight log entry was not committed within {within:?}")]
    InFlight {
        /// The timeout.
        within: Duration,
    },
    /// No eligible voter caught up with the log in time.
    #[error("no eligible voter caught up with the log within {within:?}")]
    Behind {
        /// The timeout.
        within: Duration,
    },
    /// The reason for the transfer ended while it waited for the successor.
    #[error("the transfer is no longer needed")]
    NotNeeded,
    /// The successor rejected the request, or the request was never sent.
    #[error("cannot transfer leadership to node {to}: {reason}")]
    Refused {
        /// The chosen successor.
        to: NodeId,
        reason: String,
    },
    /// The successor accepted the request or may have received it, but no other node became the
    /// leader in time. One may still do so.
    #[error(
        "the leadership transfer to node {to} did not complete within {within:?}, but may still \
         take effect"
    )]
    NoNewLeader {
        /// The chosen successor.
        to: NodeId,
        /// The timeout.
        within: Duration,
    },
}

/// The failure of a transfer request.
pub(crate) type LeaderTransferError = LeaderError<LeaderTransferRefusal>;

impl LeaderTransfer {
    /// Transfers this node's leadership to `to`, or to any eligible voter, and returns the new
    /// leader. A voter is eligible if it replies, its disk is healthy and it is connected to a
    /// quorum.
    ///
    /// Each phase has a timeout, so the call returns within about 8 times the maximum election
    /// timeout. A failure needs no cleanup: whichever node leads afterwards can propose.
    pub(crate) async fn transfer_leader(
        &self,
        to: Option<NodeId>,
    ) -> Result<NodeId, TransferError> {
        self.transfer_leader_if(to, || true).await
    }

    /// Runs [`LeaderTransfer::transfer_leader`], but asks the successor to take over only if
    /// `is_needed` still holds once it has caught up.
    pub(in crate::consensus) async fn transfer_leader_if(
        &self,
        to: Option<NodeId>,
        is_needed: impl FnOnce() -> bool,
    ) -> Result<NodeId, TransferError> {
        let Leader::Local(leadership) = self.handle.leader() else {
            return Err(TransferError::NotLeader);
        };
        let requested = to.map(NodeId::get);
        tracing::debug!(%leadership, requested, "starting a leadership transfer");
        let result = self.run_transfer(leadership, to, is_needed).await;
        match &result {
            Ok(leader) => tracing::debug!(%leader, "leadership transfer completed"),
            Err(error) => tracing::debug!(%error, "leadership transfer did not complete"),
        }
        result
    }

    /// Chooses a successor, waits until it has the last entry, and asks it to take over.
    async fn run_transfer(
        &self,
        leadership: Leadership,
        to: Option<NodeId>,
        is_needed: impl FnOnce() -> bool,
    ) -> Result<NodeId, TransferError> {
        let successor = self.choose_successor(to).await?;
        if !is_needed() {
            return Err(TransferError::NotNeeded);
        }
        tracing::debug!(
            successor = %successor.id,
            last = successor.last.map(tracing::field::display),
            "chose the first eligible voter that has the last entry as the successor"
        );
        self.transfer_to(leadership, successor.id, &successor.member, successor.last)
            .await
    }

    /// Asks the leader to transfer its leadership to `to`, or to any eligible voter, and returns
    /// the new leader. Does nothing if `to` already leads. The error states whether the leader may
    /// still change.
    pub(crate) async fn request_leader_transfer(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<NodeId, LeaderTransferError> {
        let reply_of = |reply| match reply {
            Reply::RequestLeaderTransfer(reply) => Some(reply),
            _ => None,
        };
        let serve_locally = |_left_ms| self.serve_leader_transfer(to);
        let call = |_left_ms| Call::RequestLeaderTransfer { to };
        call_leader(&self.handle, deadline, serve_locally, call, reply_of).await
    }

    /// Serves a transfer request if this node is the leader.
    pub(crate) async fn serve_leader_transfer(&self, to: Option<NodeId>) -> LeaderTransferReply {
        let node = self.handle.node();
        match self.transfer_leader(to).await {
            Ok(leader) => LeaderTransferReply::Done(leader),
            Err(TransferError::NotLeader) => LeaderTransferReply::NotLeader,
            // `to` is this node or no voter, according to a state that a successor may have changed.
            Err(TransferError::NotVoter { .. }) if !self.confirm_leadership().await => {
                LeaderTransferReply::NotLeader
            }
            Err(TransferError::NotVoter { to }) if to == node => LeaderTransferReply::Done(node),
            Err(TransferError::NotVoter { to }) => {
                LeaderTransferReply::Refused(LeaderTransferRefusal::NotVoter { to })
            }
            Err(error @ TransferError::NoNewLeader { .. }) => LeaderTransferReply::Unknown {
                reason: error.to_string(),
            },
            Err(error) => LeaderTransferReply::Refused(LeaderTransferRefusal::NoEligibleVoter {
                reason: error.to_string(),
            }),
        }
    }

    async fn confirm_leadership(&self) -> bool {
        let deadline = Instant::now() + self.handle.timing().election_max();
        self.reads.leader_check().confirm(deadline).await.is_some()
    }

    /// Transfers leadership before shutdown, if this node is the leader and not the only voter. The
    /// other nodes then continue without waiting for an election timeout. If the transfer fails,
    /// they elect a leader after this node exits.
    pub(crate) async fn resign(&self) {
        // Leadership must not return to this node while it drains.
        self.set_priority(0);
        if self.handle.raft().voter_ids().eq([self.handle.node()]) {
            return;
        }
        match self.transfer_leader(None).await {
            Ok(peer) => {
                tracing::info!(%peer, "transferred leadership before shutdown");
            }
            Err(TransferError::NotLeader) => {}
            Err(error) => {
                tracing::warn!(%error, "leadership transfer before shutdown failed");
            }
        }
    }

    /// Asks `to` to start an election, and returns the new leader.
    pub(in crate::consensus) async fn transfer_to(
        &self,
        leadership: Leadership,
        to: NodeId,
        member: &Member,
        last: Option<LogId>,
    ) -> Result<NodeId, TransferError> {
        let refused = |reason: String| Err(TransferError::Refused { to, reason });
        let vote = self.handle.vote();
        let request = TransferLeaderRequest::new(vote, to, last);
        // The successor may wait for its own disk before it replies.
        let deadline = Instant::now() + self.handle.timing().election_max();
        let call = Call::TransferLeader(request.into());
        match self.handle.call(to, member, call, deadline).await {
            Ok(Reply::TransferLeader(TransferLeaderReply::LogNotFlushed { .. })) => {
                refused("the node does not have the last log entry".to_owned())
            }
            Ok(Reply::Failed { reason }) => refused(reason),
            Err(error @ CallError::NotSent { .. }) => refused(error.to_string()),
            // Only the cases above rule out an election. After `VoteChanged` there is or soon will
            // be another leader, and the successor may have acted on a call whose reply was lost.
            Ok(_) | Err(CallError::Lost { .. }) => self.wait_for_successor(leadership, to).await,
        }
    }

    /// Waits up to twice the maximum election timeout for another node to become the leader.
    async fn wait_for_successor(
        &self,
        leadership: Leadership,
        to: NodeId,
    ) -> Result<NodeId, TransferError> {
        let within = self.handle.timing().election_max() * 2;
        let until = Instant::now() + within;
        let mut changes = self.handle.changes();
        while Instant::now() < until {
            match self.handle.leader() {
                Leader::Remote(id, _) => return Ok(id),
                // This node was deposed and then reelected.
                Leader::Local(now) if now != leadership => break,
                Leader::Local(_) | Leader::Unknown => {
                    self.handle.wait_for_change(&mut changes).await;
                }
            }
        }
        Err(TransferError::NoNewLeader { to, within })
    }
}
