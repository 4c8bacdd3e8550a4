//! Emits an event when a member becomes unreachable from this node, and when it is reachable again.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use super::Monitor;
use crate::telemetry::events::{Event, Events};
use crate::types::NodeId;

/// Interval between polls of the connection states. A connection that reopens between two polls
/// produces no event.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Monitor {
    /// Emits an event for every change in a member's reachability. Runs until the node stops.
    pub(crate) async fn emit_peer_events(&self, events: Events) {
        let mut missing = BTreeSet::new();
        loop {
            sleep(POLL_INTERVAL).await;
            for event in reachability_events(&mut missing, self.handle.peers().reachability()) {
                events.publish(event);
            }
        }
    }
}

/// Updates the set of unreachable members from `presence`, and returns one event per change.
fn reachability_events(
    missing: &mut BTreeSet<NodeId>,
    presence: Vec<(NodeId, bool)>,
) -> Vec<Event> {
    let mut events = Vec::new();
    for (id, is_up) in presence {
        let node = id.get();
        if is_up {
            if missing.remove(&id) {
                events.push(Event::MemberReachable { node });
            }
        } else if missing.insert(id) {
            events.push(Event::MemberUnreachable { node });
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
        let mut poll =
            |presence: &[(NodeId, bool)]| reachability_events(&mut missing, presence.to_vec());

        assert_eq!(poll(&[(one, true), (two, true)]), []);
        let lost = Event::MemberUnreachable { node: 2 };
        assert_eq!(poll(&[(one, true), (two, false)]), [lost]);
        assert_eq!(poll(&[(one, true), (two, false)]), []);
        // A peer is omitted while it is reconnecting, which produces no event.
        assert_eq!(poll(&[(one, true)]), []);
        let back = Event::MemberReachable { node: 2 };
        assert_eq!(poll(&[(one, true), (two, true)]), [back]);
    }
}
