//! The fault schedule of a run. It is drawn from the seed before the run starts.

use std::ops::Range;
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};

use super::delay::{self, Scope};

/// The node that a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// The leader at the time of the fault.
    Leader,
    /// The node with this id.
    Node(u64),
}

/// An injected fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// Cuts a machine's power between two writes.
    PowerCut(Target),
    /// Cuts the power of all machines at once.
    PowerCutAll,
    /// Cuts a machine's power during a write, after the given number of write steps.
    PowerCutDuringWrite(Target, u64),
    /// Partitions a machine from the other machines, but not from the workers. Optionally cuts its
    /// power the given number of write steps after the partition heals, when a deposed leader
    /// truncates its uncommitted entries.
    Isolate(Target, Option<u64>),
    /// Drops a machine's outgoing peer messages. Incoming messages still arrive.
    Mute(Target),
    /// Partitions this many machines from the rest.
    Split(u64),
    /// Holds all messages between a machine and the other machines.
    Hold(Target),
    /// Drops each message, and breaks its connection, with this probability per thousand.
    Lossy(u32),
    /// Makes fsyncs take up to this many milliseconds.
    SlowDisk(Target, u64),
    /// Transfers leadership.
    LeaderTransfer,
    /// Permanently deletes a machine's store, unless it is the leader or nothing was granted yet.
    LoseStore(u64),
    /// Some flows of a machine are held for longer than an election, then released piece by piece.
    /// The number seeds the timing.
    Delay(Target, Scope, u64),
}

impl Fault {
    /// The names under which faults are counted.
    pub(super) const KINDS: [&str; 13] = [
        "power cut",
        "power cut of all nodes",
        "power cut during a write",
        "isolated",
        "mute",
        "split",
        "held messages",
        "lost messages",
        "slow disk",
        "leadership transfer",
        "lost store",
        "delayed flow",
        "delayed replies",
    ];

    pub(super) fn kind(self) -> &'static str {
        let at = match self {
            Self::PowerCut(_) => 0,
            Self::PowerCutAll => 1,
            Self::PowerCutDuringWrite(..) => 2,
            Self::Isolate(..) => 3,
            Self::Mute(_) => 4,
            Self::Split(_) => 5,
            Self::Hold(_) => 6,
            Self::Lossy(_) => 7,
            Self::SlowDisk(..) => 8,
            Self::LeaderTransfer => 9,
            Self::LoseStore(_) => 10,
            Self::Delay(_, Scope::OneFlow, _) => 11,
            Self::Delay(_, Scope::Replies, _) => 12,
        };
        Self::KINDS[at]
    }
}

/// A fault and its time span. Spans may overlap.
#[derive(Debug, Clone, Copy)]
pub(super) struct ScheduledFault {
    pub(super) begins: Duration,
    pub(super) ends: Duration,
    pub(super) fault: Fault,
}

/// Draws the faults of a run, sorted by start time.
pub(super) fn draw(rng: &mut StdRng, nodes: u64, length: Duration) -> Vec<ScheduledFault> {
    let mut steps = Vec::new();
    let mut begins = Duration::from_millis(rng.random_range(500..1_500));
    while begins < length {
        let lasts = Duration::from_millis(rng.random_range(50..1_500));
        steps.push(ScheduledFault {
            begins,
            ends: (begins + lasts).min(length),
            fault: fault(rng, nodes),
        });
        begins += Duration::from_millis(rng.random_range(100..1_200));
    }
    // Every run has one delay of each scope, in different halves of the run.
    let mut scopes = [Scope::OneFlow, Scope::Replies];
    scopes.shuffle(rng);
    for (scope, half) in scopes.into_iter().zip([Duration::ZERO, length / 2]) {
        let earliest = half + Duration::from_millis(700);
        let begins = rng.random_range(earliest..half + length / 2 - delay::LENGTH);
        let ends = begins + delay::LENGTH;
        // Other faults usually prevent the election that makes delayed replies dangerous.
        if scope == Scope::Replies && rng.random_bool(0.6) {
            clear(&mut steps, begins - Duration::from_millis(500)..ends);
        }
        steps.push(ScheduledFault {
            begins,
            ends,
            fault: Fault::Delay(Target::Leader, scope, rng.random()),
        });
    }
    // At most one machine loses its store, because the guarantees depend on a majority of intact
    // stores.
    if rng.random_bool(0.3) {
        steps.push(ScheduledFault {
            begins: length * 2 / 3,
            ends: length,
            fault: Fault::LoseStore(rng.random_range(1..=nodes)),
        });
    }
    steps.sort_by_key(|step| step.begins);
    steps
}

/// Removes the steps that begin in this period, and shortens those that reach into it.
fn clear(steps: &mut Vec<ScheduledFault>, period: Range<Duration>) {
    steps.retain(|step| !period.contains(&step.begins));
    for step in steps.iter_mut().filter(|step| step.begins < period.start) {
        step.ends = step.ends.min(period.start);
    }
}

fn fault(rng: &mut StdRng, nodes: u64) -> Fault {
    let node = Target::Node(rng.random_range(1..=nodes));
    let who = *[Target::Leader, node].choose(rng).unwrap();
    match rng.random_range(0..20) {
        0 | 1 => Fault::PowerCut(who),
        2 => Fault::PowerCutAll,
        3..6 => Fault::PowerCutDuringWrite(who, rng.random_range(0..6)),
        6..9 => {
            // Step 1 writes the vote. Uncommitted entries then take two steps to move to the
            // database and two to be truncated, and step 6 removes them. A node that needs no
            // truncation steps removes them in step 4. A cut is most dangerous at the vote and
            // right after the truncation.
            let steps = *[0, 4, rng.random_range(0..8)].choose(rng).unwrap();
            let cut = rng.random_bool(0.5).then_some(steps);
            Fault::Isolate(who, cut)
        }
        9 => Fault::Mute(who),
        10 => Fault::Split(rng.random_range(1..nodes)),
        11..14 => Fault::Hold(who),
        14 => Fault::Lossy(rng.random_range(1..10)),
        15..17 => Fault::SlowDisk(who, rng.random_range(20..400)),
        _ => Fault::LeaderTransfer,
    }
}
