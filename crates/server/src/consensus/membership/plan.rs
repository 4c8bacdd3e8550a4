//! Decides the next step of a membership change from the state of the cluster. It performs no I/O.

use std::collections::BTreeSet;

use highwater_common::health::Failure;
use openraft::ChangeMembers;

use super::PROMOTION_LAG_MAX;
use crate::consensus::monitor::member_list::MemberList;
use crate::consensus::peer::messages::{LeaderReply, MemberChange, MemberRefusal, MemberReply};
use crate::table::Table;
use crate::types::{Member, NodeId, StoredMembership};

/// The fate of nodes that a change removes from the voter set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FormerVoters {
    KeepAsLearners,
    Remove,
}

/// The next step toward the target membership.
#[derive(Debug)]
pub(super) enum Action {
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

/// The state of the cluster at the start of a step.
pub(super) struct ClusterState {
    /// This node.
    pub(super) leader: NodeId,
    pub(super) membership: StoredMembership,
    pub(super) members: MemberList,
    pub(super) table: Table,
}

impl ClusterState {
    /// Returns the next action of the change, or the reason for rejecting it.
    pub(super) fn plan(&self, change: &MemberChange) -> Result<Action, MemberReply> {
        let action = match change {
            MemberChange::Promote { node } => self.promote(*node),
            MemberChange::Demote { node } => self.demote(*node),
            MemberChange::Remove { node } => self.remove(*node),
            MemberChange::Replace { old, new } => self.replace(*old, *new),
            MemberChange::Move { node, member } => self.relocate(*node, member),
            MemberChange::AutoPromote { node } => self.auto_promote(*node),
        }?;
        if let Action::Change { changes, .. } | Action::ChangeThenTransferLeader { changes } =
            &action
        {
            debug_assert!(
                !self.demotes_leader(changes),
                "the leader must transfer leadership before it stops voting: {changes:?}"
            );
        }
        Ok(action)
    }

    /// Returns whether these changes remove the leader from the voters.
    fn demotes_leader(&self, changes: &ChangeMembers<NodeId, Member>) -> bool {
        if !self.is_voter(self.leader) {
            return false;
        }
        match changes {
            ChangeMembers::RemoveVoters(ids) | ChangeMembers::RemoveNodes(ids) => {
                ids.contains(&self.leader)
            }
            ChangeMembers::ReplaceAllVoters(ids) => !ids.contains(&self.leader),
            ChangeMembers::Batch(all) => all.iter().any(|changes| self.demotes_leader(changes)),
            _ => false,
        }
    }

    fn promote(&self, node: NodeId) -> Result<Action, MemberReply> {
        if self.is_voter(node) {
            return Ok(Action::Nothing);
        }
        self.check_caught_up(node)?;
        let mut voters = self.voters();
        voters.insert(node);
        self.check_quorum(&voters)?;
        Ok(Action::change(
            ChangeMembers::AddVoterIds([node].into()),
            FormerVoters::KeepAsLearners,
        ))
    }

    fn auto_promote(&self, node: NodeId) -> Result<Action, MemberReply> {
        if self.is_voter(node) {
            return Ok(Action::Nothing);
        }
        if let Some(voter) = self.members.unavailable_voter() {
            return Err(LeaderReply::Refused(MemberRefusal::VoterUnavailable {
                voter,
            }));
        }
        self.promote(node)
    }

    fn demote(&self, node: NodeId) -> Result<Action, MemberReply> {
        self.check_member(node)?;
        if !self.is_voter(node) {
            return Ok(Action::Nothing);
        }
        self.without_voter(node, FormerVoters::KeepAsLearners)
    }

    fn remove(&self, node: NodeId) -> Result<Action, MemberReply> {
        match self.check_member(node) {
            Err(LeaderReply::Refused(MemberRefusal::HasLeft { .. })) => return Ok(Action::Nothing),
            checked => checked?,
        }
        if !self.is_voter(node) {
            return Ok(Action::change(
                ChangeMembers::RemoveNodes([node].into()),
                FormerVoters::Remove,
            ));
        }
        self.without_voter(node, FormerVoters::Remove)
    }

    fn replace(&self, old: NodeId, new: NodeId) -> Result<Action, MemberReply> {
        self.check_member(new)?;
        let needs_promotion = !self.is_voter(new);
        match self.check_member(old) {
            Err(LeaderReply::Refused(MemberRefusal::HasLeft { .. })) if !needs_promotion => {
                return Ok(Action::Nothing);
            }
            checked => checked?,
        }
        if !needs_promotion {
            return self.remove(old);
        }
        self.check_caught_up(new)?;
        let mut voters = self.voters();
        voters.insert(new);
        if old == self.leader {
            // Promote the new node first, because it may be the only voter that can take over.
            self.check_quorum(&voters)?;
            let changes = ChangeMembers::AddVoterIds([new].into());
            return Ok(Action::ChangeThenTransferLeader { changes });
        }
        voters.remove(&old);
        self.check_quorum(&voters)?;
        let changes = if self.is_voter(old) {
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
        former_voters: FormerVoters,
    ) -> Result<Action, MemberReply> {
        debug_assert!(self.is_voter(node), "node {node} must be a voter");
        let mut voters = self.voters();
        voters.remove(&node);
        self.check_quorum(&voters)?;
        if node == self.leader {
            return Ok(Action::TransferLeader);
        }
        Ok(Action::change(
            ChangeMembers::RemoveVoters([node].into()),
            former_voters,
        ))
    }

    fn check_member(&self, node: NodeId) -> Result<(), MemberReply> {
        if self.membership.get_node(&node).is_some() {
            return Ok(());
        }
        let nodes = self.table.nodes();
        let is_admitted = nodes.waiting().any(|(id, _)| *id == node.get());
        Err(LeaderReply::Refused(if nodes.has_left(node.get()) {
            MemberRefusal::HasLeft { node }
        } else if is_admitted {
            MemberRefusal::NotCaughtUp { node, lag: None }
        } else {
            MemberRefusal::NotMember { node }
        }))
    }

    fn check_caught_up(&self, node: NodeId) -> Result<(), MemberReply> {
        debug_assert!(!self.is_voter(node), "node {node} is already a voter");
        self.check_member(node)?;
        let lag = match self.members.failure(node) {
            // Such a learner may still show no lag.
            Some(
                Failure::Unreachable
                | Failure::Late
                | Failure::StalledDisk
                | Failure::StalledReplication,
            ) => None,
            Some(Failure::CatchingUp) | None => self.members.lag(node),
        };
        if lag.is_some_and(|lag| lag <= PROMOTION_LAG_MAX) {
            return Ok(());
        }
        Err(LeaderReply::Refused(MemberRefusal::NotCaughtUp {
            node,
            lag,
        }))
    }

    fn relocate(&self, node: NodeId, member: &Member) -> Result<Action, MemberReply> {
        let refused = |refusal| Err(LeaderReply::Refused(refusal));
        let Some(known) = self.membership.get_node(&node) else {
            return refused(MemberRefusal::NotMember { node });
        };
        if known.incarnation != member.incarnation {
            return refused(MemberRefusal::OtherIncarnation { node });
        }
        // An unusable address must not enter the membership, whichever peer has sent it.
        let member = member.or_recorded(known);
        if member == *known {
            return Ok(Action::Nothing);
        }
        Ok(Action::change(
            ChangeMembers::SetNodes([(node, member)].into()),
            FormerVoters::KeepAsLearners,
        ))
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        self.membership.voter_ids().collect()
    }

    fn is_voter(&self, node: NodeId) -> bool {
        self.membership.voter_ids().any(|voter| voter == node)
    }

    /// Rejects a voter set unless a majority of it is available.
    fn check_quorum(&self, ids: &BTreeSet<NodeId>) -> Result<(), MemberReply> {
        let voters = self.members.as_voters(ids.iter().copied());
        if voters.has_quorum() {
            debug_assert!(!ids.is_empty(), "a membership needs a voter");
            return Ok(());
        }
        let count = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
        Err(LeaderReply::Refused(MemberRefusal::LosesQuorum {
            voters: ids.iter().copied().collect(),
            answering: count(voters.available().count()),
            needed: count(voters.quorum()),
            silent: voters.failed().map(|(id, _)| id.into()).collect(),
        }))
    }

    /// Returns whether this rejection is due only to voters that respond, and so may recover soon.
    pub(super) fn may_recover(&self, rejection: &MemberReply) -> bool {
        let LeaderReply::Refused(MemberRefusal::LosesQuorum { voters, .. }) = rejection else {
            return false;
        };
        let voters = self.members.as_voters(voters.iter().copied());
        voters.quorum() <= voters.reachable()
    }
}
