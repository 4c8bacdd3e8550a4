//! The cases of the verdict, harmless ones first. Each is the line that `status --check` prints.

use super::*;
use crate::health::LAG_MAX;
use crate::wire::{ClusterBody, PeerTlsFailureBody, RestoreBody};

/// A change to the status of a healthy cluster of 3, the expected line and the tolerated failures.
type Case = (fn(&mut ClusterBody), &'static str, Option<u64>);

fn member(id: u64, role: MemberRole) -> MemberBody {
    MemberBody {
        reachable: Some(true),
        lag: Some(0),
        disk: Some(MemberDisk::Fit),
        log_entries: Some(2 * LAG_MAX),
        ..MemberBody::unknown(id, role)
    }
}

fn healthy() -> ClusterBody {
    ClusterBody {
        cluster: "c".to_owned(),
        epoch: 1,
        node: 2,
        leader: Some(1),
        term: 3,
        members: vec![
            member(1, MemberRole::Leader),
            member(2, MemberRole::Follower),
            member(3, MemberRole::Follower),
        ],
        tolerates_loss_of: None,
        feature_level: 1,
        ..ClusterBody::default()
    }
}

fn node(status: &mut ClusterBody, id: usize) -> &mut MemberBody {
    &mut status.members[id - 1]
}

fn begin_restore(status: &mut ClusterBody) {
    status.restore = Some(RestoreBody {
        pending: true,
        advance_by: 1.into(),
        advance_percent: 0,
        unused_floors: 1,
    });
}

/// Gives the status after a restore whose floors are still in effect.
fn finish_restore(status: &mut ClusterBody) {
    begin_restore(status);
    status.restore.as_mut().unwrap().pending = false;
}

fn lose_leader(status: &mut ClusterBody) {
    status.leader = None;
    node(status, 1).role = MemberRole::Follower;
}

fn delay(status: &mut ClusterBody, id: usize) {
    let late = node(status, id);
    late.reachable = Some(false);
    let id = late.id;
    status.late_members.push(id);
}

/// Gives the status of a follower that hears from the leader, whose reply is late.
fn delay_leader(status: &mut ClusterBody) {
    for id in 1..=3 {
        delay(status, id);
        node(status, id).lag = None;
    }
}

fn assert_cases(cases: &[Case]) {
    for (number, (change, line, tolerated)) in cases.iter().enumerate() {
        let mut status = healthy();
        change(&mut status);

        let health = judge(&status);

        let problems = health.problems.iter();
        let problems = problems.map(|it| format!(" [{}] {}", it.kind, it.message));
        let found = health.verdict.name().to_owned() + &problems.collect::<String>();
        assert_eq!(found, *line, "case {number}");
        assert_eq!(health.tolerates_loss_of, *tolerated, "case {number}");
    }
}

#[test]
fn harmless_events_leave_the_cluster_healthy() {
    assert_cases(&[
        (|_| (), "healthy", Some(1)),
        (|it| it.members.truncate(1), "healthy", Some(0)),
        (|it| node(it, 3).lag = Some(LAG_MAX), "healthy", Some(1)),
        (|it| node(it, 3).sync_ms = Some(400.0), "healthy", Some(1)),
        (finish_restore, "healthy", Some(1)),
        (|it| delay(it, 3), "healthy", Some(1)),
        (delay_leader, "healthy", Some(1)),
        (
            |it| it.members.push(member(4, MemberRole::Learner)),
            "healthy",
            Some(1),
        ),
    ]);
}

#[test]
fn fault_of_a_member_degrades_the_cluster() {
    assert_cases(&[
        (
            |it| node(it, 3).reachable = Some(false),
            "degraded [unreachable] node 3 is unreachable",
            Some(0),
        ),
        (
            |it| node(it, 3).disk = Some(MemberDisk::Stuck),
            "degraded [disk_stalled] node 3 has a stalled disk",
            Some(0),
        ),
        (
            |it| it.stalled_members = vec![3],
            "degraded [replication_stalled] node 3 has stopped acknowledging log entries",
            Some(0),
        ),
        (
            |it| node(it, 3).lag = Some(LAG_MAX + 1),
            "degraded [catching_up] node 3 is 5001 entries behind the leader",
            Some(0),
        ),
        (
            |it| node(it, 3).lag = None,
            "degraded [catching_up] node 3 is catching up",
            Some(0),
        ),
        (
            |it| node(it, 3).disk = Some(MemberDisk::Full),
            "degraded [disk_full] node 3 has a full disk",
            Some(1),
        ),
        (
            |it| {
                it.members.push(member(4, MemberRole::Learner));
                node(it, 4).reachable = Some(false);
            },
            "degraded [unreachable] node 4 is unreachable",
            Some(1),
        ),
    ]);
}

#[test]
fn late_reply_hides_no_known_fault() {
    assert_cases(&[
        (
            |it| {
                delay(it, 3);
                node(it, 3).disk = Some(MemberDisk::Stuck);
            },
            "degraded [disk_stalled] node 3 has a stalled disk",
            Some(0),
        ),
        (
            |it| {
                delay(it, 3);
                node(it, 3).lag = Some(LAG_MAX + 1);
            },
            "degraded [catching_up] node 3 is 5001 entries behind the leader",
            Some(0),
        ),
        (
            |it| {
                delay_leader(it);
                it.lagging_members = vec![3];
            },
            "degraded [catching_up] node 3 is catching up",
            Some(0),
        ),
    ]);
}

#[test]
fn fault_of_a_host_a_connection_or_a_restore_degrades_the_cluster() {
    assert_cases(&[
        (
            |it| {
                it.host_warnings.push(HostWarningBody {
                    node: 3,
                    source: "dns".to_owned(),
                    message: "slow".to_owned(),
                });
            },
            "degraded [host_warning] node 3: slow",
            Some(1),
        ),
        (
            |it| {
                it.peer_connection_failures.push(PeerConnectionFailureBody {
                    node: 3,
                    unreachable_from: vec![2],
                });
            },
            "degraded [connection_failed] node 2 cannot connect to node 3",
            Some(0),
        ),
        (
            begin_restore,
            "degraded [restore_pending] a restore is pending",
            Some(1),
        ),
        (
            |it| {
                it.peer_tls_failures.push(PeerTlsFailureBody {
                    node: 3,
                    reason: "expired".to_owned(),
                });
            },
            "degraded [tls_failed] node 2 cannot reconnect to node 3: expired",
            Some(1),
        ),
    ]);
}

#[test]
fn cause_of_an_outage_comes_first() {
    assert_cases(&[
        (
            lose_leader,
            "unavailable [no_leader] the cluster has no leader",
            None,
        ),
        (
            |it| {
                lose_leader(it);
                it.members.clear();
            },
            "unavailable [no_leader] the cluster has no leader",
            None,
        ),
        (
            |it| {
                node(it, 2).reachable = Some(false);
                node(it, 3).disk = Some(MemberDisk::Stuck);
            },
            "unavailable [quorum_lost] quorum lost: 1 of 3 voters available, and a quorum needs 2 \
             [unreachable] node 2 is unreachable [disk_stalled] node 3 has a stalled disk",
            Some(0),
        ),
        (
            |it| node(it, 1).disk = Some(MemberDisk::Full),
            "unavailable [leader_disk_full] the leader rejects writes \
             [disk_full] node 1 has a full disk",
            Some(1),
        ),
        (
            |it| {
                it.restore_wait = Some("waiting".to_owned());
                begin_restore(it);
            },
            "unavailable [restore_wait] waiting [restore_pending] a restore is pending",
            Some(1),
        ),
    ]);
}

#[test]
fn verdict_of_a_node_is_displayed_and_an_older_node_must_be_upgraded() {
    let mut status = healthy();
    begin_restore(&mut status);
    let error = status.health().unwrap_err().to_string();
    assert!(error.contains("upgrade the nodes"), "{error}");

    status.health = Some(judge(&healthy()));

    assert_eq!(status.health().unwrap().verdict, HealthVerdict::Healthy);
}
