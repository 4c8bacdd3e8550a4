//! Whether a directory and the cluster file that its node is started with belong together.
//!
//! After formation the replicated membership rules, so a file that names other addresses is no mistake. But where so many of
//! the nodes it names are in another cluster that this directory's cannot have a majority there, the operator has given the
//! node a wrong directory or a wrong file. One stranger among three refuses nobody: it may be the one that is wrong.

use std::time::Duration;

use super::Consensus;
use super::formation::{FormationError, Replies, probe_all};
use super::plan::InitialMembers;
use crate::server::store::FormationRecord;
use crate::server::types::Incarnation;

/// How long a start waits for the others' answers. Those that run answer at once; for those that come later, and for a
/// network that swallows the question, the question is asked again while the node runs.
const START_TIMEOUT: Duration = Duration::from_millis(200);
/// How long one node is waited for while this one runs.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two rounds of questions.
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// What the others' answers say.
#[derive(Debug)]
pub(super) enum ClusterIdCheck {
    /// Somebody is in the same cluster.
    Match,
    /// Nobody is, and too few have answered.
    Unknown,
    /// This node must not run.
    Mismatch(FormationError),
}

/// Asks once, before this node takes part.
pub(super) async fn check_at_startup(
    initial: &InitialMembers,
    own: Incarnation,
    record: &FormationRecord,
) -> ClusterIdCheck {
    if initial.members.len() < 2 {
        return ClusterIdCheck::Match;
    }
    evaluate(
        initial,
        record,
        &probe_all(initial, own, START_TIMEOUT).await,
    )
}

/// Asks until somebody answers from the same cluster, and then waits for ever. Resolves where this node must not run.
pub(crate) async fn cluster_mismatch(
    initial: &InitialMembers,
    record: Option<&FormationRecord>,
) -> FormationError {
    let own = record.and_then(|record| Some((record, record.members.get(&record.node)?)));
    if let Some((record, member)) = own
        && 1 < initial.members.len()
    {
        loop {
            let replies = probe_all(initial, member.incarnation, TIMEOUT).await;
            match evaluate(initial, record, &replies) {
                ClusterIdCheck::Match => break,
                ClusterIdCheck::Unknown => tokio::time::sleep(ROUND_PAUSE).await,
                ClusterIdCheck::Mismatch(cluster_mismatch) => return cluster_mismatch,
            }
        }
    }
    std::future::pending().await
}

impl Consensus {
    /// The number of voters and learners, once Raft has a membership.
    pub(crate) async fn member_count(&self) -> usize {
        let mut changes = self.changes();
        loop {
            let count = self.membership().nodes().count();
            if count != 0 {
                return count;
            }
            self.wait_for_change(&mut changes).await;
        }
    }

    /// Says so where the cluster file names nodes that are no members, once this node knows who is: naming them makes none of
    /// them one, and a node that was restored serves alone whatever its file says.
    pub(crate) fn warn_about_non_members(&self, initial: &InitialMembers) {
        let membership = self.membership();
        let others = initial.members.keys().filter(|id| **id != initial.node);
        let outsiders = others.filter(|id| membership.get_node(id).is_none());
        let outsiders: Vec<String> = outsiders.map(ToString::to_string).collect();
        if !outsiders.is_empty() {
            let what = format!(
                "no member of this cluster, which serves without: {}; have each join, by serve --join on an empty directory and \
                 member add, or take it out of the file",
                outsiders.join(", ")
            );
            tracing::warn!(
                error = what,
                "the cluster file names others than the members"
            );
        }
    }
}

fn evaluate(
    initial: &InitialMembers,
    record: &FormationRecord,
    replies: &Replies,
) -> ClusterIdCheck {
    let mut outsiders = 0;
    let mut other = None;
    for reported in replies.values().filter_map(|reply| reply.record.as_ref()) {
        if reported.cluster == record.cluster {
            return ClusterIdCheck::Match;
        }
        outsiders += 1;
        other = Some(reported.cluster);
    }
    let nodes = initial.members.len();
    match other {
        // What is left of the nodes is no majority.
        Some(other) if nodes.div_ceil(2) <= outsiders => {
            ClusterIdCheck::Mismatch(FormationError::OtherCluster {
                node: initial.node,
                own: record.cluster,
                other,
            })
        }
        _ => ClusterIdCheck::Unknown,
    }
}

/// What the tests of formation share.
#[cfg(test)]
pub(super) mod testing {
    use crate::server::consensus::plan::{InitialMembers, MemberAddresses};
    use crate::server::protection::PeerAuth;
    use crate::server::types::NodeId;

    /// Three nodes, seen from one of them.
    pub(in crate::server::consensus) fn initial(node: u64) -> InitialMembers {
        let member = |id: u64| {
            let address = |port: u64| format!("127.0.0.1:{port}").parse().unwrap();
            (
                NodeId::from(id),
                MemberAddresses {
                    api: address(7100 + id),
                    peer: address(7200 + id),
                },
            )
        };
        InitialMembers {
            node: node.into(),
            members: (1..=3).map(member).collect(),
            peer_auth: PeerAuth::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::testing::initial;
    use super::*;
    use crate::server::consensus::probe::ProbeReply;
    use crate::server::types::{ClusterId, NodeId};

    fn record(cluster: ClusterId) -> FormationRecord {
        FormationRecord {
            cluster,
            node: 1.into(),
            members: BTreeMap::new(),
        }
    }

    /// What node 1 is to make of the records that nodes 2 and 3 show.
    fn evaluate_reports(own: ClusterId, reported: [Option<ClusterId>; 2]) -> ClusterIdCheck {
        let replies = (2..).zip(reported).map(|(id, cluster): (u64, _)| {
            let reply = ProbeReply {
                node: id.into(),
                incarnation: Incarnation::generate(),
                file_hash: [0; 32],
                record: cluster.map(record),
            };
            (id.into(), reply)
        });
        evaluate(&initial(1), &record(own), &replies.collect())
    }

    #[test]
    fn directory_is_rejected_if_most_listed_nodes_are_in_another_cluster() {
        let (own, other) = (ClusterId::generate(), ClusterId::generate());

        let ClusterIdCheck::Mismatch(cluster_mismatch) = evaluate_reports(own, [Some(other); 2])
        else {
            panic!("two of three are strangers")
        };

        assert_eq!(
            cluster_mismatch.to_string(),
            format!(
                "this directory belongs to cluster {own}, but the nodes in the cluster file to cluster {other}: give node 1 its own data directory, or its own cluster's file"
            )
        );
    }

    // They take the connection, as a stopped process does, and say nothing.
    #[tokio::test(start_paused = true)]
    async fn startup_check_times_out_on_unresponsive_nodes() {
        let bind = async || tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let silent = [bind().await, bind().await];
        let mut initial = initial(1);
        for (socket, id) in silent.iter().zip([2, 3]) {
            let member = initial.members.get_mut(&NodeId::from(id)).unwrap();
            member.peer = socket.local_addr().unwrap().into();
        }
        let record = record(ClusterId::generate());
        let start = tokio::time::Instant::now();

        let check = check_at_startup(&initial, Incarnation::generate(), &record);
        let found = tokio::time::timeout(Duration::from_secs(60), check).await;

        assert!(matches!(found, Ok(ClusterIdCheck::Unknown)), "{found:?}");
        assert_eq!(start.elapsed(), START_TIMEOUT);
    }

    #[test]
    fn one_foreign_node_does_not_fail_the_check() {
        let (own, other) = (ClusterId::generate(), ClusterId::generate());

        for reported in [[Some(other), None], [None, None]] {
            assert!(matches!(
                evaluate_reports(own, reported),
                ClusterIdCheck::Unknown
            ));
        }
        for reported in [[Some(other), Some(own)], [Some(own), None]] {
            assert!(matches!(
                evaluate_reports(own, reported),
                ClusterIdCheck::Match
            ));
        }
    }
}
