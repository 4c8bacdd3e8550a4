//! `highwater chaos --target`: runs the workers and the checker against an existing cluster, while
//! the user injects the faults.

use std::path::Path;
use std::time::Duration;

use highwater_client::{Client, ClientBuilder};
use highwater_common::sequence::SequenceName;
use highwater_common::wire::CreateBody;
use highwater_history::Line;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::paths::{RunPaths, run_in_directory};
use super::recording::{Observations, SequenceUse, record};
use super::recovery_check::{NodeEndpoints, RECOVERY_TIMEOUT, Recovery, wait_for_convergence};
use super::summary::{ChaosSummary, RunMetadata};
use crate::HarnessError;
use crate::recorder::Progress;
use crate::signals::interrupted;
use crate::summary::RunResult;
use crate::worker::Worker;

/// Name prefix of the sequence that the run creates if the user names none.
const NAME_PREFIX: &str = "chaos-";
const WORKERS_PER_NODE: usize = 2;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The configuration of a run against an existing cluster.
#[derive(Debug, Clone)]
pub struct TargetPlan {
    /// The API URLs of the nodes.
    pub urls: Vec<String>,
    /// Client options for reaching the nodes, without their addresses.
    pub client: ClientBuilder,
    /// The sequence to lease from. If `None`, the run creates one and retires it at the end.
    pub sequence: Option<SequenceName>,
    /// How long the workers lease.
    pub duration: Duration,
    /// Where the run writes its files.
    pub paths: RunPaths,
    /// The command line that repeats this run.
    pub repeat: String,
}

/// Runs the workers and checks their history. Calls `log` with periodic progress lines.
pub async fn run_target(plan: &TargetPlan, log: &dyn Fn(String)) -> RunResult<ChaosSummary> {
    let started = Instant::now();
    let run = async |directory: &Path| {
        record(&plan.paths.history(directory), async |progress, lines| {
            let mut observations = Observations::default();
            match execute(plan, (progress, lines), log, &mut observations).await {
                Ok(recovery) => observations.recovery = Some(recovery),
                Err(error) => observations.failure = Some(error),
            }
            observations
        })
        .await
    };
    let (recorded, kept) = run_in_directory(&plan.paths, run).await;
    let metadata = RunMetadata {
        seed: None,
        repeat: plan.repeat.clone(),
        left_out: Vec::new(),
        kept,
    };
    metadata.into_result(recorded, started)
}

async fn execute(
    plan: &TargetPlan,
    (progress, lines): (&Progress, &mpsc::Sender<Line>),
    log: &dyn Fn(String),
    observations: &mut Observations,
) -> Result<Recovery, HarnessError> {
    let nodes = discover_nodes(plan).await?;
    let all = plan.client.clone().nodes(&plan.urls);
    let client = all.clone().build()?;
    let sequence = match &plan.sequence {
        Some(named) => {
            observations.sequence_use = SequenceUse::Shared;
            named.clone()
        }
        None => create_private_sequence(&client).await?,
    };
    let first = Worker::with_client("first".to_owned(), (0, all), &sequence, lines)?;
    let step = "cannot read the initial high-water mark";
    let read = first.read().await;
    read.map_err(|source| HarnessError::Call { step, source })?;
    let (stop, mut workers) = (CancellationToken::new(), JoinSet::new());
    for at in &nodes.urls {
        for number in 0..WORKERS_PER_NODE {
            let worker = nodes.worker(format!("{}.{number}", at.0), at, &sequence, lines)?;
            workers.spawn(worker.run(stop.clone()));
        }
    }
    log(format!(
        "leasing from {sequence} through {} nodes for {:?}; inject your faults now, and restore every node before the time is up",
        nodes.urls.len(),
        plan.duration
    ));
    tokio::select! {
        () = sleep(plan.duration) => {}
        // An interrupt ends the workload early, but the run still produces a verdict.
        () = interrupted() => log("interrupted; finishing early".to_owned()),
        () = report_progress(progress, log) => {}
        Some(Ok(Err(error))) = workers.join_next() => return Err(error),
    }
    stop.cancel();
    while let Some(result) = workers.join_next().await {
        // The panic hook exits the process on a panic.
        result.unwrap_or(Ok(()))?;
    }
    let started = Instant::now();
    let (deadline, findings) = (started + RECOVERY_TIMEOUT, &mut observations.findings);
    let sequences = [sequence];
    log("workers stopped; waiting for every node to recover".to_owned());
    nodes
        .final_leases(&sequences, (lines, deadline), findings)
        .await?;
    wait_for_convergence(&client, deadline, findings).await;
    nodes
        .final_reads(&sequences, (lines, deadline), findings)
        .await?;
    if let (None, [own]) = (&plan.sequence, &sequences) {
        let step = "cannot retire the test sequence";
        let retired = client.retire_sequence(own).await;
        retired.map_err(|source| HarnessError::Call { step, source })?;
    }
    Ok(Recovery {
        duration: started.elapsed(),
    })
}

/// Asks each target URL for its node id.
async fn discover_nodes(plan: &TargetPlan) -> Result<NodeEndpoints, HarnessError> {
    let mut nodes = Vec::new();
    for url in &plan.urls {
        let client = plan.client.clone().nodes([url]).build()?;
        let step = "cannot get the status of a --target node";
        let status = client.cluster().await;
        let status = status.map_err(|source| HarnessError::Call { step, source })?;
        nodes.push((status.node, url.clone()));
    }
    Ok(NodeEndpoints::new(nodes, plan.client.clone()))
}

/// Creates a sequence with a random name for this run.
async fn create_private_sequence(client: &Client) -> Result<SequenceName, HarnessError> {
    let name = format!("{NAME_PREFIX}{:016x}", rand::random::<u64>());
    #[expect(
        clippy::expect_used,
        reason = "the name has only letters, digits and a hyphen"
    )]
    let name: SequenceName = name.parse().expect("the sequence name is valid");
    let step = "cannot create the test sequence";
    let created = client.create_sequence(&name, &CreateBody::default()).await;
    created.map_err(|source| HarnessError::Call { step, source })?;
    Ok(name)
}

async fn report_progress(progress: &Progress, log: &dyn Fn(String)) {
    loop {
        sleep(PROGRESS_INTERVAL).await;
        let (grants, unknown) = (progress.grants(), progress.unknown());
        log(format!("{grants} grants, {unknown} with unknown outcome"));
    }
}
