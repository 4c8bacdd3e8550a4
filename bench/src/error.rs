//! Errors that abort a run. A rejected or lost request is only counted and does not abort it.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::checker::Findings;
use crate::load::Fault;
use crate::report::data::Subject;

/// The reason a run was aborted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    #[error("cannot {action} {path}")]
    File {
        path: PathBuf,
        action: &'static str,
        source: io::Error,
    },
    #[error("cannot {action} {name}")]
    Process {
        name: String,
        action: &'static str,
        source: io::Error,
    },
    #[error("{name} exited unexpectedly; last lines of {log}:\n{last_lines}")]
    Exited {
        name: String,
        log: PathBuf,
        last_lines: String,
    },
    #[error("{name} is not ready after {} s; last lines of {log}:\n{last_lines}", within.as_secs())]
    NotReady {
        name: String,
        within: Duration,
        log: PathBuf,
        last_lines: String,
    },
    #[error("{name} failed with {status}: {said}")]
    Failed {
        name: String,
        status: std::process::ExitStatus,
        said: String,
    },
    #[error("no free loopback port between {min} and {max}")]
    NoPort { min: u16, max: u16 },
    #[error("{subject:?}: cannot start a worker: {fault}")]
    Worker { subject: Subject, fault: Fault },
    #[error("{subject:?} returned duplicate or out-of-order ids: {findings:?}")]
    InvalidGrants {
        subject: Subject,
        findings: Findings,
    },
    #[error("{subject:?} granted nothing within {} s", within.as_secs())]
    NoGrant { subject: Subject, within: Duration },
    #[error("no leader was elected within {} s", within.as_secs())]
    NoLeader { within: Duration },
    #[error("a node built no snapshot during the snapshot benchmark; increase --secs")]
    NoSnapshot,
    #[error("{path} is not a valid benchmark data file")]
    Data {
        path: PathBuf,
        source: serde_json::Error,
    },
    #[error("{path} lacks the `generated from benchmarks.json` begin and end markers")]
    MissingMarkers { path: PathBuf },
}

impl BenchError {
    /// Returns a function that attaches `path` to a JSON error.
    pub(crate) fn data(path: &Path) -> impl FnOnce(serde_json::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Data { path, source }
    }

    /// Returns a function that attaches `path` and `action` to an I/O error.
    pub(crate) fn file(
        path: impl Into<PathBuf>,
        action: &'static str,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::File {
            path,
            action,
            source,
        }
    }
}
