//! Failures of the harness itself, as opposed to violations of the guarantees that it checks.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use highwater_client::{BuildError, ClientError};
use highwater_history::CheckError;

/// The reason why the harness could not start or finish a run.
#[derive(Debug, thiserror::Error)]
pub enum HarnessError {
    /// A file operation failed.
    #[error("cannot {action} {path}", path = path.display())]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The operation that failed, such as "write".
        action: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Too few ports are free.
    #[error("cannot find {wanted} free ports on 127.0.0.1 between {from} and {to}")]
    Ports {
        /// The number of ports requested.
        wanted: usize,
        /// The lowest port tried.
        from: u16,
        /// The highest port tried.
        to: u16,
        /// The error from the last attempt.
        source: io::Error,
    },
    /// A proxy could not bind its port.
    #[error("cannot start a fault-injection proxy on 127.0.0.1")]
    Proxy {
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A link fault was requested on a cluster without a fault-injecting network.
    #[error("this cluster has no fault-injection proxies")]
    NoNetwork,
    /// The node does not exist.
    #[error("node {node} does not exist")]
    NoNode {
        /// The node's id.
        node: u64,
    },
    /// A process could not be started or signalled.
    #[error("cannot {action} the process of node {node}")]
    Process {
        /// The node's id.
        node: u64,
        /// The operation that failed, such as "start".
        action: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A node exited unexpectedly.
    #[error("node {node} exited unexpectedly ({status}): {last_line} (log: {log})", log = log.display())]
    Died {
        /// The node's id.
        node: u64,
        /// The exit status.
        status: ExitStatus,
        /// The last line of the node's log.
        last_line: String,
        /// The path of the node's log.
        log: PathBuf,
    },
    /// A running node did not become ready in time.
    #[error("node {node} was not ready after {within:?}: {last_line} (log: {log})", log = log.display())]
    NotReady {
        /// The node's id.
        node: u64,
        /// The timeout.
        within: Duration,
        /// The last line of the node's log.
        last_line: String,
        /// The path of the node's log.
        log: PathBuf,
    },
    /// A node did not exit in time.
    #[error("node {node} did not exit within {within:?} (log: {log})", log = log.display())]
    NotEnded {
        /// The node's id.
        node: u64,
        /// The timeout.
        within: Duration,
        /// The path of the node's log.
        log: PathBuf,
    },
    /// All nodes are running, but no leader was elected in time.
    #[error("no leader was elected within {within:?} (logs: {logs})", logs = logs.display())]
    NoLeader {
        /// The timeout.
        within: Duration,
        /// The directory that holds the nodes' logs.
        logs: PathBuf,
    },
    /// A request that the run depends on failed.
    #[error("{step}")]
    Call {
        /// The step of the run that sent the request.
        step: &'static str,
        /// The client's error.
        source: ClientError,
    },
    /// The client configuration is invalid.
    #[error(transparent)]
    Client(#[from] BuildError),
    /// The run's history could not be checked.
    #[error(transparent)]
    Check(#[from] CheckError),
    /// A requested kind of fault is not available on this machine.
    #[error("cannot inject the fault {kind}: {why}")]
    NotHere {
        /// The name of the fault kind.
        kind: &'static str,
        /// The missing requirement.
        why: &'static str,
    },
    /// Some selected kinds of fault never took effect during the run.
    #[error("the run is inconclusive because these faults never took effect: {}", kinds.join(", "))]
    NeverHappened {
        /// The names of those kinds.
        kinds: Vec<&'static str>,
    },
    /// The run was interrupted by a signal or by the user.
    #[error("interrupted")]
    Interrupted,
}

impl HarnessError {
    /// Returns a function that wraps an I/O error in [`Self::File`].
    pub(crate) fn file(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::File {
            path: path.to_owned(),
            action,
            source,
        }
    }

    /// Returns a function that wraps a client's error in [`Self::Call`].
    pub(crate) fn call(step: &'static str) -> impl FnOnce(ClientError) -> Self {
        move |source| Self::Call { step, source }
    }
}
