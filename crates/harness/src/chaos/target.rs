//! `highwater chaos --target`: runs the workers and the checker against an existing cluster, while
//! the user injects the faults.

use std::time::Duration;

use highwater_client::{Client, ClientBuilder};
use highwater_common::sequence::SequenceName;
use highwater_common::wire::CreateBody;
use highwater_history::GapRule;
use tokio::time::{Instant, sleep};

use super::PROGRESS_INTERVAL;
use super::recovery_check::{NodeEndpoints, RECOVERY_TIMEOUT, wait_for_convergence};
use super::summary::{ChaosSummary, Observations, RunMetadata};
use crate::HarnessError;
use crate::recorded_run::{RecordedRun, sequence_name};
use crate::recorder::Progress;
use crate::runner::RunPaths;
use crate::signals::interrupted;
use crate::summary::RunResult;

/// Name prefix of the sequence that the run creates if the user names none.
const NAME_PREFIX: &str = "chaos-";
const WORKERS_PER_NODE: usize = 2;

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
    let metadata = RunMetadata {
        seed: None,
        repeat: &plan.repeat,
        left_out: &[],
        paths: &plan.paths,
        gap_rule: match plan.sequence {
            // Other clients may lease from the sequence too, and their leases are not recorded.
            Some(_) => GapRule::Allowed,
            None => GapRule::MustBeExplained,
        },
    };
    let run = metadata.run(async |_, recorded, observations| {
        recorded.client = plan.client.clone();
        execute(plan, log, recorded, observations).await
    });
    run.await
}

async fn execute(
    plan: &TargetPlan,
    log: &dyn Fn(String),
    recorded: &RecordedRun,
    observations: &mut Observations,
) -> Result<(), HarnessError> {
    let urls = discover_nodes(plan).await?;
    let nodes = NodeEndpoints { urls, recorded };
    let client = plan.client.clone().nodes(&plan.urls).build()?;
    let sequence = match &plan.sequence {
        Some(named) => named.clone(),
        None => create_private_sequence(&client).await?,
    };
    recorded.record_initial_read(&plan.urls, &sequence).await?;
    for (node, url) in &nodes.urls {
        for number in 0..WORKERS_PER_NODE {
            let worker = recorded.worker(format!("{node}.{number}"), *node, &[url], &sequence)?;
            recorded.spawn(worker.run(recorded.stop_token()));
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
        () = report_progress(&recorded.progress, log) => {}
        error = recorded.wait_for_failure() => return Err(error),
    }
    recorded.stop_workers().await?;
    let started = Instant::now();
    let deadline = started + RECOVERY_TIMEOUT;
    let findings = &mut observations.findings;
    let sequences = [sequence];
    log("workers stopped; waiting for every node to recover".to_owned());
    nodes.final_leases(&sequences, deadline, findings).await?;
    wait_for_convergence(&client, deadline, findings).await;
    nodes.final_reads(&sequences, deadline, findings).await?;
    // The run retires only its own sequence, and never one that the user named.
    if plan.sequence.is_none() {
        let [own] = &sequences;
        let step = "cannot retire the test sequence";
        let retired = client.retire_sequence(own).await;
        retired.map_err(HarnessError::call(step))?;
    }
    observations.recovery = Some(started.elapsed());
    Ok(())
}

/// Asks each target URL for its node id.
async fn discover_nodes(plan: &TargetPlan) -> Result<Vec<(u64, String)>, HarnessError> {
    let mut nodes = Vec::new();
    for url in &plan.urls {
        let client = plan.client.clone().nodes([url]).build()?;
        let step = "cannot get the status of a --target node";
        let status = client.cluster().await.map_err(HarnessError::call(step))?;
        nodes.push((status.node, url.clone()));
    }
    Ok(nodes)
}

/// Creates a sequence with a random name for this run.
async fn create_private_sequence(client: &Client) -> Result<SequenceName, HarnessError> {
    let name = sequence_name(&format!("{NAME_PREFIX}{:016x}", rand::random::<u64>()));
    let step = "cannot create the test sequence";
    let created = client.create_sequence(&name, &CreateBody::default()).await;
    created.map_err(HarnessError::call(step))?;
    Ok(name)
}

async fn report_progress(progress: &Progress, log: &dyn Fn(String)) {
    loop {
        sleep(PROGRESS_INTERVAL).await;
        let grants = progress.grants();
        let unknown = progress.unknown();
        log(format!("{grants} grants, {unknown} with unknown outcome"));
    }
}
