//! The engine of `highwater chaos`. It starts a local cluster, keeps workers leasing while a seeded
//! schedule injects concurrent faults, checks that the cluster recovers, and runs the checker on
//! the recorded history.

mod backups;
mod context;
mod copies;
mod corruption;
mod coverage;
mod directories;
mod disks;
mod firewall_check;
mod kind;
mod lanes;
mod latency_check;
mod links;
mod members;
mod processes;
mod protocol_check;
mod recovery_check;
mod schedule;
mod summary;
mod target;
mod workload;

use std::path::Path;
use std::time::Duration;

use highwater_history::GapRule;
use tokio::time::interval;

use self::context::RunContext;
use self::disks::FaultLibraries;
use self::summary::{Observations, RunMetadata};
use self::workload::Workload;
use crate::HarnessError;
use crate::cluster::{ClusterSize, LocalCluster, READY_TIMEOUT, STOP_TIMEOUT};
use crate::node::Program;
use crate::protocols::Protocol;
use crate::recorded_run::{RecordedRun, SequenceKind};
use crate::runner::RunPaths;
use crate::signals::interrupted;
use crate::summary::RunResult;

pub use kind::{Kind, Need};
pub use schedule::Schedule;
pub use summary::{ChaosSummary, SkippedKind};
pub use target::{TargetPlan, run_target};

/// The run's sequences. The first must be uncached. The cache is small, so that windows are
/// replaced often.
const SEQUENCES: [(&str, SequenceKind); 4] = [
    ("chaos-a", SequenceKind::Counter(1)),
    ("chaos-b", SequenceKind::Counter(1_000)),
    ("chaos-time", SequenceKind::TimeBased),
    ("chaos-cached", SequenceKind::Cached(500)),
];
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The nodes' log filter if `HIGHWATER_LOG` is not set. Equal to a node's own default.
const LOG_FILTER: &str = "info,openraft=error,sled=error";
/// Also logs rejected peer connections. The clock fault is detected from the timestamps of these
/// lines.
const LOG_FILTER_CLOCK: &str = "highwater_server::consensus::peer::listener=debug";

/// The configuration of a chaos run.
#[derive(Debug, Clone)]
pub struct ChaosPlan {
    /// The initial cluster size.
    pub size: ClusterSize,
    /// The fault schedule.
    pub schedule: Schedule,
    /// Fault kinds that are unavailable in this run.
    pub left_out: Vec<SkippedKind>,
    /// The protocols in which workers lease in addition to the HTTP API.
    pub protocols: Vec<Protocol>,
    /// Where the run writes its files.
    pub paths: RunPaths,
    /// A defect to inject into the harness.
    pub injection: ChaosInjection,
    /// The command line that repeats this run.
    pub repeat: String,
}

/// A defect injected into the harness to show that a run can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChaosInjection {
    /// No defect.
    Nothing,
    /// Skips every fault in the schedule.
    Idle,
    /// Records one grant a second time, under another worker's name.
    Duplicate,
    /// Blocks the links that the latency check would only delay.
    Stall,
    /// Starts the nodes without the listeners of the selected protocols, until they are restarted.
    Closed,
}

/// Runs the plan and returns its verdict. Calls `log` with one line per event.
pub async fn run_chaos(plan: &ChaosPlan, log: &dyn Fn(String)) -> RunResult<ChaosSummary> {
    let metadata = RunMetadata {
        seed: Some(plan.schedule.seed),
        repeat: &plan.repeat,
        left_out: &plan.left_out,
        paths: &plan.paths,
        gap_rule: GapRule::MustBeExplained,
    };
    let run = metadata.run(async |directory, recorded, observations| {
        let execution = async {
            let context = prepare(plan, log, directory, recorded).await?;
            context.run(observations).await
        };
        tokio::select! {
            result = Box::pin(execution) => result,
            () = interrupted() => Err(HarnessError::Interrupted),
        }
    });
    run.await
}

/// Starts the cluster and the workers.
async fn prepare<'a>(
    plan: &'a ChaosPlan,
    log: &'a dyn Fn(String),
    directory: &Path,
    recorded: &'a RecordedRun,
) -> Result<RunContext<'a>, HarnessError> {
    let disks = FaultLibraries::prepare(directory, &plan.schedule.kinds)?;
    let program = Program::current()?;
    let mut cluster = LocalCluster::create_with_network(directory, plan.size, program).await?;
    let libraries = disks.clone();
    let filter = std::env::var("HIGHWATER_LOG").unwrap_or_else(|_unset| LOG_FILTER.to_owned());
    let filter = format!("{filter},{LOG_FILTER_CLOCK}");
    cluster.set_environment(move |name| {
        let mut environment = libraries.environment(name);
        environment.push(("HIGHWATER_LOG".into(), filter.clone().into()));
        environment
    });
    let nodes = plan.size.nodes();
    log(format!("starting {nodes} nodes in {}", directory.display()));
    if plan.injection == ChaosInjection::Closed {
        cluster.start_all()?;
    }
    cluster.serve_protocols(&plan.protocols)?;
    cluster.start_all()?;
    cluster.all_ready(READY_TIMEOUT).await?;
    let urls = cluster.urls();
    let step = "cannot create the test sequences";
    let sequences = recorded.create_sequences(&urls, &SEQUENCES, step).await?;
    let workload = Workload::new(sequences, recorded);
    for node in cluster.ids() {
        if let Some(api) = cluster.api_address(node) {
            workload
                .add_node(node, api, &cluster.protocol_addresses(node))
                .await?;
        }
    }
    Ok(RunContext::new(plan, log, cluster, workload, disks))
}

impl RunContext<'_> {
    /// Executes the schedule, checks recovery, and shuts the cluster down.
    async fn run(self, observations: &mut Observations) -> Result<(), HarnessError> {
        let result = async {
            self.run_lanes().await?;
            self.check_recovery().await
        };
        let outcome = tokio::select! {
            result = Box::pin(result) => result,
            // The remaining branches complete only on a fatal error.
            Err(error) = self.restart_crashed_nodes() => Err(error),
            error = self.workload.recorded.wait_for_failure() => Err(error),
            () = self.report_progress() => Err(HarnessError::Interrupted),
        };
        let stopped = self.cluster.lock().await.stop_all(STOP_TIMEOUT).await;
        self.check_pipeline_order();
        let missing = self.missing();
        *observations = Observations {
            protocols: self.protocol_tallies(),
            coverage: self.coverage.into_inner(),
            tally: self.tally.into_inner(),
            findings: self.findings.into_inner(),
            recovery: outcome.as_ref().ok().copied(),
        };
        outcome.and(stopped)?;
        if missing.is_empty() {
            return Ok(());
        }
        let kinds = missing.iter().map(|kind| kind.name()).collect();
        Err(HarnessError::NeverHappened { kinds })
    }

    async fn report_progress(&self) {
        let progress = &self.workload.recorded.progress;
        let mut ticks = interval(PROGRESS_INTERVAL);
        loop {
            ticks.tick().await;
            let grants = progress.grants();
            let unknown = progress.unknown();
            self.log(format_args!(
                "{grants} grants, {unknown} with unknown outcome"
            ));
        }
    }
}
