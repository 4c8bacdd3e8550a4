//! Finds the running members to which other members cannot connect.
//!
//! The leader's view shows only whether the leader reaches each member. Every node therefore polls
//! the members for the peers that they cannot reach.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use highwater_common::sync::IgnorePoison as _;
use tokio::time::Instant;

use super::Monitor;
use crate::consensus::handle::Leader;
use crate::consensus::peer::messages::ClusterView;
use crate::types::NodeId;

/// The number of consecutive polls from which a failed connection is reported. Peers reconnect to a
/// restarted node much sooner.
const FAILED_POLLS: u32 = 3;

/// A peer connection, by the node that opens it and the node that accepts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Direction {
    from: NodeId,
    to: NodeId,
}

/// The connections between running members that failed in the latest poll, each with the number of
/// consecutive polls in which it did.
#[derive(Debug, Default)]
pub(super) struct FailedConnections(BTreeMap<Direction, u32>);

impl FailedConnections {
    fn record_poll(&mut self, failed: impl Iterator<Item = Direction>) {
        let polls = |direction| self.0.get(&direction).copied().unwrap_or(0);
        self.0 =
            (failed.map(|direction| (direction, polls(direction).saturating_add(1)))).collect();
    }

    fn by_target(&self) -> BTreeMap<NodeId, BTreeSet<NodeId>> {
        let mut sources: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
        for (direction, _) in self.0.iter().filter(|(_, polls)| **polls >= FAILED_POLLS) {
            let Direction { from, to } = *direction;
            sources.entry(to).or_default().insert(from);
        }
        sources
    }
}

impl Monitor {
    /// Returns each running member to which others cannot connect, with those other members.
    pub(super) fn connection_failures(&self) -> BTreeMap<NodeId, BTreeSet<NodeId>> {
        self.failed_connections.lock().ignore_poison().by_target()
    }

    /// Returns whether the leader has reported that it cannot connect to this node.
    pub(crate) fn is_unreachable_from_leader(&self) -> bool {
        let Leader::Remote(leader, _) = self.handle.leader() else {
            return false;
        };
        let sources = self.connection_failures().remove(&self.handle.node());
        sources.is_some_and(|sources| sources.contains(&leader))
    }

    /// Queries the connections of the members that replied to a poll.
    pub(super) async fn check_connections(&self, polled: &ClusterView, deadline: Instant) {
        let queries = polled.members.iter().map(async |(id, view)| {
            if *id == self.handle.node() {
                return Some((*id, self.handle.connectivity()));
            }
            // A member without a status has not replied, or its release is too old.
            view.status.as_ref()?;
            let connectivity = self.handle.connectivity_of(*id, &view.member, deadline);
            Some((*id, connectivity.await?))
        });
        let reports: Vec<_> = join_all(queries).await.into_iter().flatten().collect();
        self.handle.replication_watch().record_connections(&reports);
        let disconnected = reports.iter().filter(|(_, it)| !it.is_connected_to_quorum);
        *self.handle.disconnected() = disconnected.map(|(id, _)| *id).collect();
        let failed = reports.into_iter().flat_map(|(from, connectivity)| {
            let unreachable = connectivity.unreachable.into_iter();
            unreachable.map(move |to| Direction { from, to })
        });
        // A member that is down is reported as unreachable, and its connections say nothing more.
        let is_running = |id: NodeId| {
            polled.members.get(&id).is_some_and(|view| {
                view.status.is_some() || self.handle.peers().callers().contains(id)
            })
        };
        let failed: Vec<Direction> = failed.filter(|failed| is_running(failed.to)).collect();
        let mut connections = self.failed_connections.lock().ignore_poison();
        connections.record_poll(failed.into_iter());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_is_reported_only_while_it_fails_in_consecutive_polls() {
        let mut connections = FailedConnections::default();
        let direction = Direction {
            from: 2.into(),
            to: 1.into(),
        };

        let reported = [true, true, false, true, true, true, false].map(|has_failed| {
            connections.record_poll(has_failed.then_some(direction).into_iter());
            !connections.by_target().is_empty()
        });

        assert_eq!(reported, [false, false, false, false, false, true, false]);
    }
}
