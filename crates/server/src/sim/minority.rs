//! Tests liveness (I10) during faults: a minority of the nodes has slow or hung disks, partitions
//! and firewalls, and the other nodes must keep granting.
//!
//! The scheduled faults of a run are too short for this test, and often affect a majority. It
//! therefore follows them, once every node has recovered. Its leases are plain HTTP requests, so
//! the result does not depend on how a client retries.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::{join, join_all};
use highwater_common::sequence::RangeCount;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng as _};
use tokio::time::Instant;

use super::disks::{DiskFault, MachineDisk};
use super::firewall::{self, Rule};
use super::machine::name;
use super::observer::{now, wait_ms};
use super::workers::{Worker, plain_sequence};

/// The longest time for which the majority may grant nothing. A slow network and a slow disk extend
/// the election timeout to 2 s. A leader that still reaches a follower is then replaced after about
/// 15 s, or after 27 s if no election succeeds during its first pause of heartbeats.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The longest such time on a fast network, if firewalls are the only faults.
pub(super) const FIREWALL_PAUSE_MAX: Duration = Duration::from_secs(5);
/// The faults last until the first grant after this time. By then a node has detected its hung disk
/// and has tried to transfer leadership.
const LENGTH: Duration = Duration::from_secs(5);
/// The longest that the faults last.
pub(super) const LENGTH_MAX: Duration = LENGTH.saturating_add(PAUSE_MAX);
/// The deadline of a lease. A slow disk that is needed for a commit completes 2 fsyncs within it.
const DEADLINE: Duration = Duration::from_secs(5);
const LEASE_PAUSE_MS: u64 = 250;
const POLL_INTERVAL_MS: u64 = 20;

const HUNG_LEADER: &str = "minority with a hung leader";
const HUNG_FOLLOWER: &str = "minority with a hung follower";
const SLOW_LEADER: &str = "minority with a slow leader";
const SLOW_FOLLOWER: &str = "minority with a slow follower";
const PARTITIONED_LEADER: &str = "minority with a partitioned leader";
const PARTITIONED_FOLLOWER: &str = "minority with a partitioned follower";
const DISK_AND_PARTITION: &str = "minority with a disk fault and a partition";
const FIREWALLED_LEADER: &str = "minority with a leader behind a firewall";
const FIREWALLED_FOLLOWER: &str = "minority with a follower behind a firewall";
/// The names under which the faults of a minority are counted.
pub(super) const KINDS: [&str; 9] = [
    HUNG_LEADER,
    HUNG_FOLLOWER,
    SLOW_LEADER,
    SLOW_FOLLOWER,
    PARTITIONED_LEADER,
    PARTITIONED_FOLLOWER,
    DISK_AND_PARTITION,
    FIREWALLED_LEADER,
    FIREWALLED_FOLLOWER,
];

/// The faults of a minority, and their effect on the majority.
#[derive(Debug)]
pub(super) struct MinorityOutcome {
    pub(super) victims: Vec<Victim>,
    pub(super) kinds: BTreeSet<&'static str>,
    /// The longest time in which no node of the majority granted.
    pub(super) longest_pause: Duration,
    /// The longest pause that these faults may cause.
    pub(super) pause_max: Duration,
}

/// A node of the minority and its faults.
#[derive(Debug)]
pub(super) struct Victim {
    node: u64,
    /// Whether the node was the leader before the faults.
    is_leader: bool,
    disk: Option<DiskFault>,
    disk_delay_ms: u64,
    /// The nodes from which it is partitioned.
    unreachable: Vec<u64>,
    /// The rules for connections from and to it.
    firewall: Vec<Rule>,
    network_delay_ms: u64,
}

/// The parts of a victim that fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failing {
    Disk,
    Links,
    Both,
    Firewall,
    DiskAndFirewall,
}

/// The grants of the majority since the faults began.
#[derive(Debug)]
struct Grants {
    last: Cell<Instant>,
    longest_pause: Cell<Duration>,
}

impl Grants {
    fn record(&self) {
        self.longest_pause.set(self.longest_pause());
        self.last.set(Instant::now());
    }

    /// Returns the longest pause so far, including the current one.
    fn longest_pause(&self) -> Duration {
        self.longest_pause.get().max(self.last.get().elapsed())
    }
}

/// The worker that leases during the test, and the disks of all nodes in the order of their ids.
#[derive(Debug)]
pub(super) struct MinorityTest {
    pub(super) worker: Worker,
    pub(super) disks: Vec<MachineDisk>,
    /// Whether the network and all disks are slow.
    pub(super) is_slow: bool,
}

impl MinorityTest {
    /// Injects the faults, records the outcome and ends the faults. Fails if a node has not
    /// recovered from the earlier faults by the deadline.
    pub(super) async fn run(&self, deadline: Instant) -> turmoil::Result {
        let nodes = self.worker.intact_nodes();
        // A node that lost its store is part of the minority.
        let spare = nodes.len() - (self.disks.len() / 2 + 1);
        if spare == 0 {
            return Ok(());
        }
        let recoveries = nodes
            .iter()
            .map(|node| self.wait_for_grant(*node, deadline));
        for recovery in join_all(recoveries).await {
            recovery?;
        }
        let mut rng = StdRng::seed_from_u64(self.worker.seed);
        let victims = draw(&mut rng, &nodes, spare, self.worker.board.leader());
        self.worker.board.note(now(), &format!("{victims:?}"));
        let grants = Grants {
            last: Cell::new(Instant::now()),
            longest_pause: Cell::default(),
        };
        let is_over = Cell::new(false);
        let leases = nodes.iter().map(async |node| {
            let is_victim = victims.iter().any(|victim| victim.node == *node);
            while !is_over.get() {
                let is_granted = self.lease(*node).await;
                if is_granted && !is_victim {
                    grants.record();
                }
                wait_ms(LEASE_PAUSE_MS).await;
            }
        });
        let faults = async {
            let longest_pause = self.measure_pause(&victims, &grants).await;
            is_over.set(true);
            longest_pause
        };
        let (longest_pause, _) = join(faults, join_all(leases)).await;
        self.worker.board.record_minority(MinorityOutcome {
            kinds: kinds(&victims),
            pause_max: self.pause_max(&victims),
            victims,
            longest_pause,
        });
        Ok(())
    }

    fn pause_max(&self, victims: &[Victim]) -> Duration {
        let has_other_fault =
            |victim: &Victim| victim.disk.is_some() || !victim.unreachable.is_empty();
        if self.is_slow || victims.iter().any(has_other_fault) {
            return PAUSE_MAX;
        }
        FIREWALL_PAUSE_MAX
    }

    async fn wait_for_grant(&self, node: u64, deadline: Instant) -> turmoil::Result {
        while !self.lease(node).await {
            if deadline <= Instant::now() {
                return Err(format!("node {node} is not serving requests").into());
            }
            wait_ms(POLL_INTERVAL_MS).await;
        }
        Ok(())
    }

    async fn lease(&self, node: u64) -> bool {
        self.worker
            .lease_without_retry(node, &plain_sequence(), RangeCount::ONE, DEADLINE)
            .await
    }

    /// Injects the faults and later ends them. Returns the longest pause of the grants meanwhile.
    async fn measure_pause(&self, victims: &[Victim], grants: &Grants) -> Duration {
        let end = Instant::now() + LENGTH;
        join_all(victims.iter().map(|victim| self.inject(victim))).await;
        while grants.last.get() < end && grants.longest_pause() <= PAUSE_MAX {
            wait_ms(POLL_INTERVAL_MS).await;
        }
        for victim in victims {
            self.heal(victim);
        }
        firewall::clear();
        grants.longest_pause()
    }

    async fn inject(&self, victim: &Victim) {
        let disk = async {
            wait_ms(victim.disk_delay_ms).await;
            if let Some(fault) = victim.disk {
                self.disk(victim.node).inject(fault);
            }
        };
        let network = async {
            wait_ms(victim.network_delay_ms).await;
            firewall::block(&victim.firewall);
            for other in &victim.unreachable {
                turmoil::partition(name(victim.node), name(*other));
            }
        };
        join(disk, network).await;
    }

    fn heal(&self, victim: &Victim) {
        if let Some(fault) = victim.disk {
            self.disk(victim.node).heal(fault);
        }
        for other in &victim.unreachable {
            turmoil::repair(name(victim.node), name(*other));
        }
    }

    fn disk(&self, node: u64) -> &MachineDisk {
        &self.disks[usize::try_from(node - 1).unwrap()]
    }
}

/// Draws `count` victims from `nodes`. Unless all of them only have a firewall, at least one has a
/// disk fault.
fn draw(rng: &mut StdRng, nodes: &[u64], count: usize, leader: Option<u64>) -> Vec<Victim> {
    use Failing::{Both, Disk, DiskAndFirewall, Firewall, Links};
    let mut order = nodes.to_vec();
    order.shuffle(rng);
    if rng.random_bool(0.5) {
        order.sort_by_key(|node| Some(*node) != leader);
    }
    let has_only_firewalls = rng.random_bool(0.3);
    let choices: &[&[Failing]] = match count {
        1 if has_only_firewalls => &[&[Firewall]],
        _ if has_only_firewalls => &[&[Firewall, Firewall]],
        1 => &[&[Disk], &[Both], &[Both], &[Both], &[DiskAndFirewall]],
        _ => &[
            &[Disk, Links],
            &[Links, Disk],
            &[Both, Links],
            &[Both, Both],
            &[Firewall, Disk],
            &[DiskAndFirewall, Firewall],
        ],
    };
    let failing = *choices.choose(rng).unwrap();
    let victims = order
        .into_iter()
        .zip(failing)
        .map(|(node, failing)| Victim {
            node,
            is_leader: Some(node) == leader,
            disk: matches!(failing, Disk | Both | DiskAndFirewall).then(|| draw_disk_fault(rng)),
            disk_delay_ms: rng.random_range(0..700),
            unreachable: match failing {
                Links | Both => draw_unreachable(rng, nodes, node),
                Disk | Firewall | DiskAndFirewall => Vec::new(),
            },
            firewall: match failing {
                Firewall | DiskAndFirewall => firewall::draw(rng, nodes, node),
                Disk | Links | Both => Vec::new(),
            },
            network_delay_ms: rng.random_range(0..1_500),
        });
    victims.collect()
}

fn draw_disk_fault(rng: &mut StdRng) -> DiskFault {
    if rng.random_bool(0.6) {
        return DiskFault::Hung;
    }
    DiskFault::Slow(rng.random_range(500..2_500))
}

/// Draws some or all of the other nodes. A leader that still reaches some followers can keep them
/// from voting for another node.
fn draw_unreachable(rng: &mut StdRng, nodes: &[u64], node: u64) -> Vec<u64> {
    let count = rng.random_range(1..nodes.len());
    let others = nodes.iter().copied().filter(|other| *other != node);
    others.choose_multiple(rng, count)
}

fn kinds(victims: &[Victim]) -> BTreeSet<&'static str> {
    let mut kinds = BTreeSet::new();
    for victim in victims {
        let [hung, slow, partitioned, firewalled] = if victim.is_leader {
            [
                HUNG_LEADER,
                SLOW_LEADER,
                PARTITIONED_LEADER,
                FIREWALLED_LEADER,
            ]
        } else {
            [
                HUNG_FOLLOWER,
                SLOW_FOLLOWER,
                PARTITIONED_FOLLOWER,
                FIREWALLED_FOLLOWER,
            ]
        };
        if !victim.firewall.is_empty() {
            kinds.insert(firewalled);
        }
        kinds.extend(victim.disk.map(|fault| match fault {
            DiskFault::Hung => hung,
            DiskFault::Slow(_) => slow,
        }));
        if !victim.unreachable.is_empty() {
            // Every minority with a partition has a disk fault.
            kinds.extend([partitioned, DISK_AND_PARTITION]);
        }
    }
    kinds
}
