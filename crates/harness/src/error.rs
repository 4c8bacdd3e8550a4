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
    #[error("{path} cannot be {action}", path = path.display())]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The operation that failed, such as "written".
        action: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Too few ports are free.
    #[error("no {wanted} free ports of 127.0.0.1 were found from {from} to {to}")]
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
    #[error("a proxy cannot listen on a port of 127.0.0.1")]
    Proxy {
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A link fault was requested on a cluster without a fault-injecting network.
    #[error("this cluster was created without a network that can be made to fail")]
    NoNetwork,
    /// The node does not exist.
    #[error("there is no node {node}")]
    NoNode {
        /// The node's id.
        node: u64,
    },
    /// A process could not be started or signalled.
    #[error("the process of node {node} cannot be {action}")]
    Process {
        /// The node's id.
        node: u64,
        /// The operation that failed, such as "started".
        action: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A node exited unexpectedly.
    #[error("node {node} ended by itself ({status}): {last_line}; its log is {log}", log = log.display())]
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
    #[error("node {node} was not ready after {within:?}: {last_line}; its log is {log}", log = log.display())]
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
    #[error("node {node} had not ended {within:?} after it was asked to; its log is {log}", log = log.display())]
    NotEnded {
        /// The node's id.
        node: u64,
        /// The timeout.
        within: Duration,
        /// The path of the node's log.
        log: PathBuf,
    },
    /// All nodes are running, but no leader was elected in time.
    #[error("the cluster had no leader for {within:?}: the nodes' logs are in {logs}", logs = logs.display())]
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
    #[error("{kind} cannot be had on this machine: {why}")]
    NotHere {
        /// The name of the fault kind.
        kind: &'static str,
        /// The missing requirement.
        why: &'static str,
    },
    /// Some selected kinds of fault never took effect during the run.
    #[error("{} never happened: the run proves nothing about it", kinds.join(", "))]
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
}
