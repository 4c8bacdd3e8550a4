//! Runs in which disks go back in time or are copied to other machines.
//!
//! Such a run may repeat ids or halt, so the invariants of an ordinary run do not apply. Each run
//! asserts the guarantees that the fault model gives for its fault.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use highwater_common::sequence::RangeCount;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{Rng as _, SeedableRng as _};
use turmoil::Sim;

use super::machine::{KilledHosts, Machine, name};
use super::observer::{Observer, now, wait_ms};
use super::run::memory_directory;
use super::workers;
use crate::types::{Member, NodeId};

/// The names under which the results of these runs are counted.
pub(super) const KINDS: [&str; 7] = [
    "rollback, served",
    "rollback, halted",
    "rollback, no quorum",
    "rollback of all nodes",
    "copy",
    "copy with commits",
    "move of all nodes",
];
/// The copy of node N runs on the host of node N + `COPY`.
const COPY: u64 = 100;
/// Longer than the time after which an address is vacant, plus an election.
const MOVE_MS: u64 = 7_000;
const SEQUENCE: &str = "photos";

/// Asserts a condition, and prints the site's trace if it fails.
macro_rules! check {
    ($site:ident, $holds:expr, $violation:literal $(,)?) => {
        assert!($holds, "{}\n{}", format!($violation), $site.trace())
    };
}

/// The machines at which a lease was granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    Original,
    Copy,
}

/// One lease that succeeded.
#[derive(Debug, Clone)]
struct Grant {
    sent: Duration,
    side: Side,
    values: RangeInclusive<u64>,
}

/// The requests of the clients. Leases take most of a run's CPU time, so they are few.
#[derive(Debug, Default)]
struct Load {
    /// The size of a lease at an original. At 0, the originals are idle.
    count: Cell<u64>,
    /// Whether the clients lease fast enough to have the log compacted within seconds.
    is_heavy: Cell<bool>,
    /// The running hosts.
    hosts: RefCell<BTreeSet<u64>>,
}

/// The state of the intact nodes when the rolled-back ones start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Intact {
    Reachable,
    Stopped,
    Partitioned,
}

/// A cluster, and a stopped machine for a copy of each node. Every machine has a client.
struct Site {
    sim: Sim<'static>,
    rng: StdRng,
    nodes: u64,
    machines: BTreeMap<u64, Machine>,
    killed: KilledHosts,
    board: Observer,
    copies: Observer,
    grants: Rc<RefCell<Vec<Grant>>>,
    load: Rc<Load>,
    /// The highest mark of each running original since its start.
    marks: BTreeMap<u64, u64>,
    _directory: tempfile::TempDir,
}

/// Runs one rollback and one copy of a cluster. Returns the kinds of their results.
pub(super) fn run(seed: u64, nodes: u64) -> [&'static str; 2] {
    let mut rng = StdRng::seed_from_u64(seed);
    [Site::roll_back, Site::copy].map(|fault| fault(&mut Site::start(rng.random(), nodes)))
}

impl Site {
    fn start(seed: u64, nodes: u64) -> Self {
        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(seed)
            .simulation_duration(Duration::from_secs(120))
            .tick_duration(Duration::from_millis(2))
            .max_message_latency(Duration::from_millis(4))
            .tcp_capacity(4_096);
        let directory = memory_directory();
        let path = directory.path().to_owned();
        let mut site = Self {
            sim: builder.build(),
            rng: StdRng::seed_from_u64(seed),
            nodes,
            machines: BTreeMap::new(),
            killed: KilledHosts::default(),
            board: Observer::default(),
            copies: Observer::default(),
            grants: Rc::default(),
            load: Rc::default(),
            marks: BTreeMap::new(),
            _directory: directory,
        };
        for id in 1..=nodes {
            let original = Machine::new(id, nodes, &path, &site.board);
            let copy = Machine {
                peer_host: |id| name(id + COPY),
                ..Machine::new(id, nodes, &path.join("copies"), &site.copies)
            };
            for (host, machine) in [(id, original), (id + COPY, copy)] {
                site.machines.insert(host, machine.clone());
                let run = move || machine.clone().run();
                site.killed.add(&mut site.sim, name(host), run);
            }
            site.killed.kill(&mut site.sim, name(id + COPY));
        }
        // Later leases are small, so a second history can be longer and still have a lower mark.
        site.load.count.set(1_000);
        site.load.hosts.replace((1..=nodes).collect());
        let grants = Rc::clone(&site.grants);
        let load = Rc::clone(&site.load);
        let hosts = site.machines.keys();
        let clients: Vec<_> = hosts
            .map(|host| lease(*host, Rc::clone(&grants), Rc::clone(&load)))
            .collect();
        site.sim.client("clients", async {
            futures::future::join_all(clients).await;
            Ok(())
        });
        site
    }

    /// Rolls back any nodes, each to any earlier moment.
    fn roll_back(&mut self) -> &'static str {
        let rolled_back = self.run_and_copy_disks();
        let others: Vec<u64> = (1..=self.nodes)
            .filter(|id| !rolled_back.contains(id))
            .collect();
        let states = [Intact::Reachable, Intact::Stopped, Intact::Partitioned];
        let intact = *states.choose(&mut self.rng).unwrap();
        self.note(&format!(
            "rolling back {rolled_back:?}; the others are {intact:?}"
        ));
        rolled_back.iter().for_each(|id| self.stop(*id));
        match intact {
            Intact::Reachable => self.run_ms(1_000),
            Intact::Stopped => others.iter().for_each(|id| self.stop(*id)),
            Intact::Partitioned => self.between(&rolled_back, &others, Sim::partition),
        }
        self.load.count.set(1);
        let mut since = self.sim.elapsed();
        let mut known = self.highest_mark(&others);
        for id in &rolled_back {
            self.machines[id].copy_disk_from(&self.machines[&(id + COPY)]);
            self.restart(*id);
            self.run_some_ms(0..300);
        }
        if intact != Intact::Reachable {
            self.load.is_heavy.set(self.rng.random_bool(0.2));
            self.run_some_ms(0..2_500);
            self.load.is_heavy.set(false);
            self.between(&rolled_back, &others, Sim::repair);
            if intact == Intact::Stopped {
                others.iter().for_each(|id| self.restart(*id));
            }
            self.run_ms(20);
            known = self.highest_mark(&others);
            self.run_ms(1_600);
            since = self.sim.elapsed();
        }
        self.run_ms(1_500);

        let repeated = self
            .grants_since(since)
            .into_iter()
            .find(|grant| *grant.values.start() <= known);
        check!(
            self,
            repeated.is_none(),
            "I1: an intact node has mark {known}, but {repeated:?}",
        );
        self.check_no_exit(&others, "I7: a rollback");
        if intact == Intact::Reachable && rolled_back.len() < others.len() {
            self.check_healthy();
        }
        self.result_of_rollback(&others)
    }

    fn result_of_rollback(&mut self, intact: &[u64]) -> &'static str {
        // A rejected node with an empty log dials no peer, so it keeps running without taking part.
        let mut running = self.board.running();
        running.retain(|_, node| node.tables().applied().is_some());
        let halted = running
            .iter()
            .filter(|(_, node)| node.history.halt_reason().is_some());
        let halted = halted.count() as u64;
        let running = running.len() as u64;
        if halted > 0 {
            check!(self, halted == running, "only some nodes halted");
            KINDS[1]
        } else if intact.is_empty() {
            KINDS[3]
        } else if running <= self.nodes / 2 {
            KINDS[2]
        } else {
            self.wait_for_grant(Side::Original);
            KINDS[0]
        }
    }

    /// Starts copies of any nodes on other machines, at first possibly without a route to the
    /// originals.
    fn copy(&mut self) -> &'static str {
        let originals: Vec<u64> = (1..=self.nodes).collect();
        let copied = self.run_and_copy_disks();
        if self.rng.random_bool(0.15) {
            return self.move_all(&originals);
        }
        let copies: Vec<u64> = copied.iter().map(|id| id + COPY).collect();
        self.between(&copies, &originals, Sim::partition);
        copies.iter().for_each(|id| self.restart(*id));
        if self.nodes / 2 < copies.len() as u64 && self.rng.random_bool(0.5) {
            // An idle original has nothing that conflicts with the commits of the copies.
            let count = self.load.count.get();
            self.load
                .count
                .set(if self.rng.random() { 0 } else { count });
            self.run_ms(MOVE_MS);
        }
        let paused = self.rng.random_range(1..=self.nodes);
        self.note(&format!(
            "copies of {copied:?} reach the originals, and node {paused} pauses"
        ));
        self.between(&copies, &originals, Sim::repair);
        let others: Vec<u64> = self
            .machines
            .keys()
            .copied()
            .filter(|id| *id != paused)
            .collect();
        self.between(&[paused], &others, Sim::hold);
        self.run_some_ms(0..2_000);
        self.between(&[paused], &others, Sim::release);
        self.load.count.set(1);
        self.run_ms(1_500);

        self.check_no_exit(&originals, "I12: a copy");
        self.check_healthy();
        for (id, node) in self.board.running() {
            let membership = node.applied_membership().unwrap_or_default();
            let is_original =
                |(id, member): (&NodeId, &Member)| member.peer.host() == name(id.get());
            check!(
                self,
                membership.nodes().all(is_original),
                "I12: a copy replaced a member at node {id}: {membership:?}",
            );
        }
        let has_commits = self
            .grants
            .borrow()
            .iter()
            .any(|grant| grant.side == Side::Copy);
        KINDS[if has_commits { 5 } else { 4 }]
    }

    /// Moves every disk to another machine. The cluster must serve there.
    fn move_all(&mut self, originals: &[u64]) -> &'static str {
        self.note("moving all nodes");
        originals.iter().for_each(|id| self.stop(*id));
        for id in originals {
            self.machines[&(id + COPY)].copy_disk_from(&self.machines[id]);
            self.restart(id + COPY);
        }
        self.run_ms(MOVE_MS);
        self.wait_for_grant(Side::Copy);
        self.check_unique(|_| true);
        KINDS[6]
    }

    /// Runs the cluster through some restarts, and copies the disks of random nodes, together or at
    /// different moments. Returns those nodes.
    fn run_and_copy_disks(&mut self) -> Vec<u64> {
        const STEPS: u64 = 20;
        // Little can be checked if all nodes are rolled back, so that case is rare.
        let most = self.nodes - u64::from(self.rng.random_bool(0.7));
        let count = usize::try_from(self.rng.random_range(1..=most)).unwrap();
        let chosen = (1..=self.nodes).choose_multiple(&mut self.rng, count);
        let together = self.rng.random();
        let first = self.rng.random_range(0..STEPS);
        let mut draw = || {
            if together {
                first
            } else {
                self.rng.random_range(0..STEPS)
            }
        };
        let moments: Vec<(u64, u64)> = chosen.iter().map(|id| (*id, draw())).collect();
        for step in 0..STEPS {
            self.run_some_ms(10..120);
            for (id, _) in moments.iter().filter(|(_, at)| *at == step) {
                self.machines[&(id + COPY)].copy_disk_from(&self.machines[id]);
                self.note(&format!("copied the disk of node {id}"));
            }
            if let Some(leader) = self.board.leader().filter(|_| self.rng.random_bool(0.08)) {
                self.stop(leader);
                self.restart(leader);
            }
        }
        self.wait_for_grant(Side::Original);
        self.run_ms(500);
        chosen
    }

    fn stop(&mut self, id: u64) {
        self.board.record_stopped(id);
        self.killed.kill(&mut self.sim, name(id));
        self.machines[&id].disk.cut_power();
        self.marks.remove(&id);
        self.load.hosts.borrow_mut().remove(&id);
    }

    fn restart(&mut self, host: u64) {
        self.killed.restart(&mut self.sim, name(host));
        self.load.hosts.borrow_mut().insert(host);
    }

    fn between(&self, ones: &[u64], others: &[u64], change: fn(&Sim<'static>, String, String)) {
        for one in ones {
            others
                .iter()
                .for_each(|other| change(&self.sim, name(*one), name(*other)));
        }
    }

    fn run_some_ms(&mut self, range: std::ops::Range<u64>) {
        let millis = self.rng.random_range(range);
        self.run_ms(millis);
    }

    /// Runs the simulation, and checks that no running original lowers its mark.
    fn run_ms(&mut self, millis: u64) {
        let end = self.sim.elapsed() + Duration::from_millis(millis);
        let sequence = SEQUENCE.parse().unwrap();
        while self.sim.elapsed() < end {
            for _ in 0..5 {
                self.sim.step().unwrap();
            }
            for (id, node) in self.board.running() {
                let mark = node
                    .tables()
                    .with_table(|table| table.get(&sequence)?.high)
                    .unwrap_or(0);
                let before = self.marks.insert(id, mark).unwrap_or(0);
                check!(
                    self,
                    before <= mark,
                    "I7: the mark of node {id} fell from {before} to {mark}"
                );
            }
        }
    }

    fn highest_mark(&self, nodes: &[u64]) -> u64 {
        nodes
            .iter()
            .filter_map(|id| self.marks.get(id).copied())
            .max()
            .unwrap_or(0)
    }

    fn grants_since(&self, since: Duration) -> Vec<Grant> {
        let grants = self.grants.borrow();
        grants
            .iter()
            .filter(|grant| since <= grant.sent)
            .cloned()
            .collect()
    }

    fn wait_for_grant(&mut self, side: Side) {
        let since = self.sim.elapsed();
        while !self
            .grants_since(since)
            .iter()
            .any(|grant| grant.side == side)
        {
            check!(
                self,
                self.sim.elapsed() < since + Duration::from_secs(10),
                "I10: no grant",
            );
            self.run_ms(50);
        }
    }

    /// Checks that the originals serve, and have never repeated an id.
    fn check_healthy(&mut self) {
        for (id, node) in self.board.running() {
            check!(
                self,
                node.history.halt_reason().is_none(),
                "I10: node {id} halted",
            );
        }
        self.wait_for_grant(Side::Original);
        self.check_unique(|grant| grant.side == Side::Original);
    }

    fn check_unique(&self, is_checked: impl Fn(&Grant) -> bool) {
        let mut grants = self.grants_since(Duration::ZERO);
        grants.retain(is_checked);
        grants.sort_by_key(|grant| *grant.values.start());
        let overlap = grants
            .windows(2)
            .find(|pair| pair[1].values.start() <= pair[0].values.end());
        check!(self, overlap.is_none(), "I1: {overlap:?}");
    }

    fn check_no_exit(&self, nodes: &[u64], cause: &str) {
        let exit = self
            .board
            .seen()
            .exits
            .iter()
            .find(|exit| nodes.contains(&exit.node))
            .cloned();
        check!(
            self,
            exit.is_none(),
            "{cause} made an intact node exit: {exit:?}"
        );
    }

    fn note(&self, what: &str) {
        self.board.note(self.sim.elapsed(), what);
    }

    /// Returns the events so far, for the message of a failed check.
    fn trace(&self) -> String {
        let trace = |board: &Observer| board.seen().trace.join("\n");
        format!("{}\ncopies:\n{}", trace(&self.board), trace(&self.copies))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        // Drop the Raft handles before their runtimes.
        self.board.take();
        self.copies.take();
    }
}

/// Leases at one host and records the grants.
async fn lease(host: u64, grants: Rc<RefCell<Vec<Grant>>>, load: Rc<Load>) {
    let client = workers::client([host].into_iter());
    let sequence = SEQUENCE.parse().unwrap();
    let side = if host > COPY {
        Side::Copy
    } else {
        Side::Original
    };
    loop {
        let sent = now();
        let count = if side == Side::Copy {
            1
        } else {
            load.count.get()
        };
        let is_running = load.hosts.borrow().contains(&host);
        if is_running
            && let Ok(count) = RangeCount::try_from(count)
            && let Ok(grant) = client.lease(&sequence, count).await
        {
            let values = grant.first()..=grant.last();
            grants.borrow_mut().push(Grant { sent, side, values });
        }
        let hosts = load.hosts.borrow().len() as u64;
        wait_ms(if load.is_heavy.get() {
            10
        } else {
            100 * hosts.max(1)
        })
        .await;
    }
}
