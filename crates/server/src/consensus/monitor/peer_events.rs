//! Emits an event when the cluster's status starts or stops reporting a member as unreachable.
//!
//! The events come from the query and the rule that back `/v1/cluster`, so they agree with its
//! verdict. A connection's state would not: it stays open for a long time if the peer is frozen.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_common::health::Failure;

use super::Monitor;
use super::member_list::MemberList;
use crate::telemetry::events::{Event, Events};
use crate::types::NodeId;

/// The delay after a query's deadline which shows that this node was paused during the query.
const OWN_PAUSE: Duration = Duration::from_millis(500);

impl Monitor {
    /// Checks after each poll whether a member's reachability has changed, and emits an event for
    /// each change. Runs until the node stops.
    pub(crate) async fn emit_peer_events(&self, events: Events) {
        let mut missing = BTreeSet::new();
        loop {
            self.polled.notified().await;
            // A healthy cluster needs no query in addition to the poll.
            if missing.is_empty() && !self.suspects_a_member() {
                continue;
            }
            let deadline = self.status_deadline();
            let view = self.view(deadline).await;
            // A node that was paused has missed the replies through no fault of the others.
            if deadline.elapsed() > OWN_PAUSE {
                continue;
            }
            let list = MemberList::of(&view);
            let others = view.members.keys().filter(|id| **id != self.handle.node());
            let presence = others.map(|id| (*id, list.failure(*id) != Some(Failure::Unreachable)));
            for event in reachability_events(&mut missing, presence) {
                events.publish(event);
            }
        }
    }

    /// Returns whether a member has missed the latest poll, or a connection to one has failed.
    fn suspects_a_member(&self) -> bool {
        let mut members = self.local_view().members.into_keys();
        members.any(|id| !self.last_known().has_replied(id))
            || !self.connection_failures().is_empty()
    }
}

/// Replaces the set of unreachable members with the one in `presence`, and returns one event per
/// change. A member that has left causes no event.
fn reachability_events(
    missing: &mut BTreeSet<NodeId>,
    presence: impl Iterator<Item = (NodeId, bool)>,
) -> Vec<Event> {
    let before = std::mem::take(missing);
    let mut events = Vec::new();
    for (id, is_up) in presence {
        let node = id.get();
        if is_up {
            events.extend(
                before
                    .contains(&id)
                    .then_some(Event::MemberReachable { node }),
            );
        } else {
            missing.insert(id);
            events.extend((!before.contains(&id)).then_some(Event::MemberUnreachable { node }));
        }
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reachability_change_emits_one_event() {
        let mut missing = BTreeSet::new();
        let one = NodeId::from(1);
        let two = NodeId::from(2);
        let mut poll = |presence: &[(NodeId, bool)]| {
            reachability_events(&mut missing, presence.iter().copied())
        };

        assert_eq!(poll(&[(one, true), (two, true)]), []);
        let lost = Event::MemberUnreachable { node: 2 };
        assert_eq!(poll(&[(one, true), (two, false)]), [lost]);
        assert_eq!(poll(&[(one, true), (two, false)]), []);
        let back = Event::MemberReachable { node: 2 };
        assert_eq!(poll(&[(one, true), (two, true)]), [back]);

        assert_eq!(poll(&[(one, true), (two, false)]).len(), 1);
        assert_eq!(poll(&[(one, true)]), []);
        assert!(missing.is_empty(), "a removed member needs no more queries");
    }
}
