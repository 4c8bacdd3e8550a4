//! The Raft timeouts: the configured values, and their extension by measured latency.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::ConfigError;

/// The allowed heartbeat intervals, in milliseconds.
pub(super) const HEARTBEAT_MS: RangeInclusive<u64> = 10..=10_000;
/// The longest election timeout that can be configured, in milliseconds.
pub(super) const LONGEST_ELECTION_MS: u64 = 60_000;
/// The lower limit of [`Timing::long_election`].
const LONG_ELECTION_MIN: Duration = Duration::from_secs(3);

/// The measured latency of the slowest voters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Latency {
    pub(crate) round_trip: Duration,
    pub(crate) fsync: Duration,
}

impl Latency {
    /// Returns the time in which a leader can connect to a follower and have an entry acknowledged.
    /// Connecting takes up to 4 round trips, and the follower may be in the middle of an fsync.
    pub(crate) fn first_acknowledgment(self) -> Duration {
        self.round_trip * 4 + self.fsync * 2
    }
}

/// The Raft timeouts.
///
/// The configured values are the lower limits, and apply unchanged on a fast network. If the
/// measured latency exceeds the election timeout, the excess is added to the timeouts. No
/// guarantee depends on a timeout: a wrong one causes only elections or a slow failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    heartbeat: Duration,
    election: Duration,
    latency: Latency,
}

impl Timing {
    /// The default heartbeat interval, in milliseconds.
    pub const HEARTBEAT_MS_DEFAULT: u64 = 40;

    fn new(heartbeat: Duration) -> Self {
        Self {
            heartbeat,
            election: heartbeat * 3,
            latency: Latency::default(),
        }
    }

    /// Returns the timeouts for this heartbeat interval, with an election timeout of 3 heartbeats.
    /// Fails below 10 ms, which a busy machine cannot sustain, and above 10 s.
    pub fn from_heartbeat_ms(millis: u64) -> Result<Self, ConfigError> {
        if !HEARTBEAT_MS.contains(&millis) {
            return Err(ConfigError::Heartbeat { millis });
        }
        Ok(Self::new(Duration::from_millis(millis)))
    }

    /// Replaces the election timeout. Fails below 2 heartbeats and above 60 s.
    pub fn with_election_timeout_ms(self, millis: u64) -> Result<Self, ConfigError> {
        let election = Duration::from_millis(millis);
        let shortest = self.heartbeat * 2;
        if election < shortest || millis > LONGEST_ELECTION_MS {
            let shortest = shortest.as_millis();
            return Err(ConfigError::ElectionTimeout { millis, shortest });
        }
        Ok(Self { election, ..self })
    }

    /// Returns the timeouts for this measured latency.
    #[must_use]
    pub(crate) fn with_latency(self, latency: Latency) -> Self {
        Self { latency, ..self }
    }

    /// Returns the interval between the leader's heartbeats.
    #[must_use]
    pub(crate) const fn heartbeat(self) -> Duration {
        self.heartbeat
    }

    /// Returns the measured round trip to the slowest voter.
    #[must_use]
    pub(crate) const fn round_trip(self) -> Duration {
        self.latency.round_trip
    }

    /// Returns how long to wait for a reply that needs no disk write.
    #[must_use]
    pub(crate) fn reply_time(self) -> Duration {
        self.heartbeat + self.latency.round_trip * 2
    }

    /// Returns the part of the measured latency that the configured election timeout does not
    /// cover.
    #[must_use]
    pub(crate) fn extension(self) -> Duration {
        self.latency
            .first_acknowledgment()
            .saturating_sub(self.election)
    }

    /// Returns the configured election timeout.
    #[must_use]
    pub(crate) const fn election_min(self) -> Duration {
        self.election
    }

    /// Returns the silence after which a node no longer counts as in contact with a leader or a
    /// follower.
    #[must_use]
    pub(crate) fn election_max(self) -> Duration {
        self.election * 2 + self.extension()
    }

    /// Returns the silence after which a missing status reply counts as a failure. It is
    /// `election_max` without a configured election timeout, which would hide a frozen node for long.
    #[must_use]
    pub(crate) fn status_silence(self) -> Duration {
        Self::new(self.heartbeat)
            .with_latency(self.latency)
            .election_max()
    }

    /// Returns the election timeout that openraft is given. It is the time limit of a pre-vote
    /// request and the leader's lease. The real timeout backs off up to it.
    #[must_use]
    pub(crate) fn long_election(self) -> Duration {
        LONG_ELECTION_MIN.max(self.election * 4)
    }

    /// Returns the time between the pre-votes of two followers that have lost their leader. It is
    /// enough for the first one's pre-vote, its fsync and its vote request, up to a limit that keeps
    /// the last follower from waiting long on a slow network.
    #[must_use]
    pub(crate) fn election_stagger(self) -> Duration {
        let needed = self.heartbeat / 8 + self.latency.round_trip * 2 + self.latency.fsync;
        needed.min(self.election / 2)
    }

    /// Returns the time after which a connection attempt or the Raft core counts as stalled.
    #[must_use]
    pub(crate) fn stall_time(self) -> Duration {
        self.election * 4
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self::new(Duration::from_millis(Self::HEARTBEAT_MS_DEFAULT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_election_timeout_does_not_delay_the_report_of_a_frozen_node() {
        let default = Timing::default();
        let patient = default.with_election_timeout_ms(60_000).unwrap();

        assert_eq!(patient.status_silence(), default.election_max());
    }

    #[test]
    fn only_latency_above_the_election_timeout_extends_it() {
        let election_max = |round_trip, fsync| {
            let round_trip = Duration::from_millis(round_trip);
            let fsync = Duration::from_millis(fsync);
            let timing = Timing::default().with_latency(Latency { round_trip, fsync });
            timing.election_max().as_millis()
        };

        assert_eq!(election_max(0, 0), 240);
        assert_eq!(election_max(20, 20), 240);
        assert_eq!(election_max(70, 0), 400);
        assert_eq!(election_max(200, 250), 1_420);
    }

    #[test]
    fn election_timeout_is_independent_of_the_heartbeat_and_limited() {
        let timing = |millis| Timing::default().with_election_timeout_ms(millis);

        let slow = timing(1_000).unwrap();
        assert_eq!(slow.heartbeat(), Timing::default().heartbeat());
        assert_eq!(slow.election_max(), Duration::from_secs(2));
        let accepted = [79, 80, 60_000, 60_001].map(|millis| timing(millis).is_ok());
        assert_eq!(accepted, [false, true, true, false]);
    }
}
