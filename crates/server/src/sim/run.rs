//! Runs one simulation: starts a cluster and its workers, injects the scheduled faults, and waits
//! for recovery.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use highwater_history::Line;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use turmoil::Sim;

use super::bugs;
use super::delay::{Delay, Scope};
use super::disks::MachineDisk;
use super::faults::{self, Fault, ScheduledFault, Target};
use super::firewall;
use super::machine::{self, KilledHosts, Machine};
use super::minority::{self, MinorityTest};
use super::observer::{NodeExit, Observations, Observer};
use super::operator::Operator;
use super::processes::setting;
use super::workers::Worker;

const TICK: Duration = Duration::from_millis(1);
/// The length of the fault phase.
const LENGTH: Duration = Duration::from_secs(6);
/// The time allowed after the last fault for every node to serve a request. A lost response costs a
/// worker its whole deadline, and a lost connection takes 1 second to detect.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(30);
/// The time after which a run is abandoned. The cluster recovers twice: before and after the faults
/// of the minority.
const RUN_TIME_MAX: Duration = LENGTH
    .saturating_add(minority::LENGTH_MAX)
    .saturating_add(RECOVERY_TIME_MAX.saturating_mul(3));
const SAMPLE_TICKS: u32 = 20;
/// The interval at which a run with an injected bug checks whether it can stop early.
const SYMPTOM_TICKS: u32 = 1_000;
/// How long a machine stays off after a power cut during a write.
const OFF_TIME: Duration = Duration::from_millis(300);
/// Every seed that is a multiple of this runs on a slow network, and must recover on slow disks.
const SLOW_SEED_INTERVAL: u64 = 8;
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(200);
const SLOW_FSYNC: Duration = Duration::from_millis(250);
/// Every 4th seed, starting at 2, runs with this round trip, at which entries overlap.
const REGIONAL_ROUND_TRIP: Duration = Duration::from_millis(20);
const WORKERS: u64 = 8;
const OPERATOR: &str = "operator";
const PROBER: &str = "prober";

/// The observations and faults of a finished run.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) nodes: u64,
    pub(super) seen: Observations,
    /// The periods in which a node could not reach a majority.
    pub(super) cut_off: Vec<Isolation>,
    /// The number of occurrences of each kind of fault.
    pub(super) happened: BTreeMap<&'static str, u64>,
    /// The reason the run did not finish normally, if any.
    pub(super) unfinished: Option<String>,
}

/// A period in which a node could not reach a majority.
#[derive(Debug, Clone, Copy)]
pub(super) struct Isolation {
    pub(super) node: u64,
    pub(super) begins_ns: u64,
    pub(super) ends_ns: u64,
}

/// Runs a seed.
pub(super) fn run(seed: u64) -> Run {
    let directory = memory_directory();
    let mut rng = StdRng::seed_from_u64(seed);
    let nodes = if rng.random_bool(0.75) { 3 } else { 5 };
    let nodes = setting("NODES").unwrap_or(nodes);
    firewall::install();
    let mut builder = turmoil::Builder::new();
    builder
        .rng_seed(seed)
        .epoch(SystemTime::UNIX_EPOCH)
        .tick_duration(TICK)
        .simulation_duration(RUN_TIME_MAX * 2)
        .min_message_latency(Duration::ZERO)
        .max_message_latency(Duration::from_millis(rng.random_range(1..15)))
        .repair_rate(0.05)
        .tcp_capacity(4_096)
        .enable_random_order();
    let mut world = Simulation {
        sim: builder.build(),
        machines: Vec::new(),
        board: Observer::default(),
        down: BTreeSet::new(),
        killed: KilledHosts::default(),
        restarts: Vec::new(),
        exits_handled: 0,
        cut_off: Vec::new(),
        happened: BTreeMap::new(),
        pending_transfers: Rc::default(),
        delay: None,
        probing: Rc::default(),
        stop: Rc::default(),
        recovery_fsync: None,
    };
    for id in 1..=nodes {
        world.add(Machine::new(id, nodes, directory.path(), &world.board));
    }
    if seed.is_multiple_of(SLOW_SEED_INTERVAL) {
        world.set_round_trip(SLOW_ROUND_TRIP);
        world.recovery_fsync = Some(SLOW_FSYNC);
    } else if seed % 4 == 2 {
        world.set_round_trip(REGIONAL_ROUND_TRIP);
    }
    world.add_workers(&mut rng, nodes);
    let steps = faults::draw(&mut rng, nodes, LENGTH);
    let unfinished = world.run_schedule(&steps).err();
    // Drop the Raft handles before their runtimes.
    let seen = world.board.take();
    drop(world.sim);
    for kind in seen.minority.iter().flat_map(|outcome| &outcome.kinds) {
        *world.happened.entry(kind).or_default() += 1;
    }
    Run {
        nodes,
        seen,
        cut_off: world.cut_off,
        happened: world.happened,
        unfinished,
    }
}

/// Creates a temporary directory, in memory if possible, so that the simulation never waits for a
/// real disk.
pub(super) fn memory_directory() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap_or_else(|_| tempfile::tempdir().unwrap())
}

struct Simulation {
    sim: Sim<'static>,
    machines: Vec<Machine>,
    board: Observer,
    /// The machines without power.
    down: BTreeSet<u64>,
    killed: KilledHosts,
    cut_off: Vec<Isolation>,
    /// The restart times of machines that lost power during a write.
    restarts: Vec<(Duration, u64)>,
    /// The number of node exits handled so far.
    exits_handled: usize,
    happened: BTreeMap<&'static str, u64>,
    /// The number of leadership transfers that the operator has yet to request.
    pending_transfers: Rc<Cell<u32>>,
    delay: Option<Delay>,
    /// Set during a delay, so that the prober keeps a request pending at every node.
    probing: Rc<Cell<bool>>,
    /// Set when the fault phase is over.
    stop: Rc<Cell<bool>>,
    /// The longest fsync after the fault phase, if the disks are slow then.
    recovery_fsync: Option<Duration>,
}

impl Simulation {
    fn add(&mut self, machine: Machine) {
        let host = machine.clone();
        let name = machine::name(machine.id);
        self.killed
            .add(&mut self.sim, name, move || host.clone().run());
        self.machines.push(machine);
    }

    /// Adds latency that lasts until the end, so that liveness (I10) is checked while it applies.
    fn set_round_trip(&self, round_trip: Duration) {
        for one in 1..=self.nodes() {
            for other in 1..one {
                let one = machine::name(one);
                let other = machine::name(other);
                self.sim.set_link_latency(one, other, round_trip / 2);
            }
        }
    }

    fn add_workers(&mut self, rng: &mut StdRng, nodes: u64) {
        // The workers and the prober.
        let at_work = Rc::new(Cell::new(WORKERS + 1));
        let worker = |name: &str, seed| Worker {
            name: name.to_owned(),
            nodes,
            seed,
            board: self.board.clone(),
            stop: Rc::clone(&self.stop),
            at_work: Rc::clone(&at_work),
        };
        for number in 1..=WORKERS {
            let worker = worker(&format!("worker-{number}"), rng.random());
            self.sim.client(worker.name.clone(), worker.run());
        }
        let probes = worker(PROBER, 0).probe(Rc::clone(&self.probing));
        self.sim.client(PROBER, probes);
        let operator = Operator {
            worker: worker(OPERATOR, 0),
            pending_transfers: Rc::clone(&self.pending_transfers),
            timeout: RECOVERY_TIME_MAX,
            minority: MinorityTest {
                worker: worker(OPERATOR, rng.random()),
                disks: (1..=nodes).map(|node| self.disk(node).clone()).collect(),
                is_slow: self.recovery_fsync.is_some(),
            },
        };
        self.sim.client(OPERATOR, operator.run());
    }

    fn run_schedule(&mut self, steps: &[ScheduledFault]) -> Result<(), String> {
        let mut coming = steps.iter().peekable();
        let mut lasting: Vec<(ScheduledFault, Option<u64>)> = Vec::new();
        for tick in 0_u32.. {
            let now = self.sim.elapsed();
            if tick.is_multiple_of(SAMPLE_TICKS) {
                self.board.sample_nodes(now);
            }
            let is_due = tick.is_multiple_of(SYMPTOM_TICKS) && tick > 0 && now <= LENGTH;
            if is_due && bugs::has_shown_symptom(&self.board.seen()) {
                return Err("the run stopped at the symptom of the injected bug".to_owned());
            }
            self.handle_exits();
            for (_, node) in self
                .restarts
                .extract_if(.., |(at, _)| *at <= now)
                .collect::<Vec<_>>()
            {
                self.restore_power(node);
            }
            let (over, still): (Vec<_>, _) =
                lasting.into_iter().partition(|(step, _)| step.ends <= now);
            lasting = still;
            for (step, node) in over {
                self.heal(step.fault, node);
            }
            while let Some(step) = coming.next_if(|step| step.begins <= now) {
                let node = self.inject(step.fault);
                lasting.push((*step, node));
                self.count_overlaps(&lasting);
            }
            if now >= LENGTH && lasting.is_empty() && !self.stop.replace(true) {
                self.heal_all();
            }
            self.probing.set(self.delay.is_some());
            if let Some(delay) = &mut self.delay {
                delay.deliver(&self.sim);
            }
            match self.sim.step() {
                Ok(true) => return Ok(()),
                Ok(false) if now > RUN_TIME_MAX => {
                    return Err("the workers did not finish in time".to_owned());
                }
                Ok(false) => {}
                Err(error) => return Err(error.to_string()),
            }
        }
        Ok(())
    }

    /// Handles new node exits. A node that failed on an injected power cut loses its unsynced
    /// writes and is restarted later.
    fn handle_exits(&mut self) {
        let ends: Vec<NodeExit> = self.board.seen().exits[self.exits_handled..].to_vec();
        self.exits_handled += ends.len();
        for end in ends.iter().filter(|end| end.was_power_cut()) {
            self.count("power cut during a write");
            self.cut_power(end.node);
            self.restarts
                .push((self.sim.elapsed() + OFF_TIME, end.node));
        }
    }

    fn count(&mut self, kind: &'static str) {
        *self.happened.entry(kind).or_default() += 1;
    }

    /// Counts the overlaps of a disk fault and a partition that the last of these faults began.
    fn count_overlaps(&mut self, lasting: &[(ScheduledFault, Option<u64>)]) {
        let Some(((last, node), earlier)) = lasting.split_last() else {
            return;
        };
        // A fault of the leader has no effect if there was none.
        let has_effect =
            |fault, node: Option<u64>| node.is_some() || matches!(fault, Fault::Split(_));
        if !has_effect(last.fault, *node) {
            return;
        }
        for (step, _) in earlier
            .iter()
            .filter(|(step, node)| has_effect(step.fault, *node))
        {
            if step.fault.is_disk_and_partition_with(last.fault) {
                self.count(faults::DISK_AND_PARTITION);
            }
        }
    }

    /// Injects a fault and returns the affected node, if any.
    fn inject(&mut self, fault: Fault) -> Option<u64> {
        let node = match fault {
            Fault::PowerCut(who)
            | Fault::PowerCutDuringWrite(who, _)
            | Fault::Isolate(who, _)
            | Fault::Mute(who)
            | Fault::Firewall(who, _)
            | Fault::Hold(who)
            | Fault::Delay(who, ..)
            | Fault::Disk(who, _) => Some(self.find(who)?),
            Fault::LoseStore(node) => Some(node),
            Fault::PowerCutAll | Fault::Split(_) | Fault::Lossy(_) | Fault::LeaderTransfer => None,
        };
        self.board
            .note(self.sim.elapsed(), &format!("{fault:?} {node:?}"));
        let happens = match (fault, node) {
            (Fault::PowerCutAll, _) => {
                for node in 1..=self.nodes() {
                    self.cut_power(node);
                }
                true
            }
            (Fault::Split(size), _) => {
                self.between(1..=size, size + 1..=self.nodes(), |sim, one, other| {
                    sim.partition(one, other);
                });
                true
            }
            (Fault::Lossy(per_mille), _) => {
                self.sim.set_fail_rate(f64::from(per_mille) / 1_000.0);
                true
            }
            (Fault::LeaderTransfer, _) => {
                self.pending_transfers.set(self.pending_transfers.get() + 1);
                true
            }
            (_, None) => false,
            (Fault::PowerCut(_), Some(node)) => self.cut_power(node),
            // This fault is counted only when the cut happens.
            (Fault::PowerCutDuringWrite(_, steps), Some(node)) => {
                self.disk(node).schedule_power_cut(steps);
                return Some(node);
            }
            (Fault::Isolate(..), Some(node)) => {
                self.for_links_of(node, |sim, one, other| sim.partition(one, other));
                self.cut_off.push(Isolation {
                    node,
                    begins_ns: self.now_ns(),
                    ends_ns: u64::MAX,
                });
                true
            }
            (Fault::Mute(_), Some(node)) => {
                self.for_links_of(node, |sim, one, other| sim.partition_oneway(one, other));
                true
            }
            (Fault::Firewall(_, seed), Some(node)) => self.add_firewall(node, seed),
            (Fault::Hold(_), Some(node)) => self.hold(node),
            (Fault::Delay(_, scope, seed), Some(node)) => self.delay(node, scope, seed),
            (Fault::Disk(_, fault), Some(node)) => {
                self.disk(node).inject(fault);
                true
            }
            (Fault::LoseStore(_), Some(node)) => self.lose_store(node),
        };
        if happens {
            self.count(fault.kind());
        }
        node
    }

    /// Ends a fault. This also ends an overlapping fault of the same kind early.
    fn heal(&mut self, fault: Fault, node: Option<u64>) {
        if !matches!(fault, Fault::Disk(..)) {
            self.end_partitions();
        }
        match (fault, node) {
            (Fault::PowerCutDuringWrite(..), Some(node)) => self.disk(node).cancel_power_cut(),
            (Fault::PowerCut(_) | Fault::LoseStore(_), Some(node)) => {
                self.restore_power(node);
            }
            (Fault::PowerCutAll, _) => {
                for node in 1..=self.nodes() {
                    self.restore_power(node);
                }
            }
            (Fault::Isolate(..) | Fault::Mute(_), Some(node)) => {
                self.for_links_of(node, |sim, one, other| sim.repair(one, other));
                if let Fault::Isolate(_, Some(steps)) = fault {
                    self.disk(node).schedule_power_cut(steps);
                }
            }
            (Fault::Hold(_), Some(node)) => {
                self.for_links_of(node, |sim, one, other| sim.release(one, other));
            }
            (Fault::Delay(..), Some(node)) => {
                self.delay = None;
                self.for_links_of(node, |sim, one, other| sim.release(one, other));
            }
            (Fault::Split(size), _) => {
                self.between(1..=size, size + 1..=self.nodes(), |sim, one, other| {
                    sim.repair(one, other);
                });
            }
            (Fault::Firewall(..), _) => firewall::clear(),
            (Fault::Lossy(_), _) => self.sim.set_fail_rate(0.0),
            (Fault::Disk(_, fault), Some(node)) => self.disk(node).heal(fault),
            (_, None) | (Fault::LeaderTransfer, _) => {}
        }
    }

    fn add_firewall(&self, node: u64, seed: u64) -> bool {
        let nodes: Vec<u64> = (1..=self.nodes()).collect();
        firewall::block(&firewall::draw(
            &mut StdRng::seed_from_u64(seed),
            &nodes,
            node,
        ));
        true
    }

    fn hold(&mut self, node: u64) -> bool {
        // Holding a link replaces its partition, and a delay delivers from held links. An isolated
        // node may then reach a majority again.
        if self.delay.is_some() {
            self.end_partitions();
        }
        self.for_links_of(node, |sim, one, other| sim.hold(one, other));
        true
    }

    fn delay(&mut self, node: u64, scope: Scope, seed: u64) -> bool {
        let address = self.sim.lookup(machine::name(node));
        self.delay = Some(Delay::new(address, scope, seed, self.sim.elapsed()));
        self.hold(node)
    }

    fn end_partitions(&mut self) {
        let now_ns = self.now_ns();
        for cut_off in &mut self.cut_off {
            cut_off.ends_ns = cut_off.ends_ns.min(now_ns);
        }
    }

    fn heal_all(&mut self) {
        self.sim.set_fail_rate(0.0);
        let hosts: Vec<String> = (1..=self.nodes())
            .map(machine::name)
            .chain((1..=WORKERS).map(|number| format!("worker-{number}")))
            .chain([OPERATOR, PROBER].map(str::to_owned))
            .collect();
        for (at, one) in hosts.iter().enumerate() {
            for other in &hosts[..at] {
                self.sim.release(one.as_str(), other.as_str());
            }
        }
        for node in 1..=self.nodes() {
            self.restore_power(node);
            self.disk(node).slow_down(self.recovery_fsync);
        }
        self.board.note(self.sim.elapsed(), "fault injection ended");
    }

    /// Cuts a node's power. Returns false if it was already off.
    fn cut_power(&mut self, node: u64) -> bool {
        if !self.down.insert(node) {
            return false;
        }
        self.board.record_stopped(node);
        // Half of the machines refuse connections while they are down, as after `kill -9`.
        if self.sim.elapsed().as_millis().is_multiple_of(2) {
            self.killed.kill(&mut self.sim, machine::name(node));
        } else {
            self.sim.crash(machine::name(node));
        }
        self.disk(node).cut_power();
        true
    }

    fn restore_power(&mut self, node: u64) {
        self.disk(node).cancel_power_cut();
        if self.down.remove(&node) {
            self.killed.restart(&mut self.sim, machine::name(node));
        }
    }

    fn lose_store(&mut self, node: u64) -> bool {
        // Until the cluster has served, the first node may hold the only copy of the membership.
        let has_served = self.board.seen().lines.iter().any(Line::is_grant);
        if !has_served || self.board.leader() == Some(node) {
            return false;
        }
        self.cut_power(node);
        let machine = &self.machines[usize::try_from(node - 1).unwrap()];
        machine.disk.lose_store(&machine.directory);
        self.board.lost(node);
        true
    }

    fn find(&self, who: Target) -> Option<u64> {
        match who {
            Target::Leader => self.board.leader(),
            Target::Node(node) => Some(node),
        }
    }

    fn now_ns(&self) -> u64 {
        self.sim.elapsed().as_nanos().try_into().unwrap()
    }

    fn nodes(&self) -> u64 {
        self.machines.len().try_into().unwrap()
    }

    fn disk(&self, node: u64) -> &MachineDisk {
        &self.machines[usize::try_from(node - 1).unwrap()].disk
    }

    /// Applies `change` to the links between `node` and every other node.
    fn for_links_of(&self, node: u64, change: impl Fn(&Sim<'static>, String, String)) {
        self.between(
            [node],
            (1..=self.nodes()).filter(|other| *other != node),
            change,
        );
    }

    fn between(
        &self,
        ones: impl IntoIterator<Item = u64>,
        others: impl IntoIterator<Item = u64> + Clone,
        change: impl Fn(&Sim<'static>, String, String),
    ) {
        for one in ones {
            for other in others.clone() {
                change(&self.sim, machine::name(one), machine::name(other));
            }
        }
    }
}
