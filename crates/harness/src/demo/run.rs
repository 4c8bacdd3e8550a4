//! One demo run: starts the nodes and workers, kills leaders, takes the final leases and reads, and
//! shuts the cluster down.

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use highwater_common::sequence::{RangeCount, SequenceName};
use highwater_common::wire::ClusterBody;
use tokio::sync::mpsc;
use tokio::time::{Instant, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::nemesis::Nemesis;
use super::nodes::{Nodes, POLL_INTERVAL};
use super::reporter::Reporter;
use super::stats::Stats;
use super::view::{Command, Leader, NodeStatus, Phase};
use super::{DemoInjection, DemoPlan, lock_stats};
use crate::HarnessError;
use crate::clock::monotonic_ns;
use crate::cluster::{LocalCluster, StatusClient};
use crate::node::Program;
use crate::recorded_run::{RecordedRun, SequenceKind, sequence_name};

/// The sequences, which are assigned to the workers in turn.
const SEQUENCES: [(&str, SequenceKind); 3] = [
    (UNCACHED, SequenceKind::Counter(SEQUENCE_START)),
    ("demo-time", SequenceKind::TimeBased),
    (CACHED, SequenceKind::Cached(100)),
];
pub(super) const UNCACHED: &str = "demo";
pub(super) const CACHED: &str = "demo-cached";
/// The first id of both counters.
pub(super) const SEQUENCE_START: u64 = 1;
const WORKERS: usize = 8;
/// How often the screen's view is refreshed.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// User input for a running demo.
#[derive(Debug)]
pub(super) struct Controls {
    pub(super) commands: mpsc::Receiver<Command>,
    /// Cancelled when the user asks to finish early.
    pub(super) finish: CancellationToken,
}

#[derive(Debug)]
pub(super) struct Run<'a> {
    pub(super) plan: &'a DemoPlan,
    pub(super) reporter: &'a Reporter<'a>,
    pub(super) recorded: &'a RecordedRun,
    pub(super) stats: &'a Mutex<Stats>,
}

impl Run<'_> {
    pub(super) async fn execute(
        &self,
        directory: &Path,
        controls: Controls,
    ) -> Result<(), HarnessError> {
        let program = Program::current()?;
        let mut nodes = Nodes::create(directory, self.plan.size, program, self.reporter)?;
        // Let the user lease from any other sequence without creating it first.
        let options = ["--auto-create", "--require-init"];
        nodes.cluster.serve_with(&options);
        let status_client = nodes.cluster.status_client();
        tokio::select! {
            result = self.execute_on(&mut nodes, controls) => result,
            () = self.refresh_view(&status_client), if !self.reporter.is_plain() => Ok(()),
        }
    }

    async fn execute_on(
        &self,
        nodes: &mut Nodes<'_>,
        controls: Controls,
    ) -> Result<(), HarnessError> {
        let count = self.plan.size.nodes();
        let directory = nodes.cluster.directory().display();
        self.reporter
            .log(format_args!("starting {count} nodes in {directory}"));
        nodes.cluster.initialize().await?;
        nodes.start_all().await?;
        let urls = nodes.cluster.urls();
        let step = "cannot create the demo sequences";
        let created = self.recorded.create_sequences(&urls, &SEQUENCES, step);
        let sequences = created.await?;
        for (name, sequence) in workers() {
            let worker = self.recorded.worker(name, 1, &urls, &sequence)?;
            self.recorded.spawn(worker.run(self.recorded.stop_token()));
        }
        self.reporter.log(format_args!(
            "{WORKERS} workers are leasing ids from all nodes for {:?}",
            self.plan.duration
        ));
        tokio::select! {
            result = self.kill_leaders(nodes, controls) => result?,
            error = self.recorded.wait_for_failure() => return Err(error),
            () = self.report_progress() => {}
        }
        self.reporter
            .update_view(|view| view.phase = Phase::Finishing);
        self.reporter
            .log("workers stopped; checking that every node still grants ids");
        let stopped = self.recorded.stop_workers();
        // Restart the nodes first, so that the workers' last requests can complete.
        nodes.start_all().await?;
        stopped.await?;
        self.finish(&nodes.cluster, &sequences).await?;
        nodes.stop_all().await
    }

    /// Runs the kill schedule and handles user commands until the run ends.
    async fn kill_leaders(
        &self,
        nodes: &mut Nodes<'_>,
        mut controls: Controls,
    ) -> Result<(), HarnessError> {
        let began = Instant::now();
        let mut nemesis = Nemesis::start(self.plan.duration);
        while !nemesis.is_finished() && !controls.finish.is_cancelled() {
            nodes.poll().await?;
            let kills = nemesis.tick(nodes).await?;
            self.reporter.update_view(|view| {
                view.phase = Phase::Running;
                view.kills = kills;
                view.elapsed = began.elapsed();
                view.duration = nemesis.until() - began;
            });
            tokio::select! {
                Some(command) = controls.commands.recv() => {
                    nemesis.extend();
                    match command {
                        Command::Node(deed, node) => nodes.perform(deed, node).await?,
                        Command::PauseKills => self.reporter.log(nemesis.toggle_pause()),
                        Command::Extend => {}
                    }
                }
                () = controls.finish.cancelled() => {}
                () = sleep(POLL_INTERVAL) => {}
            }
        }
        Ok(())
    }

    /// Leases once from each sequence at each node, then records the final reads. This shows that
    /// all nodes serve again and grant above every acknowledged value.
    async fn finish(
        &self,
        cluster: &LocalCluster,
        sequences: &[SequenceName],
    ) -> Result<(), HarnessError> {
        let urls = cluster.urls();
        let mut last = None;
        for sequence in sequences {
            for (id, url) in cluster.ids().into_iter().zip(urls.chunks(1)) {
                let name = format!("last-{id}");
                let worker = self.recorded.worker(name, id, url, sequence)?;
                let leased = worker.lease(RangeCount::ONE).await;
                let step = "the final lease from a node failed";
                let grant = leased.map_err(HarnessError::call(step))?;
                last = Some((grant, sequence));
            }
        }
        if self.plan.injection == DemoInjection::Duplicate
            && let Some((grant, sequence)) = last
        {
            self.reporter
                .log("injecting a duplicate: recording the last grant twice");
            self.recorded.record_duplicate(&grant, sequence).await;
        }
        for sequence in sequences {
            let last = self
                .recorded
                .worker("last".to_owned(), 1, &urls, sequence)?;
            let step = "cannot read the final high-water mark";
            let read = last.read_finally().await;
            read.map_err(HarnessError::call(step))?;
        }
        Ok(())
    }

    /// Prints a progress line at regular intervals in plain mode. Never returns.
    async fn report_progress(&self) {
        if !self.reporter.is_plain() {
            return std::future::pending().await;
        }
        let started = Instant::now();
        let mut ticks = interval(self.plan.progress_interval);
        ticks.tick().await;
        loop {
            ticks.tick().await;
            let kills = self.reporter.view().leader_kills;
            self.reporter.log(format_args!(
                "{:>4} s  grants: {}, unknown outcome: {}, leader kills: {kills}",
                started.elapsed().as_secs(),
                self.recorded.progress.grants(),
                self.recorded.progress.unknown(),
            ));
        }
    }

    /// Refreshes the node status and the statistics in the view. Never returns.
    async fn refresh_view(&self, status_client: &StatusClient) {
        let stats = async {
            loop {
                let stats = lock_stats(self.stats).view(monotonic_ns());
                self.reporter.update_view(|view| {
                    view.unknown = self.recorded.progress.unknown();
                    view.stats = stats;
                });
                sleep(REFRESH_INTERVAL).await;
            }
        };
        let nodes = async {
            loop {
                let statuses = status_client.statuses().await;
                self.reporter.update_view(|view| {
                    view.leader = leader(&statuses);
                    for node in &mut view.nodes {
                        node.status = node_status(node.id, &statuses);
                    }
                });
                sleep(REFRESH_INTERVAL).await;
            }
        };
        tokio::join!(stats, nodes);
    }
}

/// Returns each worker's name and sequence.
pub(super) fn workers() -> impl Iterator<Item = (String, SequenceName)> {
    let names = (1..=WORKERS).map(|number| format!("w{number}"));
    let sequences = SEQUENCES.map(|(name, ..)| sequence_name(name));
    names.zip(sequences.into_iter().cycle())
}

/// Returns the node that reports itself as leader. If there are several, the highest term wins,
/// because a deposed leader may not have noticed yet.
fn leader(statuses: &[ClusterBody]) -> Option<Leader> {
    let leads = |body: &&ClusterBody| body.leader == Some(body.node);
    let newest = statuses.iter().filter(leads).max_by_key(|body| body.term)?;
    Some(Leader {
        node: newest.node,
        term: newest.term,
    })
}

/// Returns a node's status: its own term, and its applied index and lag as the leader reports them.
fn node_status(id: u64, statuses: &[ClusterBody]) -> Option<NodeStatus> {
    let own = statuses.iter().find(|body| body.node == id)?;
    let leads = leader(statuses);
    let from = leads.map_or(id, |leader| leader.node);
    let from = statuses.iter().find(|body| body.node == from)?;
    let member = from.members.iter().find(|member| member.id == id);
    Some(NodeStatus {
        is_leader: leads.is_some_and(|leader| leader.node == id),
        term: own.term,
        applied: member.and_then(|member| member.applied_index),
        lag: member.and_then(|member| member.lag),
    })
}
