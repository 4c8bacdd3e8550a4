//! Collects the members' warnings about their hosts.
//!
//! Every node polls the others, so a status request needs no leader and waits for no extra reply.

use std::collections::BTreeMap;

use highwater_common::sync::IgnorePoison as _;
use tokio::time::Instant;

use super::Monitor;
use crate::consensus::peer::messages::{Call, ClusterView, Reply};
use crate::telemetry::warnings::Warning;
use crate::types::NodeId;

impl Monitor {
    /// Returns this node's current warnings, and those of the other members at the latest poll.
    pub(crate) fn host_warnings(&self) -> BTreeMap<NodeId, Vec<Warning>> {
        let mut warnings = self.peer_warnings.lock().ignore_poison().clone();
        let own = self.handle.metrics().warnings.current();
        warnings.insert(self.handle.node(), own);
        warnings
    }

    /// Queries the warnings of the other members that replied to a poll.
    pub(super) async fn collect_warnings(&self, polled: &ClusterView, deadline: Instant) {
        let replies = self.call_members(polled, Call::Warnings, deadline);
        let warnings = replies.await.filter_map(|(id, reply)| match reply {
            Reply::Warnings(warnings) => Some((id, warnings)),
            _ => None,
        });
        *self.peer_warnings.lock().ignore_poison() = warnings.collect();
    }
}
