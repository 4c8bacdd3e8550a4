//! Online membership changes (Raft dissertation §4).
//!
//! Any node accepts a change, which identifies members by id, and forwards it to the leader. The
//! leader runs one change at a time. Each change first checks whether the target state already
//! holds, so a client can retry after a lost response. A change that would leave too few available
//! voters for a quorum is rejected, and the error gives the numbers.
//!
//! openraft changes voters through a joint membership, unless the old and new quorums intersect. If a
//! leader fails between the two steps, the next leader's reconciler finishes the change.
//!
//! [`MembershipManager`] owns the lock that serializes changes. `plan` decides each step, this file
//! executes it, and `reconciler` and `announcer` contain the background tasks.
//!
//! Invariant: a step is written only if the membership that it was planned from is applied and is
//! still the latest one in the log.

mod announcer;
mod plan;
mod reconciler;
pub(super) mod restore_gate;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::Precondition;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout_at};

use self::plan::{Action, ClusterState, FormerVoters};
use self::restore_gate::{Gate, RestoreGate};
use super::forward::{LeaderError, call_leader};
use super::handle::RaftHandle;
use super::leadership::LeaderTransfer;
use super::leadership::transfer::TransferError;
use super::monitor::Monitor;
use super::monitor::member_list::MemberList;
use super::peer::messages::{
    Call, LeaderReply, MemberChange, MemberChangeOutcome, MemberRefusal, MemberReply,
    ReadIndexReply, Reply,
};
use super::read::Reads;
use crate::telemetry::log_throttle::LogThrottle;
use crate::types::{LogId, Member, NodeId, StoredMembership};

/// Maximum lag, in entries, at which a learner may be promoted. A quorum that depends on a lagging
/// voter would have to wait for it. The entries in flight to a distant node count as lag. A
/// promotion waits, and gets 503 `not_caught_up` at its deadline.
/// Test: `learner_is_promoted_only_after_catching_up`.
const PROMOTION_LAG_MAX: u64 = 128;
/// Maximum time for checking which members are reachable. A voter that has not responded counts as
/// unavailable.
/// Test: `change_that_risks_quorum_is_rejected_with_counts`.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time that a change waits for reachable voters to become available. A slow disk counts as
/// stalled for a moment, and a new leader has yet to learn each voter's progress. After this time
/// the change gets 409 `quorum_at_risk`.
/// Test: `stalled_voter_cannot_be_relied_on_but_can_be_removed`.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The failure of a membership change.
pub(crate) type MemberError = LeaderError<MemberRefusal>;

/// The component that changes the membership.
#[derive(Debug)]
pub(crate) struct MembershipManager {
    handle: Arc<RaftHandle>,
    reads: Arc<Reads>,
    transfer: Arc<LeaderTransfer>,
    monitor: Arc<Monitor>,
    /// Held for the duration of a membership change.
    lock: Semaphore,
    /// Limits the warnings about addresses, whose causes last.
    warnings: Mutex<LogThrottle>,
    /// Whether the membership has listed the addresses of this process.
    is_announced: watch::Sender<bool>,
    pub(crate) restore_gate: RestoreGate,
}

impl MembershipManager {
    pub(super) fn new(
        handle: Arc<RaftHandle>,
        reads: Arc<Reads>,
        transfer: Arc<LeaderTransfer>,
        monitor: Arc<Monitor>,
        gate: Gate,
    ) -> Self {
        Self {
            handle,
            reads,
            transfer,
            monitor,
            lock: Semaphore::new(1),
            warnings: Mutex::default(),
            is_announced: watch::Sender::new(false),
            restore_gate: RestoreGate::new(gate),
        }
    }

    /// Runs a membership change at the leader, waiting until the deadline for its preconditions.
    /// The error states whether the change may have taken effect. Retrying is safe.
    pub(crate) async fn change_member(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> Result<MemberChangeOutcome, MemberError> {
        let serve_locally = |left_ms| self.change_member_as_leader(change.clone(), left_ms);
        let call = |left_ms| Call::ChangeMember {
            change: change.clone(),
            left_ms,
        };
        let reply_of = |reply| match reply {
            Reply::ChangeMember(reply) => Some(reply),
            _ => None,
        };
        call_leader(&self.handle, deadline, serve_locally, call, reply_of).await
    }

    /// Runs a membership change if this node is the leader.
    pub(super) async fn change_member_as_leader(
        &self,
        change: MemberChange,
        left_ms: u32,
    ) -> MemberReply {
        // Leave time for the reply to arrive before the caller gives up.
        let deadline = Instant::now() + Duration::from_millis(left_ms.into()).mul_f32(0.9);
        let Ok(Ok(_permit)) = timeout_at(deadline, self.lock.acquire()).await else {
            return LeaderReply::Refused(MemberRefusal::Busy);
        };
        let mut rejection = None;
        loop {
            // The change may depend on the reconciler, which cannot run while this task holds the
            // lock.
            self.reconcile_once().await;
            let reply = match self.step(&change, deadline).await {
                Ok(outcome) => {
                    tracing::debug!(?change, ?outcome, "membership change completed");
                    return LeaderReply::Done(outcome);
                }
                // These conditions can clear with time, so retry.
                Err(LeaderReply::Refused(
                    refusal @ (MemberRefusal::NotCaughtUp { .. } | MemberRefusal::Busy),
                )) => LeaderReply::Refused(refusal),
                // The deadline cut the last attempt short, and that attempt changed nothing.
                Err(LeaderReply::NotLeader) if deadline <= Instant::now() => {
                    return rejection.unwrap_or(LeaderReply::NotLeader);
                }
                Err(reply) => {
                    tracing::debug!(
                        ?change,
                        ?reply,
                        "membership change did not complete at this node"
                    );
                    return reply;
                }
            };
            if rejection.as_ref() != Some(&reply) {
                tracing::debug!(
                    ?change,
                    ?reply,
                    "membership change must wait; retrying until its deadline"
                );
            }
            if deadline <= Instant::now() + self.handle.timing().heartbeat() {
                return reply;
            }
            rejection = Some(reply);
            tokio::time::sleep(self.handle.timing().heartbeat()).await;
        }
    }

    /// Returns whether this node is in contact with a leader and has applied all but at most
    /// `PROMOTION_LAG_MAX` of the entries that it knows to be committed.
    pub(crate) fn has_caught_up(&self) -> bool {
        let metrics = self.handle.raft().metrics();
        let metrics = metrics.borrow_watched();
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index());
        let committed = metrics.cluster_committed;
        let applied = metrics.last_applied;
        self.handle.has_leader_contact()
            && index(committed) <= index(applied).saturating_add(PROMOTION_LAG_MAX)
    }

    /// Reads the membership and the members' status, and performs the next step of the change.
    async fn step(
        &self,
        change: &MemberChange,
        deadline: Instant,
    ) -> Result<MemberChangeOutcome, MemberReply> {
        let membership = self.confirmed_membership(deadline).await?;
        match self.plan(change, &membership, deadline).await? {
            Action::Nothing => Ok(MemberChangeOutcome::Unchanged),
            Action::TransferLeader => Err(self.transfer_leader_first(LeaderReply::NotLeader).await),
            Action::Change {
                changes,
                former_voters,
            } => {
                self.write_membership(changes, former_voters, &membership, deadline)
                    .await?;
                Ok(MemberChangeOutcome::Changed)
            }
            Action::ChangeThenTransferLeader { changes } => {
                let written = self.write_membership(
                    changes,
                    FormerVoters::KeepAsLearners,
                    &membership,
                    deadline,
                );
                written.await?;
                Err(
                    match self.transfer_leader_first(LeaderReply::Started).await {
                        LeaderReply::Refused(refusal) => LeaderReply::Unknown {
                            reason: format!("the new node is now a voter, but {refusal}"),
                        },
                        reply => reply,
                    },
                )
            }
        }
    }

    /// Queries the members, and returns the next action of the change.
    async fn plan(
        &self,
        change: &MemberChange,
        membership: &StoredMembership,
        deadline: Instant,
    ) -> Result<Action, MemberReply> {
        // Each wait uses at most half of the remaining time, because the change needs time too.
        let after = |limit: Duration| {
            let now = Instant::now();
            now + limit.min(deadline.saturating_duration_since(now) / 2)
        };
        let recover_by = after(RECOVERY_TIMEOUT);
        loop {
            let view = self.monitor.collect_status(after(STATUS_TIMEOUT)).await;
            if view.leader.is_none() {
                return Err(LeaderReply::NotLeader);
            }
            let state = ClusterState {
                leader: self.handle.node(),
                membership: membership.clone(),
                members: MemberList::of(&view),
                table: self.handle.tables().table(),
            };
            let rejection = match state.plan(change) {
                Ok(action) => {
                    tracing::debug!(
                        ?change,
                        ?action,
                        voters = ?membership.membership().get_joint_config(),
                        unavailable_voter = state.members.unavailable_voter().map(NodeId::get),
                        "planned the next step of a membership change"
                    );
                    return Ok(action);
                }
                Err(rejection) => rejection,
            };
            if !state.may_recover(&rejection) {
                return Err(rejection);
            }
            let next_attempt = Instant::now() + self.handle.timing().heartbeat();
            if recover_by <= next_attempt {
                return Err(rejection);
            }
            tokio::time::sleep_until(next_attempt).await;
        }
    }

    /// Transfers leadership because the change removes or demotes this node. On success returns
    /// `on_transfer`, which makes the caller continue at the next leader.
    async fn transfer_leader_first(&self, on_transfer: MemberReply) -> MemberReply {
        match self.transfer.transfer_leader(None).await {
            Ok(_) | Err(TransferError::NotLeader) => on_transfer,
            // A rejection guarantees that nothing changed (I5), but the leader may still change.
            Err(error @ TransferError::NoNewLeader { .. }) => LeaderReply::Unknown {
                reason: error.to_string(),
            },
            Err(error) => LeaderReply::Refused(MemberRefusal::LeaderTransferFailed {
                node: self.handle.node(),
                reason: error.to_string(),
            }),
        }
    }

    async fn write_membership(
        &self,
        changes: ChangeMembers<NodeId, Member>,
        former_voters: FormerVoters,
        state: &StoredMembership,
        deadline: Instant,
    ) -> Result<(), MemberReply> {
        debug_assert_eq!(
            self.lock.available_permits(),
            0,
            "only the holder of the lock may change the membership"
        );
        let keep_as_learners = former_voters == FormerVoters::KeepAsLearners;
        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: *state.log_id(),
        };
        let written =
            self.handle
                .raft()
                .change_membership_if(changes, keep_as_learners, [unchanged]);
        match timeout_at(deadline, written).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                // The second step can fail this way too. The next leader then finishes the joint
                // membership.
                let started = self.handle.membership().log_id() != state.log_id();
                Err(if started {
                    LeaderReply::Started
                } else {
                    LeaderReply::NotLeader
                })
            }
            // The previous change is not committed yet, or a concurrent change won the race.
            Ok(Err(RaftError::APIError(
                ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_),
            ))) => Err(LeaderReply::Refused(MemberRefusal::Busy)),
            Ok(Err(error)) => Err(LeaderReply::Unknown {
                reason: error.to_string(),
            }),
            Err(_elapsed) => Err(LeaderReply::Unknown {
                reason: "timed out waiting for the new membership to commit".to_owned(),
            }),
        }
    }

    /// Confirms leadership and returns the membership if it is applied. A reply based on it cannot
    /// be undone by a later leader.
    async fn confirmed_membership(
        &self,
        deadline: Instant,
    ) -> Result<StoredMembership, MemberReply> {
        let ReadIndexReply::Confirmed { .. } = self.reads.read_index(deadline).await else {
            return Err(LeaderReply::NotLeader);
        };
        let applied = self.handle.applied_membership();
        applied.ok_or(LeaderReply::Refused(MemberRefusal::Busy))
    }
}
