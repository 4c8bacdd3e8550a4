//! Completes a view of the cluster from the latest poll, if a status reply is late.
//!
//! A distant or busy member replies late, so a missing reply alone shows no failure. A member has
//! failed only if its connection has closed, or if Raft has not heard from it either.
//!
//! Invariant: such a member is marked as late, and never as having replied. A decision that relies
//! on a member therefore still needs its reply.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;

use highwater_common::sync::IgnorePoison as _;

use super::Monitor;
use crate::consensus::handle::Leader;
use crate::consensus::peer::messages::{ClusterView, LeaderReport, NodeStatus};
use crate::types::NodeId;

/// What the polls have found.
#[derive(Debug, Default)]
pub(super) struct LastKnown {
    /// Each member's last reply, however old it is.
    statuses: BTreeMap<NodeId, NodeStatus>,
    /// The members that replied to the latest poll.
    replied: BTreeSet<NodeId>,
    /// The remote leader that a poll has last asked for its report.
    leader: Option<NodeId>,
    /// That leader's report, if the poll received it.
    report: Option<LeaderReport>,
}

impl LastKnown {
    pub(super) fn record_poll(&mut self, polled: &ClusterView) {
        self.statuses
            .retain(|id, _| polled.members.contains_key(id));
        self.replied.clear();
        for (id, member) in &polled.members {
            if let Some(status) = &member.status {
                self.statuses.insert(*id, status.clone());
                self.replied.insert(*id);
            }
        }
    }

    /// Returns whether this member replied to the latest poll.
    pub(super) fn has_replied(&self, id: NodeId) -> bool {
        self.replied.contains(&id)
    }

    pub(super) fn record_report(&mut self, leader: NodeId, report: Option<LeaderReport>) {
        self.leader = Some(leader);
        self.report = report;
    }

    fn report_of(&self, leader: NodeId) -> Option<LeaderReport> {
        self.report.clone().filter(|_| self.leader == Some(leader))
    }

    /// Marks these members as late, unless they have never reported a status.
    fn mark_late(&self, view: &mut ClusterView, late: &BTreeSet<NodeId>) {
        for (id, member) in view.members.iter_mut().filter(|(id, _)| late.contains(id)) {
            member.reachable = Some(false);
            if member.status.is_none() {
                member.status = self.statuses.get(id).cloned();
            }
        }
    }
}

impl Monitor {
    pub(super) fn last_known(&self) -> MutexGuard<'_, LastKnown> {
        self.last_known.lock().ignore_poison()
    }

    /// Returns the view of the cluster that needs no query, or `None` if no poll has asked the
    /// present leader yet.
    pub(crate) fn known_view(&self) -> Option<ClusterView> {
        if let Leader::Remote(leader, _) = self.handle.leader()
            && self.last_known().leader != Some(leader)
        {
            return None;
        }
        let mut view = self.polled_view();
        self.add_progress(&mut view);
        if view.leader.is_some() {
            self.excuse_late_members(&mut view);
        } else {
            self.excuse_late_leader(&mut view);
        }
        self.add_connection_failures(&mut view);
        Some(view)
    }

    /// Returns the members with their replies to the latest poll, if they are still connected.
    fn polled_view(&self) -> ClusterView {
        let mut view = self.local_view();
        let own = self.status();
        let connected = self.handle.peers().reachable();
        let known = self.last_known();
        for (id, member) in &mut view.members {
            if *id == self.handle.node() {
                member.status = Some(own.clone());
            } else if known.replied.contains(id) && connected.contains(id) {
                member.status = known.statuses.get(id).cloned();
            }
            member.reachable = Some(member.status.is_some());
        }
        view
    }

    /// Marks the members in the leader's own view as late if they have not replied, but are
    /// connected and acknowledge its heartbeats.
    pub(super) fn excuse_late_members(&self, view: &mut ClusterView) {
        let connected = self.handle.peers().reachable();
        let silence = self.handle.timing().status_silence();
        let peers = self.progress().peers.into_iter();
        let late = peers
            .filter(|(id, peer)| peer.is_heard_within(silence) && connected.contains(id))
            .map(|(id, _)| id)
            .filter(|id| view.members.get(id).is_some_and(|it| it.status.is_none()))
            .collect();
        self.last_known().mark_late(view, &late);
    }

    /// Adds the leader and its last report to a follower's own view, if the follower is connected
    /// to the leader and hears from it. Every running member is then late, because the leader has
    /// confirmed none.
    pub(super) fn excuse_late_leader(&self, view: &mut ClusterView) {
        let Leader::Remote(leader, _) = self.handle.leader() else {
            return;
        };
        let connected = self.handle.peers().reachable();
        // This node cannot forward requests. Clients rely on its reporting no leader then.
        if !connected.contains(&leader) {
            return;
        }
        let replied = view.members.iter().filter(|(_, it)| it.status.is_some());
        let mut running: BTreeSet<NodeId> = replied.map(|(id, _)| *id).collect();
        let timing = self.handle.timing();
        // A leader that has replied is running, so only its loss of the leadership is in question.
        let silence = if running.contains(&leader) {
            timing.election_max()
        } else {
            timing.status_silence()
        };
        if !self.handle.last_append().within(silence) {
            return;
        }
        let known = self.last_known();
        // Heartbeats can pass where no call does. This node then knows nothing of the faults.
        let Some(report) = known.report_of(leader) else {
            return;
        };
        view.leader = Some(leader);
        view.report = report;
        running.insert(leader);
        running.extend(known.replied.intersection(&connected));
        // The leader may reach a member that this node cannot.
        running.extend(view.report.failed_connections.keys());
        known.mark_late(view, &running);
    }
}
