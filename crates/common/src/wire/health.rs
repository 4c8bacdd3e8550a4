//! The verdict on a cluster's health, which is part of `GET /v1/cluster`.

use serde::{Deserialize, Serialize};

/// The verdict on a cluster's health, with its reasons.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct HealthBody {
    /// Whether the cluster grants ids, and whether it needs attention.
    pub verdict: HealthVerdict,
    /// The number of voters.
    pub voters: usize,
    /// The number of voters that are reachable.
    pub reachable_voters: usize,
    /// The number of voters that count toward a quorum.
    pub available_voters: usize,
    /// The number of voters that form a quorum.
    pub quorum: usize,
    /// The number of additional voters that can fail and still leave a connected quorum. Null if
    /// there is no leader.
    pub tolerates_loss_of: Option<u64>,
    /// The reasons for the verdict. The cause of an outage comes first.
    pub problems: Vec<HealthProblemBody>,
}

impl HealthBody {
    /// Returns whether there is a problem of this kind.
    pub fn has(&self, kind: HealthProblemKind) -> bool {
        self.problems.iter().any(|problem| problem.is(kind))
    }
}

/// The health of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum HealthVerdict {
    /// No problem is known.
    Healthy,
    /// The cluster grants ids, but needs attention.
    Degraded,
    /// The cluster cannot grant ids.
    Unavailable,
}

impl HealthVerdict {
    /// All verdicts, from the best to the worst.
    pub const ALL: [Self; 3] = [Self::Healthy, Self::Degraded, Self::Unavailable];

    /// Returns the name that responses and metrics use.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        }
    }
}

/// A reason why a cluster is not healthy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct HealthProblemBody {
    /// The kind of problem, such as `unreachable`. A later release may add kinds.
    pub kind: String,
    /// The id of the affected member. Omitted if the problem concerns the whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// The problem, on one line.
    pub message: String,
}

impl HealthProblemBody {
    /// Returns whether the problem is of this kind.
    pub fn is(&self, kind: HealthProblemKind) -> bool {
        self.kind == kind.name()
    }
}

/// The kinds of problem that this release reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthProblemKind {
    /// A restored cluster waits for its hosts.
    RestoreWait,
    /// Too few voters are available.
    QuorumLost,
    /// The responding node has no leader.
    NoLeader,
    /// The leader rejects writes, because its disk is full.
    LeaderDiskFull,
    /// A member does not respond.
    Unreachable,
    /// A member's disk is stalled.
    DiskStalled,
    /// A member has stopped acknowledging log entries.
    ReplicationStalled,
    /// A member lacks entries that a commit would have to wait for.
    CatchingUp,
    /// A member's disk is full.
    DiskFull,
    /// A member warns about its host.
    HostWarning,
    /// Other members cannot connect to a running member.
    ConnectionFailed,
    /// The operator has not finished a restore.
    RestorePending,
    /// A new TLS handshake with a member fails.
    TlsFailed,
}

impl HealthProblemKind {
    /// Returns the name that responses use.
    pub const fn name(self) -> &'static str {
        match self {
            Self::RestoreWait => "restore_wait",
            Self::QuorumLost => "quorum_lost",
            Self::NoLeader => "no_leader",
            Self::LeaderDiskFull => "leader_disk_full",
            Self::Unreachable => "unreachable",
            Self::DiskStalled => "disk_stalled",
            Self::ReplicationStalled => "replication_stalled",
            Self::CatchingUp => "catching_up",
            Self::DiskFull => "disk_full",
            Self::HostWarning => "host_warning",
            Self::ConnectionFailed => "connection_failed",
            Self::RestorePending => "restore_pending",
            Self::TlsFailed => "tls_failed",
        }
    }
}
