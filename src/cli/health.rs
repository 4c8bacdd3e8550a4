//! Judges a cluster's health from its status, for `cluster status`, `wait` and `top`.

use highwater_common::wire::{
    ClusterBody, ClusterStatusBody, MemberBody, MemberDisk, MemberRole, RestoreBody,
};
use serde::Serialize;

use super::error::Exit;

/// A member that lags by more entries than this degrades the cluster. `HighwaterFollowerLagging`
/// has the same threshold, which is far above the lag of a healthy follower under load.
const DEGRADED_LAG: u64 = 5_000;

/// The reason why a member cannot persist entries, and so does not count toward a quorum. A full
/// disk is no such reason: the node stops proposing writes, but still replicates them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    Unreachable,
    StalledDisk,
}

impl Failure {
    /// Returns the member's failure, if one is known. Without a leader, a 0.1.0 node knows none.
    pub(super) fn of(member: &MemberBody) -> Option<Self> {
        match (member.reachable, member.disk) {
            (Some(false), _) => Some(Self::Unreachable),
            (_, Some(MemberDisk::Stuck)) => Some(Self::StalledDisk),
            _ => None,
        }
    }

    /// Returns the words that follow "node N".
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Unreachable => "is unreachable",
            Self::StalledDisk => "has a stalled disk",
        }
    }
}

/// Returns the members that vote.
pub(super) fn voters(cluster: &ClusterBody) -> impl Iterator<Item = &MemberBody> {
    (cluster.members.iter()).filter(|member| member.role != MemberRole::Learner)
}

/// Returns the ids of the voters with this failure.
pub(super) fn failed_voters(cluster: &ClusterBody, failure: Failure) -> Vec<u64> {
    let failed = voters(cluster).filter(|member| Failure::of(member) == Some(failure));
    failed.map(|member| member.id).collect()
}

/// Describes the members that stay connected only as long as their open connections last.
pub(super) fn tls_problems(status: &ClusterStatusBody) -> Vec<String> {
    let own = status.cluster.node;
    let problems = status.peer_tls_failures.iter().map(|failure| {
        let (node, reason) = (failure.node, &failure.reason);
        format!("node {own} cannot reconnect to node {node}: {reason}")
    });
    problems.collect()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Healthy,
    /// The cluster grants ids, but needs attention.
    Degraded,
    /// The cluster cannot grant ids.
    Unavailable,
}

/// The result of `cluster status --check`.
#[derive(Debug, Serialize)]
pub(super) struct Health {
    health: State,
    /// The cause of an outage comes first.
    problems: Vec<String>,
}

impl Health {
    pub(super) fn of(cluster: &ClusterBody) -> Self {
        let outage = outage(cluster);
        let members: Vec<String> = cluster.members.iter().filter_map(problem).collect();
        let health = match (&outage, members.is_empty()) {
            (Some(_), _) => State::Unavailable,
            (None, false) => State::Degraded,
            (None, true) => State::Healthy,
        };
        let problems = outage.into_iter().chain(members).collect();
        Self { health, problems }
    }

    /// Adds the reason why a restored cluster grants no ids yet.
    pub(super) fn with_restore_wait(mut self, status: &ClusterStatusBody) -> Self {
        if let Some(wait) = &status.restore_wait {
            self.problems.insert(0, wait.clone());
            self.health = State::Unavailable;
        }
        self
    }

    /// Adds a restore that the operator has not finished.
    pub(super) fn with_restore(mut self, restore: Option<&RestoreBody>) -> Self {
        if restore.is_some_and(|restore| restore.pending) {
            self.problems.push("a restore is pending".to_owned());
            self.health = self.health.max(State::Degraded);
        }
        self
    }

    /// Adds the peer certificates that would keep a node from reconnecting.
    pub(super) fn with_tls(mut self, status: &ClusterStatusBody) -> Self {
        for problem in tls_problems(status) {
            self.problems.push(problem);
            self.health = self.health.max(State::Degraded);
        }
        self
    }

    /// Returns whether the cluster can grant ids.
    pub(super) fn is_serving(&self) -> bool {
        self.health != State::Unavailable
    }

    /// Returns all problems on one line.
    pub(super) fn reason(&self) -> String {
        self.problems.join("; ")
    }

    pub(super) fn text(&self) -> String {
        match self.health {
            State::Healthy => "healthy".to_owned(),
            State::Degraded => format!("degraded: {}", self.reason()),
            State::Unavailable => format!("unavailable: {}", self.reason()),
        }
    }

    pub(super) fn exit(&self) -> Exit {
        match self.health {
            State::Healthy => Exit::Ok,
            State::Degraded => Exit::VerificationFailed,
            State::Unavailable => Exit::Unavailable,
        }
    }
}

/// Returns the reason why the cluster cannot grant ids, if there is one.
fn outage(cluster: &ClusterBody) -> Option<String> {
    let count = voters(cluster).count();
    let available = voters(cluster).filter(|member| Failure::of(member).is_none());
    let (available, needed) = (available.count(), count / 2 + 1);
    // A leader that has lost its quorum still reports itself as leader, so check the quorum first.
    // A node that has not yet received the membership lists no voters.
    if 0 < count && available < needed {
        return Some(format!(
            "quorum lost: {available} of {count} voters available, and a quorum needs {needed}"
        ));
    }
    if cluster.leader.is_none() {
        return Some("the cluster has no leader".to_owned());
    }
    let is_full = |member: &MemberBody| {
        member.role == MemberRole::Leader && member.disk == Some(MemberDisk::Full)
    };
    let is_rejecting = cluster.members.iter().any(is_full);
    is_rejecting.then(|| "the leader rejects writes".to_owned())
}

fn problem(member: &MemberBody) -> Option<String> {
    let id = member.id;
    if let Some(failure) = Failure::of(member) {
        return Some(format!("node {id} {}", failure.text()));
    }
    if member.disk == Some(MemberDisk::Full) {
        return Some(format!("node {id} has a full disk"));
    }
    let lag = member.lag.filter(|lag| DEGRADED_LAG < *lag)?;
    Some(format!("node {id} is {lag} entries behind the leader"))
}
