//! Network faults of a chaos run: between nodes, and between workers and nodes.

use std::num::NonZeroU64;
use std::time::Duration;

use tokio::time::sleep;

use super::context::{RunContext, StepOutcome};
use super::schedule::{LinkScope, Victim};
use crate::{Flow, FlowFault, HarnessError, Network};

/// A fault that has affected no traffic yet is extended, up to this many times its planned
/// duration.
const PERIODS_MAX: u32 = 8;

impl RunContext<'_> {
    /// Applies a fault to the links in `scope` for `lasts`. Extends it if no traffic was affected.
    pub(super) async fn fault_links(
        &self,
        scope: LinkScope,
        fault: FlowFault,
        lasts: Duration,
    ) -> Result<StepOutcome, HarnessError> {
        let leader = self.leader().await;
        let hits = |network: &Network| network.flows().iter().map(Flow::hits).sum::<u64>();
        let before = {
            let cluster = self.cluster.lock().await;
            let network = cluster.network().ok_or(HarnessError::NoNetwork)?;
            let nodes = Topology {
                ids: cluster.ids(),
                leader,
            };
            let description = apply_fault(network, scope, fault, &nodes);
            self.log(format_args!("{description} for {lasts:?}"));
            hits(network)
        };
        self.update_tally(|tally| tally.links += 1);
        let mut outcome = StepOutcome::NoEffect("the affected links carried no traffic".to_owned());
        for _ in 0..PERIODS_MAX {
            sleep(lasts).await;
            let cluster = self.cluster.lock().await;
            if cluster.network().map(hits) != Some(before) {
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
    use super::*;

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
