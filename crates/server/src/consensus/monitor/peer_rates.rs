//! Collects the members' request rates, which their status has only as whole numbers.

use highwater_common::sync::IgnorePoison as _;
use tokio::time::Instant;

use super::Monitor;
use crate::consensus::peer::messages::{Call, ClusterView, NodeStatus, Reply};
use crate::telemetry::metrics::{LOAD_AGE_MAX, RequestRates};
use crate::types::NodeId;

/// The rates that a member has reported in a poll. The next poll replaces them before they expire,
/// unless this node was frozen.
#[derive(Debug, Clone, Copy)]
pub(super) struct PolledRates {
    started: Instant,
    rates: RequestRates,
}

impl Monitor {
    /// Returns this node's current rates, or another member's at the latest poll. If that poll has
    /// none or has expired, estimates them from the member's `status`.
    pub(crate) fn rates_of(&self, id: NodeId, status: &NodeStatus) -> RequestRates {
        if id == self.handle.node() {
            return self.recent.rates();
        }
        let polled = self.peer_rates.lock().ignore_poison().get(&id).copied();
        let polled = polled.filter(|polled| polled.started.elapsed() < LOAD_AGE_MAX);
        polled.map_or_else(
            || RequestRates::estimate(status.load),
            |polled| polled.rates,
        )
    }

    /// Queries the rates of the other members that replied to a poll, and extends the load history.
    pub(super) async fn collect_rates(
        &self,
        polled: &ClusterView,
        started: Instant,
        deadline: Instant,
    ) {
        let replies = self.call_members(polled, Call::Rates, deadline);
        let rates = replies.await.filter_map(|(id, reply)| match reply {
            Reply::Rates(rates) => Some((id, PolledRates { started, rates })),
            _ => None,
        });
        *self.peer_rates.lock().ignore_poison() = rates.collect();
        // This node was frozen during the poll, so the replies describe the past.
        if started.elapsed() >= LOAD_AGE_MAX {
            return;
        }
        let loads = polled.members.iter().filter_map(|(id, member)| {
            let status = member.status.as_ref()?;
            Some((status.load, self.rates_of(*id, status)))
        });
        self.history.record(loads);
    }
}
