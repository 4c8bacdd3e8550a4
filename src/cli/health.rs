//! Displays the verdict on a cluster's health, for `cluster status`, `wait` and `top`.

use highwater_common::health::{Members, quorum_loss};
use highwater_common::wire::{
    HealthBody, HealthProblemKind, HealthVerdict, MemberBody, MemberRole,
};
use serde::Serialize;

use super::error::Exit;

/// The manual's section on a cluster that has no leader or no quorum.
pub(super) const QUORUM_RUNBOOK: &str = "docs/operate/alerts.md#highwaternoleader";

/// The result of `cluster status --check`.
#[derive(Debug, Serialize)]
pub(super) struct Check {
    health: HealthVerdict,
    /// The cause of an outage comes first.
    problems: Vec<String>,
    #[serde(skip)]
    runbook: Option<&'static str>,
}

impl Check {
    pub(super) fn of(health: &HealthBody) -> Self {
        let problems = health.problems.iter();
        Self {
            health: health.verdict,
            problems: problems.map(|problem| problem.message.clone()).collect(),
            runbook: runbook(health),
        }
    }

    /// Returns all problems on one line.
    pub(super) fn reason(&self) -> String {
        self.problems.join("; ")
    }

    pub(super) fn text(&self) -> String {
        let verdict = self.health.name();
        if self.problems.is_empty() {
            return verdict.to_owned();
        }
        with_runbook(&format!("{verdict}: {}", self.reason()), self.runbook)
    }

    pub(super) fn exit(&self) -> Exit {
        match self.health {
            HealthVerdict::Healthy => Exit::Ok,
            HealthVerdict::Degraded => Exit::VerificationFailed,
            HealthVerdict::Unavailable => Exit::Unavailable,
        }
    }
}

/// Returns the messages of the problems of these kinds, on one line.
pub(super) fn messages(health: &HealthBody, kinds: &[HealthProblemKind]) -> String {
    let problems = health.problems.iter();
    let selected = problems.filter(|problem| kinds.iter().any(|kind| problem.is(*kind)));
    let messages: Vec<&str> = selected.map(|problem| problem.message.as_str()).collect();
    messages.join("; ")
}

/// Returns the runbook for a cluster that has no leader or no quorum.
pub(super) fn runbook(health: &HealthBody) -> Option<&'static str> {
    let applies =
        health.has(HealthProblemKind::QuorumLost) || health.has(HealthProblemKind::NoLeader);
    applies.then_some(QUORUM_RUNBOOK)
}

/// Appends a reference to the runbook, if there is one.
pub(super) fn with_runbook(text: &str, runbook: Option<&str>) -> String {
    runbook.map_or_else(|| text.to_owned(), |page| format!("{text}; see {page}"))
}

/// The role that the commands show for a member.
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
