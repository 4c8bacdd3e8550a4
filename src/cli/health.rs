//! Judges a cluster's health from its status, for `cluster status`, `wait` and `top`.

use highwater_common::health::{Failure, Members};
use highwater_common::wire::{
    ClusterStatusBody, HostWarningBody, MemberBody, MemberDisk, MemberRole, RestoreBody,
};
use serde::Serialize;

use super::error::Exit;

/// The manual's section on a cluster that has no leader or no quorum.
pub(super) const QUORUM_RUNBOOK: &str = "docs/operate/alerts.md#highwaternoleader";

/// Describes the members that stay connected only as long as their open connections last.
pub(super) fn tls_problems(status: &ClusterStatusBody) -> Vec<String> {
    let own = status.cluster.node;
    let problems = status.peer_tls_failures.iter().map(|failure| {
        let node = failure.node;
        let reason = &failure.reason;
        format!("node {own} cannot reconnect to node {node}: {reason}")
    });
    problems.collect()
}

/// Describes the running members to which other members cannot connect.
pub(super) fn connection_problems(status: &ClusterStatusBody) -> Vec<String> {
    let problems = status.peer_connection_failures.iter().map(|failure| {
        let node = failure.node;
        let ids = failure.unreachable_from.iter().map(u64::to_string);
        let ids = ids.collect::<Vec<_>>().join(", ");
        let noun = match failure.unreachable_from.len() {
            1 => "node",
            _ => "nodes",
        };
        format!("{noun} {ids} cannot connect to node {node}")
    });
    problems.collect()
}

/// Describes a problem of a member's host.
pub(super) fn host_problem(warning: &HostWarningBody) -> String {
    format!("node {}: {}", warning.node, warning.message)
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
    #[serde(skip)]
    runbook: Option<&'static str>,
}

impl Health {
    pub(super) fn of(status: &ClusterStatusBody) -> Self {
        let outage = outage(status);
        let problem_of = |member| problem(member, Members::of(status));
        let members: Vec<String> = status
            .cluster
            .members
            .iter()
            .filter_map(problem_of)
            .collect();
        let health = if outage.is_some() {
            State::Unavailable
        } else if members.is_empty() {
            State::Healthy
        } else {
            State::Degraded
        };
        let problems = outage.into_iter().chain(members).collect();
        Self {
            health,
            problems,
            runbook: runbook(status),
        }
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
    pub(super) fn with_tls(self, status: &ClusterStatusBody) -> Self {
        self.degraded_by(tls_problems(status))
    }

    /// Adds the peer connections that fail between running members.
    pub(super) fn with_connections(self, status: &ClusterStatusBody) -> Self {
        self.degraded_by(connection_problems(status))
    }

    /// Adds the problems of the members' hosts.
    pub(super) fn with_host_warnings(self, status: &ClusterStatusBody) -> Self {
        self.degraded_by(status.host_warnings.iter().map(host_problem).collect())
    }

    fn degraded_by(mut self, problems: Vec<String>) -> Self {
        for problem in problems {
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
            State::Unavailable => {
                with_runbook(&format!("unavailable: {}", self.reason()), self.runbook)
            }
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

/// Returns the runbook for a cluster that has no leader or no quorum.
pub(super) fn runbook(status: &ClusterStatusBody) -> Option<&'static str> {
    let applies = status.cluster.leader.is_none() || quorum_loss(Members::of(status)).is_some();
    applies.then_some(QUORUM_RUNBOOK)
}

/// Appends a reference to the runbook, if there is one.
pub(super) fn with_runbook(text: &str, runbook: Option<&str>) -> String {
    runbook.map_or_else(|| text.to_owned(), |page| format!("{text}; see {page}"))
}

/// Describes the loss of the quorum, if too few voters are available. A leader that has lost its
/// quorum still reports itself as leader.
pub(super) fn quorum_loss(members: Members<'_>) -> Option<String> {
    let voters = members.voters();
    let count = voters.count();
    // A node that has not yet received the membership lists no voters.
    (count > 0 && !voters.has_quorum()).then(|| {
        let available = voters.available().count();
        let needed = voters.quorum();
        format!("quorum lost: {available} of {count} voters available, and a quorum needs {needed}")
    })
}

/// The role that the commands show for a member. The status page has a copy of this rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    /// A node that still reports itself as leader, but cannot commit.
    LeaderWithoutQuorum,
    Follower,
    Learner,
}

impl Role {
    /// Returns the role of `member`, which is one of `members`.
    pub(super) fn of(member: &MemberBody, members: Members<'_>) -> Self {
        match member.role {
            MemberRole::Leader if quorum_loss(members).is_some() => Self::LeaderWithoutQuorum,
            MemberRole::Leader => Self::Leader,
            MemberRole::Follower => Self::Follower,
            MemberRole::Learner => Self::Learner,
        }
    }

    /// Returns one word, so that scripts can split a row at spaces.
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::LeaderWithoutQuorum => "leader/no-quorum",
            Self::Follower => "follower",
            Self::Learner => "learner",
        }
    }
}

/// Returns the reason why the cluster cannot grant ids, if there is one.
fn outage(status: &ClusterStatusBody) -> Option<String> {
    let cluster = &status.cluster;
    if let Some(loss) = quorum_loss(Members::of(status)) {
        return Some(loss);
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

fn problem(member: &MemberBody, members: Members<'_>) -> Option<String> {
    let id = member.id;
    match (members.failure(member), member.lag) {
        (Some(Failure::CatchingUp), Some(lag)) => {
            Some(format!("node {id} is {lag} entries behind the leader"))
        }
        (Some(failure), _) => Some(format!("node {id} {}", failure.text())),
        (None, _) => {
            (member.disk == Some(MemberDisk::Full)).then(|| format!("node {id} has a full disk"))
        }
    }
}
