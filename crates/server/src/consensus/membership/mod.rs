//! Online membership changes (Raft dissertation §4).
//!
//! Any node accepts a change, which identifies members by id, and forwards it to the leader. The
//! leader runs one change at a time. Each change first checks whether the target state already
//! holds, so a client can retry after a lost response. A change that would leave too few reachable
//! voters for a quorum is rejected, and the error gives the numbers.
//!
//! openraft changes voters through a joint membership. If a leader fails between the two steps, the
//! next leader's reconciler finishes the change.

mod reconciler;

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::Precondition;
use tokio::time::{Instant, timeout_at};

use super::forward::LeaderError;
use super::leadership::transfer::TransferError;
use super::peer::messages::{
    ClusterView, LeaderReply, MemberChange, MemberChangeOutcome, MemberRefusal, MemberReply,
    MemberView,
};
use super::{Call, Consensus, ReadIndexReply, Reply};
use crate::types::{Member, NodeId, StoredMembership};

/// Maximum lag, in entries, at which a learner may be promoted. A quorum that depends on a lagging
/// voter would have to wait for it.
pub(super) const LAG_MAX: u64 = 16;
/// Maximum time for checking which members are reachable.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The failure of a membership change.
pub(crate) type MemberError = LeaderError<MemberRefusal>;

impl Consensus {
    /// Runs a membership change at the leader, waiting until the deadline for its preconditions.
    /// The error states whether the change may have taken effect. Retrying is safe.
    pub(crate) async fn change_member(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> Result<MemberChangeOutcome, MemberError> {
        let call = |left_ms| Call::ChangeMember {
            change: change.clone(),
            left_ms,
        };
        let reply_of = |reply| match reply {
            Reply::ChangeMember(reply) => Some(reply),
            _ => None,
        };
        self.call_leader(deadline, call, reply_of).await
    }

    /// Runs a membership change if this node is the leader.
    pub(super) async fn change_member_as_leader(
        &self,
        change: MemberChange,
        left_ms: u32,
    ) -> MemberReply {
        // Leave time for the reply to arrive before the caller gives up.
        let deadline = Instant::now() + Duration::from_millis(left_ms.into()).mul_f32(0.9);
        let Ok(Ok(_permit)) = timeout_at(deadline, self.membership_lock.acquire()).await else {
            return LeaderReply::Refused(MemberRefusal::Busy);
        };
        loop {
            // The change may depend on the reconciler, which cannot run while this task holds the
            // lock.
            self.reconcile_once().await;
            let reply = match self.step(&change, deadline).await {
                Ok(done) => return LeaderReply::Done(done),
                // These conditions can clear with time, so retry.
                Err(LeaderReply::Refused(
                    refusal @ (MemberRefusal::NotCaughtUp { .. } | MemberRefusal::Busy),
                )) => LeaderReply::Refused(refusal),
                Err(reply) => return reply,
            };
            if deadline <= Instant::now() + self.timing().heartbeat() {
                return reply;
            }
            tokio::time::sleep(self.timing().heartbeat()).await;
        }
    }

    /// Reads the membership and the members' status, and performs the next step of the change.
    async fn step(
        &self,
        change: &MemberChange,
        deadline: Instant,
    ) -> Result<MemberChangeOutcome, MemberReply> {
        let membership = self.confirmed_membership(deadline).await?;
        // Use at most half of the remaining time. An unresponsive member consumes all of that, and
        // the change itself needs time too.
        let now = Instant::now();
        let half = deadline.saturating_duration_since(now) / 2;
        let view = self.collect_status(now + half.min(STATUS_TIMEOUT)).await;
        let state = ClusterState { membership, view };
        let action = match change {
            MemberChange::Promote { node } => self.promote(*node, &state)?,
            MemberChange::Demote { node } => self.demote(*node, &state)?,
            MemberChange::Remove { node } => self.remove(*node, &state)?,
            MemberChange::Replace { old, new } => self.replace((*old, *new), &state)?,
            MemberChange::Move { node, member } => relocate(*node, member, &state)?,
        };
        match action {
            Action::Nothing => Ok(MemberChangeOutcome::Unchanged),
            Action::TransferLeader => Err(self.transfer_leader_first(LeaderReply::NotLeader).await),
            Action::Change {
                changes,
                former_voters,
            } => {
                self.write_membership((changes, former_voters), &state.membership, deadline)
                    .await?;
                Ok(MemberChangeOutcome::Changed)
            }
            Action::ChangeThenTransferLeader { changes } => {
                let written = self.write_membership(
                    (changes, FormerVoters::KeepAsLearners),
                    &state.membership,
                    deadline,
                );
                written.await?;
                Err(
                    match self.transfer_leader_first(LeaderReply::Started).await {
                        LeaderReply::Refused(refusal) => LeaderReply::Unknown {
                            reason: format!("the new node votes, but {refusal}"),
                        },
                        reply => reply,
                    },
                )
            }
        }
    }

    fn promote(&self, node: NodeId, state: &ClusterState) -> Result<Action, MemberReply> {
        if state.is_voter(node) {
            return Ok(Action::Nothing);
        }
        self.check_caught_up(node, state)?;
        let mut voters = state.voters();
        voters.insert(node);
        state.check_quorum(&voters)?;
        Ok(Action::change(
            ChangeMembers::AddVoterIds([node].into()),
            FormerVoters::KeepAsLearners,
        ))
    }

    fn demote(&self, node: NodeId, state: &ClusterState) -> Result<Action, MemberReply> {
        self.check_member(node, state)?;
        if !state.is_voter(node) {
            return Ok(Action::Nothing);
        }
        self.without_voter(node, state, FormerVoters::KeepAsLearners)
    }

    fn remove(&self, node: NodeId, state: &ClusterState) -> Result<Action, MemberReply> {
        match self.check_member(node, state) {
            Err(LeaderReply::Refused(MemberRefusal::HasLeft { .. })) => return Ok(Action::Nothing),
            checked => checked?,
        }
        if !state.is_voter(node) {
            return Ok(Action::change(
                ChangeMembers::RemoveNodes([node].into()),
                FormerVoters::Remove,
            ));
        }
        self.without_voter(node, state, FormerVoters::Remove)
    }

    fn replace(
        &self,
        (old, new): (NodeId, NodeId),
        state: &ClusterState,
    ) -> Result<Action, MemberReply> {
        self.check_member(new, state)?;
        let needs_promotion = !state.is_voter(new);
        match self.check_member(old, state) {
            Err(LeaderReply::Refused(MemberRefusal::HasLeft { .. })) if !needs_promotion => {
                return Ok(Action::Nothing);
            }
            checked => checked?,
        }
        if !needs_promotion {
            return self.remove(old, state);
        }
        self.check_caught_up(new, state)?;
        let mut voters = state.voters();
        voters.insert(new);
        if old == self.node() {
            // Promote the new node first, because it may be the only voter that can take over.
            state.check_quorum(&voters)?;
            let changes = ChangeMembers::AddVoterIds([new].into());
            return Ok(Action::ChangeThenTransferLeader { changes });
        }
        voters.remove(&old);
        state.check_quorum(&voters)?;
        let changes = if state.is_voter(old) {
            ChangeMembers::ReplaceAllVoters(voters)
        } else {
            ChangeMembers::Batch(vec![
                ChangeMembers::RemoveNodes([old].into()),
                ChangeMembers::ReplaceAllVoters(voters),
            ])
        };
        Ok(Action::change(changes, FormerVoters::Remove))
    }

    fn without_voter(
        &self,
        node: NodeId,
        state: &ClusterState,
        former_voters: FormerVoters,
    ) -> Result<Action, MemberReply> {
        let mut voters = state.voters();
        voters.remove(&node);
        state.check_quorum(&voters)?;
        if node == self.node() {
            return Ok(Action::TransferLeader);
        }
        Ok(Action::change(
            ChangeMembers::RemoveVoters([node].into()),
            former_voters,
        ))
    }

    fn check_member(&self, node: NodeId, state: &ClusterState) -> Result<(), MemberReply> {
        if state.membership.get_node(&node).is_some() {
            return Ok(());
        }
        let table = self.tables().table();
        let nodes = table.nodes();
        let is_admitted = nodes.waiting().any(|(id, _)| *id == node.get());
        Err(LeaderReply::Refused(if nodes.has_left(node.get()) {
            MemberRefusal::HasLeft { node }
        } else if is_admitted {
            MemberRefusal::NotCaughtUp { node, lag: None }
        } else {
            MemberRefusal::NotMember { node }
        }))
    }

    fn check_caught_up(&self, node: NodeId, state: &ClusterState) -> Result<(), MemberReply> {
        self.check_member(node, state)?;
        let view = state.view.members.get(&node);
        // Require reachability too: a learner that is down may still show no lag.
        let answering = view.filter(|view| view.reachable == Some(true));
        let lag = answering.and_then(MemberView::lag);
        if lag.is_some_and(|lag| lag <= LAG_MAX) {
            return Ok(());
        }
        Err(LeaderReply::Refused(MemberRefusal::NotCaughtUp {
            node,
            lag,
        }))
    }

    /// Transfers leadership because the change removes or demotes this node. On success returns
    /// `on_transfer`, which makes the caller continue at the next leader.
    async fn transfer_leader_first(&self, on_transfer: MemberReply) -> MemberReply {
        match self.transfer_leader(None).await {
            Ok(_) | Err(TransferError::NotLeader) => on_transfer,
            Err(error) => LeaderReply::Refused(MemberRefusal::LeaderTransferFailed {
                node: self.node(),
                reason: error.to_string(),
            }),
        }
    }

    pub(super) async fn write_membership(
        &self,
        (changes, former_voters): (ChangeMembers<NodeId, Member>, FormerVoters),
        state: &StoredMembership,
        deadline: Instant,
    ) -> Result<(), MemberReply> {
        let keep_as_learners = former_voters == FormerVoters::KeepAsLearners;
        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: *state.log_id(),
        };
        let written = self
            .raft()
            .change_membership_if(changes, keep_as_learners, [unchanged]);
        match timeout_at(deadline, written).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                // The second step can fail this way too. The next leader then finishes the joint
                // membership.
                let started = self.membership().log_id() != state.log_id();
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
                reason: "the new membership was not committed in time".to_owned(),
            }),
        }
    }

    /// Confirms leadership and returns the membership if it is applied. A reply based on it cannot
    /// be undone by a later leader.
    async fn confirmed_membership(
        &self,
        deadline: Instant,
    ) -> Result<StoredMembership, MemberReply> {
        let ReadIndexReply::Confirmed { .. } = self.read_index(deadline).await else {
            return Err(LeaderReply::NotLeader);
        };
        let applied = self.applied_membership();
        applied.ok_or(LeaderReply::Refused(MemberRefusal::Busy))
    }

    /// Returns the membership if it is committed and applied to the table.
    pub(super) fn applied_membership(&self) -> Option<StoredMembership> {
        let membership = self.membership();
        let (_, applied) = self.tables().table_at();
        (*membership.log_id() <= applied).then_some(membership)
    }

    /// Returns this node's effective membership, which may be uncommitted.
    pub(super) fn membership(&self) -> StoredMembership {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        (*metrics.membership_config).clone()
    }
}

/// The membership and the members' status at the start of a step.
struct ClusterState {
    membership: StoredMembership,
    view: ClusterView,
}

impl ClusterState {
    fn voters(&self) -> BTreeSet<NodeId> {
        self.membership.voter_ids().collect()
    }

    fn is_voter(&self, node: NodeId) -> bool {
        self.membership.voter_ids().any(|voter| voter == node)
    }

    /// Rejects a voter set unless a majority of it is reachable.
    fn check_quorum(&self, voters: &BTreeSet<NodeId>) -> Result<(), MemberReply> {
        let is_reachable = |id: &&NodeId| {
            let member = self.view.members.get(id);
            member.is_some_and(|member| member.reachable == Some(true))
        };
        let (answering, silent): (Vec<NodeId>, Vec<NodeId>) =
            voters.iter().partition(|id| is_reachable(id));
        let needed = voters.len() / 2 + 1;
        if needed <= answering.len() {
            return Ok(());
        }
        let count = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
        Err(LeaderReply::Refused(MemberRefusal::LosesQuorum {
            voters: voters.iter().copied().collect(),
            answering: count(answering.len()),
            needed: count(needed),
            silent,
        }))
    }
}

/// The fate of nodes that a change removes from the voter set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FormerVoters {
    KeepAsLearners,
    Remove,
}

/// The next step toward the target membership.
enum Action {
    Nothing,
    TransferLeader,
    Change {
        changes: ChangeMembers<NodeId, Member>,
        former_voters: FormerVoters,
    },
    ChangeThenTransferLeader {
        changes: ChangeMembers<NodeId, Member>,
    },
}

impl Action {
    fn change(changes: ChangeMembers<NodeId, Member>, former_voters: FormerVoters) -> Self {
        Self::Change {
            changes,
            former_voters,
        }
    }
}

fn relocate(node: NodeId, member: &Member, state: &ClusterState) -> Result<Action, MemberReply> {
    let refused = |refusal| Err(LeaderReply::Refused(refusal));
    match state.membership.get_node(&node) {
        None => refused(MemberRefusal::NotMember { node }),
        Some(known) if known == member => Ok(Action::Nothing),
        Some(known) if known.incarnation != member.incarnation => {
            refused(MemberRefusal::OtherIncarnation { node })
        }
        Some(_) => Ok(Action::change(
            ChangeMembers::SetNodes([(node, member.clone())].into()),
            FormerVoters::KeepAsLearners,
        )),
    }
}
