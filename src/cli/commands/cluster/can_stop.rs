//! `highwater cluster status --can-stop NODE`: decides whether the cluster keeps a healthy quorum
//! without the node, and whether the node could rejoin.

use highwater_common::health::Members;
use highwater_common::wire::{ClusterBody, HealthBody, HealthProblemKind, MemberDisk, MemberRole};
use serde::Serialize;

use crate::cli::error::Exit;
use crate::cli::health::{Check, messages};

/// The decision and the vote count behind it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct CanStop {
    node: u64,
    /// The addresses show which host the decision is about, because its id can change.
    api: String,
    peer: String,
    can_stop: bool,
    reason: String,
    /// The words between the node and the reason.
    #[serde(skip)]
    verdict: &'static str,
}

const CAN_STOP: &str = "can be stopped";
const CANNOT_STOP: &str = "cannot be stopped";
/// The check fails because no healthy quorum would remain, but this node is not the cause.
const LEARNER_WITHOUT_QUORUM: &str =
    "is a learner and does not affect the quorum, but the cluster has no healthy quorum";

impl CanStop {
    /// Decides whether `node` can be stopped. Returns `None` if it is not a member.
    pub(super) fn of(node: u64, status: &ClusterBody, health: &HealthBody) -> Option<Self> {
        let member = status.members.iter().find(|member| member.id == node)?;
        let (can_stop, reason) = evaluate(node, status, health);
        let verdict = match (can_stop, member.role) {
            (true, _) => CAN_STOP,
            (false, MemberRole::Learner) => LEARNER_WITHOUT_QUORUM,
            (false, _) => CANNOT_STOP,
        };
        Some(Self {
            node,
            api: member.api.clone(),
            peer: member.peer.clone(),
            can_stop,
            reason,
            verdict,
        })
    }

    /// Rejects the stop if any peer certificate is unusable. The node needs a new connection to
    /// whichever member is the leader when it returns.
    pub(super) fn with_tls(mut self, health: &HealthBody) -> Self {
        let problems = messages(health, &[HealthProblemKind::TlsFailed]);
        if self.can_stop && !problems.is_empty() {
            self.can_stop = false;
            self.verdict = CANNOT_STOP;
            self.reason = format!(
                "it may be unable to rejoin; {problems}; renew the peer certificates first"
            );
        }
        self
    }

    pub(super) fn text(&self) -> String {
        let Self {
            node,
            api,
            verdict,
            reason,
            ..
        } = self;
        format!("node {node} at {api} {verdict}: {reason}")
    }

    pub(super) fn exit(&self) -> Exit {
        if self.can_stop {
            Exit::Ok
        } else {
            Exit::Unavailable
        }
    }
}

fn evaluate(node: u64, status: &ClusterBody, health: &HealthBody) -> (bool, String) {
    if status.leader.is_none() {
        return (false, Check::of(health).reason());
    }
    let voters = Members::of(status).voters();
    let count = voters.count();
    let needed = voters.quorum();
    let others: Vec<u64> = voters.available().filter(|id| *id != node).collect();
    let remaining = others.len();
    let mut reason =
        format!("{remaining} of {count} voters would remain, and a quorum needs {needed}");
    for (id, failure) in voters.failed().filter(|(id, _)| *id != node) {
        reason.push_str(&format!("; node {id} {}", failure.text()));
    }
    if remaining < needed {
        return (false, reason);
    }
    if !voters.can_lose(node) {
        // A warning about the MTU or DNS gives the cause.
        let causes = [
            HealthProblemKind::HostWarning,
            HealthProblemKind::ConnectionFailed,
        ];
        let problems = messages(health, &causes);
        return (
            false,
            format!("no connected quorum would remain; {problems}"),
        );
    }
    // A voter with a full disk persists entries, but as the leader it would reject writes.
    let mut successors = status.members.iter().filter(|it| others.contains(&it.id));
    if successors.all(|member| member.disk == Some(MemberDisk::Full)) {
        return (false, format!("{reason}, but all of them have a full disk"));
    }
    (true, reason)
}

#[cfg(test)]
mod tests {
    use highwater_common::health::LAG_MAX;
    use highwater_common::health::judge;
    use highwater_common::wire::{MemberBody, MemberRole, PeerConnectionFailureBody};

    use super::*;

    /// Builds a member with the given lag, or an unreachable one for `None`.
    fn member(id: u64, role: MemberRole, lag: Option<u64>) -> MemberBody {
        MemberBody {
            reachable: Some(lag.is_some()),
            lag,
            ..MemberBody::unknown(id, role)
        }
    }

    /// Builds a cluster status with the given leader and members.
    fn cluster(leader: Option<u64>, members: Vec<MemberBody>) -> ClusterBody {
        ClusterBody {
            cluster: "c".to_owned(),
            epoch: 1,
            node: 1,
            leader,
            term: 3,
            members,
            tolerates_loss_of: None,
            feature_level: 1,
            ..ClusterBody::default()
        }
    }

    fn can_stop(node: u64, status: &ClusterBody) -> Option<CanStop> {
        CanStop::of(node, status, &judge(status))
    }

    fn decide(node: u64, members: Vec<MemberBody>) -> (bool, String) {
        let decision = can_stop(node, &cluster(Some(1), members)).unwrap();
        (decision.can_stop, decision.text())
    }

    fn three(lags: [Option<u64>; 3]) -> Vec<MemberBody> {
        let roles = [
            MemberRole::Leader,
            MemberRole::Follower,
            MemberRole::Follower,
        ];
        (1..)
            .zip(roles)
            .zip(lags)
            .map(|((id, role), lag)| member(id, role, lag))
            .collect()
    }

    #[test]
    fn node_can_stop_if_healthy_quorum_remains() {
        let all_healthy = || three([Some(0), Some(0), Some(16)]);

        let (can, text) = decide(1, all_healthy());
        assert!(can, "the leader can stop because it transfers leadership");
        assert_eq!(
            text,
            "node 1 at 127.0.0.1:7101 can be stopped: 2 of 3 voters would remain, and a quorum needs 2"
        );
        assert!(decide(2, all_healthy()).0);
    }

    #[test]
    fn with_one_voter_down_only_that_voter_can_stop() {
        let one_dead = || three([Some(0), Some(0), None]);

        let (can, text) = decide(2, one_dead());
        assert!(!can);
        assert_eq!(
            text,
            "node 2 at 127.0.0.1:7102 cannot be stopped: 1 of 3 voters would remain, and a quorum needs 2; node 3 is unreachable"
        );
        assert!(decide(3, one_dead()).0);
    }

    #[test]
    fn voter_whose_reply_is_late_does_not_count_toward_quorum() {
        let mut status = cluster(Some(1), three([Some(0), Some(0), None]));
        status.late_members = vec![3];

        let decisions = [2, 3].map(|node| can_stop(node, &status).unwrap());

        assert_eq!(
            decisions[0].text(),
            "node 2 at 127.0.0.1:7102 cannot be stopped: 1 of 3 voters would remain, and a quorum needs 2; node 3 has not reported its status in time"
        );
        assert!(decisions[1].can_stop);
    }

    #[test]
    fn lagging_voter_does_not_count_toward_quorum() {
        let (can, text) = decide(2, three([Some(0), Some(0), Some(LAG_MAX + 1)]));

        assert!(!can);
        assert!(text.ends_with("; node 3 is catching up"), "{text}");
    }

    #[test]
    fn voter_that_acknowledges_no_entries_does_not_count_toward_quorum() {
        let status = ClusterBody {
            stalled_members: vec![3],
            ..cluster(Some(1), three([Some(0), Some(0), Some(1)]))
        };

        let decisions = [2, 3].map(|node| can_stop(node, &status).unwrap());

        assert_eq!(
            decisions[0].text(),
            "node 2 at 127.0.0.1:7102 cannot be stopped: 1 of 3 voters would remain, and a quorum needs 2; node 3 has stopped acknowledging log entries"
        );
        assert!(decisions[1].can_stop);
    }

    #[test]
    fn last_voter_with_free_space_cannot_stop() {
        let mut members = three([Some(0); 3]);
        members[1].disk = Some(MemberDisk::Full);
        members[2].disk = Some(MemberDisk::Full);

        assert!(!decide(1, members.clone()).0);
        assert!(decide(2, members).0);
    }

    #[test]
    fn learner_does_not_count_toward_quorum() {
        let mut members = three([Some(0), Some(0), None]);
        members.push(member(4, MemberRole::Learner, Some(0)));

        assert!(!decide(2, members.clone()).0);
        assert!(decide(4, members).0);
    }

    #[test]
    fn node_cannot_stop_if_the_remaining_voters_are_not_connected() {
        let status = ClusterBody {
            peer_connection_failures: vec![PeerConnectionFailureBody {
                node: 3,
                unreachable_from: vec![2],
            }],
            ..cluster(Some(1), three([Some(0); 3]))
        };

        let decisions = [1, 2, 3].map(|node| can_stop(node, &status).unwrap());

        assert_eq!(
            decisions[0].text(),
            "node 1 at 127.0.0.1:7101 cannot be stopped: no connected quorum would remain; node 2 cannot connect to node 3"
        );
        assert!(decisions[1].can_stop && decisions[2].can_stop);
    }

    #[test]
    fn sole_voter_cannot_stop() {
        let (can, text) = decide(1, vec![member(1, MemberRole::Leader, Some(0))]);

        assert!(!can);
        assert_eq!(
            text,
            "node 1 at 127.0.0.1:7101 cannot be stopped: 0 of 1 voters would remain, and a quorum needs 1"
        );
    }

    #[test]
    fn node_cannot_stop_without_leader() {
        let cluster = cluster(None, three([Some(0); 3]));

        let decision = can_stop(2, &cluster).unwrap();

        assert_eq!(decision.exit(), Exit::Unavailable);
        assert_eq!(can_stop(9, &cluster), None);
    }
}
