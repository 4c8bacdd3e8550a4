//! Scripted simulations of concurrent clients on a 20 ms link, where rounds overlap. All times are
//! simulated.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use highwater_common::sequence::{RangeCount, SequenceName};
use highwater_common::wire::{AlterBody, Number};
use highwater_history::{LeaseOutcome, Line, Operation};
use openraft::async_runtime::WatchReceiver;
use turmoil::Sim;

use super::machine::{self, Machine};
use super::observer::{Observer, wait_ms};
use super::processes::run_seeded;
use super::run::memory_directory;
use super::workers::{Worker, client};

const ROUND_TRIP: Duration = Duration::from_millis(20);
const CLIENTS: u64 = 16;
/// The number of leases that each client sends.
const LEASES: u64 = 8;
const DEADLINE: Duration = Duration::from_secs(10);
const PLAIN: &str = "plain";
const CACHED: &str = "cached";

struct Cluster {
    sim: Sim<'static>,
    board: Observer,
    nodes: u64,
    hosts: u64,
    _directory: tempfile::TempDir,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Drop the Raft handles before their runtimes.
        self.board.take();
    }
}

impl Cluster {
    /// Starts a cluster that has measured its latency, has granted id 1 of [`PLAIN`], and has an
    /// open window of [`CACHED`].
    fn start(nodes: u64, round_trip: Duration) -> Self {
        let directory = memory_directory();
        let board = Observer::default();
        let mut sim = turmoil::Builder::new()
            .rng_seed(1)
            .simulation_duration(Duration::from_secs(60))
            .min_message_latency(Duration::ZERO)
            .max_message_latency(Duration::ZERO)
            .tcp_capacity(4_096)
            .build();
        for id in 1..=nodes {
            let machine = Machine::new(id, nodes, directory.path(), &board);
            machine.disk.slow_down(Some(Duration::from_millis(1)));
            sim.host(machine::name(id), move || machine.clone().run());
            for other in 1..id {
                sim.set_link_latency(machine::name(id), machine::name(other), round_trip / 2);
            }
        }
        let mut cluster = Self {
            sim,
            board,
            nodes,
            hosts: 0,
            _directory: directory,
        };
        cluster.spawn(async move {
            wait_ms(2_500).await;
            let client = client(1..=nodes);
            let lease = async |text| client.lease(&name(text), RangeCount::ONE).await.unwrap();
            lease(PLAIN).await;
            lease(CACHED).await;
            let body = AlterBody {
                cache: Some(Number::from(100_000_u64)),
                ..AlterBody::default()
            };
            client.alter_sequence(&name(CACHED), &body).await.unwrap();
            lease(CACHED).await;
        });
        cluster.finish();
        cluster
    }

    fn spawn(&mut self, task: impl Future<Output = ()> + 'static) {
        self.hosts += 1;
        self.sim.client(format!("client-{}", self.hosts), async {
            task.await;
            Ok(())
        });
    }

    /// Starts clients that each send [`LEASES`] leases to `node`, one at a time and without
    /// retries. They start 1 ms apart, so that they do not simply share every round.
    fn spawn_clients(&mut self, clients: u64, node: u64, sequence: &'static str) {
        let worker = Worker {
            name: format!("at-{node}"),
            nodes: self.nodes,
            seed: 0,
            board: self.board.clone(),
            stop: Rc::default(),
            at_work: Rc::new(Cell::new(0)),
        };
        self.spawn(async move {
            let clients = (0..clients).map(async |number| {
                wait_ms(number).await;
                for _ in 0..LEASES {
                    worker
                        .lease_without_retry(node, &name(sequence), RangeCount::ONE, DEADLINE)
                        .await;
                }
            });
            futures::future::join_all(clients).await;
        });
    }

    /// Runs until all clients have finished, and returns their leases.
    fn finish(&mut self) -> Vec<Line> {
        let before = self.board.seen().lines.len();
        self.sim.run().unwrap();
        self.board.seen().lines[before..].to_vec()
    }

    fn median_latency(&mut self, clients: u64, node: u64, sequence: &'static str) -> Duration {
        self.spawn_clients(clients, node, sequence);
        let leases = self.finish();
        assert!(leases.iter().all(Line::is_grant), "{leases:?}");
        let latencies = leases.iter().map(|line| line.received_ns - line.sent_ns);
        let mut latencies: Vec<u64> = latencies.collect();
        latencies.sort_unstable();
        Duration::from_nanos(latencies[latencies.len() / 2])
    }

    fn leader_and_follower(&self) -> (u64, u64) {
        let leader = self.board.leader().unwrap();
        (leader, leader % self.nodes + 1)
    }

    fn pipelined_entries(&self, node: u64) -> u64 {
        let consensus = self.board.consensus(node);
        consensus.metrics().raft.count_pipelined()
    }

    /// Runs until `node` has at least this many entries that it has not applied.
    fn wait_for_entries_in_flight(&mut self, node: u64, entries: u64) {
        let metrics = self.board.consensus(node).raft().metrics();
        let in_flight = || {
            let metrics = metrics.borrow_watched();
            metrics.last_log_index.unwrap() - metrics.last_applied.unwrap().index()
        };
        while in_flight() < entries {
            let has_finished = self.sim.step().unwrap();
            assert!(!has_finished, "{entries} entries were never in flight");
        }
    }

    /// Finishes the run, and checks that every lease of [`PLAIN`] was applied exactly once.
    fn assert_all_granted_without_gaps(&mut self, clients: u64) {
        self.finish();
        let seen = self.board.seen();
        let ids = seen.lines.iter().map(|line| match line.operation {
            Operation::Lease {
                outcome: LeaseOutcome::Granted { first, .. },
                ..
            } => first,
            _ => panic!("{line:?}"),
        });
        let mut ids: Vec<u64> = ids.collect();
        ids.sort_unstable();
        let expected = Vec::from_iter(2..=1 + clients * LEASES);
        assert_eq!(ids, expected, "each lease must be applied once");
    }
}

fn name(text: &str) -> SequenceName {
    text.parse().unwrap()
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn concurrent_clients_wait_at_most_a_fifth_longer_than_one_client() {
    run_seeded(|| {
        for nodes in [3, 5] {
            let mut cluster = Cluster::start(nodes, ROUND_TRIP);
            let (leader, follower) = cluster.leader_and_follower();
            // In a cluster of 3, a follower completes the leadership check itself.
            let relayed = if nodes == 3 { 1 } else { 2 };
            for (node, sequence, round_trips) in [
                (leader, PLAIN, 1),
                (leader, CACHED, 1),
                (follower, PLAIN, 2),
                (follower, CACHED, relayed),
            ] {
                let one = cluster.median_latency(1, node, sequence);
                let many = cluster.median_latency(CLIENTS, node, sequence);

                let case = format!("{nodes} nodes, {sequence} at {node}: {one:?} and {many:?}");
                assert_eq!(
                    one.as_millis() / ROUND_TRIP.as_millis(),
                    round_trips,
                    "{case}"
                );
                assert!(many <= one * 12 / 10, "{case}");
            }
        }
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn fast_link_keeps_one_entry_in_flight() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, Duration::ZERO);
        let (leader, follower) = cluster.leader_and_follower();

        cluster.spawn_clients(CLIENTS, leader, PLAIN);
        cluster.spawn_clients(CLIENTS, follower, PLAIN);

        cluster.assert_all_granted_without_gaps(2 * CLIENTS);
        assert_eq!(cluster.pipelined_entries(leader), 0);
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn transfer_with_several_entries_in_flight_applies_each_lease_once() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, ROUND_TRIP);
        let (leader, follower) = cluster.leader_and_follower();
        cluster.spawn_clients(CLIENTS, leader, PLAIN);
        cluster.spawn_clients(CLIENTS, follower, PLAIN);
        cluster.wait_for_entries_in_flight(leader, 8);

        cluster.spawn(async move {
            let client = client(leader..=leader);
            client.transfer_leader(Some(follower)).await.unwrap();
        });

        cluster.assert_all_granted_without_gaps(2 * CLIENTS);
        assert_eq!(cluster.board.leader(), Some(follower));
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn leader_crash_with_several_entries_in_flight_applies_each_lease_once() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, ROUND_TRIP);
        let (leader, follower) = cluster.leader_and_follower();
        cluster.spawn_clients(CLIENTS, follower, PLAIN);
        cluster.wait_for_entries_in_flight(leader, 8);

        cluster.board.record_stopped(leader);
        cluster.sim.crash(machine::name(leader));

        cluster.assert_all_granted_without_gaps(CLIENTS);
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn deposed_leader_with_several_entries_in_flight_applies_each_lease_once() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, ROUND_TRIP);
        let (leader, _) = cluster.leader_and_follower();
        let others = || (1..=3).filter(|node| *node != leader).map(machine::name);
        cluster.spawn_clients(CLIENTS, leader, PLAIN);
        // The followers already have the oldest of these entries, and never get the newest.
        cluster.wait_for_entries_in_flight(leader, 10);

        others().for_each(|other| cluster.sim.partition(machine::name(leader), other));
        while cluster.board.leader() == Some(leader) {
            assert!(!cluster.sim.step().unwrap(), "the leader was not deposed");
        }
        others().for_each(|other| cluster.sim.repair(machine::name(leader), other));

        cluster.assert_all_granted_without_gaps(CLIENTS);
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn no_entry_is_proposed_while_windows_are_paused() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, ROUND_TRIP);
        let (leader, _) = cluster.leader_and_follower();
        // Only the advance of the cached sequence pauses a window.
        for (sequence, pipelined) in [(CACHED, 0), (PLAIN, 1)] {
            let before = cluster.pipelined_entries(leader);
            cluster.spawn(async move {
                let client = client(leader..=leader);
                client.advance(&name(sequence), 500).await.unwrap();
            });
            cluster.wait_for_entries_in_flight(leader, 1);

            cluster.spawn_clients(1, leader, PLAIN);
            cluster.finish();

            assert_eq!(cluster.pipelined_entries(leader) - before, pipelined);
        }
    });
}
