//! Errors that abort a measurement. A rejected or lost request is only counted.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::checker::Findings;
use crate::load::Fault;
use crate::report::data::{Caller, Subject};

/// The reason a measurement was aborted.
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
    #[error("{name} failed with {status}: {output}")]
    Failed {
        name: String,
        status: std::process::ExitStatus,
        output: String,
    },
    #[error("no free loopback port between {min} and {max}")]
    NoPort { min: u16, max: u16 },
    #[error("{subject:?}: a request failed: {fault}")]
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
    #[error(
        "{subject:?} responded faster than one simulated fsync; its program must be linked dynamically"
    )]
    NotSimulated { subject: Subject },
    #[error("a node built no snapshot during the snapshot benchmark; increase --secs")]
    NoSnapshot,
    #[error("the nodes stored only {keys} idempotency keys within the time limit; reduce --keys")]
    TooFewKeys { keys: u64 },
    #[error("an idle connection did not stay open: {fault}; reduce --keys or --connections")]
    IdleConnection { fault: Fault },
    #[error("{path} is not a valid benchmark data file")]
    Data {
        path: PathBuf,
        source: serde_json::Error,
    },
    #[error("the {} caller printed an invalid report", caller.title())]
    InvalidReport {
        caller: Caller,
        source: serde_json::Error,
    },
    #[error("pgbench or psql reported no valid times of its transactions")]
    NoTransactions,
    #[error("{path} lacks the `generated from benchmarks.json` begin and end markers")]
    MissingMarkers { path: PathBuf },
    #[error("the binary of the previous release is missing; pass --previous")]
    NoPrevious,
    #[error("a node does not export {metric}")]
    NoMetric { metric: String },
    #[error("some measurements failed; repeat them with --parts {}", parts.join(","))]
    Incomplete { parts: Vec<&'static str> },
}

impl BenchError {
    /// Returns the message, followed by those of its causes.
    pub(crate) fn with_causes(&self) -> String {
        let first: &dyn std::error::Error = self;
        let causes = std::iter::successors(Some(first), |error| (*error).source());
        let messages: Vec<String> = causes.map(ToString::to_string).collect();
        messages.join(": ")
    }

    /// Returns a function that attaches `subject` to a failed request.
    pub(crate) fn worker(subject: Subject) -> impl FnOnce(Fault) -> Self {
        move |fault| Self::Worker { subject, fault }
    }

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
