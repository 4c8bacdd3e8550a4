//! Checks that the data directory and the cluster file belong to the same cluster.
//!
//! After bootstrap the replicated membership is authoritative, so a file that lists other addresses
//! is not an error. The check fails only if no listed node reports this directory's cluster, and so
//! many report another cluster that the rest cannot form a majority. The operator has then given
//! the node the wrong directory or the wrong file. One foreign node out of three does not fail the
//! check, because that node may be the misconfigured one.

use std::time::Duration;

use super::initial_members::InitialMembers;
use super::{FormationError, ProbeError, Replies, probe_all, probe_each};
use crate::store::FormationRecord;
use crate::types::Incarnation;

/// How long startup waits for probe replies. Running nodes reply immediately. Nodes that start
/// later, or whose probes the network drops, are probed again while this node runs.
/// Test: `startup_check_times_out_on_unresponsive_nodes`.
const START_TIMEOUT: Duration = Duration::from_millis(200);
/// Timeout of each probe once this node is running.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between rounds of probes.
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// The result of one round of probes.
#[derive(Debug)]
pub(super) enum ClusterIdCheck {
    /// Another node is in the same cluster, or the file lists no other node.
    Match,
    /// No node reported the same cluster, and too few reported another one.
    Unknown,
    /// The file lists another cluster's nodes, so this node must not run.
    Mismatch(FormationError),
}

/// Which nodes run at the other addresses in the cluster file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ListedNodes {
    /// Each is the listed node of this cluster.
    Unchanged,
    /// Some did not reply, or have no cluster yet.
    Unknown,
    /// At least one has another id or belongs to another cluster.
    Changed,
}

impl ListedNodes {
    /// Runs one round of probes.
    pub(crate) async fn probe(initial: &InitialMembers, record: &FormationRecord) -> Self {
        let Some(own) = record.members.get(&record.node) else {
            return Self::Unknown;
        };
        let results = probe_each(initial, own.incarnation, TIMEOUT).await;
        let found = results
            .into_iter()
            .map(|result| match result.map(|(_, reply)| reply.record) {
                Ok(Some(reported)) if reported.cluster == record.cluster => Self::Unchanged,
                Ok(Some(_))
                | Err(ProbeError::Refused {
                    is_other_node: true,
                    ..
                }) => Self::Changed,
                Ok(None) | Err(_) => Self::Unknown,
            });
        found.max().unwrap_or(Self::Unchanged)
    }
}

/// Runs one round of probes, before this node takes part in Raft.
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

/// Probes the listed nodes until the result is conclusive. Resolves only if this node must not run,
/// and stays pending forever once a node reports the same cluster.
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
        // The remaining nodes cannot form a majority.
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

/// Fixtures shared by the bootstrap tests.
#[cfg(test)]
pub(super) mod testing {
    use crate::consensus::bootstrap::initial_members::{InitialMembers, MemberAddresses};
    use crate::security::PeerAuth;
    use crate::types::NodeId;

    /// Returns a three-node cluster file as configured on `node`.
    pub(crate) fn initial(node: u64) -> InitialMembers {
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
    use crate::consensus::peer::probe::ProbeReply;
    use crate::types::{ClusterId, NodeId};

    fn record(cluster: ClusterId) -> FormationRecord {
        FormationRecord {
            cluster,
            node: 1.into(),
            members: BTreeMap::new(),
        }
    }

    /// Returns node 1's result when nodes 2 and 3 report these cluster ids.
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
            panic!("expected a mismatch: 2 of 3 nodes belong to another cluster")
        };

        assert_eq!(
            cluster_mismatch.to_string(),
            format!(
                "this data directory belongs to cluster {own}, but the nodes in the cluster file \
                 belong to cluster {other}: start node 1 with the matching data directory or \
                 cluster file"
            )
        );
    }

    // The peers accept the connection but never reply, like a paused process.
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
