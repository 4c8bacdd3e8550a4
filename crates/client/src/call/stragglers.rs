//! How long a write waits for its other attempts, after one has reported that it changed nothing.
//!
//! The rules are those of "Outcomes" in docs/internals/clients.md.

use std::time::Duration;

use highwater_common::health::Members;
use highwater_common::wire::{ClusterBody, MemberBody};
use reqwest::Method;
use tokio::time::{Instant, sleep_until};

use crate::attempt::Attempt;
use crate::attempt::hedging::{AttemptKind, Sent};
use crate::attempt::request::{Effect, Request, STATUS_PATH};
use crate::attempt::response::AttemptOutcome;
use crate::client::Client;
use crate::types::error::SetbackReason;
use crate::types::node_url::NodeUrl;

/// The shortest wait. Together with the hedging delay, it outlasts the connect timeout.
const GRACE: Duration = Duration::from_millis(250);
/// How long a polled node waits for its peers. The rest of [`GRACE`] is for the round trip.
/// Test: `slow_response_of_a_healthy_node_is_used`.
const PEER_TIMEOUT: Duration = Duration::from_millis(150);

/// The times of the attempt that changed nothing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoundTrip {
    pub(crate) sent: Instant,
    pub(crate) received: Instant,
}

impl RoundTrip {
    /// Returns when a rejected write stops waiting for `oldest` and all newer attempts.
    pub(crate) fn end_of_grace(self, oldest: Sent<'_>) -> Instant {
        let mut end = self.received + GRACE;
        // A newer attempt may need two more commits.
        if self.sent < oldest.at {
            end += 2 * (self.received - self.sent);
        }
        end
    }
}

impl Client {
    /// Polls `silent` for as long as it shows that its pending attempt can still get a response.
    pub(crate) async fn wait_while_healthy(&self, silent: &NodeUrl) {
        loop {
            let next_poll = Instant::now() + GRACE;
            let is_healthy = self.poll_health(silent, next_poll).await;
            sleep_until(next_poll).await;
            if !is_healthy {
                return;
            }
        }
    }

    /// Requests the cluster's status, which a node returns without waiting for a disk.
    async fn poll_health(&self, node: &NodeUrl, deadline: Instant) -> bool {
        let request = Request::new(Method::GET, STATUS_PATH.to_owned(), Effect::None)
            .with_node_timeout(PEER_TIMEOUT);
        let cluster = self.own_cluster();
        let attempt = Attempt {
            request: &request,
            node,
            cluster: cluster.as_deref(),
            authorization: self.shared().credentials.authorization(),
            kind: AttemptKind::Lone,
            deadline,
        };
        match self.send_attempt(&attempt).await.outcome {
            AttemptOutcome::Success(response) => {
                let status = response.peek_body::<ClusterBody>();
                status.is_none_or(|status| can_commit(node, &status.members))
            }
            // The path works, and the status is only hidden from this client.
            AttemptOutcome::Rejected(_)
            | AttemptOutcome::NotApplied {
                reason: SetbackReason::Foreign { .. },
                ..
            } => true,
            AttemptOutcome::NotApplied { .. } | AttemptOutcome::Unknown { .. } => false,
        }
    }
}

/// Returns whether every member to which `url` may lead can complete a write.
fn can_commit(url: &NodeUrl, members: &[MemberBody]) -> bool {
    let listed = Members::listed(members);
    // A partitioned node responds, but it cannot reach the other voters.
    if !listed.voters().has_quorum() {
        return false;
    }
    let is_available = |member: &MemberBody| listed.failure(member).is_none();
    let has_url = |member: &&MemberBody| url.has_address(&member.api);
    match members.iter().find(has_url) {
        Some(member) => is_available(member),
        // A proxy or another host name may lead to any member.
        None => members.iter().all(is_available),
    }
}
