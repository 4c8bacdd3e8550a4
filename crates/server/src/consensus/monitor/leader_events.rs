//! Records leader changes and membership changes as this node observes them. They are the first
//! thing that an operator checks after an incident.

use std::collections::BTreeMap;

use tokio::time::Instant;

use super::Monitor;
use crate::telemetry::audit::{self, Audit};
use crate::telemetry::events::{Event, Events};
use crate::types::{LogId, Membership, NodeId};

/// The members, each with whether it is a voter.
type Members = BTreeMap<NodeId, bool>;

impl Monitor {
    /// Emits an event for each new leadership and each membership change that this node observes.
    /// The leadership of `started_with`, the last log entry at startup, is not reported.
    ///
    /// The event of a leadership has the time of its election. The log and the audit log have the
    /// time at which this node learned of it.
    pub(crate) async fn emit_leader_events(
        &self,
        audit: Audit,
        events: Events,
        started_with: Option<LogId>,
    ) {
        let mut changes = self.handle.changes();
        let mut known = started_with.map(|last| *last.committed_leader_id());
        // The time since which there has been no leader.
        let mut leaderless = None;
        let mut was_leader = false;
        let mut members = Members::new();
        loop {
            let (vote, members_now) = {
                let now = changes.borrow();
                (now.vote, members_of(now.membership_config.membership()))
            };
            let leadership = vote.is_committed().then(|| *vote.leader_id());
            if leadership.is_none() && leaderless.is_none() {
                // A leader receives no appends, so its last one is from before its own term.
                leaderless = if was_leader {
                    Some(Instant::now())
                } else {
                    self.handle.last_append().at()
                };
            }
            was_leader = leadership.is_some_and(|it| it.node_id == self.handle.node());
            if let Some(new) = leadership.filter(|new| known != Some(*new)) {
                known = leadership;
                let after = leaderless.take().map(|since| since.elapsed());
                self.handle.metrics().raft.elected(after);
                let leader = new.node_id.get();
                let term = new.term;
                let without_leader_ms = after.map(|after| after.as_millis());
                tracing::info!(leader, term, without_leader_ms, "leader changed");
                audit.record(|| audit::Event::Leader { leader, term });
                if was_leader {
                    self.record_won_election(term);
                }
                let event = Event::Leader { leader, term };
                match self.election_age(new).await {
                    Some(age) => events.publish_past(event, age),
                    // This node heard from the previous leader, so it ran during the election.
                    None if after.is_some() => events.publish(event),
                    // The election may have taken place long before this node started.
                    None => {}
                }
            }
            // The first membership observed is the one at startup, not a change.
            if !members.is_empty() {
                for event in membership_events(&members, &members_now) {
                    events.publish(event);
                }
            }
            members = members_now;
            if changes.changed().await.is_err() {
                // Raft has stopped, so the process is about to exit.
                return;
            }
        }
    }
}

fn members_of(membership: &Membership) -> Members {
    let voters: Vec<NodeId> = membership.voter_ids().collect();
    let nodes = membership.nodes();
    nodes.map(|(id, _)| (*id, voters.contains(id))).collect()
}

/// Returns an event for each member that left, joined or changed its role.
fn membership_events(before: &Members, now: &Members) -> Vec<Event> {
    let left = before.keys().filter(|id| !now.contains_key(id));
    let left = left.map(|id| Event::MemberLeft { node: id.get() });
    let new = now
        .iter()
        .filter(|(id, votes)| before.get(id) != Some(votes));
    let new = new.map(|(id, votes)| Event::Member {
        node: id.get(),
        votes: *votes,
    });
    left.chain(new).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_joins_removals_and_role_changes_emit_events() {
        let members = |list: &[(u64, bool)]| -> Members {
            let members = list.iter().map(|(id, votes)| (NodeId::from(*id), *votes));
            members.collect()
        };
        let before = members(&[(1, true), (2, true), (3, false)]);
        let now = members(&[(1, true), (3, true), (4, false)]);

        assert_eq!(membership_events(&before, &before), []);
        assert_eq!(
            membership_events(&before, &now),
            [
                Event::MemberLeft { node: 2 },
                Event::Member {
                    node: 3,
                    votes: true
                },
                Event::Member {
                    node: 4,
                    votes: false
                },
            ]
        );
    }
}
