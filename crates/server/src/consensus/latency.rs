//! Estimates the latency of the network and of the voters' disks, from the periodic status queries.
//! The Raft timeouts follow the slowest voter. The number of rounds in flight (`pipeline`) follows
//! the fastest quorum.
//!
//! Each node queries every member once per second, which yields a round trip and the member's
//! median fsync time. The timeouts use the lowest of 3 round trips, so that a spike changes
//! nothing. A leader needs up to 4 round trips and 2 fsyncs to connect to a follower and have an
//! entry acknowledged. The part of that time that exceeds the configured timeout is added to it.
//! Backoff after failed elections covers the time before the first measurement.
//!
//! The pipeline uses the round trip to the fastest quorum or to the leader, whichever is longer, so
//! one distant voter does not affect the leader. It takes the lowest of the last 10 minutes,
//! because a busy CPU delays replies. Rounds therefore overlap about 1 s after a start on a slow
//! link, and 10 minutes after a fast link has become slow.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;

use crate::config::{Latency, Timing};
use crate::types::NodeId;

/// The number of queries of which the fastest counts, so that one slow reply changes nothing.
const SAMPLES: usize = 3;
/// The number of queries of which the fastest counts as the latency of the link itself. They span
/// 10 minutes, because a saturated CPU can delay every reply for a while.
const LINK_SAMPLES: usize = 600;
/// The number of unanswered queries after which a member's latency no longer counts.
const SILENT_QUERIES: u32 = 10;
/// The highest round trip or fsync time that extends the timeouts. It keeps a hung disk from
/// delaying the next failover.
/// Test: `hung_disk_extends_the_timeout_only_up_to_the_limit_and_a_learner_not_at_all`.
const LATENCY_MAX: Duration = Duration::from_millis(500);

/// The result of one status query.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) is_voter: bool,
    /// `None` if the member did not reply.
    pub(super) round_trip: Option<Duration>,
    /// `None` if the member has not written recently.
    pub(super) fsync: Option<Duration>,
}

/// The configured timeouts and the measurements that extend them.
#[derive(Debug)]
pub(super) struct LatencyTracker(Mutex<State>);

#[derive(Debug)]
struct State {
    timing: Timing,
    members: BTreeMap<NodeId, Member>,
    /// The link latency within which a majority of the voters replies, or 0 if it is unknown.
    quorum_round_trip: Duration,
    has_warned: bool,
}

/// The last known latency of a member. It outlasts the member's failure for a while, because the
/// election that follows needs it.
#[derive(Debug, Default)]
struct Member {
    round_trips: VecDeque<Duration>,
    /// The lowest of `round_trips`.
    link_round_trip: Option<Duration>,
    fsync: Duration,
    /// The number of consecutive unanswered queries.
    unanswered: u32,
}

impl Member {
    fn round_trip(&self) -> Option<Duration> {
        self.round_trips.iter().rev().take(SAMPLES).min().copied()
    }
}

impl LatencyTracker {
    pub(super) fn new(timing: Timing) -> Self {
        Self(Mutex::new(State {
            timing,
            members: BTreeMap::new(),
            quorum_round_trip: Duration::ZERO,
            has_warned: false,
        }))
    }

    /// Returns the timeouts for the current estimate.
    pub(super) fn timing(&self) -> Timing {
        self.0.lock().ignore_poison().timing
    }

    /// Returns the link latency to the fastest quorum or to `leader`, whichever is higher. Returns
    /// 0 before the first measurement.
    pub(super) fn round_trip(&self, leader: Option<NodeId>) -> Duration {
        let state = self.0.lock().ignore_poison();
        let to_leader = leader.and_then(|id| state.members.get(&id)?.link_round_trip);
        state.quorum_round_trip.max(to_leader.unwrap_or_default())
    }

    /// Records one query of all members, and returns each member's round trip if it is known.
    pub(super) fn record(&self, samples: &BTreeMap<NodeId, Sample>) -> Vec<(NodeId, Duration)> {
        let mut state = self.0.lock().ignore_poison();
        state.members.retain(|id, _| samples.contains_key(id));
        let mut slowest = Latency::default();
        let mut links = Vec::new();
        for (id, sample) in samples {
            let member = state.members.entry(*id).or_default();
            member.unanswered = sample.round_trip.map_or(member.unanswered + 1, |_| 0);
            if member.unanswered >= SILENT_QUERIES {
                *member = Member::default();
            }
            member.round_trips.extend(sample.round_trip);
            if member.round_trips.len() > LINK_SAMPLES {
                member.round_trips.pop_front();
            }
            member.link_round_trip = member.round_trips.iter().min().copied();
            member.fsync = sample.fsync.unwrap_or(member.fsync);
            if sample.is_voter {
                links.extend(member.link_round_trip);
                let round_trip = member.round_trip().unwrap_or_default();
                slowest.round_trip = slowest.round_trip.max(round_trip.min(LATENCY_MAX));
                slowest.fsync = slowest.fsync.max(member.fsync.min(LATENCY_MAX));
            }
        }
        state.timing = state.timing.with_latency(slowest);
        // The samples include this node, so the voter at this position completes a majority.
        let last_of_quorum = samples.values().filter(|sample| sample.is_voter).count() / 2;
        links.sort_unstable();
        state.quorum_round_trip = links.get(last_of_quorum).copied().unwrap_or_default();
        if samples.len() > 1 {
            state.warn_once(slowest);
        }
        let members = state.members.iter();
        members
            .filter_map(|(id, member)| Some((*id, member.round_trip()?)))
            .collect()
    }
}

impl State {
    /// Warns when the latency starts to extend the timeouts. Warns again only after it has fallen
    /// well below that point.
    fn warn_once(&mut self, latency: Latency) {
        let needed = latency.first_acknowledgment();
        let configured = self.timing.election_min();
        if configured < needed && !self.has_warned {
            tracing::warn!(
                round_trip_ms = latency.round_trip.as_millis(),
                fsync_ms = latency.fsync.as_millis(),
                election_timeout_ms = configured.as_millis(),
                suggested_ms = needed.as_millis(),
                "network or disk latency is close to --election-timeout-ms; extending the timeout"
            );
        }
        self.has_warned = configured < needed || (self.has_warned && configured / 2 < needed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records one round in which node 2 has this sample, and returns the extension in ms.
    fn extension_after(tracker: &LatencyTracker, sample: Sample) -> u128 {
        tracker.record(&[(NodeId::from(2), sample)].into());
        tracker.timing().extension().as_millis()
    }

    fn voter(round_trip: Option<u64>, fsync: Option<u64>) -> Sample {
        Sample {
            is_voter: true,
            round_trip: round_trip.map(Duration::from_millis),
            fsync: fsync.map(Duration::from_millis),
        }
    }

    #[test]
    fn estimate_ignores_a_spike_and_survives_a_short_failure() {
        let tracker = LatencyTracker::new(Timing::default());
        let round_trips = [Some(1), Some(200), Some(200), Some(200), None, Some(1)];

        let extensions = round_trips.map(|millis| extension_after(&tracker, voter(millis, None)));

        assert_eq!(extensions, [0, 0, 0, 680, 680, 0]);
    }

    /// Records one round with these round trips to the voters 1, 2 and so on. Returns the round
    /// trip in ms for node 1 if `leader` leads.
    fn round_trip_after(tracker: &LatencyTracker, millis: &[u64], leader: u64) -> u128 {
        let samples = millis.iter().map(|millis| voter(Some(*millis), None));
        tracker.record(&(1_u64..).map(NodeId::from).zip(samples).collect());
        tracker.round_trip(Some(leader.into())).as_millis()
    }

    #[test]
    fn round_trip_is_that_of_the_fastest_quorum_or_of_the_leader() {
        let round_trip = |millis: &[u64], leader| {
            round_trip_after(&LatencyTracker::new(Timing::default()), millis, leader)
        };

        assert_eq!(round_trip(&[0], 1), 0);
        assert_eq!(round_trip(&[0, 80, 1], 1), 1);
        assert_eq!(round_trip(&[0, 80, 1], 2), 80);
        assert_eq!(round_trip(&[0, 80, 1, 20, 80], 1), 20);
        assert_eq!(round_trip(&[0, 80, 1, 20, 80], 3), 20);
    }

    #[test]
    fn round_trip_rises_only_after_many_slow_replies_and_falls_after_one_fast_reply() {
        let tracker = LatencyTracker::new(Timing::default());
        let after = |millis| round_trip_after(&tracker, &[0, millis, millis], 1);
        after(1);

        assert!((1..LINK_SAMPLES).all(|_| after(20) == 1));
        assert_eq!([20, 2].map(after), [20, 2]);
    }

    #[test]
    fn dead_voter_is_forgotten() {
        let tracker = LatencyTracker::new(Timing::default());
        extension_after(&tracker, voter(Some(200), Some(250)));

        let silent = (0..SILENT_QUERIES).map(|_| extension_after(&tracker, voter(None, None)));

        assert!(silent.collect::<Vec<_>>().ends_with(&[1_180, 0]));
    }

    #[test]
    fn hung_disk_extends_the_timeout_only_up_to_the_limit_and_a_learner_not_at_all() {
        let tracker = LatencyTracker::new(Timing::default());
        let hung = voter(None, Some(60_000));

        assert_eq!(extension_after(&tracker, hung), 880);
        let learner = Sample {
            is_voter: false,
            ..hung
        };
        assert_eq!(extension_after(&tracker, learner), 0);
    }
}
