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
mod kind;
mod lanes;
mod latency_check;
mod links;
mod members;
mod paths;
mod processes;
mod protocol_check;
mod recording;
mod recovery_check;
mod schedule;
mod summary;
mod target;
mod workload;

use std::path::Path;
use std::time::Duration;

use highwater_client::Client;
use highwater_common::sequence::SequenceName;
use highwater_common::wire::CreateBody;
use highwater_history::Line;
use tokio::sync::mpsc;
use tokio::time::{Instant, interval};

use self::context::RunContext;
use self::disks::FaultLibraries;
use self::paths::run_in_directory;
use self::recording::{Observations, RunRecord, SequenceUse, record};
use self::summary::RunMetadata;
use self::workload::Workload;
use crate::HarnessError;
use crate::cluster::{ClusterSize, LocalCluster};
use crate::node::Program;
use crate::protocols::Protocol;
use crate::recorder::Progress;
use crate::signals::interrupted;
use crate::summary::RunResult;
use crate::worker::Worker;

pub use kind::{Kind, Need};
pub use paths::RunPaths;
pub use schedule::Schedule;
pub use summary::{ChaosSummary, SkippedKind};
pub use target::{TargetPlan, run_target};

/// The names and start values of the run's sequences. The first must be uncached.
const SEQUENCES: [(&str, u64); 3] = [("chaos-a", 1), ("chaos-b", 1_000), (CACHED, 1)];
/// The cached sequence. Its cache is small, so that windows are replaced often.
const CACHED: &str = "chaos-cached";
const CACHE: u64 = 500;
/// Time allowed for the cluster to bootstrap.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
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
    let started = Instant::now();
    let (recorded, kept) =
        run_in_directory(&plan.paths, async |path| run_in(plan, path, log).await).await;
    let metadata = RunMetadata {
        seed: Some(plan.schedule.seed),
        repeat: plan.repeat.clone(),
        left_out: plan.left_out.clone(),
        kept,
    };
    metadata.into_result(recorded, started)
}

async fn run_in(plan: &ChaosPlan, directory: &Path, log: &dyn Fn(String)) -> RunRecord {
    record(&plan.paths.history(directory), async |progress, lines| {
        let execution = async {
            match prepare((plan, log), directory, lines).await {
                Ok((context, failed)) => context.run((progress, failed), lines).await,
                Err(error) => Observations::failed(error),
            }
        };
        tokio::select! {
            result = Box::pin(execution) => result,
            () = interrupted() => Observations::failed(HarnessError::Interrupted),
        }
    })
    .await
}

/// Starts the cluster and the workers. Also returns the channel that receives a fatal worker error.
async fn prepare<'a>(
    (plan, log): (&'a ChaosPlan, &'a dyn Fn(String)),
    directory: &Path,
    lines: &mpsc::Sender<Line>,
) -> Result<(RunContext<'a>, mpsc::Receiver<HarnessError>), HarnessError> {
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
    let sequences = create_sequences(&cluster).await?;
    record_initial_reads(&cluster.urls(), &sequences, lines).await?;
    let (workload, failed) = Workload::new(&sequences, lines);
    for node in cluster.ids() {
        if let Some(api) = cluster.api_address(node) {
            workload
                .add_node(node, api, &cluster.protocol_addresses(node))
                .await?;
        }
    }
    Ok((
        RunContext::new((plan, log), cluster, workload, disks),
        failed,
    ))
}

async fn create_sequences(cluster: &LocalCluster) -> Result<Vec<SequenceName>, HarnessError> {
    let client = Client::builder()
        .nodes(cluster.urls())
        .deadline(READY_TIMEOUT)
        .build()?;
    let mut names = Vec::new();
    for (name, start) in SEQUENCES {
        let settings = CreateBody {
            start: Some(start.into()),
            cache: (name == CACHED).then(|| CACHE.into()),
            ..CreateBody::default()
        };
        #[expect(clippy::expect_used, reason = "the name is a valid constant")]
        let name: SequenceName = name.parse().expect("the sequence name is valid");
        let step = "cannot create the test sequences";
        let created = client.create_sequence(&name, &settings).await;
        created.map_err(|source| HarnessError::Call { step, source })?;
        names.push(name);
    }
    Ok(names)
}

/// Records an initial read of each sequence, so that the checker knows its start value and that
/// nothing is granted yet.
async fn record_initial_reads(
    urls: &[String],
    sequences: &[SequenceName],
    lines: &mpsc::Sender<Line>,
) -> Result<(), HarnessError> {
    for sequence in sequences {
        let first = Worker::new("first".to_owned(), (1, urls), sequence, lines)?;
        let step = "cannot read the initial high-water mark";
        let read = first.read().await;
        read.map_err(|source| HarnessError::Call { step, source })?;
    }
    Ok(())
}

impl RunContext<'_> {
    /// Executes the schedule, checks recovery, and shuts the cluster down.
    async fn run(
        self,
        (progress, mut failed): (&Progress, mpsc::Receiver<HarnessError>),
        lines: &mpsc::Sender<Line>,
    ) -> Observations {
        let result = async {
            self.run_lanes().await?;
            self.check_recovery(lines).await
        };
        let outcome = tokio::select! {
            result = Box::pin(result) => result,
            // The remaining branches complete only on a fatal error.
            Err(error) = self.restart_crashed_nodes() => Err(error),
            Some(error) = failed.recv() => Err(error),
            () = self.report_progress(progress) => Err(HarnessError::Interrupted),
        };
        let stopped = self.cluster.lock().await.stop_all(STOP_TIMEOUT).await;
        self.check_pipeline_order();
        let missing = self.missing();
        let (recovery, failure) = match (outcome, stopped) {
            (Err(error), _) => (None, Some(error)),
            (Ok(recovery), Err(error)) => (Some(recovery), Some(error)),
            (Ok(recovery), Ok(())) if missing.is_empty() => (Some(recovery), None),
            (Ok(recovery), Ok(())) => {
                let kinds = missing.iter().map(|kind| kind.name()).collect();
                (Some(recovery), Some(HarnessError::NeverHappened { kinds }))
            }
        };
        Observations {
            protocols: self.protocol_tallies(),
            coverage: self.coverage.into_inner(),
            tally: self.tally.into_inner(),
            findings: self.findings.into_inner(),
            recovery,
            failure,
            sequence_use: SequenceUse::Exclusive,
        }
    }

    async fn report_progress(&self, progress: &Progress) {
        let mut ticks = interval(PROGRESS_INTERVAL);
        loop {
            ticks.tick().await;
            let (grants, unknown) = (progress.grants(), progress.unknown());
            self.log(format_args!(
                "{grants} grants, {unknown} with unknown outcome"
            ));
        }
    }
}
