//! The history of a run, and what was seen beside it.

use std::path::Path;

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::coverage::{Coverage, Tally};
use super::healing::Recovery;
use super::stage::Finding;
use crate::chaos::HarnessError;
use crate::chaos::recorder::{Progress, Recorder};
use crate::history::{Checker, GapRule, Line, Report, Source};

/// What was seen beside the history.
#[derive(Debug, Default)]
pub(super) struct Observations {
    pub(super) coverage: Coverage,
    pub(super) tally: Tally,
    pub(super) findings: Vec<Finding>,
    /// None where the run broke off.
    pub(super) recovery: Option<Recovery>,
    pub(super) failure: Option<HarnessError>,
    pub(super) sequence_use: SequenceUse,
}

/// Who leases from the sequences of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum SequenceUse {
    /// The run's workers.
    #[default]
    Exclusive,
    /// Whoever else may.
    Shared,
}

impl Observations {
    /// Nothing was.
    pub(super) fn failed(failure: HarnessError) -> Self {
        Self {
            failure: Some(failure),
            ..Self::default()
        }
    }
}

/// What the checker found, where there is a history, and what was seen beside it.
pub(super) type RunRecord = (Option<Report>, Observations);

/// Makes the history and judges it, also where the run broke off.
pub(super) async fn record(
    path: &Path,
    execute: impl AsyncFnOnce(&Progress, &mpsc::Sender<Line>) -> Observations,
) -> RunRecord {
    let (recorder, lines) = match Recorder::create(path) {
        Ok(created) => created,
        Err(error) => return (None, Observations::failed(error)),
    };
    let progress = recorder.progress();
    let mut recording = JoinSet::new();
    recording.spawn(recorder.run());
    let mut observations = execute(&progress, &lines).await;
    // The last sender: the recorder ends.
    drop(lines);
    match recording.join_next().await {
        Some(Ok(Ok(()))) => {}
        Some(Ok(Err(error))) => {
            observations.failure.get_or_insert(error);
            return (None, observations);
        }
        // A panic ends the process by the panic hook.
        Some(Err(_)) | None => return (None, observations),
    }
    let gap_rule = match (&observations.recovery, observations.sequence_use) {
        (Some(_), SequenceUse::Exclusive) => GapRule::MustBeExplained,
        // Leases under way, or other users' leases, were not recorded: they would be gaps without an explanation.
        _ => GapRule::Allowed,
    };
    match Checker::new(gap_rule).source(Source::file(path)).check() {
        Ok(report) => (Some(report), observations),
        Err(error) => {
            observations.failure.get_or_insert(error.into());
            (None, observations)
        }
    }
}
