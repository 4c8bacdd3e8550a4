//! The fault schedule of a run. It is drawn from the seed before the run starts.

use std::ops::Range;
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};

use super::delay::{self, Scope};
use super::disks::DiskFault;

/// The name under which an overlap of a disk fault and a partition is counted.
pub(super) const DISK_AND_PARTITION: &str = "disk fault during a partition";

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
    /// Blocks some peer connections from or to a machine. The number seeds the rules.
    Firewall(Target, u64),
    /// Partitions this many machines from the rest.
    Split(u64),
    /// Holds all messages between a machine and the other machines.
    Hold(Target),
    /// Drops each message, and breaks its connection, with this probability per thousand.
    Lossy(u32),
    /// Delays or blocks a machine's fsyncs.
    Disk(Target, DiskFault),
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
    pub(super) const KINDS: [&str; 16] = [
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
        "hung disk",
        "firewall",
        DISK_AND_PARTITION,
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
            Self::Disk(_, DiskFault::Slow(_)) => 8,
            Self::LeaderTransfer => 9,
            Self::LoseStore(_) => 10,
            Self::Delay(_, Scope::OneFlow, _) => 11,
            Self::Delay(_, Scope::Replies, _) => 12,
            Self::Disk(_, DiskFault::Hung) => 13,
            Self::Firewall(..) => 14,
        };
        Self::KINDS[at]
    }

    /// Returns whether one of the two faults affects a disk and the other is a partition.
    pub(super) fn is_disk_and_partition_with(self, other: Self) -> bool {
        let is_disk = |fault| matches!(fault, Self::Disk(..));
        let is_partition =
            |fault| matches!(fault, Self::Isolate(..) | Self::Mute(_) | Self::Split(_));
        (is_disk(self) && is_partition(other)) || (is_partition(self) && is_disk(other))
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
        if scope == Scope::OneFlow {
            let period = earliest..half + length / 2;
            steps.extend(disk_fault_and_partition(rng, nodes, period));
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

/// Draws a disk fault and a partition that overlap within this period. Either may begin or end
/// first.
fn disk_fault_and_partition(
    rng: &mut StdRng,
    nodes: u64,
    period: Range<Duration>,
) -> [ScheduledFault; 2] {
    let margin = Duration::from_millis(20)..Duration::from_millis(500);
    let overlap_at = rng.random_range(period.start + margin.end..period.end - margin.end);
    // A fault of the leader is skipped while there is none, so these faults name their nodes.
    let disk = Fault::Disk(any_node(rng, nodes), disk_fault(rng));
    let partition = if rng.random_bool(0.7) {
        Fault::Isolate(any_node(rng, nodes), None)
    } else {
        Fault::Split(rng.random_range(1..nodes))
    };
    [disk, partition].map(|fault| ScheduledFault {
        begins: overlap_at - rng.random_range(margin.clone()),
        ends: overlap_at + rng.random_range(margin.clone()),
        fault,
    })
}

fn any_node(rng: &mut StdRng, nodes: u64) -> Target {
    Target::Node(rng.random_range(1..=nodes))
}

fn disk_fault(rng: &mut StdRng) -> DiskFault {
    match rng.random_range(0..3) {
        0 => DiskFault::Slow(rng.random_range(20..400)),
        1 => DiskFault::Slow(rng.random_range(400..2_500)),
        _ => DiskFault::Hung,
    }
}

fn fault(rng: &mut StdRng, nodes: u64) -> Fault {
    let who = *[Target::Leader, any_node(rng, nodes)].choose(rng).unwrap();
    match rng.random_range(0..22) {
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
        15..17 => Fault::Disk(who, disk_fault(rng)),
        17..20 => Fault::LeaderTransfer,
        _ => Fault::Firewall(who, rng.random()),
    }
}
