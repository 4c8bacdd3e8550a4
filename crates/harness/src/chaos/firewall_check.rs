//! The check that a majority grants leases if its nodes can connect to each other, whichever other
//! connections a firewall blocks (I10, liveness).
//!
//! The scheduled firewall faults cannot show this: they last a few seconds, and they overlap with
//! faults that may stop all grants.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::ChaosInjection;
use super::context::RunContext;
use super::kind::Kind;
use super::latency_check::GRANT_TIMEOUT;
use super::links::{Blocked, ordered_pairs};
use super::recovery_check::NodeEndpoints;
use crate::{ConnectionFault, HarnessError};

/// Firewall rules, and a majority whose nodes can still connect to each other.
struct Case {
    blocked: Blocked,
    majority: Vec<u64>,
}

impl Case {
    /// Blocks all connections to the leader. The leader is not part of the majority, because it can
    /// still commit its own clients' leases over the connections that it opens.
    fn unreachable_leader(ids: &[u64], leader: u64) -> Self {
        Self {
            blocked: Blocked::To(leader),
            majority: ids.iter().copied().filter(|id| *id != leader).collect(),
        }
    }

    /// Chooses a majority, and blocks each other pair of nodes with a probability of 50%.
    fn random(ids: &[u64], rng: &mut StdRng) -> Self {
        let quorum = ids.len() / 2 + 1;
        let mut majority: Vec<u64> = ids.choose_multiple(rng, quorum).copied().collect();
        majority.sort_unstable();
        let mut pairs = ordered_pairs(ids);
        pairs.retain(|(caller, node)| !(majority.contains(caller) && majority.contains(node)));
        pairs.retain(|_| rng.random());
        Self {
            blocked: Blocked::Pairs(pairs),
            majority,
        }
    }
}

impl RunContext<'_> {
    /// Blocks connections with each selected firewall fault, and reports a violation if the
    /// remaining majority grants nothing. All nodes must be running voters, and no other fault may
    /// be active.
    pub(super) async fn check_grants_behind_firewall(
        &self,
        nodes: &NodeEndpoints<'_>,
    ) -> Result<(), HarnessError> {
        if self.plan.injection == ChaosInjection::Idle {
            return Ok(());
        }
        let ids: Vec<u64> = nodes.urls.iter().map(|(node, _)| *node).collect();
        let mut rng = StdRng::seed_from_u64(self.plan.schedule.seed);
        for (kind, fault) in [
            (Kind::FirewallDrop, ConnectionFault::Drop),
            (Kind::FirewallReject, ConnectionFault::Reject),
        ] {
            if !self.plan.schedule.kinds.contains(&kind) {
                continue;
            }
            let leader = self.leader().await;
            let unreachable = leader.map(|leader| Case::unreachable_leader(&ids, leader));
            let random = Case::random(&ids, &mut rng);
            for case in unreachable.into_iter().chain([random]) {
                // After a violation, the firewall may not be the only fault.
                if !self.findings.borrow().is_empty() {
                    return Ok(());
                }
                self.check_majority_grants(nodes, case, fault).await?;
            }
        }
        Ok(())
    }

    /// Applies the rules until a node of the majority grants, and then waits until all nodes are
    /// ready. One node is enough, because a leader outside the majority may keep a quorum that
    /// excludes the others.
    async fn check_majority_grants(
        &self,
        nodes: &NodeEndpoints<'_>,
        Case { blocked, majority }: Case,
        fault: ConnectionFault,
    ) -> Result<(), HarnessError> {
        {
            let cluster = self.cluster.lock().await;
            blocked.apply(cluster.network().ok_or(HarnessError::NoNetwork)?, fault);
        }
        let rules = format!("{blocked} {fault}");
        self.log(format_args!(
            "checking for grants through nodes {majority:?} with {rules}"
        ));
        let mut urls = nodes.urls.clone();
        urls.retain(|(node, _)| majority.contains(node));
        let connected = NodeEndpoints {
            urls,
            recorded: nodes.recorded,
        };
        match self.lease_in_turn(&connected, 1, GRANT_TIMEOUT).await? {
            None => self.log(format_args!("a lease was granted with {rules}")),
            Some(error) => self.report_violation(
                "I10",
                format!(
                    "nodes {majority:?} granted no lease for {GRANT_TIMEOUT:?} with only {rules}: \
                     {error}"
                ),
            ),
        }
        self.lift_faults(&*self.cluster.lock().await)?;
        self.wait_until_ready().await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn random_case_leaves_a_majority_connected_and_can_block_any_pair() {
        for (ids, quorum) in [
            (&[1, 2, 3][..], 2),
            (&[1, 2, 4, 7], 3),
            (&[1, 2, 3, 4, 5], 3),
        ] {
            let mut rng = StdRng::seed_from_u64(1);
            let mut seen = BTreeSet::new();
            for _ in 0..100 {
                let Case { blocked, majority } = Case::random(ids, &mut rng);

                let Blocked::Pairs(pairs) = blocked else {
                    panic!("{blocked}");
                };
                assert_eq!(majority.len(), quorum);
                let needed = ordered_pairs(&majority);
                assert!(!pairs.iter().any(|pair| needed.contains(pair)), "{pairs:?}");
                seen.extend(pairs);
            }
            assert_eq!(Vec::from_iter(seen), ordered_pairs(ids));
        }
    }
}
