//! Collects the members' warnings about their hosts.
//!
//! Every node polls the others, so a status request needs no leader and waits for no extra reply.

use std::collections::BTreeMap;

use futures::future::join_all;
use highwater_common::sync::IgnorePoison as _;
use tokio::time::Instant;

use super::Monitor;
use crate::consensus::peer::messages::{Call, Capability, ClusterView, Reply};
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
        let queries = polled.members.iter().map(async |(id, view)| {
            if *id == self.handle.node() {
                return None;
            }
            if !view.status.as_ref()?.supports(Capability::Warnings) {
                return None;
            }
            let reply = self
                .handle
                .call(*id, &view.member, Call::Warnings, deadline);
            match reply.await {
                Ok(Reply::Warnings(warnings)) => Some((*id, warnings)),
                Ok(_) | Err(_) => None,
            }
        });
        let reported = join_all(queries).await.into_iter().flatten().collect();
        *self.peer_warnings.lock().ignore_poison() = reported;
    }
}
