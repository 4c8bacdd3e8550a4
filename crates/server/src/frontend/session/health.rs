//! Moves clients away from a node that cannot grant ids.
//!
//! A driver tries its next host only if a login fails, and a pool replaces a connection only if it
//! is closed or fails a health check.

use std::time::Duration;

use highwater_common::wire::ProblemCode;
use tokio::time::{Instant, sleep};

use super::{ClientSession, Failure};
use crate::service::{NotReady, Stall};

/// How long a login or a health check waits for the node to recover. It covers a leader election.
/// Test: `node_without_a_quorum_rejects_logins_and_closes_connections_that_check_it`.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl ClientSession {
    /// Fails unless the node can grant ids within [`HEALTH_TIMEOUT`]. Call it for a login and for a
    /// command that clients use as a health check.
    pub(crate) async fn wait_until_healthy(&self) -> Result<(), Failure> {
        let deadline = Instant::now() + HEALTH_TIMEOUT;
        loop {
            self.listener.handle.service()?;
            match self.health() {
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                result => return result,
            }
        }
    }

    /// Returns whether the connection must be closed after this failure, because the client should
    /// use another node.
    pub(crate) fn closes_after(&self, failure: &Failure) -> bool {
        failure.code.status().is_server_error() && self.health().is_err()
    }

    fn health(&self) -> Result<(), Failure> {
        let (code, detail) = match self.listener.handle.readiness() {
            // These nodes fail their readiness probe, but can still forward leases.
            Ok(())
            | Err(
                NotReady::Draining
                | NotReady::DiskFull
                | NotReady::Stalled(Stall::OwnLog)
                | NotReady::Joining
                | NotReady::VoterUnavailable
                | NotReady::SharedPeerAddress,
            ) => return Ok(()),
            Err(NotReady::NoLeader) => (ProblemCode::NoLeader, "this node cannot reach a leader"),
            Err(NotReady::LeaderUnreachable) => (
                ProblemCode::NoLeader,
                "this node cannot connect to the leader",
            ),
            Err(NotReady::UnreachableFromLeader) => (
                ProblemCode::NoLeader,
                "the leader cannot connect to this node",
            ),
            Err(NotReady::Stalled(Stall::Disks)) => (
                ProblemCode::NoLeader,
                "too few voters can write to their disks",
            ),
            Err(NotReady::Stalled(Stall::Commits)) => (
                ProblemCode::NoLeader,
                "too few voters acknowledge log entries",
            ),
            Err(NotReady::Starting) => (ProblemCode::Starting, "this node is starting"),
            Err(NotReady::DiskStuck | NotReady::HistoryConflict) => (
                ProblemCode::Unavailable,
                "this node cannot write to its store",
            ),
        };
        Err(Failure::new(code, detail, "connect to another node"))
    }
}
