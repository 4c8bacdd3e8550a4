//! One demo run: starts the nodes and workers, kills leaders, takes the final leases and reads, and
//! shuts the cluster down.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use highwater_client::{Client, Grant};
use highwater_common::sequence::{RangeCount, SequenceName};
use highwater_common::wire::{ClusterBody, CreateBody};
use highwater_history::{LeaseOutcome, Line, Operation};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::nemesis::Nemesis;
use super::nodes::{Nodes, POLL_INTERVAL, READY_TIMEOUT};
use super::reporter::Reporter;
use super::stats::Stats;
use super::view::{Command, Leader, NodeStatus, Phase};
use super::{DemoInjection, DemoPlan, lock_stats};
use crate::HarnessError;
use crate::clock::monotonic_ns;
use crate::cluster::{LocalCluster, StatusClient};
use crate::node::Program;
use crate::recorder::Progress;
use crate::worker::Worker;

/// Sequence names and cache sizes. Half of the workers lease from each sequence.
const SEQUENCES: [(&str, u64); 2] = [(UNCACHED, 0), ("demo-cached", 100)];
pub(super) const UNCACHED: &str = "demo";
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
    plan: &'a DemoPlan,
    directory: &'a Path,
    reporter: &'a Reporter<'a>,
    progress: Arc<Progress>,
    lines: mpsc::Sender<Line>,
    sequences: Vec<SequenceName>,
    pub(super) stats: Arc<Mutex<Stats>>,
}

impl<'a> Run<'a> {
    pub(super) fn new(
        (plan, directory): (&'a DemoPlan, &'a Path),
        reporter: &'a Reporter<'a>,
        (progress, lines): (Arc<Progress>, mpsc::Sender<Line>),
    ) -> Self {
        #[expect(clippy::expect_used, reason = "the names are valid constants")]
        let name = |(name, _): (&str, u64)| name.parse().expect("the sequence name is valid");
        let sequences: Vec<SequenceName> = SEQUENCES.into_iter().map(name).collect();
        let stats = Stats::new(workers(&sequences));
        Self {
            plan,
            directory,
            reporter,
            progress,
            lines,
            sequences,
            stats: Arc::new(Mutex::new(stats)),
        }
    }

    pub(super) async fn execute(&self, controls: Controls) -> Result<(), HarnessError> {
        let program = Program::current()?;
        let mut nodes = Nodes::create(self.directory, self.plan.size, program, self.reporter)?;
        // Let the user lease from any other sequence without creating it first.
        nodes.cluster.serve_with(&["--auto-create"]);
        let status_client = nodes.cluster.status_client();
        tokio::select! {
            result = self.execute_on(&mut nodes, controls) => result,
            () = self.refresh_view(&status_client), if self.reporter.line_interval().is_none() => Ok(()),
        }
    }

    async fn execute_on(
        &self,
        nodes: &mut Nodes<'_>,
        controls: Controls,
    ) -> Result<(), HarnessError> {
        let (count, directory) = (self.plan.size.nodes(), self.directory.display());
        self.reporter
            .log(format_args!("starting {count} nodes in {directory}"));
        nodes.start_all().await?;
        self.create_sequences(&nodes.cluster).await?;
        self.record_initial_reads(&nodes.cluster).await?;
        let stop = CancellationToken::new();
        let mut workers = self.start_workers(&nodes.cluster, &stop)?;
        self.reporter.log(format_args!(
            "{WORKERS} workers are leasing ids from all nodes for {:?}",
            self.plan.duration
        ));
        tokio::select! {
            result = self.kill_leaders(nodes, controls) => result?,
            result = join_worker(&mut workers) => result?,
            () = self.report_progress() => {}
        }
        self.reporter
            .update_view(|view| view.phase = Phase::Finishing);
        self.reporter
            .log("workers stopped; checking that every node still grants ids");
        stop.cancel();
        // Restart the nodes first, so that the workers' last requests can complete.
        nodes.start_all().await?;
        while !workers.is_empty() {
            join_worker(&mut workers).await?;
        }
        self.finish(&nodes.cluster).await?;
        nodes.stop_all().await
    }

    async fn create_sequences(&self, cluster: &LocalCluster) -> Result<(), HarnessError> {
        let step = "cannot create the demo sequences";
        let client = Client::builder()
            .nodes(cluster.urls())
            .deadline(READY_TIMEOUT)
            .build()?;
        for (name, (_, cache)) in self.sequences.iter().zip(SEQUENCES) {
            let settings = CreateBody {
                start: Some(SEQUENCE_START.into()),
                cache: Some(cache.into()),
                ..CreateBody::default()
            };
            let created = client.create_sequence(name, &settings).await;
            created.map_err(|source| HarnessError::Call { step, source })?;
        }
        Ok(())
    }

    /// Records an initial read of each sequence, so that the checker knows its start value and that
    /// nothing is granted yet.
    async fn record_initial_reads(&self, cluster: &LocalCluster) -> Result<(), HarnessError> {
        let urls = cluster.urls();
        for sequence in &self.sequences {
            let first = Worker::new("first".to_owned(), (1, &urls), sequence, &self.lines)?;
            let step = "cannot read the initial high-water mark";
            let read = first.read().await;
            read.map_err(|source| HarnessError::Call { step, source })?;
        }
        Ok(())
    }

    fn start_workers(
        &self,
        cluster: &LocalCluster,
        stop: &CancellationToken,
    ) -> Result<JoinSet<Result<(), HarnessError>>, HarnessError> {
        let urls = cluster.urls();
        let mut started = JoinSet::new();
        for (name, sequence) in workers(&self.sequences) {
            let worker = Worker::new(name, (1, &urls), &sequence, &self.lines)?;
            started.spawn(worker.run(stop.clone()));
        }
        Ok(started)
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
    async fn finish(&self, cluster: &LocalCluster) -> Result<(), HarnessError> {
        let urls = cluster.urls();
        let mut last = None;
        for sequence in &self.sequences {
            for (id, url) in cluster.ids().into_iter().zip(urls.chunks(1)) {
                let worker = Worker::new(format!("last-{id}"), (id, url), sequence, &self.lines)?;
                let leased = worker.lease(RangeCount::ONE).await;
                let step = "the final lease from a node failed";
                let grant = leased.map_err(|source| HarnessError::Call { step, source })?;
                last = Some((grant, sequence));
            }
        }
        if let (DemoInjection::Duplicate, Some((grant, sequence))) = (self.plan.injection, last) {
            self.reporter
                .log("injecting a duplicate: recording the last grant twice");
            // The recorder runs as long as this sender exists.
            drop(self.lines.send(duplicate_of(&grant, sequence)).await);
        }
        for sequence in &self.sequences {
            let last = Worker::new("last".to_owned(), (1, &urls), sequence, &self.lines)?;
            let step = "cannot read the final high-water mark";
            let read = last.read_finally().await;
            read.map_err(|source| HarnessError::Call { step, source })?;
        }
        Ok(())
    }

    /// Prints a progress line at regular intervals in plain mode. Never returns.
    async fn report_progress(&self) {
        let Some(every) = self.reporter.line_interval() else {
            return std::future::pending().await;
        };
        let started = Instant::now();
        let mut ticks = interval(every);
        ticks.tick().await;
        loop {
            ticks.tick().await;
            let kills = self.reporter.view().leader_kills;
            self.reporter.log(format_args!(
                "{:>4} s  grants: {}, unknown outcome: {}, leader kills: {kills}",
                started.elapsed().as_secs(),
                self.progress.grants(),
                self.progress.unknown(),
            ));
        }
    }

    /// Refreshes the node status and the statistics in the view. Never returns.
    async fn refresh_view(&self, status_client: &StatusClient) {
        let stats = async {
            loop {
                let stats = lock_stats(&self.stats).view(monotonic_ns());
                self.reporter.update_view(|view| {
                    view.unknown = self.progress.unknown();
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
fn workers(sequences: &[SequenceName]) -> Vec<(String, SequenceName)> {
    let names = (1..=WORKERS).map(|number| format!("w{number}"));
    names.zip(sequences.iter().cycle().cloned()).collect()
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

/// Waits for one worker and returns its result. Ignores panics, because the panic hook exits the
/// process.
async fn join_worker(workers: &mut JoinSet<Result<(), HarnessError>>) -> Result<(), HarnessError> {
    match workers.join_next().await {
        Some(Ok(result)) => result,
        Some(Err(_)) | None => Ok(()),
    }
}

/// Builds a history line that gives the same grant to a second worker.
pub(crate) fn duplicate_of(grant: &Grant, sequence: &SequenceName) -> Line {
    let now = monotonic_ns();
    Line {
        worker: "planted".to_owned(),
        node: grant.node(),
        sequence: sequence.clone(),
        sent_ns: now,
        received_ns: now,
        operation: Operation::Lease {
            count: RangeCount::ONE,
            key: None,
            outcome: LeaseOutcome::Granted {
                first: grant.first(),
                last: grant.last(),
                increment: grant.increment(),
            },
        },
    }
}
