//! Takes a demo or chaos run from its directory to its verdict.

use std::path::{Path, PathBuf};

use highwater_history::{GapRule, Line, Report, Verdict};

use crate::HarnessError;
use crate::recorded_run::RecordedRun;
use crate::summary::{RunResult, RunVerdict};

/// The output paths that the user asked for.
#[derive(Debug, Clone, Default)]
pub struct RunPaths {
    /// The history file. Defaults to a file in the run's directory.
    pub history: Option<PathBuf>,
    /// A directory to create and keep. Defaults to a temporary one, which is deleted if the run
    /// passes.
    pub directory: Option<PathBuf>,
}

/// The inputs of the verdict other than the history.
pub(crate) struct RunOutcome {
    /// Must allow gaps if the run was aborted, because its in-flight leases were not recorded.
    pub(crate) gap_rule: GapRule,
    /// Whether a violation was detected outside the history.
    pub(crate) has_findings: bool,
    pub(crate) failure: Option<HarnessError>,
}

/// Creates the run's directory, records the history of `execute` and checks it, even if the run was
/// aborted. `prefix` starts the name of a temporary directory, and `observe` receives each line.
pub(crate) async fn run_and_check(
    paths: &RunPaths,
    prefix: &str,
    observe: impl FnMut(&Line) + Send + 'static,
    execute: impl AsyncFnOnce(&Path, &mut RecordedRun) -> RunOutcome,
) -> RunResult<RunVerdict> {
    let mut temporary = None;
    let mut result = RunResult {
        summary: RunVerdict::HarnessFailure,
        report: None,
        failure: None,
        kept_directory: None,
    };
    let mut has_findings = false;
    let checked = async {
        let directory = if let Some(path) = &paths.directory {
            std::fs::create_dir(path).map_err(HarnessError::file(path, "create"))?;
            result.kept_directory = Some(path.clone());
            path.as_path()
        } else {
            let created = tempfile::Builder::new().prefix(prefix).tempdir();
            let created = created.map_err(HarnessError::file(&std::env::temp_dir(), "write"))?;
            temporary.insert(created).path()
        };
        let default = directory.join("history.ndjson");
        let mut run = RecordedRun::start(paths.history.as_ref().unwrap_or(&default), observe)?;
        let outcome = execute(directory, &mut run).await;
        has_findings = outcome.has_findings;
        result.failure = outcome.failure;
        run.finish(outcome.gap_rule).await
    };
    match checked.await {
        Ok(report) => result.report = Some(report),
        Err(error) => _ = result.failure.get_or_insert(error),
    }
    let verdict = result.report.as_ref().map(Report::verdict);
    result.summary = match verdict {
        // A violation takes precedence over a harness failure.
        Some(Verdict::Violated) => RunVerdict::Violated,
        _ if has_findings => RunVerdict::Violated,
        Some(Verdict::Holds) if result.failure.is_none() => RunVerdict::Holds,
        Some(Verdict::Holds) | None => RunVerdict::HarnessFailure,
    };
    // Dropping the directory deletes it. Keep it after a failed run, for debugging.
    if let Some(directory) = temporary.filter(|_| result.summary != RunVerdict::Holds) {
        result.kept_directory = Some(directory.keep());
    }
    result
}
