//! The backup step of a chaos run. It takes a backup with `highwater backup` while faults are
//! active, and reads it back with `highwater restore`.

use std::path::Path;

use highwater_common::sequence::SequenceName;
use highwater_common::wire::Number;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::context::{Claim, POLL_INTERVAL, RunContext, STEP_TIMEOUT, StepOutcome};
use super::schedule::Victim;
use crate::{HarnessError, Program};

/// The backup's contents, as `restore --json` prints them when no advance is given.
#[derive(Debug, Deserialize)]
struct BackupContents {
    sequences: Vec<BackupSequence>,
}

#[derive(Debug, Deserialize)]
struct BackupSequence {
    sequence: SequenceName,
    high: Option<Number>,
}

impl BackupContents {
    fn high(&self, sequence: &SequenceName) -> Option<u64> {
        let mut all = self.sequences.iter();
        let found = all.find(|contents| contents.sequence == *sequence)?;
        found.high.and_then(Number::get)
    }
}

impl RunContext<'_> {
    /// Takes a backup from a node and checks that it covers every grant made before the request
    /// (I6, linearizable reads).
    pub(super) async fn backup(&self, victim: Victim) -> Result<StepOutcome, HarnessError> {
        let Some(held) = self.claim_victim(victim, Claim::Shared).await else {
            return Ok(StepOutcome::no_victim());
        };
        let node = held.node;
        self.log(format_args!("taking a backup from node {node}"));
        let (program, file) = {
            let cluster = self.cluster.lock().await;
            (cluster.program(), cluster.directory().join("backup"))
        };
        let deadline = Instant::now() + STEP_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(before) = self.high_water_marks().await?
                && self.run_backup(node, &program, &file).await?
            {
                let contents = contents(&program, &file).await?;
                for (sequence, high) in before {
                    let held = contents.high(&sequence);
                    // `None` means that nothing was granted, and is below every mark.
                    if held < high {
                        let describe = |mark: Option<u64>| {
                            mark.map_or("none".to_owned(), |mark| mark.to_string())
                        };
                        let held = describe(held);
                        let high = describe(high);
                        let text = format!(
                            "stale backup of {sequence}: its high-water mark is {held}, but {high} was read before the backup started"
                        );
                        self.report_violation("I6", text);
                    }
                }
                return Ok(StepOutcome::Happened);
            }
            sleep(POLL_INTERVAL).await;
        }
        let text = format!("no backup from node {node} succeeded within {STEP_TIMEOUT:?}");
        self.report_violation("I10", text.clone());
        Ok(StepOutcome::NoEffect(text))
    }

    /// Returns the high-water mark of each sequence, or `None` if the cluster is unavailable.
    async fn high_water_marks(
        &self,
    ) -> Result<Option<Vec<(SequenceName, Option<u64>)>>, HarnessError> {
        let client = self.client().await?;
        let mut high_water_marks = Vec::new();
        for sequence in self.workload.sequences() {
            let Ok(contents) = client.show_sequence(sequence).await else {
                return Ok(None);
            };
            high_water_marks.push((sequence.clone(), contents.high.and_then(Number::get)));
        }
        Ok(Some(high_water_marks))
    }

    /// Runs `highwater backup` and returns whether it succeeded.
    async fn run_backup(
        &self,
        node: u64,
        program: &Program,
        file: &Path,
    ) -> Result<bool, HarnessError> {
        let url = self.cluster.lock().await.url(node).unwrap_or_default();
        let arguments = ["backup", "--force", "--url", &url].map(str::as_ref);
        let arguments = arguments.into_iter().chain([file.as_ref()]);
        let output = program.run(arguments, STEP_TIMEOUT).await?;
        Ok(output.is_some_and(|output| output.status.success()))
    }
}

async fn contents(program: &Program, file: &Path) -> Result<BackupContents, HarnessError> {
    let unused_dir = file.with_extension("nowhere");
    let arguments = ["restore", "--json", "--data-dir"].map(str::as_ref);
    let paths = [unused_dir.as_ref(), file.as_ref()];
    let arguments = arguments.into_iter().chain(paths);
    let output = program.run(arguments, STEP_TIMEOUT).await?;
    let contents = output.map(|output| serde_json::from_slice(&output.stdout));
    let unreadable = std::io::ErrorKind::InvalidData;
    let contents = contents.and_then(Result::ok).ok_or(unreadable.into());
    contents.map_err(HarnessError::file(file, "read the backup"))
}
