//! The one function that decides a cluster's health.
//!
//! A node publishes its result in `GET /v1/cluster` and as gauges, and every report displays that.

#[cfg(test)]
mod tests;

use super::{Failure, Members};
use crate::wire::{
    ClusterBody, HealthBody, HealthProblemBody, HealthProblemKind as Kind, HealthVerdict,
    HostWarningBody, MemberBody, MemberDisk, MemberRole, PeerConnectionFailureBody,
};

/// Returns the verdict on a status, its reasons and the number of voters that may fail.
///
/// A late status reply is no evidence of a failure, so such a member counts as available.
pub fn judge(status: &ClusterBody) -> HealthBody {
    let outages = outages(status);
    let impairments = impairments(status);
    let verdict = if !outages.is_empty() {
        HealthVerdict::Unavailable
    } else if !impairments.is_empty() {
        HealthVerdict::Degraded
    } else {
        HealthVerdict::Healthy
    };
    let voters = Members::of(status).voters().counting_late();
    let spare = u64::try_from(voters.spare().unwrap_or(0)).unwrap_or(u64::MAX);
    HealthBody {
        verdict,
        voters: voters.count(),
        reachable_voters: voters.reachable(),
        available_voters: voters.available().count(),
        quorum: voters.quorum(),
        tolerates_loss_of: status.leader.map(|_| spare),
        problems: [outages, impairments].concat(),
    }
}

/// Describes the loss of the quorum, if too few voters are available. A leader that has lost its
/// quorum still reports itself as leader.
pub fn quorum_loss(members: Members<'_>) -> Option<String> {
    let voters = members.voters().counting_late();
    let count = voters.count();
    // A node that has not yet received the membership lists no voters.
    if count == 0 || voters.has_quorum() {
        return None;
    }
    let available = voters.available().count();
    let needed = voters.quorum();
    Some(format!(
        "quorum lost: {available} of {count} voters available, and a quorum needs {needed}"
    ))
}

/// Returns the reasons why the cluster cannot grant ids.
fn outages(status: &ClusterBody) -> Vec<HealthProblemBody> {
    let wait = status.restore_wait.clone();
    let wait = wait.map(|message| of_cluster(Kind::RestoreWait, message));
    wait.into_iter().chain(leadership_outage(status)).collect()
}

fn leadership_outage(status: &ClusterBody) -> Option<HealthProblemBody> {
    if let Some(message) = quorum_loss(Members::of(status)) {
        return Some(of_cluster(Kind::QuorumLost, message));
    }
    if status.leader.is_none() {
        return Some(of_cluster(Kind::NoLeader, "the cluster has no leader"));
    }
    let mut members = status.members.iter();
    let leader = members.find(|member| member.role == MemberRole::Leader)?;
    let is_full = leader.disk == Some(MemberDisk::Full);
    is_full.then(|| of_node(Kind::LeaderDiskFull, leader.id, "the leader rejects writes"))
}

/// Returns the problems that need attention, but let the cluster grant ids.
fn impairments(status: &ClusterBody) -> Vec<HealthProblemBody> {
    let members = Members::of(status);
    let listed = members.list.iter();
    let mut problems: Vec<_> = listed
        .filter_map(|member| member_problem(member, members))
        .collect();
    problems.extend(status.host_warnings.iter().map(host_problem));
    let connections = status.peer_connection_failures.iter();
    problems.extend(connections.map(connection_problem));
    if status.restore.as_ref().is_some_and(|it| it.pending) {
        problems.push(of_cluster(Kind::RestorePending, "a restore is pending"));
    }
    // These members stay connected only as long as their open connections last.
    for failure in &status.peer_tls_failures {
        let own = status.node;
        let node = failure.node;
        let reason = &failure.reason;
        let message = format!("node {own} cannot reconnect to node {node}: {reason}");
        problems.push(of_node(Kind::TlsFailed, node, message));
    }
    problems
}

fn member_problem(member: &MemberBody, members: Members<'_>) -> Option<HealthProblemBody> {
    let id = member.id;
    let failed =
        |kind, failure: Failure| Some(of_node(kind, id, format!("node {id} {}", failure.text())));
    match members.failure(member) {
        Some(failure @ Failure::Unreachable) => failed(Kind::Unreachable, failure),
        Some(failure @ Failure::StalledDisk) => failed(Kind::DiskStalled, failure),
        Some(failure @ Failure::StalledReplication) => failed(Kind::ReplicationStalled, failure),
        Some(failure @ Failure::CatchingUp) => {
            let Some(lag) = member.lag else {
                return failed(Kind::CatchingUp, failure);
            };
            let message = format!("node {id} is {lag} entries behind the leader");
            Some(of_node(Kind::CatchingUp, id, message))
        }
        Some(Failure::Late) | None => {
            let is_full = member.disk == Some(MemberDisk::Full);
            is_full.then(|| of_node(Kind::DiskFull, id, format!("node {id} has a full disk")))
        }
    }
}

fn host_problem(warning: &HostWarningBody) -> HealthProblemBody {
    let message = format!("node {}: {}", warning.node, warning.message);
    of_node(Kind::HostWarning, warning.node, message)
}

fn connection_problem(failure: &PeerConnectionFailureBody) -> HealthProblemBody {
    let node = failure.node;
    let ids = failure.unreachable_from.iter().map(u64::to_string);
    let ids = ids.collect::<Vec<_>>().join(", ");
    let noun = match failure.unreachable_from.len() {
        1 => "node",
        _ => "nodes",
    };
    let message = format!("{noun} {ids} cannot connect to node {node}");
    of_node(Kind::ConnectionFailed, node, message)
}

fn of_cluster(kind: Kind, message: impl Into<String>) -> HealthProblemBody {
    HealthProblemBody {
        kind: kind.name().to_owned(),
        node: None,
        message: message.into(),
    }
}

fn of_node(kind: Kind, node: u64, message: impl Into<String>) -> HealthProblemBody {
    HealthProblemBody {
        node: Some(node),
        ..of_cluster(kind, message)
    }
}
