//! Polls the members, and reports on the cluster: member status, Raft progress, stalled replication,
//! failed peer connections, host warnings, replica divergence, and peer and leader events.
//!
//! Other parts act on the results:
//!
//! - The elections use the polled latency, disks and connections. `docs/internals/elections.md`
//!   lists those inputs.
//! - The stalls and the failed connections decide whether this node is ready, and which error a
//!   request gets if it is not committed.
//! - A membership change depends on the voters that are available.
//!
//! [`Monitor`] owns the load samples, and holds the other sources of this node's status: the disk,
//! the log size and the highest supported feature level.
//!
//! Invariant: nothing here proposes an entry or changes Raft's state. Divergence is reported to the
//! caller, which stops the node (determinism, I8).

mod cluster_status;
pub(super) mod divergence;
mod election_age;
mod host_warnings;
mod last_known;
mod leader_events;
pub(super) mod member_list;
mod peer_connections;
mod peer_events;
mod peer_rates;
mod poll;
pub(super) mod progress;
pub(super) mod stalls;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use self::election_age::WonElection;
use self::last_known::LastKnown;
use self::peer_connections::FailedConnections;
use self::peer_rates::PolledRates;
use self::stalls::PolledStall;
use super::handle::RaftHandle;
use super::read::limiter::ReadLimiter;
use crate::store::{Disk, LogSize};
use crate::table::FeatureLevel;
use crate::telemetry::metrics::{LoadHistory, LoadSampler};
use crate::telemetry::warnings::Warning;
use crate::types::NodeId;

/// The component that reports the status of this node and of the cluster.
#[derive(Debug)]
pub(crate) struct Monitor {
    handle: Arc<RaftHandle>,
    limiter: ReadLimiter,
    disk: Disk,
    log_size: LogSize,
    /// The highest feature level that this node supports.
    level_max: FeatureLevel,
    recent: LoadSampler,
    last_known: Mutex<LastKnown>,
    /// The signal that a poll has updated `last_known`.
    polled: Notify,
    stall: Mutex<Option<PolledStall>>,
    failed_connections: Mutex<FailedConnections>,
    /// The warnings that the other members reported in the latest poll.
    peer_warnings: Mutex<BTreeMap<NodeId, Vec<Warning>>>,
    /// The rates that the other members reported in the latest poll.
    peer_rates: Mutex<BTreeMap<NodeId, PolledRates>>,
    /// The last election that this node has won since it started.
    won_election: Mutex<Option<WonElection>>,
    pub(crate) history: LoadHistory,
}

impl Monitor {
    pub(super) fn new(
        handle: Arc<RaftHandle>,
        limiter: ReadLimiter,
        disk: Disk,
        log_size: LogSize,
        level_max: FeatureLevel,
    ) -> Self {
        let recent = LoadSampler::new(handle.metrics().clone());
        Self {
            handle,
            limiter,
            disk,
            log_size,
            level_max,
            recent,
            last_known: Mutex::default(),
            polled: Notify::new(),
            stall: Mutex::default(),
            failed_connections: Mutex::default(),
            peer_warnings: Mutex::default(),
            peer_rates: Mutex::default(),
            won_election: Mutex::default(),
            history: LoadHistory::default(),
        }
    }

    /// Returns the disk that stores this node's vote and log.
    pub(crate) fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Returns this node's load over the last few seconds.
    pub(crate) fn recent(&self) -> &LoadSampler {
        &self.recent
    }
}
