//! Chooses the directory and history file of a chaos run, and decides whether to keep them
//! afterwards.

use std::path::{Path, PathBuf};

use super::recording::{Observations, RunRecord};
use super::summary::verdict;
use crate::HarnessError;
use crate::summary::RunVerdict;

/// The output paths that the user asked for.
#[derive(Debug, Clone, Default)]
pub struct RunPaths {
    /// The history file. Defaults to a file in the run's directory.
    pub history: Option<PathBuf>,
    /// A directory to create and keep. Defaults to a temporary one, which is deleted if the run
    /// passes.
    pub directory: Option<PathBuf>,
}

impl RunPaths {
    /// Returns the path of the history file.
    pub(super) fn history(&self, directory: &Path) -> PathBuf {
        let in_directory = || directory.join("history.ndjson");
        self.history.clone().unwrap_or_else(in_directory)
    }
}

/// Creates the run's directory and calls `run` in it. Also returns the directory if it is kept. A
/// failed run always keeps it, for debugging.
pub(super) async fn run_in_directory(
    paths: &RunPaths,
    run: impl AsyncFnOnce(&Path) -> RunRecord,
) -> (RunRecord, Option<PathBuf>) {
    let failed = |error| ((None, Observations::failed(error)), None);
    if let Some(path) = &paths.directory {
        return match std::fs::create_dir(path) {
            Ok(()) => (run(path).await, Some(path.clone())),
            Err(error) => failed(HarnessError::file(path, "create")(error)),
        };
    }
    let created = tempfile::Builder::new()
        .prefix("highwater-chaos-")
        .tempdir();
    let directory = match created {
        Ok(directory) => directory,
        Err(error) => return failed(HarnessError::file(&std::env::temp_dir(), "write")(error)),
    };
    let recorded = run(directory.path()).await;
    let passed = verdict(&recorded) == RunVerdict::Holds;
    let kept = (!passed).then(|| directory.keep());
    (recorded, kept)
}
