//! Network faults of a chaos run: between nodes, and between workers and nodes.

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use tokio::time::sleep;

use super::context::{RunContext, StepOutcome};
use super::schedule::{ConnectionScope, LinkScope, Victim};
use crate::{ConnectionFault, FlowFault, HarnessError, Network};

/// A fault that has affected no traffic yet is extended, up to this many times its planned
/// duration.
const PERIODS_MAX: u32 = 8;

impl RunContext<'_> {
    /// Applies a fault to the links in `scope` for `lasts`.
    pub(super) async fn fault_links(
        &self,
        scope: LinkScope,
        fault: FlowFault,
        lasts: Duration,
    ) -> Result<StepOutcome, HarnessError> {
        let apply = |network: &Network, nodes: &Topology| apply_fault(network, scope, fault, nodes);
        self.fault_network(apply, lasts).await
    }

    /// Applies a fault to the connections in `scope` for `lasts`.
    pub(super) async fn fault_connections(
        &self,
        scope: ConnectionScope,
        fault: ConnectionFault,
        lasts: Duration,
    ) -> Result<StepOutcome, HarnessError> {
        let apply = |network: &Network, nodes: &Topology| {
            let blocked = nodes.connections(scope);
            blocked.apply(network, fault);
            format!("{blocked}: {fault}")
        };
        self.fault_network(apply, lasts).await
    }

    /// Injects a fault with `apply`, which returns its description, and heals the network after
    /// `lasts`. Extends the fault if no traffic was affected.
    async fn fault_network(
        &self,
        apply: impl FnOnce(&Network, &Topology) -> String,
        lasts: Duration,
    ) -> Result<StepOutcome, HarnessError> {
        let leader = self.leader().await;
        let before = {
            let cluster = self.cluster.lock().await;
            let network = cluster.network().ok_or(HarnessError::NoNetwork)?;
            let nodes = Topology {
                ids: cluster.ids(),
                leader,
            };
            // Count first, because a rejection can take all of its effect immediately.
            let before = network.hits();
            let description = apply(network, &nodes);
            self.log(format_args!("{description} for {lasts:?}"));
            before
        };
        self.update_tally(|tally| tally.links += 1);
        let mut outcome = StepOutcome::NoEffect("the affected links carried no traffic".to_owned());
        for _ in 0..PERIODS_MAX {
            sleep(lasts).await;
            let cluster = self.cluster.lock().await;
            if cluster.network().map(Network::hits) != Some(before) {
                outcome = StepOutcome::Happened;
                break;
            }
        }
        if let Some(network) = self.cluster.lock().await.network() {
            network.heal();
        }
        Ok(outcome)
    }

    /// Drops every nth response to the workers and closes its connection.
    pub(super) async fn lost_replies(
        &self,
        every: NonZeroU64,
        lasts: Duration,
    ) -> Result<StepOutcome, HarnessError> {
        self.log(format_args!(
            "dropping 1 in {every} responses for {lasts:?}"
        ));
        let before = self.workload.lost_responses();
        self.workload
            .set_response_fault(FlowFault::LoseEvery(every));
        let mut outcome = StepOutcome::NoEffect("no response was dropped".to_owned());
        for _ in 0..PERIODS_MAX {
            sleep(lasts).await;
            if before < self.workload.lost_responses() {
                outcome = StepOutcome::Happened;
                break;
            }
        }
        self.workload.set_response_fault(FlowFault::None);
        Ok(outcome)
    }
}

/// The nodes and the leader at the start of a fault.
struct Topology {
    ids: Vec<u64>,
    leader: Option<u64>,
}

impl Topology {
    fn choose(&self, victim: Victim) -> u64 {
        let chosen = match (victim, self.leader) {
            (Victim::Leader, Some(leader)) => Some(leader),
            (Victim::Leader, None) => None,
            (Victim::Other(number), leader) => {
                let others = self.ids.iter().filter(|id| Some(**id) != leader);
                let mut counted = others.cycle().copied();
                counted.nth(usize::from(number))
            }
        };
        chosen.or(self.ids.first().copied()).unwrap_or(0)
    }

    /// Returns all ids, with `first` moved to the front.
    fn starting_with(&self, first: u64) -> Vec<u64> {
        let others = self.ids.iter().copied().filter(|id| *id != first);
        std::iter::once(first).chain(others).collect()
    }

    fn connections(&self, scope: ConnectionScope) -> Blocked {
        let mut pairs = ordered_pairs(&self.ids);
        match scope {
            ConnectionScope::To(victim) => Blocked::To(self.choose(victim)),
            ConnectionScope::From(victim) => {
                let chosen = self.choose(victim);
                pairs.retain(|(caller, _)| *caller == chosen);
                Blocked::Pairs(pairs)
            }
            ConnectionScope::Pair(seed) => {
                let pair = pairs.choose(&mut StdRng::seed_from_u64(seed));
                Blocked::Pairs(pair.copied().into_iter().collect())
            }
            ConnectionScope::Pairs(seed) => {
                let mut rng = StdRng::seed_from_u64(seed);
                let required = pairs.choose(&mut rng).copied();
                pairs.retain(|pair| Some(*pair) == required || rng.random());
                Blocked::Pairs(pairs)
            }
        }
    }
}

/// The connections that a firewall blocks.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Blocked {
    /// All connections to this node.
    To(u64),
    /// The connections of these (caller, node) pairs.
    Pairs(Vec<(u64, u64)>),
}

impl Blocked {
    pub(super) fn apply(&self, network: &Network, fault: ConnectionFault) {
        match self {
            Self::To(node) => network.block_to(*node, fault),
            Self::Pairs(pairs) => {
                for (caller, node) in pairs {
                    network.block(*caller, *node, fault);
                }
            }
        }
    }
}

impl fmt::Display for Blocked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::To(node) => write!(f, "connections to node {node}"),
            Self::Pairs(pairs) => {
                let arrows = pairs
                    .iter()
                    .map(|(caller, node)| format!("{caller}->{node}"));
                write!(f, "connections [{}]", Vec::from_iter(arrows).join(", "))
            }
        }
    }
}

/// Returns every (caller, node) pair of two different nodes.
pub(super) fn ordered_pairs(ids: &[u64]) -> Vec<(u64, u64)> {
    let from = |caller: u64| ids.iter().map(move |node| (caller, *node));
    let pairs = ids.iter().copied().flat_map(from);
    pairs.filter(|(caller, node)| caller != node).collect()
}

/// Applies the fault to the network and returns a description of it.
fn apply_fault(network: &Network, scope: LinkScope, fault: FlowFault, nodes: &Topology) -> String {
    match scope {
        LinkScope::All => {
            network.set_all(fault);
            format!("all links: {fault}")
        }
        LinkScope::Of(victim) => {
            let node = nodes.choose(victim);
            network.set_from(node, fault);
            network.set_to(node, fault);
            format!("links to and from node {node}: {fault}")
        }
        LinkScope::From(victim) => {
            let node = nodes.choose(victim);
            network.set_from(node, fault);
            format!("links from node {node}: {fault}")
        }
        LinkScope::To(victim) => {
            let node = nodes.choose(victim);
            network.set_to(node, fault);
            format!("links to node {node}: {fault}")
        }
        LinkScope::Minority(victim) => {
            let all = nodes.starting_with(nodes.choose(victim));
            let (minority, others) = all.split_at(all.len().saturating_sub(1) / 2);
            network.split(&[minority, others]);
            format!("partitioning nodes {minority:?} from {others:?}")
        }
        LinkScope::Bridge(victim) => {
            let all = nodes.starting_with(nodes.choose(victim));
            let (bridge, others) = all.split_at(1);
            let (left, right) = others.split_at(others.len() / 2);
            network.split(&[&[bridge, left].concat(), &[bridge, right].concat()]);
            format!("partitioning nodes {left:?} from {right:?}, bridged by {bridge:?},")
        }
        LinkScope::Across => {
            let next = nodes.ids.iter().cycle().skip(1);
            let neighbours = nodes.ids.iter().zip(next);
            let pairs: Vec<[u64; 2]> = neighbours.map(|(one, other)| [*one, *other]).collect();
            let pairs: Vec<&[u64]> = pairs.iter().map(<[u64; 2]>::as_slice).collect();
            network.split(&pairs);
            format!("connecting nodes {:?} in a ring", nodes.ids)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn connection_scopes_cover_every_ordered_pair_and_every_set_of_pairs() {
        let nodes = Topology {
            ids: vec![1, 4, 7],
            leader: Some(4),
        };
        let distinct = |scope: fn(u64) -> ConnectionScope| {
            let chosen = (0..5_000).map(|seed| nodes.connections(scope(seed)).to_string());
            chosen.collect::<BTreeSet<_>>().len()
        };

        let to_leader = nodes.connections(ConnectionScope::To(Victim::Leader));
        assert_eq!(to_leader, Blocked::To(4));
        let from_leader = nodes.connections(ConnectionScope::From(Victim::Leader));
        assert_eq!(from_leader.to_string(), "connections [4->1, 4->7]");
        assert_eq!(distinct(ConnectionScope::Pair), 6);
        assert_eq!(distinct(ConnectionScope::Pairs), 63);
    }

    #[test]
    fn victim_selection_respects_role_and_always_picks_a_node() {
        let nodes = |leader| Topology {
            ids: vec![1, 4, 7],
            leader,
        };

        assert_eq!(nodes(Some(4)).choose(Victim::Leader), 4);
        let others = |number| nodes(Some(4)).choose(Victim::Other(number));
        assert_eq!([others(0), others(1), others(2)], [1, 7, 1]);
        assert_eq!(nodes(None).choose(Victim::Leader), 1);
        assert_eq!(nodes(Some(4)).starting_with(7), [7, 1, 4]);
    }
}
