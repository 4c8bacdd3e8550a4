//! Scripted faults that must, or must not, replace the leader. All times are simulated.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use highwater_common::sequence::RangeCount;
use reqwest::{Method, Request};
use tokio::io::copy_bidirectional;
use tokio::task::JoinSet;
use turmoil::Sim;
use turmoil::net::{TcpListener, TcpStream};

use super::disks::{DiskFault, MachineDisk};
use super::firewall::{self, Action, Rule};
use super::machine::{KilledHosts, Machine, PEER_PORT, name, url};
use super::observer::{Observer, wait_ms};
use super::processes::run_seeded;
use super::run::memory_directory;
use super::{transport, workers};
use crate::config::Timing;

/// Enough for an election and a grant on this network.
const ELECTION_AND_GRANT: Duration = Duration::from_millis(50);
/// Enough for a leader that cannot commit to pause its heartbeats, and for the election that follows.
const STALL_AND_ELECTION_MS: u64 = 7_500;

fn proxy(id: u64) -> String {
    format!("proxy-{id}")
}

/// The state that all clients share.
#[derive(Default)]
struct Clients {
    grants: Cell<u64>,
    /// The nodes that have granted since this set was last cleared.
    granting: RefCell<BTreeSet<u64>>,
    are_idle: Cell<bool>,
}

/// A cluster with one client at each node, on a network with 1 ms of latency.
pub(super) struct Cluster {
    pub(super) sim: Sim<'static>,
    pub(super) board: Observer,
    killed: KilledHosts,
    disks: Vec<MachineDisk>,
    clients: Rc<Clients>,
    _directory: tempfile::TempDir,
}

impl Cluster {
    pub(super) fn start(nodes: u64, peer_host: fn(u64) -> String) -> Self {
        firewall::install();
        let mut builder = turmoil::Builder::new();
        builder
            .simulation_duration(Duration::from_secs(60))
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(Duration::from_millis(1))
            .tcp_capacity(4_096);
        let directory = memory_directory();
        let path = directory.path().to_owned();
        let mut cluster = Self {
            sim: builder.build(),
            board: Observer::default(),
            killed: KilledHosts::default(),
            disks: Vec::new(),
            clients: Rc::default(),
            _directory: directory,
        };
        for id in 1..=nodes {
            let machine = Machine {
                peer_host,
                ..Machine::new(id, nodes, &path, &cluster.board)
            };
            cluster.disks.push(machine.disk.clone());
            let Self { sim, killed, .. } = &mut cluster;
            killed.add(sim, name(id), move || machine.clone().run());
            killed.add(sim, proxy(id), move || run_proxy(id));
            let client = run_client(id, Rc::clone(&cluster.clients));
            cluster.sim.client(format!("client-{id}"), client);
        }
        cluster.time_to_grants(20);
        cluster.run_ms(500);
        cluster
    }

    pub(super) fn kill(&mut self, host: String) {
        self.killed.kill(&mut self.sim, host);
    }

    fn restart(&mut self, host: String) {
        self.killed.restart(&mut self.sim, host);
    }

    pub(super) fn disk(&self, node: u64) -> &MachineDisk {
        &self.disks[usize::try_from(node - 1).unwrap()]
    }

    /// Sets the round trip between the nodes 1 to `nodes`.
    pub(super) fn set_round_trip(&self, nodes: u64, round_trip: Duration) {
        for one in 1..=nodes {
            for other in 1..one {
                self.sim
                    .set_link_latency(name(one), name(other), round_trip / 2);
            }
        }
    }

    pub(super) fn run_ms(&mut self, millis: u64) {
        for _ in 0..millis {
            self.sim.step().unwrap();
        }
    }

    /// Stops the clients' requests until the end of the next [`Self::run_idle_ms`].
    pub(super) fn pause_clients(&self) {
        self.clients.are_idle.set(true);
    }

    /// Runs without requests from the clients, which takes a fraction of the CPU time.
    pub(super) fn run_idle_ms(&mut self, millis: u64) {
        self.clients.are_idle.set(true);
        self.run_ms(millis);
        self.clients.are_idle.set(false);
    }

    /// Runs until the clients have received this many more grants.
    fn time_to_grants(&mut self, count: u64) -> Duration {
        let started = self.sim.elapsed();
        let wanted = self.clients.grants.get() + count;
        while self.clients.grants.get() < wanted {
            self.run_ms(1);
        }
        self.sim.elapsed() - started
    }

    /// Returns the time until the first grant that was not already on its way.
    fn time_to_recover(&mut self) -> Duration {
        self.run_ms(5);
        Duration::from_millis(5) + self.time_to_grants(1)
    }

    /// Returns the current term and leader.
    pub(super) fn leadership(&self) -> (u64, u64) {
        self.board.leadership().unwrap()
    }

    pub(super) fn leader(&self) -> u64 {
        self.board.leader().unwrap()
    }

    /// Gives the followers these fsync times, in the order of their ids, and kills the leader.
    fn kill_leader_with_fsyncs(&mut self, fsyncs_ms: &[u64]) {
        let leader = self.leader();
        let followers = (1..).filter(|id| *id != leader);
        for (millis, follower) in fsyncs_ms.iter().zip(followers) {
            let time = Duration::from_millis(*millis);
            self.disk(follower).database.set_sync_time(time);
        }
        self.run_ms(100);
        self.board.record_stopped(leader);
        self.kill(name(leader));
    }

    /// Returns whether a grant that was not already on its way arrives within this time.
    fn grants_within_ms(&mut self, millis: u64) -> bool {
        self.run_ms(5);
        let grants = self.clients.grants.get();
        (0..millis).any(|_| {
            self.run_ms(1);
            grants < self.clients.grants.get()
        })
    }

    /// Runs until each of these nodes has granted, and returns whether they did within this time.
    pub(super) fn all_grant_within(&mut self, nodes: &[u64], limit: Duration) -> bool {
        let end = self.sim.elapsed() + limit;
        // A grant may already be on its way.
        self.run_ms(5);
        self.clients.granting.take();
        while self.sim.elapsed() < end {
            self.run_ms(1);
            let granting = self.clients.granting.borrow();
            if nodes.iter().all(|node| granting.contains(node)) {
                return true;
            }
        }
        false
    }

    /// Runs `work` on a client's machine, and returns its result.
    pub(super) fn run_client<T: 'static>(&mut self, work: impl Future<Output = T> + 'static) -> T {
        let result = self.start_client(work);
        loop {
            if let Some(result) = result.take() {
                return result;
            }
            self.run_ms(1);
        }
    }

    /// Starts `work` on a client's machine, and returns the place of its result.
    fn start_client<T: 'static>(
        &mut self,
        work: impl Future<Output = T> + 'static,
    ) -> Rc<Cell<Option<T>>> {
        let result = Rc::new(Cell::new(None));
        let place = Rc::clone(&result);
        let host = format!("operator-{}", self.sim.elapsed().as_millis());
        self.sim.client(host, async move {
            place.set(Some(work.await));
            Ok(())
        });
        result
    }

    /// Asserts that another node soon replaces a leader that cannot commit, and grants.
    fn assert_stalled_leader_is_replaced(&mut self, leader: u64) {
        self.run_ms(STALL_AND_ELECTION_MS);
        let grants = self.clients.grants.get();
        self.run_ms(200);
        assert!(
            grants < self.clients.grants.get(),
            "I10: a connected majority with working disks granted nothing"
        );
        assert_ne!(self.leader(), leader);
    }

    /// Applies a fault repeatedly, and asserts that the term stays the same and that grants follow.
    /// The clients are idle in every other round, because only a follower whose log is complete can
    /// win an election.
    fn assert_leader_survives(&mut self, mut fault: impl FnMut(&mut Self, u64, u64)) {
        let (term, leader) = self.leadership();
        for are_idle in [true, false, true, false] {
            self.clients.are_idle.set(are_idle);
            self.run_ms(50);
            fault(self, leader, leader % 3 + 1);
            self.clients.are_idle.set(false);
            self.time_to_grants(1);
            assert_eq!(self.leadership(), (term, leader));
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Drop the Raft handles before their runtimes.
        self.board.take();
    }
}

/// Forwards connections to a node's peer port.
async fn run_proxy(id: u64) -> turmoil::Result {
    let listener = TcpListener::bind(("0.0.0.0", PEER_PORT)).await?;
    let mut connections = JoinSet::new();
    loop {
        let (mut client, _) = listener.accept().await?;
        connections.spawn(async move {
            let mut node = TcpStream::connect((name(id), PEER_PORT)).await?;
            copy_bidirectional(&mut client, &mut node).await
        });
    }
}

async fn run_client(id: u64, clients: Rc<Clients>) -> turmoil::Result {
    let client = workers::client([id].into_iter());
    let sequence = "photos".parse()?;
    loop {
        if !clients.are_idle.get() && client.lease(&sequence, RangeCount::ONE).await.is_ok() {
            clients.grants.set(clients.grants.get() + 1);
            clients.granting.borrow_mut().insert(id);
        }
        wait_ms(5).await;
    }
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn crashed_leader_is_replaced_without_a_timeout() {
    run_seeded(|| {
        for nodes in [3, 5] {
            let mut cluster = Cluster::start(nodes, name);
            let leader = cluster.leader();

            cluster.board.record_stopped(leader);
            cluster.kill(name(leader));

            let pause = cluster.time_to_recover();
            assert!(pause <= ELECTION_AND_GRANT, "{nodes} nodes: {pause:?}");
        }
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn silent_leader_is_replaced_when_its_lease_expires() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let leader = cluster.leader();

        for other in (1..=3).filter(|id| *id != leader) {
            cluster.sim.hold(name(leader), name(other));
        }

        let pause = cluster.time_to_recover();
        let timing = Timing::default();
        let lease = timing.election_max();
        let expected = lease - timing.heartbeat()..=lease + ELECTION_AND_GRANT;
        assert!(expected.contains(&pause), "{pause:?}");
    });
}

/// The first candidate's idle connections to the restarted node die while their pings are paused.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn idle_connections_are_reopened_together_with_the_connection_for_calls() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let leader = cluster.leader();
        let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
        let restarted = followers[0];
        let candidate = followers[1];
        // The partition loses the packets that would close the connections.
        cluster.sim.partition(name(restarted), name(candidate));
        cluster.board.record_stopped(restarted);
        cluster.kill(name(restarted));
        cluster.run_idle_ms(10);
        cluster.sim.repair(name(restarted), name(candidate));
        cluster.restart(name(restarted));
        cluster.run_idle_ms(3_000);
        firewall::block(&[Rule {
            from: candidate,
            to: restarted,
            action: Action::DropNew,
        }]);

        cluster.board.record_stopped(leader);
        cluster.kill(name(leader));

        assert!(cluster.all_grant_within(&followers, ELECTION_AND_GRANT * 2));
    });
}

/// The election and its first commit take 5 fsyncs. A pending write, a retried batch and the
/// lease itself add up to 3.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn slow_disks_elect_a_leader_in_one_term() {
    run_seeded(|| {
        let cases: [&[u64]; 5] = [
            &[2_200; 2],
            &[4_000; 4],
            &[4_000, 1],
            &[1, 4_000],
            &[4_000, 4_000, 1, 1],
        ];
        for fsyncs_ms in cases {
            let mut cluster = Cluster::start(fsyncs_ms.len() as u64 + 1, name);
            let (term, _) = cluster.leadership();

            cluster.kill_leader_with_fsyncs(fsyncs_ms);

            let has_granted = cluster.grants_within_ms(8 * fsyncs_ms.iter().max().unwrap());
            let new_term = cluster.board.leadership().map(|(term, _)| term);
            assert_eq!(
                (has_granted, new_term),
                (true, Some(term + 1)),
                "I10: the election was interrupted with fsyncs of {fsyncs_ms:?} ms"
            );
        }
    });
}

/// The highest id is the first candidate. It restarts during the voter's fsync, so nobody wins.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn disk_that_has_recovered_does_not_delay_the_next_election() {
    run_seeded(|| {
        // The disk is slow for the vote alone, or also for the writes that measure it.
        for slow_ms in [1_000, 8_000] {
            let mut cluster = Cluster::start(3, name);
            let followers: Vec<u64> = (1..=3).filter(|id| *id != cluster.leader()).collect();
            let voter = followers[0];
            let candidate = followers[1];
            cluster.clients.are_idle.set(true);
            cluster.run_ms(100);
            cluster.kill_leader_with_fsyncs(&[5_000, 1]);
            cluster.run_ms(500);
            cluster.board.record_stopped(candidate);
            cluster.kill(name(candidate));

            cluster.run_ms(slow_ms - 500);
            cluster.disk(voter).database.reset_sync_time_max();
            cluster.restart(name(candidate));
            cluster.clients.are_idle.set(false);

            // The fsync in progress still takes its time.
            let pending_ms = 5_000 - slow_ms % 5_000;
            assert!(
                cluster.grants_within_ms(pending_ms + 3_000),
                "I10: fast disks granted nothing after {slow_ms} ms of slow fsyncs"
            );
        }
    });
}

/// The slow node has the highest id in the first case, so it is the first candidate.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn majority_with_fast_disks_does_not_wait_for_a_slow_node_to_vote() {
    run_seeded(|| {
        for fsyncs_ms in [[1, 1, 1, 4_000], [4_000, 1, 1, 1]] {
            let mut cluster = Cluster::start(5, name);

            cluster.kill_leader_with_fsyncs(&fsyncs_ms);

            let pause = cluster.time_to_recover();
            assert!(pause <= ELECTION_AND_GRANT, "{fsyncs_ms:?}: {pause:?}");
        }
    });
}

/// The leader's heartbeats still reach a quorum, but only one disk of that quorum works.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn hung_leader_that_reaches_only_one_follower_is_replaced() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let leader = cluster.leader();

        cluster.disk(leader).inject(DiskFault::Hung);
        cluster.sim.partition(name(leader), name(leader % 3 + 1));

        cluster.assert_stalled_leader_is_replaced(leader);
    });
}

/// The two partitioned nodes need the vote of the follower that still hears from the leader.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn leader_whose_quorum_includes_a_hung_follower_is_replaced() {
    run_seeded(|| {
        let mut cluster = Cluster::start(5, name);
        let leader = cluster.leader();
        let followers: Vec<u64> = (1..=5).filter(|id| *id != leader).collect();

        cluster.disk(followers[0]).inject(DiskFault::Hung);
        for follower in &followers[1..3] {
            cluster.sim.partition(name(leader), name(*follower));
        }

        cluster.assert_stalled_leader_is_replaced(leader);
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn leader_survives_stalled_commits_if_no_other_majority_can_commit() {
    run_seeded(|| {
        for is_follower_partitioned in [false, true] {
            let mut cluster = Cluster::start(3, name);
            let (term, leader) = cluster.leadership();
            if is_follower_partitioned {
                for other in (1..=3).filter(|id| *id != leader % 3 + 1) {
                    cluster.sim.partition(name(other), name(leader % 3 + 1));
                }
            }

            (1..=3).for_each(|id| cluster.disk(id).inject(DiskFault::Hung));
            cluster.run_ms(STALL_AND_ELECTION_MS);
            (1..=3).for_each(|id| cluster.disk(id).heal(DiskFault::Hung));

            cluster.time_to_grants(1);
            assert_eq!(cluster.leadership(), (term, leader));
        }
    });
}

/// Every working quorum needs the hung follower. The silent nodes stand for machines without power.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn leader_survives_a_hung_follower_while_two_of_five_nodes_are_down() {
    run_seeded(|| {
        for is_silent in [false, true] {
            let mut cluster = Cluster::start(5, name);
            let (term, leader) = cluster.leadership();
            let followers: Vec<u64> = (1..=5).filter(|id| *id != leader).collect();
            for down in &followers[2..] {
                if is_silent {
                    for other in (1..=5).filter(|id| id != down) {
                        cluster.sim.partition(name(*down), name(other));
                    }
                }
                cluster.board.record_stopped(*down);
                cluster.kill(name(*down));
            }

            cluster.disk(followers[0]).inject(DiskFault::Hung);
            cluster.run_ms(STALL_AND_ELECTION_MS);
            cluster.disk(followers[0]).heal(DiskFault::Hung);

            cluster.time_to_grants(1);
            assert_eq!(cluster.leadership(), (term, leader));
            assert!(!cluster.board.consensus(leader).has_given_way());
        }
    });
}

/// One entry can wait for two fsyncs, of which the first is too short to count as a stalled disk.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn leader_survives_slow_disks_on_all_nodes() {
    run_seeded(|| {
        for (nodes, fsync_ms) in [(3, 2_800), (3, 7_000), (5, 6_000)] {
            let mut cluster = Cluster::start(nodes, name);
            let leadership = cluster.leadership();

            for id in 1..=nodes {
                let database = &cluster.disk(id).database;
                database.set_sync_time(Duration::from_millis(fsync_ms));
            }
            cluster.run_ms(3 * fsync_ms);

            assert_eq!(cluster.leadership(), leadership, "{fsync_ms} ms");
        }
    });
}

/// The three followers could elect another leader, which would not commit any sooner.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn leader_survives_a_slow_commit_while_one_of_five_nodes_is_down() {
    run_seeded(|| {
        let mut cluster = Cluster::start(5, name);
        let (term, leader) = cluster.leadership();
        let down = leader % 5 + 1;
        cluster.kill(name(down));
        let followers = || (1..=5).filter(|id| ![leader, down].contains(id));

        followers().for_each(|id| cluster.disk(id).inject(DiskFault::Hung));
        cluster.run_ms(4_000);
        followers().for_each(|id| cluster.disk(id).heal(DiskFault::Hung));

        cluster.time_to_grants(20);
        assert_eq!(cluster.leadership(), (term, leader));
    });
}

/// The slow follower reports its status first, because the messages of the other one are late.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn transfer_does_not_pause_grants_for_a_slow_follower() {
    const DELAY_MS: u64 = 60;
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let leader = cluster.leader();
        let fast = leader % 3 + 1;
        let slow = fast % 3 + 1;
        cluster.disk(slow).inject(DiskFault::Hung);
        cluster.run_ms(50);

        cluster.sim.hold(name(leader), name(fast));
        // A client would first read the status, which waits for the late follower.
        let path = format!("{}/v1/cluster/transfer-leader", url(leader));
        cluster.start_client(transport::send(Request::new(
            Method::POST,
            path.parse().unwrap(),
        )));
        cluster.run_ms(DELAY_MS);
        cluster.sim.release(name(leader), name(fast));

        // The first grants were proposed before the transfer.
        let pause = cluster.time_to_grants(10);
        assert!(pause <= ELECTION_AND_GRANT * 2, "{pause:?}");
        assert_eq!(cluster.leader(), fast);
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn former_leader_does_not_count_its_term_as_failover() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let mut former = cluster.leader();
        // The second of these leaders has been a follower before.
        for _ in 0..2 {
            former = cluster.leader();
            let operator = workers::client([former].into_iter());
            cluster.run_client(async move { operator.transfer_leader(None).await.unwrap() });
            cluster.run_idle_ms(1_000);
        }

        let metrics = format!("{}/metrics", url(former));
        let request = Request::new(Method::GET, metrics.parse().unwrap());
        let text = cluster.run_client(async {
            let response = transport::send(request).await.unwrap();
            response.text().await.unwrap()
        });

        let metric = "highwater_last_failover_duration_seconds ";
        let seconds = text.lines().find_map(|line| line.strip_prefix(metric));
        let failover = Duration::from_secs_f64(seconds.unwrap().parse().unwrap());
        assert!(failover <= ELECTION_AND_GRANT, "{failover:?}");
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn transfer_to_a_lagging_follower_fails_without_pausing_grants() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let leader = cluster.leader();
        let slow = leader % 3 + 1;
        cluster.disk(slow).inject(DiskFault::Hung);
        cluster.run_ms(50);

        let operator = workers::client([leader].into_iter());
        let result =
            cluster.start_client(async move { operator.transfer_leader(Some(slow)).await });

        let error = loop {
            let pause = cluster.time_to_grants(1);
            assert!(pause <= ELECTION_AND_GRANT, "{pause:?}");
            if let Some(result) = result.take() {
                break result.unwrap_err().to_string();
            }
        };
        assert!(error.contains("no eligible voter caught up"), "{error}");
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn leader_survives_proxies_that_close_all_connections() {
    run_seeded(|| {
        Cluster::start(3, proxy).assert_leader_survives(|cluster, _, _| {
            for millis in [150, 150, 150, 300, 500] {
                (1..=3).for_each(|id| cluster.restart(proxy(id)));
                cluster.run_ms(millis);
            }
        });
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn leader_survives_while_only_its_own_proxy_refuses_connections() {
    run_seeded(|| {
        Cluster::start(3, proxy).assert_leader_survives(|cluster, leader, _| {
            cluster.kill(proxy(leader));
            cluster.run_ms(500);
            cluster.restart(proxy(leader));
            cluster.run_ms(300);
        });
    });
}

/// Without both proxies, the follower sees exactly what it would see after the leader's crash. It
/// still reaches the other follower, which hears the leader.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn leader_survives_a_flapping_link_to_one_follower() {
    run_seeded(|| {
        Cluster::start(3, proxy).assert_leader_survives(|cluster, leader, follower| {
            for millis in [30, 400] {
                cluster.kill(proxy(leader));
                cluster.kill(proxy(follower));
                cluster.run_ms(millis);
                cluster.restart(proxy(leader));
                cluster.restart(proxy(follower));
                cluster.run_ms(250);
            }
        });
    });
}
