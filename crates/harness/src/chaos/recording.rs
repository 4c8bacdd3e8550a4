//! Records and checks the history of a chaos run, and collects the results that are not part of the
//! history.

use std::path::Path;

use highwater_history::{Checker, GapRule, Line, Report, Source};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::context::Finding;
use super::coverage::{Coverage, Tally};
use super::protocol_check::ProtocolTally;
use super::recovery_check::Recovery;
use crate::HarnessError;
use crate::recorder::{Progress, Recorder};

/// The results of a run other than its history.
#[derive(Debug, Default)]
pub(super) struct Observations {
    pub(super) coverage: Coverage,
    pub(super) tally: Tally,
    pub(super) protocols: Vec<ProtocolTally>,
    pub(super) findings: Vec<Finding>,
    /// `None` if the run was aborted.
    pub(super) recovery: Option<Recovery>,
    pub(super) failure: Option<HarnessError>,
    pub(super) sequence_use: SequenceUse,
}

/// Which clients lease from the run's sequences.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum SequenceUse {
    /// Only the run's workers.
    #[default]
    Exclusive,
    /// Other clients may lease too.
    Shared,
}

impl Observations {
    /// Creates the result of a run that failed without observing anything.
    pub(super) fn failed(failure: HarnessError) -> Self {
        Self {
            failure: Some(failure),
            ..Self::default()
        }
    }
}

/// The checker's report, if the history could be checked, and the run's other results.
pub(super) type RunRecord = (Option<Report>, Observations);

/// Records the history of `execute` and checks it, even if the run was aborted.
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
    // Drop the last sender so that the recorder finishes.
    drop(lines);
    match recording.join_next().await {
        Some(Ok(Ok(()))) => {}
        Some(Ok(Err(error))) => {
            observations.failure.get_or_insert(error);
            return (None, observations);
        }
        // The panic hook exits the process on a panic.
        Some(Err(_)) | None => return (None, observations),
    }
    let gap_rule = match (&observations.recovery, observations.sequence_use) {
        (Some(_), SequenceUse::Exclusive) => GapRule::MustBeExplained,
        // In-flight leases and other clients' leases were not recorded, so they would show up as
        // unexplained gaps.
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
