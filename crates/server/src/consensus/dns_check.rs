//! Warns while the lookups of the members' host names fail or are slow.
//!
//! A connected node needs no lookup, but a restarted one does. Each node therefore repeats its lookups
//! in the background, so that an operator learns of a fault before a restart. It repeats a failed or
//! slow lookup sooner, to learn whether the fault persists.

use highwater_common::dns::{LookupFault, Trouble};
use tokio::time::sleep;

use super::handle::RaftHandle;
use crate::host;
use crate::telemetry::stall::CHECK_INTERVAL;
use crate::telemetry::warnings::Source;
use crate::types::{Member, NodeId};

/// The number of checks from one lookup of a healthy name to the next.
const CHECKS_PER_LOOKUP: u64 = 5;

/// A member whose host name does not resolve promptly.
#[derive(Debug)]
struct Finding {
    node: NodeId,
    trouble: Trouble,
    /// Whether a connection to or from the member is open.
    is_connected: bool,
}

impl RaftHandle {
    /// Keeps this node's warning about DNS up to date. Runs until the node stops.
    pub(super) async fn warn_about_dns(&self) {
        let mut reporter = self.metrics().warnings.reporter(Source::Dns);
        for check in 1_u64.. {
            sleep(CHECK_INTERVAL).await;
            let membership = self.membership();
            let findings: Vec<Finding> = (membership.nodes())
                .filter_map(|(id, member)| self.check_name(*id, member))
                .collect();
            for finding in &findings {
                host::resolver().refresh(&finding.trouble.error.name);
            }
            let findings = findings.into_iter().map(|finding| (finding.node, finding));
            reporter.record_each(findings, |persistent| warning(&persistent));
            if check.is_multiple_of(CHECKS_PER_LOOKUP) && !host::is_simulated() {
                for (_, member) in membership.nodes().filter(|(id, _)| **id != self.node()) {
                    host::resolver().refresh(member.peer.host());
                }
            }
        }
    }

    fn check_name(&self, node: NodeId, member: &Member) -> Option<Finding> {
        let peers = self.peers();
        // This node does not dial itself.
        if node == peers.node() {
            return None;
        }
        let address = peers.destination(node, member)?.peer;
        let finding = Finding {
            node,
            trouble: host::resolver().trouble(address.host())?,
            is_connected: peers.reachable().contains(&node) || peers.callers().contains(node),
        };
        (!finding.is_stopped_member()).then_some(finding)
    }
}

impl Finding {
    /// Returns whether the member has left its last address, and its name has gone with it. That is
    /// normal for a stopped pod or container.
    fn is_stopped_member(&self) -> bool {
        self.trouble.error.fault == LookupFault::NotFound
            && self.trouble.has_addresses
            && !self.is_connected
    }
}

/// Describes the finding with the worst effect, and counts the others.
fn warning(findings: &[Finding]) -> Option<String> {
    let worst = findings.iter().min_by_key(|it| it.trouble.has_addresses)?;
    let node = worst.node;
    let error = &worst.trouble.error;
    let effect = if worst.trouble.has_addresses {
        format!("uses the last known address of node {node}")
    } else {
        format!("has no address for node {node}")
    };
    let extent = match findings.len() {
        1 => String::new(),
        count => format!(" (the names of {count} nodes are affected)"),
    };
    let fix = match error.fault {
        LookupFault::NotFound if worst.is_connected => "check the name's DNS record",
        LookupFault::NotFound => "start that node if it is stopped, or else check its DNS record",
        LookupFault::Failed(_) | LookupFault::Slow => "check this machine's name servers",
        LookupFault::NoThread => "raise this node's limit on processes",
    };
    Some(format!("{error}, so this node {effect}{extent}; {fix}"))
}

#[cfg(test)]
mod tests {
    use highwater_common::dns::LookupError;

    use super::*;

    /// Returns the finding for a disconnected member whose name has resolved before.
    fn finding(node: u64, fault: LookupFault) -> Finding {
        let name = format!("n{node}.test");
        Finding {
            node: node.into(),
            trouble: Trouble {
                error: LookupError { name, fault },
                has_addresses: true,
            },
            is_connected: false,
        }
    }

    #[test]
    fn missing_name_is_expected_only_of_a_member_that_has_left_its_last_address() {
        assert!(finding(2, LookupFault::NotFound).is_stopped_member());
        assert!(!finding(2, LookupFault::Slow).is_stopped_member());

        let mut running = finding(2, LookupFault::NotFound);
        running.is_connected = true;
        assert!(!running.is_stopped_member());

        let mut never_found = finding(2, LookupFault::NotFound);
        never_found.trouble.has_addresses = false;
        assert!(!never_found.is_stopped_member());
    }

    #[test]
    fn warning_names_the_host_and_states_whether_an_address_is_in_use() {
        assert_eq!(warning(&[]), None);
        assert_eq!(
            warning(&[finding(2, LookupFault::Slow)]).unwrap(),
            "the DNS lookup of n2.test is slow, so this node uses the last known address of node \
             2; check this machine's name servers"
        );

        let mut never_found = finding(3, LookupFault::NotFound);
        never_found.trouble.has_addresses = false;
        assert_eq!(
            warning(&[finding(2, LookupFault::Slow), never_found]).unwrap(),
            "the DNS lookup of n3.test finds no address, so this node has no address for node 3 \
             (the names of 2 nodes are affected); start that node if it is stopped, or else check \
             its DNS record"
        );
    }
}
