//! The fault schedule of a chaos run. Within one version of Highwater, it is determined by the
//! seed, the fault kinds and the duration.
//!
//! The four lanes run concurrently, so faults from different lanes overlap. Each lane runs its
//! faults one at a time, in rounds. A round contains each selected kind once, in random order.

use std::fmt;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng as _};

use super::copies::{Subset, Witness};
use super::kind::{Kind, Lane};
use super::latency_check::FSYNC_MS;
use crate::firewall::ConnectionFault;
use crate::flow::FlowFault;

/// Pause between two faults of a lane, so that grants can make progress.
const PAUSE_MS: RangeInclusive<u64> = 200..=1_000;
/// Duration of a fault, from well below an election timeout to many of them. Like the pause, it
/// applies to a 60-second run and is scaled by `TIME_SCALE`.
const DURATION_MS: RangeInclusive<u64> = 200..=2_500;
/// A SIGSTOP lasts at least `STOP_MS_MIN`, and at most the smaller of `STOP_MS_MAX` and the run's
/// duration divided by `STOP_PART`.
const STOP_MS_MIN: u64 = 100;
const STOP_MS_MAX: u64 = 30_000;
const STOP_PART: u32 = 6;
/// Longer than a leader waits for its disk before it transfers leadership.
const HANG_MS: RangeInclusive<u64> = 3_200..=5_000;
/// From too short for the nodes to react to longer than they need to replace an unreachable leader.
const FIREWALL_MS: RangeInclusive<u64> = 200..=5_000;
const SLOW_MS: RangeInclusive<u32> = 5..=FSYNC_MS;
/// The longest delays are enough to trigger an election by delaying heartbeats.
const DELAY_MS: RangeInclusive<u64> = 1..=300;
/// From a rate that fits only heartbeats to one that the workload never reaches.
const BYTES_PER_SECOND: RangeInclusive<u64> = 10_000..=1_000_000;
const LOSE_EVERY: RangeInclusive<u64> = 2..=50;
/// Which matching disk call fails. It falls within the first few group commits.
const CALL_NUMBER: RangeInclusive<u32> = 1..=8;
/// Limits on the factor that scales pauses and fault durations. The factor is the run's duration
/// divided by 60 seconds.
const TIME_SCALE: RangeInclusive<f64> = 0.4..=2.0;

/// Selects the node that a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Victim {
    /// The leader at the start of the fault.
    Leader,
    /// The nth eligible non-leader in order of id, wrapping around.
    Other(u8),
}

/// The links between nodes that a fault affects, in both directions unless stated otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkScope {
    /// All links.
    All,
    /// All links of one node.
    Of(Victim),
    /// Traffic from one node.
    From(Victim),
    /// Traffic to one node.
    To(Victim),
    /// The links between a minority that includes this node and the other nodes.
    Minority(Victim),
    /// The links between two halves of the cluster. Both halves still reach this node.
    Bridge(Victim),
    /// The links between nodes that are not neighbors in a ring.
    Across,
}

/// The connections that a firewall fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionScope {
    /// All connections to one node.
    To(Victim),
    /// All connections that one node opens.
    From(Victim),
    /// The connections that one node opens to one other node. The value seeds the choice.
    Pair(u64),
    /// The connections of any non-empty set of ordered pairs. The value seeds the choice.
    Pairs(u64),
}

/// The damage done to the data directory of a stopped node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Damage {
    /// The directory is deleted.
    Wiped,
    /// Some bits are flipped. The value seeds the choice.
    FlippedBits(u64),
    /// The tail of the database is lost. The value seeds its length.
    TornTail(u64),
}

/// How a node recovers after it has refused to start on a stale directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StaleRecovery {
    /// Its current directory is put back.
    PutBack,
    /// A new node replaces it.
    Replaced,
}

/// A fault and its parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Kill(Victim),
    KillAll,
    Terminate(Victim),
    FailingSync(Victim, &'static str, u32),
    FullDisk(Victim),
    OldDirectory(Victim, StaleRecovery),
    Rollback(Subset, Witness),
    Copies(Subset),
    Damage(Victim, Damage),
    Links(LinkScope, FlowFault),
    Firewall(ConnectionScope, ConnectionFault),
    LostReplies(NonZeroU64),
    Stop(Victim),
    SlowSync(Victim, u32),
    HungSync(Victim),
    Clock(Victim, i64),
    MemberAdd,
    MemberRemove(Victim),
    MemberReplace(Victim),
    Backup(Victim),
    MoveLeader,
}

/// A fault and its timing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) kind: Kind,
    pub(crate) fault: Fault,
    /// Delay between the end of the lane's previous step and this one.
    pub(crate) pause: Duration,
    /// How long the fault lasts, if it has a duration.
    pub(crate) lasts: Duration,
}

/// The parameters that generate an infinite series of steps for each lane.
#[derive(Debug, Clone)]
pub struct Schedule {
    pub seed: u64,
    pub kinds: Vec<Kind>,
    pub duration: Duration,
}

impl Schedule {
    /// Returns the steps of a lane. The iterator is empty if none of the lane's kinds is selected.
    pub(crate) fn lane(&self, lane: Lane) -> Steps {
        let kinds = self.kinds.iter().copied();
        let seed = self.seed.wrapping_mul(8).wrapping_add(lane as u64);
        let time_scale = self.duration.as_secs_f64() / 60.0;
        Steps {
            rng: StdRng::seed_from_u64(seed),
            kinds: kinds.filter(|kind| kind.lane() == lane).collect(),
            round: Vec::new(),
            time_scale: time_scale.clamp(*TIME_SCALE.start(), *TIME_SCALE.end()),
            stop_max: (self.duration / STOP_PART).min(Duration::from_millis(STOP_MS_MAX)),
        }
    }
}

/// An iterator over the steps of one lane.
#[derive(Debug, Clone)]
pub(crate) struct Steps {
    rng: StdRng,
    kinds: Vec<Kind>,
    /// The kinds remaining in the current round.
    round: Vec<Kind>,
    time_scale: f64,
    stop_max: Duration,
}

impl Iterator for Steps {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        if self.round.is_empty() {
            self.round.clone_from(&self.kinds);
            self.round.shuffle(&mut self.rng);
        }
        let kind = self.round.pop()?;
        Some(Step {
            kind,
            pause: self.millis(PAUSE_MS).mul_f64(self.time_scale),
            fault: self.fault(kind),
            lasts: self.lasts(kind),
        })
    }
}

impl Steps {
    fn fault(&mut self, kind: Kind) -> Fault {
        let other = Victim::Other(self.rng.random());
        let victim = self.one_of(&[Victim::Leader, other]);
        match kind {
            Kind::Kill => Fault::Kill(other),
            Kind::KillLeader => Fault::Kill(Victim::Leader),
            Kind::KillAll => Fault::KillAll,
            Kind::Terminate => Fault::Terminate(victim),
            Kind::FailingSync => {
                let call = self.one_of(&["pwrite", "fdatasync"]);
                Fault::FailingSync(victim, call, self.rng.random_range(CALL_NUMBER))
            }
            Kind::FullDisk => Fault::FullDisk(victim),
            Kind::OldDirectory => {
                let recovery = self.one_of(&[StaleRecovery::PutBack, StaleRecovery::Replaced]);
                Fault::OldDirectory(victim, recovery)
            }
            Kind::Rollback => {
                let witness = self.one_of(&[Witness::Runs, Witness::Restarts]);
                Fault::Rollback(Subset(self.rng.random()), witness)
            }
            Kind::Copies => Fault::Copies(Subset(self.rng.random())),
            Kind::WipedDirectory => Fault::Damage(victim, Damage::Wiped),
            Kind::FlippedBits => Fault::Damage(victim, Damage::FlippedBits(self.rng.random())),
            Kind::TornTail => Fault::Damage(victim, Damage::TornTail(self.rng.random())),
            Kind::Stop => Fault::Stop(victim),
            Kind::SlowSync => Fault::SlowSync(victim, self.rng.random_range(SLOW_MS)),
            Kind::HungSync => Fault::HungSync(victim),
            Kind::Clock => Fault::Clock(victim, self.one_of(&[3_600, -3_600])),
            Kind::MemberAdd => Fault::MemberAdd,
            Kind::MemberRemove => Fault::MemberRemove(victim),
            Kind::MemberReplace => Fault::MemberReplace(victim),
            Kind::Backup => Fault::Backup(victim),
            Kind::MoveLeader => Fault::MoveLeader,
            Kind::LostReplies => Fault::LostReplies(self.number(LOSE_EVERY)),
            Kind::FirewallDrop => self.firewall(victim, ConnectionFault::Drop),
            Kind::FirewallReject => self.firewall(victim, ConnectionFault::Reject),
            _ => self.links(kind, victim),
        }
    }

    fn firewall(&mut self, victim: Victim, fault: ConnectionFault) -> Fault {
        let seed = self.rng.random();
        // Favor the leader: if no node can dial it, its heartbeats still prevent an election.
        let scope = self.one_of(&[
            ConnectionScope::To(Victim::Leader),
            ConnectionScope::To(Victim::Leader),
            ConnectionScope::To(victim),
            ConnectionScope::From(victim),
            ConnectionScope::Pair(seed),
            ConnectionScope::Pairs(seed),
        ]);
        Fault::Firewall(scope, fault)
    }

    fn links(&mut self, kind: Kind, victim: Victim) -> Fault {
        let direction = self.one_of(&[LinkScope::From(victim), LinkScope::To(victim)]);
        let any = self.one_of(&[LinkScope::All, LinkScope::Of(victim), direction]);
        let delay = Duration::from_millis(self.rng.random_range(DELAY_MS));
        let bytes_per_second = self.number(BYTES_PER_SECOND);
        let (scope, fault) = match kind {
            Kind::Isolate => (LinkScope::Of(victim), FlowFault::Hold),
            Kind::Split => (LinkScope::Minority(victim), FlowFault::Hold),
            Kind::OneWay => (direction, FlowFault::Hold),
            Kind::Bridge => (LinkScope::Bridge(victim), FlowFault::Hold),
            Kind::Ring => (LinkScope::Across, FlowFault::Hold),
            Kind::Delay => (any, FlowFault::Delay(delay)),
            Kind::Throttle => (any, FlowFault::Throttle { bytes_per_second }),
            Kind::HalfClose => (any, FlowFault::HalfClose),
            Kind::Cut => (any, FlowFault::Cut),
            _ => (LinkScope::All, FlowFault::Hold),
        };
        Fault::Links(scope, fault)
    }

    fn lasts(&mut self, kind: Kind) -> Duration {
        match kind {
            Kind::Stop => {
                let max = u64::try_from(self.stop_max.as_millis()).unwrap_or(STOP_MS_MAX);
                self.millis(STOP_MS_MIN..=max.max(STOP_MS_MIN))
            }
            Kind::HungSync => self.millis(HANG_MS),
            Kind::FirewallDrop | Kind::FirewallReject => self.millis(FIREWALL_MS),
            _ => self.millis(DURATION_MS).mul_f64(self.time_scale),
        }
    }

    fn millis(&mut self, range: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(range))
    }

    fn number(&mut self, range: RangeInclusive<u64>) -> NonZeroU64 {
        NonZeroU64::new(self.rng.random_range(range)).unwrap_or(NonZeroU64::MIN)
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        #[expect(clippy::expect_used, reason = "every caller passes a non-empty list")]
        let chosen = choices
            .choose(&mut self.rng)
            .expect("the list is not empty");
        *chosen
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {:?}, {:?}", self.kind, self.fault, self.lasts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(seed: u64) -> Schedule {
        Schedule {
            seed,
            kinds: Kind::ALL.to_vec(),
            duration: Duration::from_secs(60),
        }
    }

    fn steps(seed: u64, count: usize) -> Vec<Step> {
        let schedule = schedule(seed);
        let lanes = Lane::ALL.map(|lane| schedule.lane(lane).take(count));
        lanes.into_iter().flatten().collect()
    }

    #[test]
    fn steps_are_determined_by_seed() {
        assert_eq!(steps(7, 50), steps(7, 50));
        assert_ne!(steps(7, 50), steps(8, 50));
    }

    #[test]
    fn each_round_contains_every_kind_once() {
        for lane in Lane::ALL {
            let all = Kind::ALL.iter().copied();
            let kinds: Vec<Kind> = all.filter(|kind| kind.lane() == lane).collect();
            let mut steps = schedule(3).lane(lane);
            for _ in 0..3 {
                let round = steps.by_ref().take(kinds.len());
                let mut round: Vec<Kind> = round.map(|step| step.kind).collect();
                round.sort_unstable();
                assert_eq!(round, kinds);
            }
        }
    }

    #[test]
    fn lane_without_selected_kinds_is_empty() {
        let mut schedule = schedule(1);
        schedule.kinds = vec![Kind::Kill];

        assert_eq!(schedule.lane(Lane::Links).next(), None);
        assert!(schedule.lane(Lane::Processes).next().is_some());
    }

    #[test]
    fn link_faults_vary_and_durations_are_bounded() {
        let steps = steps(1, 3_000);

        let faults: Vec<String> = steps
            .iter()
            .map(|step| format!("{:?}", step.fault))
            .collect();
        for shape in [
            "Links(Of(Leader), Hold",
            "Links(From(Leader), Cut",
            "Links(Across, Hold",
            "Links(All, Delay",
            "Firewall(To(Leader), Drop",
            "Firewall(To(Leader), Reject",
            "Firewall(Pairs(",
        ] {
            assert!(
                faults.iter().any(|fault| fault.starts_with(shape)),
                "{shape}"
            );
        }
        let longest = steps.iter().map(|step| step.lasts).max().unwrap();
        assert!(longest <= Duration::from_secs(10), "{longest:?}");
    }
}
