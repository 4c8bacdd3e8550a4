//! A time-based sequence in a cluster whose wall clocks are skewed, stepped and frozen while its
//! leaders are killed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use highwater_client::Run;
use highwater_common::sequence::{RangeCount, TimeLayout};
use highwater_common::wire::CreateBody;
use highwater_history::{Checker, GapRule, LeaseOutcome, Operation, Source};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use tokio::runtime::Handle;
use turmoil::Sim;

use super::machine::{KilledHosts, Machine, name};
use super::observer::{Observer, now_ns, wait_ms};
use super::processes::{run_seeded, setting};
use super::run::memory_directory;
use super::workers::{self, Worker};
use crate::host::SIMULATED_CLOCK;

const LAYOUT: TimeLayout = TimeLayout::JS;
/// The true time at which a run starts.
const START_MS: u64 = 1_800_000_000_000;
const YEAR_MS: i64 = 365 * 24 * 60 * 60 * 1_000;
/// Errors below, within and beyond the lead at which leases wait for the clock.
const OFFSETS_MS: [i64; 7] = [-YEAR_MS, -5_000, -1_500, -300, 300, 1_500, YEAR_MS];
/// More than the delay of a clock reading.
const TOLERANCE_MS: u64 = 100;
const ROUNDS: usize = 6;

#[derive(Debug, Clone, Copy)]
enum WallClock {
    Offset(i64),
    Frozen(u64),
}

thread_local! {
    /// The node of each runtime. Every process of the simulation has its own runtime.
    static NODES: RefCell<BTreeMap<String, u64>> = RefCell::default();
    /// The wrong clocks.
    static CLOCKS: RefCell<BTreeMap<u64, WallClock>> = RefCell::default();
}

fn true_ms(simulated_ns: u64) -> u64 {
    START_MS + simulated_ns / 1_000_000
}

fn read_wall_clock() -> u64 {
    let node = NODES.with_borrow(|nodes| nodes[&Handle::current().id().to_string()]);
    match CLOCKS.with_borrow(|clocks| clocks.get(&node).copied()) {
        None => true_ms(now_ns()),
        Some(WallClock::Offset(offset_ms)) => true_ms(now_ns()).saturating_add_signed(offset_ms),
        Some(WallClock::Frozen(unix_ms)) => unix_ms,
    }
}

struct Cluster {
    sim: Sim<'static>,
    board: Observer,
    killed: KilledHosts,
    rng: StdRng,
    _directory: tempfile::TempDir,
}

impl Cluster {
    /// Starts nodes with correct clocks and one worker for each, and runs until they grant.
    fn start(seed: u64, nodes: u64) -> Self {
        SIMULATED_CLOCK.set(Some(read_wall_clock));
        CLOCKS.take();
        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(seed)
            .simulation_duration(Duration::from_secs(120))
            .max_message_latency(Duration::from_millis(5))
            .tcp_capacity(4_096);
        let mut sim = builder.build();
        let directory = memory_directory();
        let board = Observer::default();
        let killed = KilledHosts::default();
        for id in 1..=nodes {
            let machine = Machine::new(id, nodes, directory.path(), &board);
            killed.add(&mut sim, name(id), move || run_node(machine.clone()));
            let worker = Worker {
                name: format!("worker-{id}"),
                nodes,
                seed: seed * 10 + id,
                board: board.clone(),
                stop: Rc::default(),
                at_work: Rc::new(Cell::new(1)),
            };
            sim.client(worker.name.clone(), run_worker(worker));
        }
        let mut cluster = Self {
            sim,
            board,
            killed,
            rng: StdRng::seed_from_u64(seed),
            _directory: directory,
        };
        cluster.run_until_granted();
        cluster
    }

    fn run_ms(&mut self, millis: u64) {
        for _ in 0..millis {
            self.sim.step().unwrap();
        }
    }

    fn now_ms(&self) -> u64 {
        true_ms(self.sim.elapsed().as_nanos().try_into().unwrap())
    }

    /// Returns, for each grant, the true times of its request and response, and the time of its ids.
    fn grants(&self) -> Vec<(u64, u64, u64)> {
        let seen = self.board.seen();
        let grants = seen.lines.iter().filter_map(|line| match line.operation {
            Operation::Lease {
                outcome: LeaseOutcome::Granted { first, .. },
                ..
            } => Some((
                true_ms(line.sent_ns),
                true_ms(line.received_ns),
                LAYOUT.unix_ms(first),
            )),
            _ => None,
        });
        grants.collect()
    }

    /// Runs until a lease that has not been sent yet is granted. The simulation fails if none is.
    fn run_until_granted(&mut self) {
        let now_ms = self.now_ms();
        while self.grants().iter().all(|(sent_ms, ..)| *sent_ms <= now_ms) {
            self.run_ms(50);
        }
    }

    fn leader(&mut self) -> u64 {
        loop {
            match self.board.leader() {
                Some(leader) => return leader,
                None => self.run_ms(10),
            }
        }
    }

    /// Gives these nodes new wrong clocks, and then kills and restarts the leader, several times.
    fn disturb(&mut self, wrong: &[u64]) {
        for _ in 0..ROUNDS {
            for node in wrong {
                let clock = if self.rng.random_bool(0.25) {
                    WallClock::Frozen(self.now_ms())
                } else {
                    WallClock::Offset(*OFFSETS_MS.choose(&mut self.rng).unwrap())
                };
                CLOCKS.with_borrow_mut(|clocks| clocks.insert(*node, clock));
            }
            let pause_ms = self.rng.random_range(100..1_200);
            self.run_ms(pause_ms);
            let leader = self.leader();
            self.board.record_stopped(leader);
            self.killed.kill(&mut self.sim, name(leader));
            self.run_ms(300);
            self.killed.restart(&mut self.sim, name(leader));
        }
    }

    fn assert_unique_and_ordered(&self) {
        let seen = self.board.seen();
        let lines: Vec<String> = seen.lines.iter().map(|line| line.to_json()).collect();
        let checker = Checker::new(GapRule::Allowed).source(Source::text("run", lines.join("\n")));
        let violations = checker.check().unwrap().violations;
        assert!(violations.is_empty(), "{violations:?}");
        assert!(seen.exits.is_empty(), "{:?}", seen.exits);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Drop the Raft handles before their runtimes.
        self.board.take();
    }
}

async fn run_node(machine: Machine) -> turmoil::Result {
    NODES.with_borrow_mut(|nodes| nodes.insert(Handle::current().id().to_string(), machine.id));
    machine.run().await
}

async fn run_worker(worker: Worker) -> turmoil::Result {
    let mut rng = StdRng::seed_from_u64(worker.seed);
    let client = workers::client(1..=worker.nodes);
    let sequence = "events".parse()?;
    let changes = client.changes(Run::Real);
    let settings = CreateBody {
        time: Some(LAYOUT),
        ..CreateBody::default()
    };
    while changes.create_sequence(&sequence, &settings).await.is_err() {}
    loop {
        // A large lease spans several milliseconds, so the next one starts at the mark.
        let count = RangeCount::constant(*[1, 100, 20_000].choose(&mut rng).unwrap());
        worker.lease(&client, &sequence, count, None).await;
        wait_ms(rng.random_range(0..60)).await;
    }
}

/// Returns seeds with their cluster sizes. `HIGHWATER_TEST_SIM_SEEDS` sets their number.
fn seeds() -> impl Iterator<Item = (u64, u64)> {
    (1..=setting("SEEDS").unwrap_or(2)).zip([3, 5].into_iter().cycle())
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn minority_of_wrong_clocks_neither_skips_ids_nor_stops_leases() {
    run_seeded(|| {
        for (seed, nodes) in seeds() {
            let mut cluster = Cluster::start(seed, nodes);
            let leader = cluster.leader();
            let wrong: Vec<u64> = (0..nodes / 2)
                .map(|at| (leader - 1 + at) % nodes + 1)
                .collect();

            CLOCKS.with_borrow_mut(|clocks| clocks.insert(leader, WallClock::Offset(YEAR_MS)));
            cluster.run_until_granted();
            cluster.disturb(&wrong);
            // Every node polls every other one again.
            cluster.run_ms(3_000);
            cluster.run_until_granted();

            cluster.assert_unique_and_ordered();
            let grants = cluster.grants();
            for (_, received_ms, id_ms) in &grants {
                assert!(
                    *id_ms <= received_ms + TOLERANCE_MS,
                    "seed {seed}: an id is from the future"
                );
            }
            let (sent_ms, _, id_ms) = grants.last().unwrap();
            assert!(
                *sent_ms <= id_ms + TOLERANCE_MS,
                "seed {seed}: the last id is from the past"
            );
        }
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn ids_are_unique_and_ordered_if_every_clock_is_wrong() {
    run_seeded(|| {
        for (seed, nodes) in seeds() {
            let mut cluster = Cluster::start(seed, nodes);
            let before = cluster.grants().len();

            cluster.disturb(&Vec::from_iter(1..=nodes));
            assert!(before < cluster.grants().len(), "seed {seed}");
            CLOCKS.take();
            cluster.run_until_granted();

            cluster.assert_unique_and_ordered();
        }
    });
}
